//! The state of a simulation, and the events that change it.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Counts,
    history::Recorder,
    invariants::{Broken, Checks, Speeds},
    plan::Plan,
    scene::Film,
};
use quorate_proto::command::v1::{Actor, command::Op};
use quorate_replica::replica::PurgeJob;
use quorate_types::{Instant, NodeId, Rng};

use super::{
    actors::{
        clients::{Clients, Due},
        owners::Analyst,
        promises::Promises,
        shards::{environment::Call as FleetCall, fleet::Fleet},
        streams::Readers,
        topics::{cast::Cast, outbox::Call as CastCall},
        transactions::{application::Application, messages::Due as ApplicationDue},
    },
    links::{Net, Packet},
    node::{Boot, Node, Persist},
    progress::Progress,
};

/// A scheduled event.
#[derive(Debug)]
pub(super) enum WorldEvent {
    /// A fault of the plan begins.
    Fault(usize),
    /// A node checks its free disk space.
    DiskCheck { node: usize },
    /// A fault ends.
    FaultEnds(usize),
    /// Copies files, so that a fault can put them back later.
    CopyFiles,
    /// A node starts.
    Start { node: usize },
    /// A node's driver takes a turn.
    Turn { boot: Boot, wake: u64 },
    /// A node's log has been written and synced.
    Synced { boot: Boot },
    /// A node's applier has done its next job.
    Applied { boot: Boot },
    /// A node's state was made durable.
    Persisted { boot: Boot, job: Persist },
    /// A step of the purge of a node's state ends.
    Purged { boot: Boot, job: PurgeJob },
    /// A job of a node's repair thread ends.
    RepairJob { boot: Boot },
    /// A read of old entries ends.
    LogRead { boot: Boot, read: quorate_raft::ReadLog },
    /// A packet arrives.
    Arrives(Box<Packet>),
    /// A stream to a leader sends the queued forwards.
    ForwardsLeave { from: usize, to: usize },
    /// Both ends of a connection notice that it is closed.
    ConnectionBreaks { a: usize, b: usize, epoch: u64 },
    /// A connection is opened again, if possible.
    Connects { a: usize, b: usize, epoch: u64 },
    /// An action of a client is due.
    Client { client: usize, due: Due },
    /// The caller of a call at a node stops waiting for it.
    GivesUp { boot: Boot, sequence: u64 },
    /// A node changes its program, or receives a command of another version.
    UpgradeDue(Rng),
    /// An instance is changed or probed; the generator decides how.
    InstanceDue(Rng),
    /// A consumer, writer or operator of consumer groups acts; the generator decides how.
    GroupsDue(Rng),
    /// A tenant or the administrator sends a command.
    TenantsDue(Box<TenantCalls>),
    /// A user of leases sends a command.
    LeasesDue(Box<LeaseCalls>),
    /// Something happens in the application with transactions and sagas.
    Application(Box<ApplicationDue>),
    /// The members of the shard set and their operator take a step.
    FleetDue,
    /// One of their requests reaches a node.
    FleetCalls(Box<FleetCall>),
    /// The users of topics take a step.
    CastDue,
    /// One of their commands reaches a node.
    CastCalls(Box<CastCall>),
    /// The persistent queries and their user take a turn.
    QueriesDue,
    /// The operator looks at the members, and may change them.
    OperatorDue(Box<Operator>),
    /// A node proposes a command that was delayed.
    Proposes { node: usize, op: Box<Op> },
    /// A reader polls for changes.
    Reader { reader: usize },
    /// The next check whether the current phase is complete.
    Phase,
}

/// The commands of tenants so far, and the generator of the next.
#[derive(Debug)]
pub(super) struct TenantCalls {
    pub(super) rng: Rng,
    pub(super) sent: Vec<(Option<Actor>, Op)>,
}

/// The commands on leases and their keys so far, and the generator of the next.
#[derive(Debug)]
pub(super) struct LeaseCalls {
    pub(super) rng: Rng,
    pub(super) sent: Vec<Op>,
}

/// Someone who changes the members.
#[derive(Debug)]
pub(super) struct Operator {
    pub(super) rng: Rng,
    /// The nodes that have asked to join, or are about to.
    pub(super) invited: BTreeSet<NodeId>,
    /// The members whose removal or replacement was requested, with whatever outcome.
    pub(super) dismissed: BTreeSet<NodeId>,
    /// The member whose disk was destroyed, until it is removed.
    pub(super) broken: Option<NodeId>,
}

/// A running simulation.
#[derive(Debug)]
pub(crate) struct World {
    pub(super) plan: Plan,
    /// Whether the plan damages files.
    pub(super) has_damage: bool,
    /// Whether the plan damages files, or a purge has begun. Until then the messages of repairs are
    /// dropped, to save time.
    pub(super) needs_repairs: bool,
    pub(super) now: Instant,
    /// The future events by their time, and at equal times in the order of scheduling.
    pub(super) queue: BTreeMap<(Instant, u64), WorldEvent>,
    pub(super) order: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) net: Net,
    pub(super) clients: Clients,
    pub(super) readers: Readers,
    pub(super) recorder: Recorder,
    pub(super) checks: Checks,
    /// Set while the disks of a plan with `disk_troubles` have them.
    pub(super) progress: Option<Progress>,
    /// The speeds of the nodes' monotonic clocks.
    pub(super) speeds: Speeds,
    pub(super) promises: Promises,
    /// Set until the persistent queries have processed all input after the faults.
    pub(super) analyst: Option<Analyst>,
    /// Set until its transactions and sagas are resolved after the faults.
    pub(super) application: Option<Box<Application>>,
    /// Set until its shards have settled after the faults.
    pub(super) fleet: Option<Box<Fleet>>,
    /// Set until the users of topics, compaction and erasures have settled after the faults.
    pub(super) cast: Option<Box<Cast>>,
    /// A violation that was found while processing a response.
    pub(super) found: Option<Broken>,
    pub(super) counts: Counts,
    /// The number of events at the current time.
    pub(super) at_once: u64,
    pub(super) phase: Phase,
    /// A call that was not served although there were no more faults.
    pub(super) unserved: Option<String>,
    /// The trace, if requested.
    pub(super) trace: Option<Vec<String>>,
    /// The scene, if requested.
    pub(crate) film: Option<Film>,
}

/// The phase of a simulation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Faults are injected.
    Faults,
    /// Faults have stopped; clients complete their intents.
    Healing {
        since: Instant,
        /// The last time with a leader, or with a change of the leader.
        led: Instant,
    },
    /// Everything is read once more.
    Audit {
        since: Instant,
    },
    /// All nodes must reach the same state.
    Settling {
        since: Instant,
    },
    Over,
}

impl Phase {
    pub(super) const fn is_audit(&self) -> bool {
        matches!(self, Self::Audit { .. })
    }
}
