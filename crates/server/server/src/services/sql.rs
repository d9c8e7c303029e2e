//! `quorate.sql.v1.SqlService`: statements, and the catalog.
//!
//! Every statement is checked against a state that includes all that was acknowledged before the
//! call. A change is complete before its response begins.

use std::mem;

use tonic::{Request, Response, Status};

use crate::{
    services::{
        call::{Context, answer, view_here},
        gate::Call,
    },
    sql::{
        interactive::{Interactive, send},
        pool::{Lease, Pool},
        show,
    },
};
use quorate_persistent_query::Definitions;
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome},
    refusal,
    sql::v1::{
        ExecuteRequest, ExecuteResponse, ListDefinitionsRequest, ListDefinitionsResponse,
        ListQueriesRequest, ListQueriesResponse, ObjectKind, execute_response::Part,
        sql_service_server::SqlService,
    },
    status::from_refusal,
};
use quorate_replica::{
    Needs, from_store_error,
    streaming::{Updates, updates},
};
use quorate_sql::{Object, Statement};
use quorate_state_machine::View;

/// The service on one node.
#[derive(Clone, Debug)]
pub(crate) struct Sql(pub(crate) Context, pub(crate) Pool);

/// What a checked statement needs next.
enum Planned {
    Answer(Vec<Part>, Lease),
    Change(Box<Op>, Lease),
    Select(Interactive),
}

#[tonic::async_trait]
impl SqlService for Sql {
    type ExecuteStream = Updates<ExecuteResponse>;

    async fn execute(
        &self,
        mut request: Request<ExecuteRequest>,
    ) -> Result<Response<Self::ExecuteStream>, Status> {
        let Self(context, pool) = self;
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let lease = pool.interactive(call.caller.as_ref())?;
        // A request that is too large is refused only after it has waited.
        lease.set_memory(request.sql.len() + request.request_id.len())?;
        context.barrier(call.deadline).await?;
        let (node, threads) = (context.node.clone(), pool.clone());
        let held = lease.clone();
        let planned = lease.run(move || plan(&node.view(), &request, threads, held)).await??;
        drop(lease);

        let mut terms = context.terms(call.clone());
        // A drain ends only a SELECT: DRAINING would deny a change that has taken effect.
        let drain = mem::take(&mut terms.drain);
        if !matches!(&planned, Planned::Select(query) if query.is_continuous()) {
            // It ends by itself, with what the state has.
            terms.needs = Needs::Nothing;
        }
        let (parts, lease) = match planned {
            Planned::Answer(parts, lease) => (parts, lease),
            Planned::Change(op, lease) => {
                let result = context.change((*op).clone(), &call).await?;
                let changed = matches!(result, outcome::Result::CatalogChanged(of) if of.changed);
                (vec![Part::Message(quorate_persistent_query::message(&op, changed))], lease)
            }
            Planned::Select(query) => {
                let node = context.node.clone();
                return Ok(Response::new(updates(terms, async move |queue| {
                    let ended = drain.run_until_cancelled(query.run(node, queue)).await;
                    let stopping = || refusal(Reason::Draining, "the query's node is stopping");
                    ended.unwrap_or_else(|| Err(from_refusal(stopping())))
                })));
            }
        };
        Ok(Response::new(updates(terms, async move |queue| {
            let _held = lease;
            for part in parts {
                send(&queue, part).await?;
            }
            Ok(())
        })))
    }

    async fn list_definitions(
        &self,
        mut request: Request<ListDefinitionsRequest>,
    ) -> Result<Response<ListDefinitionsResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        let read = move |view: &View| answer(view.definitions(&request));
        Ok(Response::new(self.0.reads.run(view, read).await?))
    }

    async fn list_queries(
        &self,
        mut request: Request<ListQueriesRequest>,
    ) -> Result<Response<ListQueriesResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        let read = move |view: &View| answer(view.queries(&request));
        Ok(Response::new(self.0.reads.run(view, read).await?))
    }
}

fn plan(
    view: &View,
    request: &ExecuteRequest,
    pool: Pool,
    lease: Lease,
) -> Result<Planned, Status> {
    let definitions = Definitions::read(view).map_err(|error| from_store_error(&error))?;
    let definitions = definitions.paced(lease.pace());
    let statement = definitions.statement(&request.sql);
    lease.check()?;
    let parts = match statement.map_err(from_refusal)? {
        Statement::Select(query) => {
            lease.may_select()?;
            let last = view.head().map_err(|error| from_store_error(&error))?.position.value();
            let query = Interactive::new(&query, pool, lease, last, request.include_late);
            return Ok(Planned::Select(query));
        }
        Statement::Explain(query) => vec![Part::Text(query.explain())],
        Statement::Show(Object::Source) => show::names(&definitions, ObjectKind::Source),
        Statement::Show(Object::View) => show::names(&definitions, ObjectKind::View),
        Statement::Show(Object::Query) => show::queries(view)?,
        Statement::ShowCreate(name) => show::create(&definitions, &name)?,
        Statement::Describe(name) => {
            let described = show::describe(&definitions, &name);
            lease.check().and(described)?
        }
        change @ (Statement::Create { .. }
        | Statement::Insert { .. }
        | Statement::Drop { .. }
        | Statement::Pause(_)
        | Statement::Resume { .. }) => {
            let op = definitions.change(&request.sql, &change, &request.request_id);
            let op = op.map_err(from_refusal)?.expect("these statements change the catalog");
            return Ok(Planned::Change(Box::new(op), lease));
        }
    };
    Ok(Planned::Answer(parts, lease))
}
