//! The server of `grpc.health.v1`.

use futures_util::stream::{self, BoxStream};
use tonic::{Request, Response, Status};

use crate::{
    Health, Snapshot,
    pb::{
        HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
        health_check_response::ServingStatus,
        health_server::{self, HealthServer},
    },
};

/// The maximum size of a request, which a watch keeps in memory.
const REQUEST_BYTES_MAX: usize = 4096;

impl Health {
    /// `grpc.health.v1.Health` for a tonic server, with the services of [`Health::service`].
    #[must_use]
    pub fn grpc(&self) -> HealthServer<Self> {
        HealthServer::new(self.clone()).max_decoding_message_size(REQUEST_BYTES_MAX)
    }
}

fn answer(snapshot: &Snapshot, service: &str) -> HealthCheckResponse {
    let status = match snapshot.serves(service) {
        Some(true) => ServingStatus::Serving,
        Some(false) => ServingStatus::NotServing,
        None => ServingStatus::ServiceUnknown,
    };
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl health_server::Health for Health {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let answer = answer(&self.watch().borrow(), &request.get_ref().service);
        if answer.status() == ServingStatus::ServiceUnknown {
            return Err(Status::not_found("unknown service; List returns the known ones"));
        }
        Ok(Response::new(answer))
    }

    async fn list(
        &self,
        _: Request<HealthListRequest>,
    ) -> Result<Response<HealthListResponse>, Status> {
        let watch = self.watch();
        let snapshot = watch.borrow();
        let names = snapshot.services.keys().map(String::as_str).chain([""]);
        let statuses = names.map(|name| (name.to_owned(), answer(&snapshot, name))).collect();
        Ok(Response::new(HealthListResponse { statuses }))
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let start = (self.watch(), request.into_inner().service, None);
        let answers = stream::unfold(start, |(mut watch, service, last)| async move {
            let changed = watch.wait_for(|snapshot| Some(answer(snapshot, &service)) != last);
            let next = answer(&*changed.await.ok()?, &service);
            Some((Ok(next), (watch, service, Some(next))))
        });
        Ok(Response::new(Box::pin(answers)))
    }
}
