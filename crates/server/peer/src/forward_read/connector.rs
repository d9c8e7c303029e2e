//! Connects the balancer of forwarded reads to the other nodes, in the same way as the lanes.

use std::sync::Arc;

use http::{Request, Response};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{body::Body, transport::Channel};
use tower::ServiceExt as _;

use quorate_balance::{BoxError, BoxFuture, CallError, Connect, Connection, Endpoint};
use quorate_types::NodeId;

use crate::{dial, shared::TransportShared};

/// The instance id of a node begins with this, followed by its number.
const INSTANCE_PREFIX: &str = "node-";

/// The node that an instance represents.
pub(crate) fn node_of(instance_id: &str) -> Option<NodeId> {
    instance_id.strip_prefix(INSTANCE_PREFIX)?.parse().ok().map(NodeId::new)
}

/// Connects to the member that an endpoint names, whatever the endpoint's address.
#[derive(Debug)]
pub(crate) struct Connector(pub(crate) Arc<TransportShared>);

impl Connect for Connector {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<Result<Arc<dyn Connection>, BoxError>> {
        let shared = Arc::clone(&self.0);
        let link = node_of(endpoint.id()).and_then(|node| shared.link(node));
        Box::pin(async move {
            let link = link.ok_or("it is not a peer")?;
            let control = link.control.subscribe();
            let channel = dial::open(&shared, link.peer).await?;
            let opened = Opened { channel, control, broken: link.stop.child_token() };
            Ok(Arc::new(opened) as Arc<dyn Connection>)
        })
    }
}

/// A connection that counts as closed after a failure, or once the control lane has changed.
struct Opened {
    channel: Channel,
    control: watch::Receiver<Option<Channel>>,
    broken: CancellationToken,
}

impl Connection for Opened {
    fn call(&self, request: Request<Body>) -> BoxFuture<Result<Response<Body>, CallError>> {
        let response = self.channel.clone().oneshot(request);
        let broken = self.broken.clone();
        Box::pin(async move {
            response.await.map_err(|error| {
                broken.cancel();
                CallError::Broken(error.into())
            })
        })
    }

    fn closed(&self) -> BoxFuture<Option<BoxError>> {
        let mut control = self.control.clone();
        let broken = self.broken.clone();
        Box::pin(async move {
            broken.run_until_cancelled(control.changed()).await;
            None
        })
    }
}
