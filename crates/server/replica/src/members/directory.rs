//! The identity of this node, and the members that it knows: ids, addresses and disks.
//!
//! Addresses are not part of the identity. A member is identified by its id and the incarnation of
//! its disk, which is registered through the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use crate::members::{founding::names, identity_error::IdentityError};
use quorate_proto::{
    cluster::v1::{FailingLink, Listener, MemberState},
    command::v1::RegisterMember,
    raft::v1::{CheckFounderRequest, CheckFounderResponse, Identity},
};
use quorate_state_machine::Roster;
use quorate_storage::Disks;
use quorate_types::{ClusterId, Incarnation, NodeId, lock, plant};

/// The most peers, including those that have joined after the entries that this node has applied.
const PEERS_MAX: usize = 128;

/// Where the address of a peer comes from, if not from the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    CommandLine,
    Handshake,
}

/// A member as this node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// Its address for peers: `host:port`.
    pub peer_address: String,
    /// Its address for clients; empty until it is known.
    pub client_address: String,
    /// The incarnation of its disk; `None` until it is registered.
    pub incarnation: Option<Incarnation>,
}

/// The identity of this node and the known members. Shared by driver, transport and services.
#[derive(Debug)]
pub struct Directory {
    /// This node.
    pub node_id: NodeId,
    /// Its disk's incarnation.
    pub incarnation: Incarnation,
    /// This node's address for clients.
    pub client_address: String,
    /// This node's address for peers.
    pub peer_address: String,
    /// This node's other listeners, for its status.
    pub listeners: OnceLock<Vec<Listener>>,
    /// The certificates of this node's listeners, for its status.
    pub certificates: OnceLock<Vec<Arc<quorate_net::Tls>>>,
    cluster_id: ArcSwap<Option<ClusterId>>,
    restored_from: OnceLock<String>,
    /// The founding members.
    voters: OnceLock<BTreeSet<NodeId>>,
    roster: ArcSwap<Roster>,
    sources: Mutex<BTreeMap<NodeId, Source>>,
    peers: ArcSwap<BTreeMap<NodeId, Peer>>,
    registered: AtomicBool,
    /// Whether enough other members remember this node's disk (decision 5).
    accepted: AtomicBool,
    accepted_by: Mutex<BTreeSet<NodeId>>,
    failing_links: Mutex<BTreeMap<NodeId, FailingLink>>,
    changes: watch::Sender<()>,
}

impl Directory {
    /// Creates the directory from the command line and the identity on disk.
    #[must_use]
    pub fn new(
        node_id: NodeId,
        incarnation: Incarnation,
        client_address: String,
        peer_address: String,
        cluster_id: Option<ClusterId>,
        peers: BTreeMap<NodeId, Peer>,
    ) -> Self {
        let listed = peers.iter().filter(|(_, peer)| !peer.peer_address.is_empty());
        let sources = Mutex::new(listed.map(|(&node, _)| (node, Source::CommandLine)).collect());
        Self {
            node_id,
            sources,
            roster: ArcSwap::default(),
            incarnation,
            client_address,
            peer_address,
            cluster_id: ArcSwap::from_pointee(cluster_id),
            listeners: OnceLock::new(),
            certificates: OnceLock::new(),
            restored_from: OnceLock::new(),
            voters: OnceLock::new(),
            peers: ArcSwap::from_pointee(peers),
            registered: AtomicBool::new(false),
            accepted: AtomicBool::new(true),
            accepted_by: Mutex::default(),
            failing_links: Mutex::default(),
            changes: watch::Sender::new(()),
        }
    }

    /// Continues with the disks that this node has met in earlier processes. Must be called before
    /// any message is sent. Without this call, the node may vote from the start.
    pub fn remember(&self, disks: Disks) {
        self.accepted.store(disks.accepted, Ordering::Release);
        for (node, disk) in disks.met {
            self.learn(node, |peer| peer.incarnation = peer.incarnation.or(Some(disk)));
        }
    }

    /// The disks that this node has met. They must be durable before it accepts an introduction.
    #[must_use]
    pub fn disks(&self) -> Disks {
        let peers = self.peers.load();
        let others = peers.iter().filter(|(node, _)| **node != self.node_id);
        let met = others.filter_map(|(node, peer)| Some((*node, peer.incarnation?))).collect();
        Disks { accepted: self.is_accepted(), met }
    }

