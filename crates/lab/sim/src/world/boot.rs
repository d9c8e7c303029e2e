//! Starts processes from their disks like the real program, and checks them against the durable
//! data; ends them by a kill, a power loss, or their own decision.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Display,
    sync::{Arc, Mutex},
};

use crate::{
    invariants::{Broken, DurableChange, Grown},
    store::Unopened,
};
use quorate_proto::command::v1::RegisterMember;
use quorate_raft::Config;
use quorate_replica::{
    Directory, Feed, Peer,
    calls::first_sequence,
    limits::disk::Disk,
    replica::{Event, Recovered, Replica, ReplicaConfig},
    start::restore,
    threads::complete::{Learned, feed_head, learn},
};
use quorate_state_machine::{Machine, View};
use quorate_storage as storage;
use quorate_storage::{Loaded, Wal, WalOptions};
use quorate_store::Store;
use quorate_store::files::Fault;
use quorate_types::{Duration, Incarnation, Instant, NodeId};

use super::{
    World, WorldEvent,
    node::{Process, uuid},
};

/// How long calls of a node wait for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum limit for unapplied entries, in bytes: about ten entries.
const UNAPPLIED_BYTES_MIN: usize = 2_000;
/// The pause before a process that could not start is started again.
const START_AGAIN: Duration = Duration::from_millis(500);

impl World {
    /// Starts a node's process, unless it is running or permanently lost.
    pub(super) fn start(&mut self, node: usize) -> Result<(), Broken> {
        if self.nodes[node].process.is_some() || self.nodes[node].lost {
            return Ok(());
        }
        match self.nodes[node].store.reopened() {
            Ok(store) => self.nodes[node].store = Arc::new(store),
            Err(Unopened::Failed(error)) => {
                let failed = !error.is_corruption();
                return self.cannot_open(node, failed, &quorate_replica::Error::from(error));
            }
            Err(Unopened::WrongRows) => {
                let message = format!("node {} finds other rows than it has persisted", node + 1);
                return Err(Broken::new("state-is-kept", message));
            }
        }
        let mut promised = self.nodes[node].durable.clone();
        match self.open(node) {
            Ok(process) => {
                if core::mem::take(&mut self.nodes[node].may_lack_tail) {
                    promised.lost();
                    self.counts.count("started with a log that may lack its end");
                }
                // A write in progress exists completely or not at all.
                let mut whole = promised.clone();
                let in_flight = core::mem::take(&mut self.nodes[node].in_flight);
                in_flight.into_iter().for_each(|change| whole.change(change));
                let raft = process.replica.raft();
                let kept = self.checks.restarted(node, raft, &promised);
                kept.or_else(|broken| {
                    self.checks.restarted(node, raft, &whole).map_err(|_| broken)
                })?;
                self.checks.like_models(node, &View::new(process.store.snapshot()))?;
                self.checks.applied(node, process.machine.head(), process.store.hash())?;
                self.nodes[node].process = Some(Box::new(process));
                self.note(Some(node), "starts");
                if self.nodes[node].has_alarm {
                    self.give(node, Event::Damaged(true));
                }
                self.notice_purge(node);
                self.reconnect(node);
                self.wake(node, Duration::ZERO);
                Ok(())
            }
            Err(error) => self.cannot_start(node, &error),
        }
    }

    /// Starts a node's process with a wrong list of members.
    pub(super) fn start_misled(&mut self, node: usize, others: &[u64]) -> Result<(), Broken> {
        let me = node as u64 + 1;
        let listed = others.iter().copied().chain([me]).map(NodeId::new).collect();
        self.nodes[node].listed = Some(listed);
        let started = self.start(node);
        self.nodes[node].listed = None;
        started
    }

    fn cannot_start(&mut self, node: usize, error: &quorate_replica::Error) -> Result<(), Broken> {
        if let quorate_replica::Error::Store(error) = error {
            return self.too_old(node, error.message());
        }
        let failed = matches!(error, quorate_replica::Error::Storage(storage::Error::Io { .. }));
        self.cannot_open(node, failed, error)
    }

