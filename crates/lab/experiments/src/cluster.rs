//! The small cluster of all experiments: members with the shipped Raft core and log, their disks,
//! and a network.
//!
//! It records nothing and reads no clock. An experiment supplies the time, the state machine of a
//! member, and the clients.

mod consensus;
mod disk;

use std::collections::BTreeMap;

pub(crate) use consensus::Consensus;
pub(crate) use disk::{Disk, SYNC_MS};
use quorate_raft::{Config, Entry, Membership};
use quorate_types::{Instant, NodeId};

/// How long a packet takes.
pub(crate) const LATENCY_MS: u64 = 5;

/// A message between members, or between a member and a client.
#[derive(Debug)]
pub(crate) struct Packet<B> {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) body: B,
}

/// Members of type `M` that exchange packets with bodies of type `B`. Their ids start at 1.
#[derive(Debug)]
pub(crate) struct Cluster<M, B> {
    /// The members that are not down.
    pub(crate) members: BTreeMap<u64, M>,
    /// The additional latency in milliseconds, by sender and receiver.
    pub(crate) delays: BTreeMap<(u64, u64), u64>,
    membership: Membership,
    disks: BTreeMap<u64, Disk>,
    /// Each packet with the time of its arrival, in the order of sending.
    in_flight: Vec<(u64, Packet<B>)>,
}

impl<M, B> Cluster<M, B> {
    /// All members are down at first, and their disks are empty.
    pub(crate) fn new(voters: u64, learners: u64) -> Self {
        let mut membership = Membership::of((1..=voters).map(NodeId::new));
        membership.learners.extend((voters + 1..=voters + learners).map(NodeId::new));
        Self {
            members: BTreeMap::new(),
            delays: BTreeMap::new(),
            membership,
            disks: BTreeMap::new(),
            in_flight: Vec::new(),
        }
    }

    pub(crate) fn disk(&mut self, id: u64) -> &mut Disk {
        self.disks.entry(id).or_default()
    }

    /// Starts a member with the content of its disk, and returns the last entry of its log.
    pub(crate) fn start(
        &mut self,
        config: Config,
        now: Instant,
        new_member: impl FnOnce(Consensus) -> M,
    ) -> Result<Option<Entry>, quorate_storage::Error> {
        let id = config.id.value();
        let membership = self.membership.clone();
        let (consensus, last) = Consensus::start(&self.disk(id).files, config, membership, now)?;
        self.members.insert(id, new_member(consensus));
        Ok(last)
    }

    pub(crate) fn send(&mut self, now_ms: u64, packet: Packet<B>) {
        let delay_ms = self.delays.get(&(packet.from, packet.to)).copied().unwrap_or(0);
        self.in_flight.push((now_ms + LATENCY_MS + delay_ms, packet));
    }

    /// Removes the packets that have arrived, in the order of sending.
    pub(crate) fn take_arrived(&mut self, now_ms: u64) -> Vec<Packet<B>> {
        let arrived = self.in_flight.extract_if(.., |(arrival_ms, _)| *arrival_ms <= now_ms);
        arrived.map(|(_, packet)| packet).collect()
    }

    pub(crate) fn lose_packets_from(&mut self, id: u64) {
        self.in_flight.retain(|(_, packet)| packet.from != id);
    }
}