    /// Accepts the introduction of a member whose identity was checked, and remembers its disk: from
    /// now on, this node refuses another disk under the same id.
    pub fn meet(&self, identity: &Identity) {
        plant!(DiskUnknownUntilRegistered => return);
        let from = NodeId::new(identity.from_node);
        if self.peers.load().get(&from).is_some_and(|peer| peer.incarnation.is_some()) {
            return;
        }
        let disk = Incarnation::parse(&identity.incarnation);
        self.learn(from, |peer| peer.incarnation = peer.incarnation.or(disk));
    }

    /// Records that a peer remembers this node's disk. Returns whether this node may vote since
    /// this call.
    ///
    /// More than half of the other members must remember it. A wiped disk would need as many, and
    /// one of them would be the same member, which refuses it.
    pub fn accepted_by(&self, peer: NodeId) -> bool {
        if self.may_vote() || self.voters.get().is_some_and(|voters| !voters.contains(&peer)) {
            return false;
        }
        let others = self.voters.get().map_or(0, |voters| voters.len().saturating_sub(1));
        // The set stays valid after a panic, because it is only changed by inserts.
        let mut by = lock(&self.accepted_by);
        by.insert(peer);
        let enough = by.len() * 2 > others;
        self.accepted.store(enough, Ordering::Release);
        enough
    }

    /// Whether enough other members remember this node's disk, or the log does. A founder that starts
    /// late needs the log, because the other founders may have been removed.
    fn is_accepted(&self) -> bool {
        plant!(LateFounderNeverVotes => return self.accepted.load(Ordering::Acquire));
        self.accepted.load(Ordering::Acquire) || self.is_registered()
    }

    /// Whether this node may ask for votes and give its own: its disk is accepted, it founded the
    /// cluster alone, or it has joined, so that the log names its disk.
    #[must_use]
    pub fn may_vote(&self) -> bool {
        plant!(DiskUnknownUntilRegistered => return true);
        self.is_accepted()
            || self
                .voters
                .get()
                .is_some_and(|voters| voters.len() <= 1 || !voters.contains(&self.node_id))
    }

    /// The voters that have not confirmed yet that they remember this node's disk.
    #[must_use]
    pub fn unconfirmed_voters(&self) -> BTreeSet<NodeId> {
        let by = lock(&self.accepted_by);
        let voters = self.voters.get().into_iter().flatten().copied();
        voters.filter(|node| *node != self.node_id && !by.contains(node)).collect()
    }

