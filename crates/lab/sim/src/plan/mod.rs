//! Plans of simulations, as data: settings, scheduled faults, and the clients' intents.
//!
//! A seed generates a plan, and the plan is executed, so it can be saved, edited and shrunk.
//! Random details that it does not specify (such as the latency of each message, or the sectors
//! that a crash tears) depend on its seed.

mod contenders;
mod damage;
mod disk_troubles;
mod draw;
mod fault;
mod features;
mod file;
mod panics;
mod rot;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use damage::episode as damage_episode;
pub use draw::draw;
pub use fault::{Damage, DataFile, DiskFault, Fault, FaultFamily, LEADER, Mounted, Rot};
pub(crate) use file::SPAN_MS_MAX;
pub use file::{PlanError, UnknownBug};

use crate::workload::Planned;
use quorate_replica::repair::RepairLimits;
use quorate_state_machine::{Limits, MachineConfig};
use quorate_types::{Duration, Rng};

/// The version of the format of plans.
pub const VERSION: u32 = 1;

/// A simulation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The settings.
    pub settings: Settings,
    /// The faults, ordered by time.
    pub faults: Vec<Timed>,
    /// The clients' intents, in the order of each client.
    pub intents: Vec<Planned>,
}

impl Plan {
    /// Whether a fault may damage a state or a log.
    pub(crate) fn has_damage(&self) -> bool {
        self.faults.iter().any(|timed| {
            matches!(timed.fault, Fault::Rot { .. } | Fault::BitFlip { .. } | Fault::Damage { .. })
        })
    }

    /// The sizes of repairs. With damage they are so small that a run reaches them.
    pub(crate) fn repair_limits(&self) -> RepairLimits {
        let limits = RepairLimits::default();
        if !self.has_damage() {
            return RepairLimits { anchor_pause: limits.anchor_period, ..limits };
        }
        let mut rng = Rng::new(self.settings.seed).stream("repair limits");
        let mut one_of = |sizes: [u64; 3]| sizes[rng.below(3) as usize];
        RepairLimits {
            page_bytes: one_of([1, 200, 4_096]) as usize,
            round_bytes: one_of([500, limits.round_bytes, limits.round_bytes]),
            snapshot_bytes: one_of([300, limits.snapshot_bytes, limits.snapshot_bytes]),
            verify_bytes: one_of([4_096, 65_536, limits.verify_bytes]),
            anchor_bytes: one_of([2_000, 20_000, limits.anchor_bytes]),
            anchor_period: Duration::from_secs(one_of([1, 3, 30])),
            ..limits
        }
    }
}

