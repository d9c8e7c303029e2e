//! A simulated node: its disk, and its process if it is running.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex},
};

use uuid::Uuid;

use crate::{
    clock::Clock,
    invariants::{DurableChange, DurableLog},
    plan::Settings,
    store::SimStore,
};
use quorate_raft::{Entry, SendSnapshot};
use quorate_replica::{
    Directory, Feed, Support,
    repair::{Bases, Hold, HoldJob, RepairLimits, Worker, WorkerJob},
    replica::{Event, Replica, WalJob},
};
use quorate_state_machine::{Machine, MachineConfig, PlantedPanic};
use quorate_storage::{Disks, Wal, WalOptions};
use quorate_store::{Damage, files::MemoryFiles};
use quorate_types::{ClusterId, Duration, Incarnation, Instant, LogIndex, NodeId, Rng};

use super::{
    actors::{clients::Attempt, owners::Owners},
    links::Transfer,
};

/// A process: the node, and the number of its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Boot {
    pub(super) node: usize,
    pub(super) count: u64,
}

/// A node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) clock: Clock,
    /// The feature levels of its program.
    pub(super) support: Support,
    /// The highest level that it has ever allowed in a handshake.
    pub(super) has_allowed: u32,
    /// Random numbers for crashes, starts, thread wake-ups, the disk, the applier and repairs.
    pub(super) rng: Rng,
    pub(super) wake_rng: Rng,
    pub(super) sync_rng: Rng,
    pub(super) state_rng: Rng,
    pub(super) apply_rng: Rng,
    pub(super) repair_rng: Rng,
    pub(super) files: MemoryFiles,
    pub(super) store: Arc<SimStore>,
    pub(super) incarnation: Uuid,
    pub(super) cluster: Option<ClusterId>,
    /// The disks that it has met, as in its data directory.
    pub(super) disks: Disks,
    /// The durable data, as tracked by the simulation.
    pub(super) durable: DurableLog,
    /// The data that was being written when its process ended, durable or not.
    pub(super) in_flight: Vec<DurableChange>,
    /// The last entry that its previous process had removed from memory.
    pub(super) evicted: LogIndex,
    /// The highest index up to which its state has ever been durable.
    pub(super) persisted: LogIndex,
    /// Whether the node has ever deleted its state for lack of space.
    pub(super) has_given_up_state: bool,
    /// Its state is lost, and it has found no copy yet.
    pub(super) lacks_state: bool,
    /// The index of the last snapshot that it has installed.
    pub(super) installed: Option<LogIndex>,
    /// The indexes of the retained bases that a fault has destroyed as a whole.
    pub(super) destroyed_bases: Vec<LogIndex>,
    /// The number of process starts.
    pub(super) boots: u64,
    pub(super) process: Option<Box<Process>>,
    /// The node is not started: its disk is permanently lost, it was removed, or it has not joined yet.
    pub(super) lost: bool,
    /// Its disk was damaged by a fault.
    pub(super) damaged: bool,
    /// A fault has left a valid log that may lack its end, and the node has not started since.
    pub(super) may_lack_tail: bool,
    /// Whether each of its processes meets a wrong checksum.
    pub(super) has_alarm: bool,
    /// The entry in which its program panics.
    pub(super) panics_at: Option<LogIndex>,
    /// Older copies of its files, by name.
    pub(super) copies: BTreeMap<String, Vec<u8>>,
    /// Whether its log was created, as in its identity.
    pub(super) log_begun: bool,
    /// Its disk was wiped.
    pub(super) wiped: bool,
    /// The nodes that have rejected it since then.
    pub(super) refused_by: BTreeSet<usize>,
    /// The members on its command line, if they are wrong.
    pub(super) listed: Option<BTreeSet<NodeId>>,
    pub(super) paused_until: Option<Instant>,
    pub(super) stalled_until: Instant,
    /// The time that a fault adds to each sync of the log.
    pub(super) slow_sync: Duration,
    pub(super) slow_until: Instant,
    pub(super) short_until: Instant,
}