    /// Handles an error of the disk at a start: an operation has `failed`, or data is damaged.
    fn cannot_open(
        &mut self,
        node: usize,
        failed: bool,
        error: &dyn Display,
    ) -> Result<(), Broken> {
        if failed {
            // The disk failed once; the supervisor tries again.
            self.note(Some(node), "cannot start: its disk fails");
            self.after(START_AGAIN, WorldEvent::Start { node });
            return Ok(());
        }
        if self.nodes[node].damaged {
            if !error.to_string().contains(storage::LOST_MEMBER) {
                let message = format!("node {} stops without a remedy: {error}", node + 1);
                return Err(Broken::new("damage-names-remedy", message));
            }
            self.nodes[node].durable.lost();
            self.note(Some(node), "does not start: its disk is damaged");
            self.counts.count("damage found");
            self.lose(node);
            return Ok(());
        }
        let message = format!("node {} cannot start from an intact disk: {error}", node + 1);
        Err(Broken::new("disk-opens", message))
    }

    /// Marks a node as permanently lost; its disk counts with its last content.
    pub(super) fn lose(&mut self, node: usize) {
        self.nodes[node].lost = true;
        self.counts.count("disk lost");
    }

    fn open(&mut self, node: usize) -> Result<Process, quorate_replica::Error> {
        let settings = &self.plan.settings;
        let segment_bytes = settings.segment_bytes;
        let begun = self.nodes[node].log_begun;
        let options = WalOptions { segment_bytes, salt: 0x5eed, begun, ..WalOptions::default() };
        let founders = settings.founding_nodes();
        let peers = (1..=founders).map(|id| (NodeId::new(id), Peer::default())).collect();
        let config = self.nodes[node].machine(settings);
        let me = &mut self.nodes[node];
        let members = || (1..=founders).map(NodeId::new).collect();
        let listed = me.listed.clone().unwrap_or_else(members);
        me.boots += 1;
        me.paused_until = None;
        // The state is opened later, and has at least what its node removed from memory.
        let loaded = Loaded { from: me.evicted, bytes: settings.retained_log_bytes };
        let (mut wal, recovered) = Wal::open_loading(me.files.clone(), options, loaded)?;
        me.log_begun = true;
        let store = Arc::clone(&me.store);
        let shared: Arc<dyn Store> = Arc::clone(&store) as Arc<dyn Store>;
        let machine = Machine::open(shared, config)?;
        let restored = restore(
            &mut wal,
            recovered,
            machine.head(),
            ((node as u64) < founders).then_some(&listed),
        )?;
        me.durable.restored(&restored);
        let id = NodeId::new(node as u64 + 1);
        let incarnation = Incarnation::new(me.incarnation);
        let directory =
            Directory::new(id, incarnation, String::new(), String::new(), me.cluster, peers);
        directory.remember(me.disks.clone());
        let view = View::new(machine.store().snapshot());
        let (founded, registered) = match learn(&view, &directory)? {
            Learned::Members { registered, .. } => (true, registered),
            Learned::Nothing => (false, false),
            Learned::Foreign(message) => return Err(quorate_replica::Error::Fatal(message)),
        };
        directory.start_with(restored.membership.voters.clone());
        me.cluster = directory.cluster_id();
        let recovered = Recovered {
            raft: restored,
            roster: directory.roster(),
            sessions: view.sessions()?,
            founded,
            registered,
            next_timer: machine.next_timer(),
            feature_level: machine.feature_level(),
            time_offset: machine.head().time_offset,
        };
        let config = replica_config(&self.plan.settings, id, me, incarnation);
        let (boot, name) = (me.boots, config.boot);
        let grown = Grown::at(&recovered.raft);
        let now = me.clock.monotonic(self.now);
        Ok(Process {
            boot,
            name,
            replica: Replica::new(config, recovered, now),
            feed: Arc::new(Feed::new(feed_head(machine.head()))),
            machine,
            current: Arc::new(Mutex::new(Arc::clone(&store))),
            store,
            directory,
            wal: Some(wal),
            inbox: VecDeque::new(),
            wakes_at: Instant::FAR,
            wake: 0,
            disk: Disk::default(),
            writes: VecDeque::new(),
            writing: None,
            jobs: VecDeque::new(),
            applying: false,
            held: Vec::new(),
            stopped_since: None,
            purge_due: None,
            pending: BTreeMap::new(),
            asking: BTreeMap::new(),
            of_tenants: Default::default(),
            sequence: first_sequence(name),
            answered: BTreeSet::new(),
            reads: Vec::new(),
            owners: crate::world::actors::owners::Owners::default(),
            grown,
            leaderless_since: None,
            must_refuse: false,
        })
    }

