//! `quorate.session.v1.SessionService`: sessions and their renewals.

use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use crate::services::{
    call::{Context, expect_result, view_here},
    deadline::DEADLINE_DEFAULT,
    gate::Call,
};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    session::v1::{
        CloseSessionRequest, CloseSessionResponse, DescribeRequest, DescribeResponse,
        KeepAliveRequest, KeepAliveResponse, ListRequest, ListResponse, OpenSessionRequest,
        OpenSessionResponse, session_service_server::SessionService,
    },
    status::from_refusal,
};
use quorate_replica::{
    from_store_error,
    streaming::{Queue, Updates, updates},
};
use quorate_state_machine::{Decision, View};
use quorate_types::SessionId;

/// The maximum number of concurrent renewals per stream.
const RENEWALS_MAX: usize = 64;

/// The service on one node.
#[derive(Clone, Debug)]
pub(crate) struct Sessions(pub(crate) Context);

#[tonic::async_trait]
impl SessionService for Sessions {
    async fn open_session(
        &self,
        mut request: Request<OpenSessionRequest>,
    ) -> Result<Response<OpenSessionResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::OpenSession(request.into_inner());
        expect_result!(self.0.change(op, &call).await?, OpenSession)
    }

    type KeepAliveStream = Updates<KeepAliveResponse>;

    async fn keep_alive(
        &self,
        mut request: Request<Streaming<KeepAliveRequest>>,
    ) -> Result<Response<Self::KeepAliveStream>, Status> {
        let call = Call::of(&mut request);
        let (requests, context) = (request.into_inner(), self.0.clone());
        let produce = move |queue| keep_alive(context, requests, queue);
        Ok(Response::new(updates(self.0.terms(call), produce)))
    }

    async fn close_session(
        &self,
        mut request: Request<CloseSessionRequest>,
    ) -> Result<Response<CloseSessionResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::CloseSession(request.into_inner());
        expect_result!(self.0.change(op, &call).await?, CloseSession)
    }

    async fn list(
        &self,
        mut request: Request<ListRequest>,
    ) -> Result<Response<ListResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        let list = move |view: &View| answer(view.session_list(&request));
        Ok(Response::new(self.0.reads.run(view, list).await?))
    }

    async fn describe(
        &self,
        mut request: Request<DescribeRequest>,
    ) -> Result<Response<DescribeResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        let session = SessionId::new(request.session_id);
        let describe = move |view: &View| answer(view.session_description(session));
        Ok(Response::new(self.0.reads.run(view, describe).await?))
    }
}

fn answer<T>(read: Decision<T>) -> Result<T, Status> {
    read.map_err(|error| from_store_error(&error))?.map_err(from_refusal)
}

type Answer = oneshot::Receiver<Result<KeepAliveResponse, Status>>;

/// Responds in the order of the requests, while several renewals are in flight. A session that
/// does not exist gets a normal response; an error that ends the stream concerns all its sessions.
async fn keep_alive(
    context: Context,
    mut requests: Streaming<KeepAliveRequest>,
    queue: Queue<KeepAliveResponse>,
) -> Result<(), Status> {
    let (line, mut answers) = mpsc::channel::<Answer>(RENEWALS_MAX);
    let take = async move {
        while let Some(request) = requests.next().await {
            let Ok(room) = line.reserve().await else { break };
            let (answer, receiver) = oneshot::channel();
            let (context, request) = (context.clone(), request?);
            tokio::spawn(async move { answer.send(renew(&context, request).await) });
            room.send(receiver);
        }
        drop(line);
        Ok(())
    };
    let give = async move {
        while let Some(answer) = answers.recv().await {
            let answer = answer
                .await
                .unwrap_or_else(|_| Err(Status::internal("the result of a renewal was lost")));
            if queue.send(answer?).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    // The first error ends both futures.
    tokio::try_join!(take, give).map(|_| ())
}

async fn renew(context: &Context, request: KeepAliveRequest) -> Result<KeepAliveResponse, Status> {
    let deadline = tokio::time::Instant::now() + DEADLINE_DEFAULT;
    let KeepAliveRequest { session_id } = request;
    let session = SessionId::new(session_id);
    let gone = KeepAliveResponse { session_id, ttl: None, expired: true };
    let is_node = context.node.view().is_node_session(session);
    if is_node.map_err(|error| from_store_error(&error))? {
        return Ok(gone);
    }
    match context.node.renew(session, Some(deadline)).await {
        Ok(ttl) => {
            let ttl = prost_types::Duration::try_from(ttl).ok();
            Ok(KeepAliveResponse { session_id, ttl, expired: false })
        }
        Err(refusal) if refusal.reason() == Reason::SessionNotFound => Ok(gone),
        Err(refusal) => Err(context.refused(refusal)),
    }
}