/// The parameters of a simulation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The version of the format.
    pub quorate_plan: u32,
    /// The seed for all details that the plan does not specify.
    pub seed: u64,
    /// The number of nodes, from 1 to 9.
    pub nodes: u64,
    /// If not 0, only this many nodes found the cluster. An operator then lets the others join,
    /// removes members, destroys and replaces disks, and sets priorities.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub founders: u64,
    /// The number of watches, and the number of subscriptions.
    pub readers: u64,
    /// When faults stop, in simulated milliseconds.
    pub faults_until_ms: u64,
    /// The heartbeat interval.
    pub heartbeat_ms: u64,
    /// The minimum and maximum election timeout.
    pub election_ms: (u64, u64),
    /// How many bytes of applied log a node keeps.
    pub retained_log_bytes: u64,
    /// How many more it keeps on disk for an absent member; without it, the disk is never read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_log_bytes: Option<u64>,
    /// The size of a segment of the log on disk.
    pub segment_bytes: u64,
    /// How many revisions automatic compaction keeps.
    pub retained_revisions: u64,
    /// The maximum number of keys that a command can read and change.
    #[serde(default = "command_keys")]
    pub command_keys: u64,
    /// The maximum number of objects of ended sessions that an entry releases.
    #[serde(default = "released")]
    pub released: u64,
    /// The minimum and maximum latency of a message, in microseconds.
    pub latency_us: (u64, u64),
    /// The minimum and maximum duration of a sync of the log, in microseconds.
    pub sync_us: (u64, u64),
    /// The minimum and maximum duration of applying a batch, in microseconds.
    pub apply_us: (u64, u64),
    /// How much faster than real time each node's clock runs, in parts per million.
    pub drift_ppm: Vec<i64>,
    /// The error of each node's wall clock at the start, in milliseconds.
    pub skew_ms: Vec<i64>,
    /// Whether clients prefer the leader that their node knows.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub near_leader: bool,
    /// Whether deletions of keys stay limited after a shortage of disk space. Such a plan has no
    /// `leases` or `transactions`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub deletion_limits: bool,
    /// Whether the only faults are troubles of disks that leave a quorum fit. Puts must then continue.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub disk_troubles: bool,
    /// Whether a shortage of disk space stops only events.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub event_limits: bool,
    /// Whether nodes run programs of different feature levels, and change them.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub upgrades: bool,
    /// Whether instances change their health, by probes and by their own reports.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub probes: bool,
    /// Whether a member that needs a snapshot gives up its state if it may, and copies another.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub tight_disks: bool,
    /// Whether persistent queries run. The history does not have their events, so such a plan must
    /// have no readers, and no intents that append or read events.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub queries: bool,
    /// Whether consumer groups work on streams that are trimmed and deleted. As with `queries`, such
    /// a plan must have no readers, and no intents that append or read events.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub groups: bool,
    /// Whether an administrator changes permissions while tenants send commands. Such a plan has the
    /// limits of `groups`, no `probes`, `queries` or `upgrades`, and remembers all requests.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub tenants: bool,
    /// Whether leases, nested transactions and changes of the retention occur. Such a plan has no
    /// `tenants` or `upgrades`, the default `command_keys`, and remembers all requests.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub leases: bool,
    /// Whether transactions over databases and sagas run. Such a plan has the limits of `groups`, and
    /// no `tenants`, `leases` or `upgrades`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub transactions: bool,
    /// Whether the members of a shard set come and go. Such a plan has the limits of `transactions`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub shards: bool,
    /// Whether those members report their loads, and some cannot load some shards.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub failing_loads: bool,
    /// Whether Kafka's producers and groups work, and streams are compacted and erased. Such a plan has
    /// the limits of `transactions`, and no `transactions` or `shards`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub topics: bool,
    /// How often at most the owner of a query loses power, in addition to the faults.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub owner_kills: u64,
    /// The maximum number of remembered requests with a UUID; 0 means the default of a node. If it
    /// is set, clients sometimes retry late.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub remembered_requests: u64,
    /// The name of a bug that is planted in all simulated nodes; see [`Plan::set_bug`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bug: Option<String>,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Settings {
    /// How many nodes found the cluster.
    pub(crate) fn founding_nodes(&self) -> u64 {
        if self.founders == 0 { self.nodes } else { self.founders.min(self.nodes) }
    }

    /// Whether the history has all events.
    pub(crate) const fn records_events(&self) -> bool {
        !self.queries && !self.groups && !self.tenants && !self.has_application()
    }

    /// Whether transactions, shards or topics are the main workload.
    pub(crate) const fn has_application(&self) -> bool {
        self.transactions || self.shards || self.topics
    }

    /// The configuration of the nodes' state machines.
    pub(crate) fn machine(&self) -> MachineConfig {
        let mut config = MachineConfig::default();
        if self.transactions {
            // Decisions are dropped while their late requests and unlisted branches still exist.
            config.kept_decisions = 12;
            config.decision_window = Duration::from_secs(3);
        }
        MachineConfig {
            retained_revisions: self.retained_revisions,
            retained_key_bytes: 0,
            limits: Limits {
                keys: self.command_keys,
                released: self.released,
                ..Limits::default()
            },
            remembered_requests: match self.remembered_requests {
                0 => config.remembered_requests,
                few => few,
            },
            ..config
        }
    }
}

/// A fault and its time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timed {
    /// When.
    pub at_ms: u64,
    /// What.
    #[serde(flatten)]
    pub fault: Fault,
}

/// The default for plans that were saved before this setting existed.
fn command_keys() -> u64 {
    Limits::default().keys
}

fn released() -> u64 {
    Limits::default().released
}
