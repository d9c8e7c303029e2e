//! SQL statements, and the catalog.
//!
//! Every statement is checked against a state that includes all that was acknowledged before the
//! call. A change is complete before its response begins.

use std::{mem, sync::Arc};

use crate::{
    call::Call,
    node::{Api, answer},
    read::Read,
    sql::{
        grants,
        interactive::{Interactive, send},
        pool::Lease,
        show,
    },
    watch::Watch,
};
use quorate_persistent_query::{Definitions, invalid_sql};
use quorate_proto::{
    command::v1::{Reason, Refusal, command::Op, outcome},
    refusal,
    sql::v1::{
        ExecuteRequest, ExecuteResponse, ListDefinitionsRequest, ListDefinitionsResponse,
        ListQueriesRequest, ListQueriesResponse, ObjectKind, execute_response::Part,
    },
};
use quorate_replica::{
    Needs, from_store_error,
    streaming::{Updates, updates},
};
use quorate_sql::{Object, SqlError, Statement};
use quorate_state_machine::{View, Wanted};

/// What a checked statement needs next.
enum Planned {
    Answer(Vec<Part>, Lease),
    Change(Box<Op>, Lease),
    Select(Interactive, Vec<Wanted<'static>>),
}

impl Watch for ExecuteRequest {
    // The statement decides what it requires, and the result of a change must never be dropped.
    const IS_GUARDED: bool = false;

    type Response = ExecuteResponse;

    async fn open(self, api: &Arc<Api>, call: Call) -> Result<Updates<ExecuteResponse>, Refusal> {
        let lease = api.pool.interactive(call.connection.as_ref())?;
        // A request that is too large is refused only after it has waited.
        lease.set_memory(self.sql.len() + self.request_id.len())?;
        api.barrier(call.deadline).await?;
        let (shared, caller, held) = (Arc::clone(api), call.clone(), lease.clone());
        let planned = lease.run(move || plan(&shared, &caller, &self, held)).await??;
        drop(lease);

        let mut scope = match &planned {
            Planned::Select(_, wanted) => api.guarded_scope(call.clone(), wanted.clone()),
            Planned::Answer(..) | Planned::Change(..) => api.scope(call.clone()),
        };
        // A drain ends only a SELECT: DRAINING would deny a change that has taken effect.
        let drain = mem::take(&mut scope.drain);
        if !matches!(&planned, Planned::Select(query, _) if query.is_continuous()) {
            // It ends by itself, with what the state has.
            scope.needs = Needs::Nothing;
        }
        let (parts, lease) = match planned {
            Planned::Answer(parts, lease) => (parts, lease),
            Planned::Change(op, lease) => {
                let result = api.propose((*op).clone(), &call).await?;
                let changed = matches!(result, outcome::Result::CatalogChanged(of) if of.changed);
                (vec![Part::Message(quorate_persistent_query::message(&op, changed))], lease)
            }
            Planned::Select(query, _) => {
                let node = api.node.clone();
                return Ok(updates(scope, async move |queue| {
                    let ended = drain.run_until_cancelled(query.run(node, queue)).await;
                    let stopping = || refusal(Reason::Draining, "the query's node is stopping");
                    ended.unwrap_or_else(|| Err(stopping()))
                }));
            }
        };
        Ok(updates(scope, async move |queue| {
            let _held = lease;
            for part in parts {
                send(&queue, part).await?;
            }
            Ok(())
        }))
    }
}

impl Read for ListDefinitionsRequest {
    fn run(&self, view: &View) -> Result<ListDefinitionsResponse, Refusal> {
        let mut page = answer(view.definitions(self))?;
        // A readable view may be built on others that are not.
        let is_visible = |name: &String| {
            view.viewer().is_none_or(|it| it.may_read(quorate_proto::auth::v1::Kind::Sql, name))
        };
        page.definitions.iter_mut().for_each(|definition| definition.uses.retain(is_visible));
        Ok(page)
    }
}

impl Read for ListQueriesRequest {
    fn run(&self, view: &View) -> Result<ListQueriesResponse, Refusal> {
        answer(view.queries(self))
    }
}

fn plan(
    api: &Api,
    call: &Call,
    request: &ExecuteRequest,
    lease: Lease,
) -> Result<Planned, Refusal> {
    Definitions::check_length(&request.sql)?;
    let view = &api.judged(api.node.view(), call, request)?;
    let require = |wanted: &Vec<Wanted<'_>>| api.judged(view.clone(), call, wanted).map(drop);
    // A name that the caller may not read is missing from its catalog.
    let refuse = |error: SqlError| {
        let wanted = error.missing.iter().map(|name| grants::of_definition(name)).collect();
        require(&wanted).err().unwrap_or_else(|| invalid_sql(error))
    };
    let definitions = Definitions::read(view).map_err(|error| from_store_error(&error))?;
    let definitions = definitions.paced(lease.pace());
    let statement = definitions.catalog().statement(&request.sql);
    lease.check()?;
    let statement = statement.map_err(refuse)?;
    let wanted = grants::of_statement(&statement);
    require(&wanted)?;
    let parts = match statement {
        Statement::Select(query) => {
            lease.may_select()?;
            let last = view.head().map_err(|error| from_store_error(&error))?.position.value();
            let query =
                Interactive::new(&query, api.pool.clone(), lease, last, request.include_late);
            return Ok(Planned::Select(query, wanted));
        }
        Statement::Explain(query) => vec![Part::Text(query.explain())],
        Statement::Show(Object::Source) => show::names(&definitions, ObjectKind::Source),
        Statement::Show(Object::View) => show::names(&definitions, ObjectKind::View),
        Statement::Show(Object::Query) => show::queries(view)?,
        Statement::ShowCreate(name) => show::create(&definitions, &name)?,
        Statement::Describe(name) => {
            let described = show::describe(&definitions, &name, refuse);
            lease.check().and(described)?
        }
        change @ (Statement::Create { .. }
        | Statement::Insert { .. }
        | Statement::Drop { .. }
        | Statement::Pause(_)
        | Statement::Resume { .. }) => {
            let op = definitions.change(&request.sql, &change, &request.request_id);
            let op = op?.expect("these statements change the catalog");
            return Ok(Planned::Change(Box::new(op), lease));
        }
    };
    Ok(Planned::Answer(parts, lease))
}
