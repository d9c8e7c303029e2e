//! Invariants across nodes, checked after every step; those of a single node are in
//! `invariants.rs` of `quorate-raft`.
//!
//! Each rule has a name, which identifies the violation when a plan is shrunk.

mod broken;
mod deletions;
mod documents;
mod durable;
pub(crate) mod events;
mod groups;
mod leases;
mod locks;
mod log_time;
mod matching;
mod members;
mod probes;
pub(crate) mod queries;
mod raft;
pub(crate) mod recorded;
mod revisions;
mod shadow;
mod shards;
mod state;
mod tenants;
mod topics;
mod transactions;

pub use broken::Broken;
pub(crate) use deletions::check_deletions;
pub(crate) use documents::check_documents;
pub(crate) use durable::{DurableChange, DurableLog};
pub(crate) use events::{ONCE, SECOND, second_event};
pub(crate) use groups::{ACK_TIMEOUT_MS, Given, Groups};
pub(crate) use leases::{Leases, OWNER, PREFIX};
pub(crate) use log_time::Speeds;
pub(crate) use probes::Probed;
pub(crate) use raft::Grown;
pub(crate) use revisions::check_revisions;
pub(crate) use shards::{SHARD_SERVICE, SHARD_SET, ShardModel, Shards};
pub(crate) use tenants::{Tenants, Token};
pub(crate) use topics::{
    COMPACTED, COMPACTED_PREFIX, COMPACTION_LAG_MS, Erased, KAFKA_GROUPS, KafkaGroups,
    TOMBSTONE_AGE_MS, Topics, secret,
};
pub(crate) use transactions::{Ledger, MODELLED, Stage, Xid, resource_of};

use std::collections::BTreeMap;

use quorate_raft::Membership;
use quorate_types::{LogIndex, NodeId, Term};

/// The observations so far.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    /// The committed memberships, whatever a node believes.
    memberships: BTreeMap<LogIndex, Membership>,
    /// The disk of each member.
    disks: BTreeMap<u64, String>,
    leaders: BTreeMap<Term, NodeId>,
    /// Every committed entry: its term, and a hash of its content.
    committed: BTreeMap<LogIndex, (Term, u64)>,
    /// Every appended entry: the term of the previous one, if known, and a hash of its content.
    seen: BTreeMap<(LogIndex, Term), (Option<Term>, u64)>,
    /// The state after an entry, for every entry at which a node stopped.
    states: BTreeMap<LogIndex, u64>,
    pub(crate) locks: locks::Locks,
    pub(crate) groups: Groups,
    /// Set in plans with tenants.
    pub(crate) tenants: Option<Box<Tenants>>,
    /// Set in plans with leases.
    pub(crate) leases: Option<Box<Leases>>,
    /// Set in plans with transactions.
    pub(crate) ledger: Option<Box<Ledger>>,
    /// Set in plans with shards.
    pub(crate) shards: Option<Box<Shards>>,
    /// Set in plans with topics.
    pub(crate) topics: Option<Box<Topics>>,
    /// The position of each tag that only one event may have.
    once: BTreeMap<String, u64>,
    pub(crate) times: log_time::LogTimes,
}

impl Checks {
    /// For a cluster of nodes 1 to `nodes`.
    pub(crate) fn new(nodes: u64) -> Self {
        let founders = Membership::of((1..=nodes).map(NodeId::new));
        Self { memberships: [(LogIndex::ZERO, founders)].into(), ..Self::default() }
    }
}