/// A process of a node.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) boot: u64,
    /// Its identifier in commands.
    pub(super) name: u64,
    pub(super) replica: Replica,
    pub(super) machine: Machine,
    pub(super) store: Arc<SimStore>,
    /// The same store, for readers that continue while a snapshot replaces it.
    pub(super) current: Arc<Mutex<Arc<SimStore>>>,
    pub(super) feed: Arc<Feed>,
    pub(super) directory: Directory,
    pub(super) wal: Option<Wal>,
    pub(super) inbox: VecDeque<Event>,
    /// When the driver wakes up, and the number of the valid wake-up.
    pub(super) wakes_at: Instant,
    pub(super) wake: u64,
    pub(super) disk: quorate_replica::limits::disk::Disk,
    /// The queue of the log writer.
    pub(super) writes: VecDeque<Vec<WalJob>>,
    /// The data that is being written: the jobs of some turns of the driver.
    pub(super) writing: Option<Vec<Vec<WalJob>>>,
    /// The queue of the applier.
    pub(super) jobs: VecDeque<ApplyJob>,
    pub(super) applying: bool,
    /// The entry that the applier cannot apply, and those that it has received after it.
    pub(super) held: Vec<Entry>,
    /// Since when its replica knows that.
    pub(super) stopped_since: Option<Instant>,
    pub(super) repairs: Repairs,
    /// The purge that its replica was last asked for.
    pub(super) purge_due: Option<u64>,
    /// The calls of clients.
    pub(super) pending: BTreeMap<u64, Attempt>,
    /// The queries for the live end, and their readers.
    pub(super) asking: BTreeMap<u64, usize>,
    /// The open calls of tenants and of the application, which take their grants.
    pub(super) of_tenants: BTreeSet<u64>,
    pub(super) sequence: u64,
    /// The calls that were completed from the log, each once.
    pub(super) answered: BTreeSet<u64>,
    /// Reads that wait until the state is recent enough.
    pub(super) reads: Vec<(LogIndex, Attempt)>,
    /// The last values of its replica that may only increase.
    pub(super) grown: crate::invariants::Grown,
    pub(super) owners: Owners,
    /// Since when it has known no leader: in real time, and on its own clock.
    pub(super) leaderless_since: Option<(Instant, Instant)>,
    /// Whether that was too long for serving, at its last turn.
    pub(super) must_refuse: bool,
}

/// What the threads of a process keep for repairs.
#[derive(Debug)]
pub(super) struct Repairs {
    pub(super) hold: Hold,
    /// Whether the applier has met damage since it last continued.
    pub(super) is_stuck: bool,
    /// The entries that the applier has received during a hold.
    pub(super) kept: Vec<Entry>,
    pub(super) worker: Worker,
    /// The queue of the repair thread.
    pub(super) work: VecDeque<WorkerJob>,
    pub(super) is_working: bool,
    /// The damage that the replica knows.
    pub(super) damage: Vec<Damage>,
    /// The nodes that have sent rows in this round.
    pub(super) sources: BTreeSet<usize>,
    /// Whether the whole file was verified after the faults.
    pub(super) is_scrubbed: bool,
}

impl Repairs {
    pub(super) fn new(bases: Arc<Bases>, config: MachineConfig, limits: RepairLimits) -> Self {
        Self {
            hold: Hold::new(Arc::clone(&bases)),
            is_stuck: false,
            kept: Vec::new(),
            worker: Worker::new(bases, config, limits),
            work: VecDeque::new(),
            is_working: false,
            damage: Vec::new(),
            sources: BTreeSet::new(),
            is_scrubbed: false,
        }
    }
}

impl Process {
    /// Makes these entries the applier's next job.
    pub(super) fn apply_first(&mut self, entries: Vec<Entry>) {
        if !entries.is_empty() {
            self.jobs.push_front(ApplyJob::Apply(entries));
        }
    }

    /// Continues with the entries that were kept during a hold.
    pub(super) fn apply_kept(&mut self) {
        self.repairs.is_stuck = false;
        let kept = core::mem::take(&mut self.repairs.kept);
        self.apply_first(kept);
    }
}

