//! Puts streams and waiting calls on spare connections to their node, so that they never block a call.
//!
//! A proxy allows about 100 calls on a connection, and a stream that is not read keeps its part of the
//! connection's window. So only a few share the first connection with short calls and the renewals. A further
//! spare one is opened when the others are full. They close with the first.

use std::sync::{Arc, Mutex};

use http::{Request, Response};
use http_body_util::BodyExt as _;
use tokio::{runtime::Handle, sync::watch};
use tonic::body::Body;

use crate::client::batch::Batching;
use quorate_balance::{
    CallError, Connect, Connection, Endpoint, Http2Connector, MessageCall, MessageOutcome,
};
use quorate_proto::session::v1::KeepAliveRequest;
use quorate_resilience::{BoxError, BoxFuture, Deadline};
use quorate_types::lock;

/// The lasting calls on the first connection. Their windows take three quarters of the connection's.
const SHARING_MAX: usize = 3;

/// The calls that a connection takes if its limit is not known (RFC 9113, section 6.5.2).
const CALLS_DEFAULT: usize = 100;

/// Opens connections that batch, and spread their lasting calls.
#[derive(Debug)]
pub(crate) struct Spreading(pub(crate) Http2Connector);

impl Connect for Spreading {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<Result<Arc<dyn Connection>, BoxError>> {
        let connecting = Batching(self.0.clone()).connect(endpoint);
        let connector = self.0.clone();
        let endpoint = endpoint.clone();
        Box::pin(async move {
            Ok(Arc::new(Connections {
                first: connecting.await?,
                sharing: Count::default(),
                spares: Mutex::default(),
                spread: Count::default(),
                connector,
                endpoint,
                runtime: Handle::current(),
            }) as Arc<dyn Connection>)
        })
    }
}

/// Counts its clones. Each open call has one.
#[derive(Clone, Default)]
struct Count(Arc<()>);

impl Count {
    fn get(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// The connections to one node.
struct Connections {
    first: Arc<dyn Connection>,
    /// The lasting calls on `first`.
    sharing: Count,
    spares: Mutex<Vec<Spare>>,
    /// The calls on all spares.
    spread: Count,
    connector: Http2Connector,
    endpoint: Endpoint,
    /// The runtime that drives the connections. A caller's runtime may end earlier.
    runtime: Handle,
}

#[derive(Clone)]
struct Spare {
    /// `None` while it connects. The sender is dropped when the connection has failed or closed.
    connection: watch::Receiver<Option<Arc<dyn Connection>>>,
    calls: Count,
}

impl Connections {
    /// The connection for a lasting call; `None` is the first one. The counts include the call.
    fn choose(&self) -> (Option<Spare>, Count) {
        let mut spares = lock(&self.spares);
        if self.sharing.get() < SHARING_MAX {
            return (None, self.sharing.clone());
        }
        spares.retain(|spare| spare.connection.has_changed().is_ok());
        let calls_max = match self.first.concurrency_max() {
            0 => CALLS_DEFAULT,
            known => known,
        };
        let free = spares.iter().position(|spare| spare.calls.get() < calls_max);
        let at = free.unwrap_or_else(|| {
            spares.push(self.open());
            spares.len() - 1
        });
        (Some(spares[at].clone()), self.spread.clone())
    }

    fn open(&self) -> Spare {
        let (publish, connection) = watch::channel(None);
        let connecting = self.connector.connect(&self.endpoint);
        self.runtime.spawn(async move {
            let Ok(connection) = connecting.await else { return };
            let closed = connection.closed();
            publish.send_replace(Some(connection));
            tokio::select! {
                biased;
                _ = closed => {}
                () = publish.closed() => {}
            }
        });
        Spare { connection, calls: Count::default() }
    }
}

impl Spare {
    async fn call(&mut self, request: Request<Body>) -> Result<Response<Body>, CallError> {
        let opened = self.connection.wait_for(Option::is_some).await.map(|open| open.clone());
        match opened.ok().flatten() {
            Some(connection) => connection.call(request).await,
            None => Err(CallError::NotSent(
                Box::new(request),
                "cannot open a further connection".into(),
            )),
        }
    }
}

impl Connection for Connections {
    fn call(&self, request: Request<Body>) -> BoxFuture<Result<Response<Body>, CallError>> {
        if !is_lasting(&request) {
            return self.first.call(request);
        }
        let (mut spare, count) = self.choose();
        let first = Arc::clone(&self.first);
        Box::pin(async move {
            let response = match &mut spare {
                Some(spare) => spare.call(request).await?,
                None => first.call(request).await?,
            };
            // The call counts until its response is dropped.
            let counts = (count, spare.map(|spare| spare.calls));
            let counted = move |frame| {
                let _ = &counts;
                frame
            };
            Ok(response.map(|body| Body::new(body.map_frame(counted))))
        })
    }

    fn offer(&self, call: &mut MessageCall) -> Option<BoxFuture<MessageOutcome>> {
        self.first.offer(call)
    }

    fn concurrency_max(&self) -> usize {
        self.first.concurrency_max().saturating_add(self.spread.get())
    }

    fn closed(&self) -> BoxFuture<Option<BoxError>> {
        self.first.closed()
    }
}

/// Whether a request is a stream, which has no deadline, or a call that may wait until its own.
fn is_lasting(request: &Request<Body>) -> bool {
    if request.headers().contains_key("grpc-timeout") {
        request.extensions().get::<Deadline>().is_some()
    } else {
        request.uri().path() != KeepAliveRequest::METHOD.path
    }
}
