//! Fault injection, on nodes that were started with `--lab`.
//!
//! Each node applies faults to its own links, disk and clock. Choose it with [`Client::at`].

use crate::{Client, Error};
use quorate_proto::lab::v1::{
    AddLinkFaultRequest, AddLinkFaultResponse, AddNodeFaultRequest, AddNodeFaultResponse,
    ClearLinkFaultsRequest, ClearLinkFaultsResponse, ClearNodeFaultsRequest,
    ClearNodeFaultsResponse, LinkFault, ListLinkFaultsRequest, ListLinkFaultsResponse, NodeFault,
};
use quorate_types::Duration;

/// The fault injection service of the node that responds.
#[derive(Clone, Debug)]
pub struct Lab {
    client: Client,
}

impl Client {
    /// Fault injection, on nodes that were started with `--lab`.
    #[must_use]
    pub fn lab(&self) -> Lab {
        Lab { client: self.clone() }
    }
}

impl Lab {
    /// Adds a fault to the node's links for `lease`, 1 ms to 10 min. Retried only if it was
    /// certainly not added.
    ///
    /// Not cancel-safe: if dropped, the fault may or may not be added; it ends with its lease.
    ///
    /// # Errors
    /// INVALID_ARGUMENT for an invalid fault; RESOURCE_EXHAUSTED if there are too many;
    /// UNIMPLEMENTED if the node was started without `--lab`.
    pub async fn add_link_fault(
        &self,
        fault: LinkFault,
        lease: Duration,
    ) -> Result<AddLinkFaultResponse, Error> {
        let lease = prost_types::Duration::try_from(lease)
            .map_err(|_| Error::invalid("lease must be between 1ms and 10min"))?;
        let request = AddLinkFaultRequest { fault: Some(fault), lease: Some(lease) };
        self.client.call(request).await
    }

    /// The node's active faults, and the effects of all faults since it started.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNIMPLEMENTED if the node was started without `--lab`.
    pub async fn link_faults(&self) -> Result<ListLinkFaultsResponse, Error> {
        self.client.call(ListLinkFaultsRequest {}).await
    }

    /// Removes these faults from the node, or all if the list is empty.
    ///
    /// Not cancel-safe: if dropped, they may or may not be removed; repeating it is harmless.
    ///
    /// # Errors
    /// UNIMPLEMENTED if the node was started without `--lab`.
    pub async fn clear_link_faults(
        &self,
        fault_ids: &[u64],
    ) -> Result<ClearLinkFaultsResponse, Error> {
        let request = ClearLinkFaultsRequest { fault_ids: fault_ids.to_vec() };
        self.client.call(request).await
    }

    /// Slows the node's disk down or offsets its clock; otherwise as [`Self::add_link_fault`].
    ///
    /// Not cancel-safe: if dropped, the fault may or may not be added; it ends with its lease.
    ///
    /// # Errors
    /// As [`Self::add_link_fault`].
    pub async fn add_node_fault(
        &self,
        fault: NodeFault,
        lease: Duration,
    ) -> Result<AddNodeFaultResponse, Error> {
        let request = AddNodeFaultRequest { fault: Some(fault), lease: lease.try_into().ok() };
        self.client.call(request).await
    }

    /// Removes these faults of the node's disk and clock, or all if the list is empty.
    ///
    /// Not cancel-safe: if dropped, they may or may not be removed; repeating it is harmless.
    ///
    /// # Errors
    /// UNIMPLEMENTED if the node was started without `--lab`.
    pub async fn clear_node_faults(
        &self,
        fault_ids: &[u64],
    ) -> Result<ClearNodeFaultsResponse, Error> {
        self.client.call(ClearNodeFaultsRequest { fault_ids: fault_ids.to_vec() }).await
    }
}
