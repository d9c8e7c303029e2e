//! Interceptors, which change the metadata of requests or reject them.
//!
//! They wrap a connection, so that every attempt and every stream passes them, health checks
//! included.

use std::{fmt, future::ready, mem::take, sync::Arc};

use http::{HeaderMap, Request, Response};
use tonic::{Status, body::Body, metadata::MetadataMap, service::Interceptor};

use crate::{BoxError, BoxFuture, CallError, Connection};

type Metadata = tonic::Request<()>;
type Intercept = dyn Fn(Metadata) -> Result<Metadata, Status> + Send + Sync;

/// Interceptors, in the order in which requests pass them.
#[derive(Clone, Default)]
pub struct Interceptors(Vec<Arc<Intercept>>);

impl Interceptors {
    /// Adds an interceptor, which runs after the others.
    pub fn with(mut self, interceptor: impl Interceptor + Clone + Send + Sync + 'static) -> Self {
        self.0.push(Arc::new(move |request| interceptor.clone().call(request)));
        self
    }

    /// Adds an interceptor that sets these entries.
    pub fn metadata(self, metadata: MetadataMap) -> Self {
        let headers = metadata.into_headers();
        self.with(move |mut request: Metadata| {
            let entries: &mut HeaderMap = request.metadata_mut().as_mut();
            // Replaces entries with the same keys.
            entries.extend(headers.clone());
            Ok(request)
        })
    }

    /// The same connection, with these interceptors in front of it.
    pub(crate) fn over(&self, connection: Arc<dyn Connection>) -> Arc<dyn Connection> {
        if self.0.is_empty() {
            return connection;
        }
        Arc::new(Intercepted { interceptors: self.clone(), connection })
    }
}

impl fmt::Debug for Interceptors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Interceptors").field(&self.0.len()).finish()
    }
}

struct Intercepted {
    interceptors: Interceptors,
    connection: Arc<dyn Connection>,
}

impl Connection for Intercepted {
    fn call(&self, request: Request<Body>) -> BoxFuture<Result<Response<Body>, CallError>> {
        let (mut parts, body) = request.into_parts();
        // A request that is not sent is returned unchanged, because it may pass here again.
        let before = (parts.headers.clone(), parts.extensions.clone());
        let metadata = MetadataMap::from_headers(take(&mut parts.headers));
        let seen = Metadata::from_parts(metadata, take(&mut parts.extensions), ());
        let passed = self.interceptors.0.iter().try_fold(seen, |seen, intercept| intercept(seen));
        let (metadata, extensions, ()) = match passed {
            Ok(passed) => passed.into_parts(),
            Err(status) => return Box::pin(ready(Ok(status.into_http()))),
        };
        parts.headers = metadata.into_headers();
        parts.extensions = extensions;
        let answer = self.connection.call(Request::from_parts(parts, body));
        Box::pin(async move {
            answer.await.map_err(|error| match error {
                CallError::NotSent(mut request, error) => {
                    (*request.headers_mut(), *request.extensions_mut()) = before;
                    CallError::NotSent(request, error)
                }
                broken @ CallError::Broken(_) => broken,
            })
        })
    }

    fn concurrency_max(&self) -> usize {
        self.connection.concurrency_max()
    }

    fn closed(&self) -> BoxFuture<Option<BoxError>> {
        self.connection.closed()
    }
}
