//! SQL statements, and the catalog.
//!
//! Every statement is checked against a state that includes all that was acknowledged before the
//! call. A change is complete before its response begins; only a materialized view may still be catching up.

use std::{mem, sync::Arc};

use prost::Message as _;
use tokio::time::Instant;

use crate::{
    call::Call,
    node::Api,
    read::Read,
    sql::{
        interactive::send,
        plan::{Planned, plan},
        show,
    },
    sql_pool::Lease,
    watch::Watch,
};
use quorate_proto::{
    command::v1::{CatalogChanged, Reason, Refusal, command::Op, outcome},
    refusal,
    sql::v1::{
        ExecuteRequest, ExecuteResponse, ListDefinitionsRequest, ListDefinitionsResponse,
        ListQueriesRequest, ListQueriesResponse, execute_response::Part,
    },
};
use quorate_replica::{
    Needs,
    streaming::{Queue, Updates, updates},
    to_refusal,
};
use quorate_state_machine::View;

impl Watch for ExecuteRequest {
    // The statement decides what it requires, and the result of a change must never be dropped.
    const IS_GUARDED: bool = false;

    type Response = ExecuteResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<ExecuteResponse>, Refusal> {
        let began = Instant::now();
        api.authorize(&call, &*self).await?;
        let lease = api.pool.interactive(call.connection.as_ref(), call.tenant)?;
        // A request that is too large is refused only after it has waited.
        lease.set_memory(self.encoded_len())?;
        api.barrier(call.deadline).await?;
        let planned = loop {
            let shared = Arc::clone(api);
            let caller = call.clone();
            let held = lease.clone();
            let request = Arc::clone(&self);
            match lease.run(move || plan(&shared, &caller, &request, &held)).await?? {
                // The statement is planned again, because a view may be replaced meanwhile.
                Planned::Behind(names, wanted) => {
                    api.await_views(&names, self.min_position, &wanted, &call).await?;
                }
                planned => break planned,
            }
        };

        let mut scope = api.scope(call.clone());
        if let Planned::Select(_, wanted) = &planned {
            scope.guard = Some(Arc::new(api.guard(&call, None, wanted.clone())));
        }
        // A drain ends only a SELECT: DRAINING would deny a change that has taken effect.
        let drain = mem::take(&mut scope.drain);
        if !matches!(&planned, Planned::Select(query, _) if query.is_continuous()) {
            // A statement that is not continuous ends by itself, with what the state has.
            scope.needs = Needs::Nothing;
        }
        let responses = match planned {
            Planned::Responses(responses) => responses,
            Planned::Behind(..) => unreachable!("the loop has waited"),
            Planned::Change(op, notes) => {
                let message = change_catalog(api, &op, &self, &call, began).await?;
                vec![ExecuteResponse { notes, ..show::response(Part::Message(message)) }]
            }
            Planned::Streams => {
                let api = Arc::clone(api);
                return Ok(updates(scope, move |queue| list_streams(api, call, lease, queue)));
            }
            Planned::Select(query, _) => {
                let node = api.node.clone();
                return Ok(updates(scope, async move |queue| {
                    let running = lease.unless_evicted(query.run(node, queue));
                    let ended = drain.run_until_cancelled(running).await;
                    let stopping = || refusal(Reason::Draining, "the query's node is stopping");
                    ended.unwrap_or_else(|| Err(stopping()))
                }));
            }
        };
        // Planning is over, so only the responses still take memory.
        lease.try_memory(responses.iter().map(prost::Message::encoded_len).sum());
        Ok(updates(scope, async move |queue| {
            let _held = lease;
            for response in responses {
                send(&queue, response).await?;
            }
            Ok(())
        }))
    }
}

impl Read for ListDefinitionsRequest {
    fn run(&self, view: &View) -> Result<ListDefinitionsResponse, Refusal> {
        let mut page = view.definitions(self).map_err(to_refusal)?;
        // A readable view may be built on others that are not.
        let is_visible = |name: &String| {
            view.viewer()
                .is_none_or(|rights| rights.may_read(quorate_proto::auth::v1::Kind::Sql, name))
        };
        page.definitions.iter_mut().for_each(|definition| definition.uses.retain(is_visible));
        Ok(page)
    }
}

impl Read for ListQueriesRequest {
    fn run(&self, view: &View) -> Result<ListQueriesResponse, Refusal> {
        view.queries(self).map_err(to_refusal)
    }
}

/// Proposes a change, waits briefly if it replaces a view, and returns the message for the client.
async fn change_catalog(
    api: &Api,
    op: &Op,
    request: &ExecuteRequest,
    call: &Call,
    began: Instant,
) -> Result<String, Refusal> {
    let done = match api.propose(op.clone(), call).await? {
        outcome::Result::CatalogChanged(done) => done,
        _ => CatalogChanged::default(),
    };
    let replaced = done.replaced;
    let mut message = quorate_persistent_query::message(op, done, &api.node.view());
    if let Op::CreateDefinition(create) = op
        && let Some(new) = &create.definition
        && replaced
    {
        message = api.await_replacement(new, message, request, call, began).await;
    }
    Ok(message)
}

/// SHOW STREAMS. Each page is read when the client is ready for it, with the grants of that moment.
async fn list_streams(
    api: Arc<Api>,
    call: Call,
    lease: Lease,
    queue: Queue<ExecuteResponse>,
) -> Result<(), Refusal> {
    let mut token = String::new();
    loop {
        let page = || async {
            let view = api.authorized_view(api.node.view(), &call, &ExecuteRequest::default())?;
            let token = token.clone();
            lease.run(move || show::streams(&view, token)).await?
        };
        // Each page begins with a header, but only that of the first is sent.
        let headers = usize::from(!token.is_empty());
        let (parts, next) = api.node.retry_after_repair(call.deadline, page).await?;
        for part in parts.into_iter().skip(headers) {
            send(&queue, show::response(part)).await?;
        }
        if next.is_empty() {
            return Ok(());
        }
        token = next;
    }
}