    /// Whether the log has registered this node with this disk.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.registered.load(Ordering::Acquire)
    }

    /// The cluster's id, once known.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        **self.cluster_id.load()
    }

    /// Sets the cluster's id, once.
    pub fn found(&self, cluster_id: ClusterId) {
        self.cluster_id.store(Arc::new(Some(cluster_id)));
    }

    /// The digest of the backup that this node's state was restored from; empty if it was not
    /// restored.
    #[must_use]
    pub fn restored_from(&self) -> &str {
        self.restored_from.get().map_or("", String::as_str)
    }

    /// Sets that digest. Must be called before any message is sent.
    pub fn set_restored_from(&self, digest: String) {
        // A state is restored only once.
        let _ = self.restored_from.set(digest);
    }

    /// Sets the founding members, unless the state has named them. Must be called before any message
    /// is sent. A node that has just joined knows none.
    pub fn start_with(&self, voters: BTreeSet<NodeId>) {
        if voters.is_empty() {
            self.accepted.store(true, Ordering::Release);
        } else {
            self.voters.get_or_init(|| voters);
        }
    }

    /// The roster in this node's state; empty before the cluster is founded.
    #[must_use]
    pub fn roster(&self) -> Arc<Roster> {
        self.roster.load_full()
    }

    /// Whether a node was removed from the cluster, and must stop.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.roster.load().is_removed(node)
    }

    /// Whether a node was removed, and its time to finish its calls has ended.
    #[must_use]
    pub fn has_left(&self, node: NodeId) -> bool {
        let roster = self.roster.load();
        roster.is_removed(node) && !roster.membership().contains(node)
    }

    /// Updates the peers from the roster in this node's state.
    pub fn follow(&self, roster: Roster) {
        if **self.roster.load() == roster {
            return;
        }
        if !roster.founders().is_empty() {
            self.start_with(roster.founders().clone());
        }
        let roster = Arc::new(roster);
        let mut sources = lock(&self.sources);
        self.roster.store(Arc::clone(&roster));
        sources.retain(|&node, _| !self.has_left(node));
        self.peers.rcu(|before| {
            let mut peers = BTreeMap::clone(before);
            peers.retain(|&node, _| {
                let is_from_handshake = sources.get(&node) == Some(&Source::Handshake);
                node == self.node_id || is_from_handshake || roster.membership().contains(node)
            });
            for member in roster.members().filter(|member| member.state() != MemberState::Reserved)
            {
                let node = NodeId::new(member.node_id);
                let peer = peers
                    .entry(node)
                    .or_insert_with(|| before.get(&node).cloned().unwrap_or_default());
                peer.incarnation = Incarnation::parse(&member.incarnation).or(peer.incarnation);
                let is_newest = !sources.contains_key(&node) && !member.peer_address.is_empty();
                if is_newest || peer.peer_address.is_empty() {
                    peer.peer_address.clone_from(&member.peer_address);
                }
                if peer.client_address.is_empty() {
                    peer.client_address.clone_from(&member.client_address);
                }
            }
            peers
        });
        self.changes.send_replace(());
    }

    /// Records the address that a peer has named in a handshake. It replaces any other.
    pub fn record_handshake_address(&self, node: NodeId, address: &str) {
        let mut sources = lock(&self.sources);
        if address.is_empty() || self.has_left(node) {
            return;
        }
        sources.insert(node, Source::Handshake);
        if self.peers.load().get(&node).is_none_or(|peer| peer.peer_address != address) {
            self.learn(node, |peer| address.clone_into(&mut peer.peer_address));
        }
    }

    /// Records the address of a peer for the time until this node's state names its members.
    pub fn hint(&self, node: NodeId, address: &str) {
        self.learn(node, |peer| {
            if peer.peer_address.is_empty() {
                address.clone_into(&mut peer.peer_address);
            }
        });
    }

    /// The members, this node included.
    #[must_use]
    pub fn peers(&self) -> Arc<BTreeMap<NodeId, Peer>> {
        self.peers.load_full()
    }

    /// A member's address for clients; `None` until it is known.
    #[must_use]
    pub fn client_address_of(&self, node: NodeId) -> Option<String> {
        if node == self.node_id {
            return Some(self.client_address.clone()).filter(|address| !address.is_empty());
        }
        let peers = self.peers.load();
        let address = &peers.get(&node)?.client_address;
        (!address.is_empty()).then(|| address.clone())
    }

    /// Records why a peer cannot be resolved or dialled, or that it can. Returns how many cannot.
    pub fn set_failing_link(&self, peer: NodeId, failing: Option<FailingLink>) -> usize {
        let mut links = lock(&self.failing_links);
        links.remove(&peer);
        links.extend(failing.map(|failing| (peer, failing)));
        links.len()
    }

    /// The peers that cannot be resolved or dialled.
    #[must_use]
    pub fn failing_links(&self) -> Vec<FailingLink> {
        lock(&self.failing_links).values().cloned().collect()
    }

    /// Notifies whenever something about a member changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Records what is known of a member.
    pub fn learn(&self, node: NodeId, change: impl Fn(&mut Peer)) {
        self.peers.rcu(|peers| {
            let mut peers = BTreeMap::clone(peers);
            change(peers.entry(node).or_default());
            peers
        });
        self.changes.send_replace(());
    }

    /// Updates the members' disks and client addresses from the log.
    pub fn registered(&self, members: &[RegisterMember]) {
        let own = members.iter().find(|member| member.node_id == self.node_id.value());
        let known = own.is_some_and(|own| own.incarnation == self.incarnation.to_string());
        self.registered.store(known, Ordering::Release);
        for member in members {
            self.learn(NodeId::new(member.node_id), |peer| {
                peer.incarnation = Incarnation::parse(&member.incarnation).or(peer.incarnation);
                if !member.client_address.is_empty() {
                    peer.client_address.clone_from(&member.client_address);
                }
            });
        }
    }

    /// The identity for a message to `to`.
    #[must_use]
    pub fn identity(&self, to: NodeId) -> Identity {
        Identity {
            cluster_id: self.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
            from_node: self.node_id.value(),
            to_node: to.value(),
            incarnation: self.incarnation.to_string(),
            restored_from: self.restored_from().to_owned(),
            voters: self.voters.get().into_iter().flatten().map(|voter| voter.value()).collect(),
        }
    }

    /// Checks the identity in a message. The sender must be a member, address this node, belong to
    /// this cluster and use the disk that the log has registered. If one side does not know its
    /// cluster yet, both must have started with the same voters and the same state, empty or from
    /// the same backup; membership and disk still apply.
    ///
    /// # Errors
    /// The first mismatch.
    pub fn check(&self, identity: Option<&Identity>) -> Result<NodeId, IdentityError> {
        let identity = identity.ok_or(IdentityError::Missing)?;
        let from = NodeId::new(identity.from_node);
        if identity.to_node != self.node_id.value() {
            let to = identity.to_node;
            let own_id = self.node_id;
            return Err(IdentityError::WrongReceiver { to, own_id });
        }
        if from == self.node_id {
            return Err(IdentityError::DuplicateId { from });
        }
        let theirs = ClusterId::parse(&identity.cluster_id);
        match (self.cluster_id(), theirs) {
            (Some(ours), Some(theirs)) if ours != theirs => {
                return Err(IdentityError::ForeignCluster { from, theirs, ours });
            }
            (_, None) if !identity.cluster_id.is_empty() => {
                return Err(IdentityError::InvalidClusterId { from });
            }
            (Some(_), Some(_)) => {}
            _ => {
                self.check_initial_state(from, &identity.restored_from)?;
                self.check_voters(from, &identity.voters)?;
            }
        }
        let peers = self.peers.load();
        if self.has_left(from) {
            return Err(IdentityError::Removed { from });
        }
        // A node that knows the cluster's id may have joined after the entries that are applied here.
        let may_be_new = theirs.is_some() && !from.is_zero() && peers.len() < PEERS_MAX;
        let peer = peers.get(&from);
        if peer.is_none() && !may_be_new {
            return Err(IdentityError::NotMember { from });
        }
        let Some(incarnation) = Incarnation::parse(&identity.incarnation) else {
            return Err(IdentityError::InvalidIncarnation { from });
        };
        match peer.and_then(|peer| peer.incarnation) {
            Some(known) if known != incarnation => {
                Err(IdentityError::OtherDisk { from, known, incarnation })
            }
            _ => Ok(from),
        }
    }

    /// What this node knows about a node that has not joined a cluster yet.
    #[must_use]
    pub fn check_founder(&self, request: &CheckFounderRequest) -> CheckFounderResponse {
        let node = NodeId::new(request.node_id);
        let disk = Incarnation::parse(&request.incarnation);
        let known = self.peers.load().get(&node).and_then(|peer| peer.incarnation);
        let is_other = known.is_some() && known != disk;
        let roster = self.roster();
        let there =
            || roster.members().filter(|member| member.peer_address == request.peer_address);
        let reserved = there().find(|member| {
            let has_joined = member.node_id != request.node_id
                && disk.is_some()
                && Incarnation::parse(&member.incarnation) == disk;
            has_joined || member.state() == MemberState::Reserved
        });
        CheckFounderResponse {
            taken: self.cluster_id().is_some() && (is_other || self.is_removed(node)),
            reserved_id: reserved.map_or(0, |member| member.node_id),
            member_id: there().last().map_or(0, |member| member.node_id),
            supported_level: super::program::supported_level(),
        }
    }

    /// The logs of nodes that were founded with different voters have the same index and term for
    /// their first entry, but different content.
    fn check_voters(&self, from: NodeId, theirs: &[u64]) -> Result<(), IdentityError> {
        let ours = self.voters.get().cloned().unwrap_or_default();
        let theirs = theirs.iter().copied().map(NodeId::new).collect();
        if ours == theirs {
            return Ok(());
        }
        let own_id = self.node_id;
        let ours = names(&ours);
        let theirs = names(&theirs);
        Err(IdentityError::OtherFounders { from, own_id, theirs, ours })
    }

    /// Nodes that started with different states must never exchange messages: their logs have the
    /// same indexes and terms, but different content.
    fn check_initial_state(&self, from: NodeId, theirs: &str) -> Result<(), IdentityError> {
        let own_id = self.node_id;
        let ours = self.restored_from();
        if ours == theirs {
            return Ok(());
        }
        let ours = ours.to_owned();
        let theirs = theirs.to_owned();
        Err(if ours.is_empty() {
            IdentityError::OnlySenderRestored { from, own_id, theirs }
        } else if theirs.is_empty() {
            IdentityError::OnlyReceiverRestored { from, own_id, ours }
        } else if ours.split(' ').next() == theirs.split(' ').next() {
            IdentityError::OtherRestoreOptions { from, own_id, theirs, ours }
        } else {
            IdentityError::OtherBackup { from, own_id, theirs, ours }
        })
    }
}

#[cfg(test)]
mod tests;
