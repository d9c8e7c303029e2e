//! The interface of the request layer to the other nodes.

use std::sync::Arc;

use tokio::time::Instant;

use crate::{forward_read::Reads, lab_service::Lab, transport::PeerTransport};
use quorate_api::{PeerReads, Peers, Pending};
use quorate_proto::{
    cluster::v1::{NodeStatus, ObserveResponse, ScrubResponse},
    command::v1::Refusal,
};
use quorate_replica::Handle;
use quorate_types::NodeId;

impl PeerTransport {
    /// Asks the other nodes for the request layer of this one.
    #[must_use]
    pub fn peers(self: &Arc<Self>, node: &Handle) -> Arc<dyn Peers> {
        Arc::new(OtherNodes {
            transport: Arc::clone(self),
            node: node.clone(),
            lab: self.lab(node),
        })
    }

    /// Forwards reads that this node cannot serve to other nodes.
    #[must_use]
    pub fn peer_reads(&self, node: &Handle) -> Arc<dyn PeerReads> {
        Arc::new(Reads::new(Arc::clone(&self.shared), node.clone()))
    }

    /// The service that injects faults, if the options permit them.
    #[must_use]
    pub fn lab(&self, node: &Handle) -> Option<Lab> {
        let links = self.shared.options.lab.clone()?;
        Some(Lab::new(node.directory().node_id, links, Arc::clone(node.faults())))
    }
}

#[derive(Debug)]
struct OtherNodes {
    transport: Arc<PeerTransport>,
    node: Handle,
    lab: Option<Lab>,
}

impl Peers for OtherNodes {
    fn status(&self, node: NodeId, deadline: Instant) -> Pending<'_, Result<NodeStatus, String>> {
        Box::pin(self.transport.node_status(node, deadline))
    }

    fn scrub(&self) -> Pending<'_, Result<ScrubResponse, Refusal>> {
        Box::pin(self.node.scrub(&self.transport))
    }

    fn report_faults(&self, into: &mut ObserveResponse) {
        self.lab.iter().for_each(|lab| lab.report(into));
    }
}
