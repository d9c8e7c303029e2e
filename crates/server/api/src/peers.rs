//! What the request layer asks of the other nodes. The peer transport implements it.

use core::{fmt, pin::Pin};

use tokio::time::Instant;

use quorate_proto::{
    cluster::v1::{NodeStatus, ObserveResponse, ScrubResponse},
    command::v1::Refusal,
};
use quorate_types::NodeId;

/// The pending response to a request to other nodes. Dropping it cancels the request.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The other nodes of the cluster.
pub trait Peers: fmt::Debug + Send + Sync + 'static {
    /// The status that a node reports, or why it did not respond before the deadline.
    fn status(&self, node: NodeId, deadline: Instant) -> Pending<'_, Result<NodeStatus, String>>;

    /// Compares the states of all members.
    fn scrub(&self) -> Pending<'_, Result<ScrubResponse, Refusal>>;

    /// Adds the injected faults of the links to an observation.
    fn report_faults(&self, into: &mut ObserveResponse);
}
