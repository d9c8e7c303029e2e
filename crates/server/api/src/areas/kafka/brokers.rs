//! The nodes as Kafka's clients see them: brokers, replicas, and the leader with its epoch.
//!
//! A node lets its registration expire if it cannot serve or lags. So the registrations show which
//! nodes are in sync, and every node reports the same.

use super::Kafka;
use crate::call::Call;
use quorate_proto::{
    KAFKA_ADDRESS_KEY, NODE_SERVICE,
    cluster::v1::MemberState,
    command::v1::{Reason, Refusal},
    discovery::v1::{InstanceState, ResolveRequest},
    refusal,
};
use quorate_replica::to_refusal;
use quorate_state_machine::{Epochs, View};

/// The nodes that serve Kafka's clients, as this node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Brokers {
    /// The cluster's id; empty before its founding.
    pub cluster_id: String,
    /// The nodes that are in sync, ordered by id. This node is always among them.
    pub nodes: Vec<Broker>,
    /// The ids of the members that are dead, lag or are stopping, in their order.
    pub offline: Vec<u64>,
    /// The broker that leads all partitions and coordinates all groups: the Raft leader, or else
    /// the first. `None` while there is no Raft leader.
    pub leader: Option<u64>,
    /// The leader epoch of all partitions.
    pub epoch: i32,
}

/// A node that serves Kafka's clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// The node's id.
    pub id: u64,
    /// The broker's advertised address, `host:port`.
    pub address: String,
    /// The broker's zone; may be empty.
    pub zone: String,
}

/// The epochs, unless they cannot distinguish a restored cluster from the old one yet.
pub(super) fn read_epochs(view: &View) -> Result<Epochs, Refusal> {
    let epochs = view.epochs().map_err(to_refusal)?;
    if epochs.awaits_leap() {
        return Err(refusal(Reason::NoQuorum, "the restored cluster is starting: try again"));
    }
    Ok(epochs)
}

impl Kafka<'_> {
    /// The brokers. `own_address` is this node's advertised address, which is known before the node
    /// has registered.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn brokers(self, own_address: &str) -> Result<Brokers, Refusal> {
        self.api.node.read(None, |view| self.read_brokers(view, own_address)).await
    }

    pub(super) fn read_brokers(self, view: &View, own_address: &str) -> Result<Brokers, Refusal> {
        // The leader is read after the view was taken, so that no former leader is named with its
        // successor's epoch.
        let own = self.node_id();
        let raft_leader = self.api.node.leader().map(|id| id.value());
        let roster = self.api.node.directory().roster();
        let replicas = roster
            .members()
            .filter(|member| matches!(member.state(), MemberState::Voter | MemberState::Learner));
        // Each member counts as offline until its registration is found.
        let mut offline: Vec<u64> = replicas.map(|member| member.node_id).collect();
        let request = ResolveRequest { service: NODE_SERVICE.into(), ..Default::default() };
        let mut nodes = Vec::new();
        for mut node in view.resolve(&request).map_err(to_refusal)?.instances {
            let id = node.instance_id.strip_prefix("node-").and_then(|id| id.parse().ok());
            let Some(id) = id else { continue };
            if node.state() != InstanceState::Draining || raft_leader == Some(id) || id == own {
                offline.retain(|other| *other != id);
                let address = node.metadata.remove(KAFKA_ADDRESS_KEY);
                nodes.extend(address.map(|address| Broker { id, address, zone: node.zone }));
            }
        }
        match nodes.iter_mut().find(|node| node.id == own) {
            Some(node) => own_address.clone_into(&mut node.address),
            None => {
                nodes.push(Broker { id: own, address: own_address.into(), zone: String::new() })
            }
        }
        offline.retain(|id| *id != own);
        nodes.sort_by_key(|node| node.id);
        let listens = |id: u64| nodes.iter().any(|node| node.id == id);
        let leader = raft_leader.map(|id| if listens(id) { id } else { nodes[0].id });
        let cluster_id = self.api.node.directory().cluster_id().map(|id| id.to_string());
        let epoch = view.epochs().map_err(to_refusal)?.current();
        Ok(Brokers { cluster_id: cluster_id.unwrap_or_default(), nodes, offline, leader, epoch })
    }

    /// The leader epochs. If the caller has `seen` a later one, this node first tries to catch up.
    ///
    /// # Errors
    /// If the state cannot be read; `NO_QUORUM` while a restored cluster starts.
    pub async fn epochs(self, seen: i32, call: &Call) -> Result<Epochs, Refusal> {
        let epochs = self.api.node.read(call.deadline, read_epochs).await?;
        if seen <= epochs.current().max(0) || self.try_catch_up(call).await.is_err() {
            return Ok(epochs);
        }
        self.api.node.read(call.deadline, read_epochs).await
    }

    /// The first leader epoch after the last restore; 0 if there was none. Later generations of groups
    /// are above it.
    ///
    /// # Errors
    /// As [`Kafka::epochs`].
    pub async fn restore_epoch(self) -> Result<u32, Refusal> {
        Ok(self.api.node.read(None, read_epochs).await?.of_restore().cast_unsigned())
    }

    /// The memory for the members of all groups, in bytes.
    #[must_use]
    pub fn group_bytes_max(self) -> usize {
        self.api.cache_bytes_max
    }

    /// The free space of this node's disk, in bytes; `None` before the first measurement.
    #[must_use]
    pub fn free_bytes(self) -> Option<u64> {
        Some(self.api.node.status().disk_free_bytes).filter(|bytes| *bytes > 0)
    }
}
