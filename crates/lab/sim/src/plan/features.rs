//! The subset of features that a plan uses (swarm testing: Groce et al., ISSTA 2012).
//!
//! All seeds draw from this one distribution. Features are independent, except where a model of the
//! simulator cannot follow a combination. Tests keep plans, not seeds, so the distribution may change.

use quorate_types::Rng;

/// The main workload. Each has a model that must see all of its commands, so a plan has only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// Only the clients that every plan has.
    Clients,
    Tenants,
    Leases,
    Transactions,
    Shards,
    Topics,
}

/// The features of a plan. Those without a comment are explained in [`Settings`](super::Settings).
#[derive(Debug)]
pub(super) struct Features {
    pub(super) workload: Workload,
    /// An operator adds, removes and replaces members.
    pub(super) member_changes: bool,
    /// One file of one member is damaged while others are behind.
    pub(super) file_damage: bool,
    /// The states of several members are damaged at once.
    pub(super) rot: bool,
    /// The state machine panics in an entry.
    pub(super) panics: bool,
    /// Entries have small limits, which an additional client exceeds.
    pub(super) small_limits: bool,
    /// Some appends have a condition that only one of them can meet.
    pub(super) append_conditions: bool,
    /// Additional clients consume events in groups.
    pub(super) consumers: bool,
    /// Additional clients contend for one lock.
    pub(super) contenders: bool,
    /// Additional clients change a configuration document.
    pub(super) documents: bool,
    pub(super) deletion_limits: bool,
    pub(super) tight_disks: bool,
    pub(super) disk_troubles: bool,
    pub(super) event_limits: bool,
    pub(super) failing_loads: bool,
    pub(super) groups: bool,
    pub(super) probes: bool,
    pub(super) queries: bool,
    pub(super) upgrades: bool,
}

impl Features {
    /// Draws the features for a cluster with this many founders.
    pub(super) fn draw(nodes: u64, rng: &mut Rng) -> Self {
        let workload = match rng.below(12) {
            0 => Workload::Tenants,
            1 => Workload::Leases,
            2 => Workload::Transactions,
            3 => Workload::Shards,
            4 => Workload::Topics,
            _ => Workload::Clients,
        };
        let mut chance = |percent| rng.below(100) < percent;

        let only_clients = workload == Workload::Clients;
        let queries = chance(15) && only_clients;
        let member_changes = chance(40);
        // The model of feature levels expects fixed members.
        let upgrades = chance(33) && only_clients && !member_changes;
        // A damaged file is repaired only while the other members stay reachable.
        let restarts_nodes = member_changes || upgrades || queries;
        let file_damage = chance(25) && nodes >= 3 && !restarts_nodes;
        let rot = chance(15) && !file_damage;
        // A lease and a saga end with a deletion, which a limit may refuse until an operator compacts.
        let needs_deletions = matches!(workload, Workload::Leases | Workload::Transactions);
        let panics = chance(15) && !file_damage;
        let mut features = Self {
            workload,
            member_changes,
            file_damage,
            rot,
            panics,
            small_limits: chance(33),
            append_conditions: chance(25),
            consumers: chance(25),
            contenders: chance(25),
            documents: chance(25),
            deletion_limits: chance(10) && !needs_deletions,
            // The models of damage and of upgrades expect that a member keeps its rows.
            tight_disks: chance(25) && !(file_damage || rot || panics || upgrades),
            disk_troubles: false,
            event_limits: chance(50),
            failing_loads: chance(67) && workload == Workload::Shards,
            groups: chance(13) && !queries && (only_clients || workload == Workload::Leases),
            probes: chance(20) && only_clients,
            queries,
            upgrades,
        };
        // Progress is only owed while no other fault takes a member away.
        let has_other_faults = restarts_nodes || file_damage || rot || features.panics;
        features.disk_troubles = chance(40) && only_clients && nodes >= 3 && !has_other_faults;
        features.event_limits &= !features.disk_troubles;
        features
    }
}
