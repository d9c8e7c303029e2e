//! Passes a call through the gate to its service.
//!
//! A general router would clone and box several services for each call. Here the generated server
//! is called directly.

use std::{
    convert::Infallible,
    fmt,
    sync::Arc,
    task::{Context, Poll},
};

use http::{Request, Response};
use tonic::{Status, body::Body, server::NamedService};
use tower::Service;

use crate::services::gate::{Answer, Gate};

type Handler = Box<dyn Fn(Request<Body>) -> Answer + Send + Sync>;

/// The services of the client listener, by their names.
#[derive(Default)]
pub(super) struct Services(Vec<(&'static str, Handler)>);

impl Services {
    /// Adds a generated server, which is always ready.
    pub(super) fn with<S>(self, server: S) -> Self
    where
        S: NamedService + Service<Request<Body>, Future = Answer> + Clone + Send + Sync + 'static,
    {
        self.with_handler(S::NAME, move |request| server.clone().call(request))
    }

    pub(super) fn with_handler(
        mut self,
        name: &'static str,
        handler: impl Fn(Request<Body>) -> Answer + Send + Sync + 'static,
    ) -> Self {
        self.0.push((name, Box::new(handler)));
        self
    }

    pub(super) fn behind(self, gate: Gate) -> ClientRoutes {
        ClientRoutes(Arc::new((gate, self)))
    }

    fn call(&self, request: Request<Body>) -> Answer {
        let name = request.uri().path().split('/').nth(1);
        match self.0.iter().find(|(known, _)| Some(*known) == name) {
            Some((_, handler)) => handler(request),
            None => Box::pin(async { Ok(Status::unimplemented("").into_http()) }),
        }
    }
}

/// The services behind their gate. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClientRoutes(Arc<(Gate, Services)>);

impl Service<Request<Body>> for ClientRoutes {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        let (gate, services) = &*self.0;
        gate.pass(request, |request| services.call(request))
    }
}

impl fmt::Debug for ClientRoutes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientRoutes").finish_non_exhaustive()
    }
}
