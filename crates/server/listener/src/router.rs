//! Passes an admitted call to its service.
//!
//! A general router would clone and box several services for each call. Here the generated server
//! is called directly.

use std::{convert::Infallible, fmt};

use http::{Request, Response};
use tonic::{Status, body::Body, codegen::BoxFuture, server::NamedService};
use tower::Service;

use quorate_api::Call;
use quorate_net::Caller;

/// The future of a response, as generated servers return it.
pub type ResponseFuture = BoxFuture<Response<Body>, Infallible>;

/// Answers the requests of a listener.
pub trait Handler: fmt::Debug + Send + Sync + 'static {
    /// Whether clients may also use HTTP/1.1.
    fn has_http1(&self) -> bool;

    /// Answers a request. Its deadline counts from this call.
    fn call(&self, connection: Caller, request: Request<Body>) -> ResponseFuture;
}

type ServiceFn = Box<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>;

/// The services of a listener, by their names.
#[derive(Default)]
pub struct Services(Vec<(&'static str, ServiceFn)>);

impl Services {
    /// Adds a generated server, which is always ready.
    #[must_use]
    pub fn with<S>(self, server: S) -> Self
    where
        S: NamedService
            + Service<Request<Body>, Future = ResponseFuture>
            + Clone
            + Send
            + Sync
            + 'static,
    {
        self.with_handler(S::NAME, move |request| server.clone().call(request))
    }

    /// Adds a function that answers the calls of the service `name`.
    #[must_use]
    pub fn with_handler(
        mut self,
        name: &'static str,
        handler: impl Fn(Request<Body>) -> ResponseFuture + Send + Sync + 'static,
    ) -> Self {
        self.0.push((name, Box::new(handler)));
        self
    }

    pub(crate) fn call(&self, request: Request<Body>) -> ResponseFuture {
        let name = request.uri().path().split('/').nth(1);
        match self.0.iter().find(|(known, _)| Some(*known) == name) {
            Some((_, handler)) => handler(request),
            None => Box::pin(async { Ok(Status::unimplemented("").into_http()) }),
        }
    }
}

/// The admitted call and the message of a request.
#[must_use]
pub fn parts<T>(mut request: tonic::Request<T>) -> (Call, T) {
    let call = request.extensions_mut().remove().expect("only admitted calls reach a service");
    (call, request.into_inner())
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}