/// Work for an applier, in order.
#[derive(Debug)]
pub(super) enum ApplyJob {
    Apply(Vec<Entry>),
    Install(Box<Transfer>, Arc<SimStore>),
    Send(SendSnapshot),
    SendForRepair(SendSnapshot),
    Hold(HoldJob),
    /// The end of a [`HoldJob::Resume`], after the entries that were kept.
    ReportResumed,
}

/// A state that is being persisted.
#[derive(Debug)]
pub(super) struct Persist {
    pub(super) index: LogIndex,
    /// The store, unless it is durable already and only the report is late.
    pub(super) store: Option<Arc<SimStore>>,
}

impl Node {
    pub(super) fn new(id: u64, settings: &Settings, rng: &Rng) -> Self {
        let place = usize::try_from(id).expect("a few nodes") - 1;
        let of = |values: &[i64]| values.get(place).copied().unwrap_or(0);
        let mut rng = rng.stream(&format!("node {id}"));
        let incarnation = uuid(&mut rng);
        Self {
            clock: Clock::new(of(&settings.drift_ppm), of(&settings.skew_ms)),
            support: Support::new(quorate_state_machine::FEATURE_LEVEL, 0),
            has_allowed: 0,
            files: MemoryFiles::new(),
            store: Arc::new(SimStore::new(Incarnation::new(incarnation))),
            incarnation,
            cluster: None,
            disks: Disks::new(),
            durable: DurableLog::default(),
            in_flight: Vec::new(),
            evicted: LogIndex::ZERO,
            persisted: LogIndex::ZERO,
            has_given_up_state: false,
            lacks_state: false,
            installed: None,
            destroyed_bases: Vec::new(),
            boots: 0,
            process: None,
            lost: id > settings.founding_nodes(),
            damaged: false,
            may_lack_tail: false,
            has_alarm: false,
            panics_at: None,
            copies: BTreeMap::new(),
            log_begun: false,
            wiped: false,
            refused_by: BTreeSet::new(),
            listed: None,
            paused_until: None,
            stalled_until: Instant::ZERO,
            slow_sync: Duration::ZERO,
            slow_until: Instant::ZERO,
            short_until: Instant::ZERO,
            wake_rng: rng.stream("wake"),
            sync_rng: rng.stream("sync"),
            state_rng: rng.stream("state"),
            apply_rng: rng.stream("apply"),
            repair_rng: rng.stream("repair"),
            rng,
        }
    }

    /// The configuration of its state machine.
    pub(super) fn machine(&self, settings: &Settings) -> MachineConfig {
        let planted_panic = self.panics_at.map(PlantedPanic::Entry);
        MachineConfig {
            supported_level: self.support.supported,
            planted_panic,
            ..settings.machine()
        }
    }

    /// The options of its log.
    pub(super) fn wal_options(&self, settings: &Settings) -> WalOptions {
        let segment_bytes = settings.segment_bytes;
        let begun = self.log_begun;
        let owner = Incarnation::new(self.incarnation);
        WalOptions { segment_bytes, salt: 0x5eed, begun, owner, ..WalOptions::default() }
    }

    /// Checks whose files it has, as a start does first.
    pub(super) fn check_owner(
        &self,
        log: &MemoryFiles,
        state: &MemoryFiles,
    ) -> Result<(), quorate_storage::Error> {
        quorate_storage::check_owner(log, state, Incarnation::new(self.incarnation), self.log_begun)
    }

    /// The process, if this start of it is still running.
    pub(super) fn running(&mut self, count: u64) -> Option<&mut Process> {
        self.process.as_deref_mut().filter(|process| process.boot == count)
    }
}

pub(super) fn uuid(rng: &mut Rng) -> Uuid {
    let high = u128::from(rng.next_u64()) << 64;
    uuid::Builder::from_random_bytes((high | u128::from(rng.next_u64())).to_be_bytes()).into_uuid()
}

/// The index of a node.
pub(super) fn place(node: NodeId) -> usize {
    usize::try_from(node.value()).expect("a few nodes") - 1
}