    /// Ends the process; its written data is kept.
    pub(super) fn kill(&mut self, node: usize) -> bool {
        let Some(process) = self.nodes[node].process.take() else { return false };
        self.cut_off(node);
        self.nodes[node].paused_until = None;
        if self.plan.settings.stored_log_bytes.is_some() {
            self.nodes[node].evicted = process.replica.raft().stored().1;
        }
        let me = &mut self.nodes[node];
        if me.state_rng.below(2) == 0 && me.store.end_in_persist(&mut me.state_rng) {
            self.counts.count("ended in a persist");
        }
        // Its buffers are lost: the log is dropped without a final sync.
        let Process { pending, reads, wal, .. } = *process;
        drop(wal);
        let attempts = pending.into_values().chain(reads.into_iter().map(|(_, attempt)| attempt));
        for attempt in attempts.collect::<Vec<_>>() {
            self.connection_to_client_broke(attempt);
        }
        true
    }

    /// Kills the process during a write: a half of the data exists, or all of it but unsynced.
    pub(super) fn kill_in_write(&mut self, node: usize) -> bool {
        if self.break_off_write(node) {
            self.counts.count("killed in a write");
        }
        let killed = self.kill(node);
        self.nodes[node].files.heal();
        killed
    }

    /// Starts the pending write without completing it; `false` if there is none.
    fn break_off_write(&mut self, node: usize) -> bool {
        let me = &mut self.nodes[node];
        let Some(process) = me.process.as_deref_mut() else { return false };
        let Some(writing) = process.writing.take() else { return false };
        let Some(wal) = process.wal.as_mut() else { return false };
        match me.rng.below(4) {
            0 => me.files.fail(Fault::Write, 0),
            1 => me.files.fail(Fault::Sync, 0),
            2 => me.files.fail(Fault::Torn, 0),
            // All of it is durable, but was not acknowledged.
            _ => {}
        }
        let mut written = quorate_replica::threads::wal_writer::Written::default();
        let jobs: Vec<_> = writing.into_iter().flatten().collect();
        me.in_flight = jobs.iter().map(DurableChange::of).collect();
        if quorate_replica::threads::wal_writer::write(wal, jobs, &mut written).is_ok() {
            let _ = wal.sync();
        }
        true
    }

    /// Simulates a power loss: unsynced data is kept, lost or torn.
    pub(super) fn crash(&mut self, node: usize) -> bool {
        if self.nodes[node].rng.below(2) == 0 && self.break_off_write(node) {
            self.counts.count("power lost in a write");
        }
        let killed = self.kill(node);
        let me = &mut self.nodes[node];
        me.files.crash(&mut me.rng);
        me.store.files.crash(&mut me.state_rng);
        killed
    }

    /// Ends the process because of a fatal error.
    pub(super) fn die(&mut self, node: usize, why: &str) {
        self.note(Some(node), why);
        self.kill(node);
    }

    /// Delivers an event to a node's replica; lost if no process is running.
    pub(super) fn give(&mut self, node: usize, event: Event) {
        let Some(process) = self.nodes[node].process.as_deref_mut() else { return };
        process.inbox.push_back(event);
        // A sleeping thread takes a moment to wake up.
        let moment = Duration::from_micros(10 + self.nodes[node].wake_rng.below(90));
        self.wake(node, moment);
    }
}

fn replica_config(
    settings: &crate::plan::Settings,
    id: NodeId,
    me: &mut super::node::Node,
    incarnation: Incarnation,
) -> ReplicaConfig {
    ReplicaConfig {
        raft: Config {
            id,
            heartbeat_interval: Duration::from_millis(settings.heartbeat_ms),
            election_timeout_min: Duration::from_millis(settings.election_ms.0),
            election_timeout_max: Duration::from_millis(settings.election_ms.1),
            // Proportional to the log size, so that a slow state machine reaches its limit.
            unapplied_bytes_max: usize::try_from(settings.retained_log_bytes)
                .unwrap_or(usize::MAX)
                .max(UNAPPLIED_BYTES_MIN),
            seed: me.rng.next_u64(),
            ..Config::default()
        },
        boot: me.rng.next_u64(),
        support: me.support,
        leader_timeout: LEADER_TIMEOUT,
        retained_log_bytes: settings.retained_log_bytes,
        persist_bytes: settings.retained_log_bytes / 4,
        stored_log_bytes: settings.stored_log_bytes,
        new_cluster_id: uuid(&mut me.rng).to_string(),
        member: RegisterMember {
            node_id: id.value(),
            incarnation: incarnation.to_string(),
            ..RegisterMember::default()
        },
    }
}
