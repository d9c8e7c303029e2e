//! Sessions: their renewals and descriptions.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use tokio_stream::{Stream, StreamExt as _};

use crate::{
    admission::deadline::DEADLINE_DEFAULT,
    call::Call,
    node::{Api, answer},
    read::Read,
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
    session::v1::{
        DescribeRequest, DescribeResponse, KeepAliveRequest, KeepAliveResponse, ListRequest,
        ListResponse,
    },
};
use quorate_replica::{
    from_store_error,
    streaming::{Queue, Updates, updates},
};
use quorate_state_machine::View;
use quorate_types::SessionId;

/// The maximum number of concurrent renewals per stream.
const RENEWALS_MAX: usize = 64;

impl Api {
    /// Renews the sessions that `requests` name, and responds in their order. An error among the
    /// requests ends the stream.
    pub fn keep_alive(
        self: &Arc<Self>,
        requests: impl Stream<Item = Result<KeepAliveRequest, Refusal>> + Send + Unpin + 'static,
        call: Call,
    ) -> Updates<KeepAliveResponse> {
        let api = Arc::clone(self);
        let scope = self.guarded_scope(call.clone(), Vec::new());
        updates(scope, move |queue| keep_alive(api, Arc::new(call), requests, queue))
    }
}

impl Read for ListRequest {
    fn run(&self, view: &View) -> Result<ListResponse, Refusal> {
        answer(view.session_list(self))
    }
}

impl Read for DescribeRequest {
    fn run(&self, view: &View) -> Result<DescribeResponse, Refusal> {
        answer(view.session_description(SessionId::new(self.session_id)))
    }
}

type Answer = oneshot::Receiver<Result<KeepAliveResponse, Refusal>>;

/// Responds in the order of the requests, while several renewals are in flight. A session that
/// does not exist gets a normal response; an error that ends the stream concerns all its sessions.
async fn keep_alive(
    api: Arc<Api>,
    call: Arc<Call>,
    mut requests: impl Stream<Item = Result<KeepAliveRequest, Refusal>> + Unpin,
    queue: Queue<KeepAliveResponse>,
) -> Result<(), Refusal> {
    let (line, mut answers) = mpsc::channel::<Answer>(RENEWALS_MAX);
    let take = async move {
        while let Some(request) = requests.next().await {
            let Ok(permit) = line.reserve().await else { break };
            let (answer, receiver) = oneshot::channel();
            let (api, call, request) = (Arc::clone(&api), Arc::clone(&call), request?);
            tokio::spawn(async move { answer.send(renew(&api, &call, request).await) });
            permit.send(receiver);
        }
        drop(line);
        Ok(())
    };
    let give = async move {
        while let Some(answer) = answers.recv().await {
            let answer = answer.await.unwrap_or_else(|_| {
                Err(refusal(Reason::Internal, "the result of a renewal was lost"))
            });
            if queue.send(answer?).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    // The first error ends both futures.
    tokio::try_join!(take, give).map(|_| ())
}

async fn renew(
    api: &Api,
    call: &Call,
    request: KeepAliveRequest,
) -> Result<KeepAliveResponse, Refusal> {
    let deadline = tokio::time::Instant::now() + DEADLINE_DEFAULT;
    let KeepAliveRequest { session_id } = request;
    let session = SessionId::new(session_id);
    let gone = KeepAliveResponse { session_id, ttl: None, expired: true };
    let may_use = || -> Result<_, Refusal> {
        let view = api.judged(api.node.view(), call, &request)?;
        let may = view.may_renew(session).map_err(|error| from_store_error(&error))?;
        // The leader knows sessions that this node does not yet, but not their users.
        Ok(may.or(view.viewer().is_some_and(|it| !it.is_restricted()).then_some(true)))
    };
    let mut may = may_use()?;
    if may.is_none() {
        api.barrier(Some(deadline)).await?;
        may = may_use()?;
    }
    if may != Some(true) {
        return Ok(gone);
    }
    match api.node.renew(session, Some(deadline)).await {
        Ok(ttl) => {
            let ttl = prost_types::Duration::try_from(ttl).ok();
            Ok(KeepAliveResponse { session_id, ttl, expired: false })
        }
        Err(refusal) if refusal.reason() == Reason::SessionNotFound => Ok(gone),
        Err(refusal) => Err(api.refused(refusal)),
    }
}
