//! Health checks of an endpoint: `grpc.health.v1.Health/Watch` over its connection. (gRPC
//! "Client-Side Health Checking", gRFC A17.)

use std::{
    future::Future,
    sync::Arc,
    task::{Context, Poll},
};

use http::{Request, Response};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, body::Body};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use tower::Service;

use crate::{BoxFuture, CallError, Connection, member::Health};
use quorate_types::Duration;

/// The pause before a broken watch is opened again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// An endpoint that has not reported its health after this time counts as not serving, so that calls
/// do not wait for it.
const FIRST_ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Watches the health of `service` until it is dropped, and reports each change.
pub(crate) async fn watch<F>(
    connection: Arc<dyn Connection>,
    service: Arc<str>,
    mut reported: impl FnMut(Health) -> F,
) where
    F: Future<Output = ()>,
{
    let mut client = HealthClient::new(Direct(connection));
    loop {
        let request = HealthCheckRequest { service: service.to_string() };
        let first = async {
            let mut answers = client.watch(request).await?.into_inner();
            Ok::<_, Status>((answers.message().await, answers))
        };
        let ended = match timeout(FIRST_ANSWER_LIMIT, first).await {
            Ok(Ok((mut next, mut answers))) => loop {
                match next {
                    Ok(Some(answer)) => {
                        let serves = answer.status() == ServingStatus::Serving;
                        reported(if serves { Health::Serving } else { Health::NotServing }).await;
                    }
                    Ok(None) => break Status::unavailable("the health watch ended"),
                    Err(status) => break status,
                }
                next = answers.message().await;
            },
            Ok(Err(status)) => status,
            Err(_) => Status::deadline_exceeded("the health watch has no answer"),
        };
        if ended.code() == Code::Unimplemented {
            reported(Health::Serving).await;
            return;
        }
        reported(Health::NotServing).await;
        sleep(RETRY_DELAY).await;
    }
}

/// Adapts a connection for tonic's clients.
struct Direct(Arc<dyn Connection>);

impl Service<Request<Body>> for Direct {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let answer = self.0.call(request);
        Box::pin(async {
            answer.await.map_err(|error| match error {
                CallError::NotSent(_, error) | CallError::Broken(error) => {
                    Status::from_error(error)
                }
            })
        })
    }
}
