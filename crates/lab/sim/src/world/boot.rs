//! Starts processes from their disks like the real program, and checks them against the durable
//! data; ends them by a kill, a power loss, or their own decision.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex},
};

use crate::{
    invariants::{Broken, DurableChange, Grown},
    store::Unopened,
};
use quorate_proto::command::v1::RegisterMember;
use quorate_raft::{Config, LogStart};
use quorate_replica::{
    Directory, Feed, Peer,
    calls::first_sequence,
    limits::disk::Disk,
    repair::Bases,
    replica::{self, Event, Recovered, Replica, ReplicaConfig},
    start::restore,
    threads::complete::{Learned, feed_head, load},
};
use quorate_state_machine::{Head, Machine, View};
use quorate_storage as storage;
use quorate_storage::{Loaded, Wal};
use quorate_store::{Store, StoreError, files::Fault};
use quorate_types::{Duration, Incarnation, Instant, NodeId};

use super::{
    World, WorldEvent,
    node::{Process, Repairs, uuid},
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
        let me = &self.nodes[node];
        match me.check_owner(&me.files, &me.store.files) {
            Ok(()) => {}
            // No superblock can be read, so an operator deletes the state.
            Err(error @ storage::Error::Io { .. }) if !me.store.opens() => {
                return self.replace_state(node, &error);
            }
            Err(error) => return self.cannot_start(node, &error.into()),
        }
        match self.nodes[node].store.reopened() {
            Ok(store) => self.nodes[node].store = Arc::new(store),
            Err(Unopened::Failed(error)) => return self.cannot_start(node, &error.into()),
            Err(Unopened::WrongRows) => {
                let message = format!("node {} finds other rows than it has persisted", node + 1);
                return Err(Broken::new("state-is-kept", message));
            }
        }
        let mut promised = self.nodes[node].durable.clone();
        match self.open(node) {
            Ok((process, is_loaded)) => {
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
                self.checks.like_models(node, &View::new(process.store.readable()))?;
                self.checks.applied(node, process.machine.head(), process.store.hash())?;
                self.nodes[node].process = Some(Box::new(process));
                self.note(Some(node), "starts");
                if self.nodes[node].has_alarm {
                    self.give(node, Event::Damaged(true));
                }
                if !is_loaded {
                    self.stick(node, true);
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
        use quorate_replica::Error::{Storage, Store};
        match error {
            _ if error.is_lost_state() => self.replace_state(node, error),
            Storage(damage) if damage.is_damage() => self.stop_damaged(node, damage),
            Store(StoreError::TooNew(message)) => self.too_old(node, message),
            Store(_) | Storage(storage::Error::Io { .. }) => {
                // The disk failed once; the supervisor tries again.
                self.note(Some(node), "cannot start: its disk fails");
                self.after(START_AGAIN, WorldEvent::Start { node });
                Ok(())
            }
            _ => {
                let message = format!("node {} cannot start, and has no remedy: {error}", node + 1);
                Err(Broken::new("disk-opens", message))
            }
        }
    }

    /// Marks a node as permanently lost; its disk counts with its last content.
    pub(super) fn lose(&mut self, node: usize) {
        self.nodes[node].lost = true;
        self.counts.count("disk lost");
    }

    /// The new process, and whether it could read the rows that its replica needs.
    fn open(&mut self, node: usize) -> Result<(Process, bool), quorate_replica::Error> {
        let settings = &self.plan.settings;
        let founders = settings.founding_nodes();
        let peers = (1..=founders).map(|id| (NodeId::new(id), Peer::default())).collect();
        let config = self.nodes[node].machine(settings);
        let me = &mut self.nodes[node];
        let members = || (1..=founders).map(NodeId::new).collect();
        let listed = me.listed.clone().unwrap_or_else(members);
        me.boots += 1;
        me.paused_until = None;
        let mut machine = Machine::open(Arc::clone(&me.store) as Arc<dyn Store>, config)?;
        // The state has at least what its node removed from memory.
        let loaded = Loaded { from: me.evicted, bytes: settings.retained_log_bytes };
        let options = me.wal_options(settings);
        let Head { index, term, time, .. } = machine.head();
        let state = LogStart { index: *index, term: *term, time: *time };
        let (mut wal, recovered, damage) =
            Wal::open_repairing(me.files.clone(), options, loaded, state)?;
        self.counts.add_events("logs repaired at a start", damage.is_some().into());
        if let Some(damage) = damage
            && !me.damaged
        {
            return Err(damage.into());
        }
        me.log_begun = true;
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
        let loaded = match load(&mut machine, &directory) {
            Ok((_, Learned::Foreign(message))) => {
                return Err(quorate_replica::Error::Fatal(message));
            }
            Err(StoreError::Damaged(_)) => None,
            loaded => Some(loaded?.0),
        };
        let is_loaded = loaded.is_some();
        if is_loaded {
            directory.start_with(restored.membership.voters.clone());
        }
        let replica::Loaded { roster, sessions, founded, registered, next_timer } =
            loaded.unwrap_or_else(|| replica::Loaded::unknown(&directory));
        me.cluster = directory.cluster_id();
        let recovered = Recovered {
            raft: restored,
            roster,
            sessions,
            founded,
            registered,
            next_timer,
            feature_level: machine.feature_level(),
            time_offset: machine.head().time_offset,
        };
        Ok((self.process(node, machine, wal, directory, recovered), is_loaded))
    }

    fn process(
        &mut self,
        node: usize,
        machine: Machine,
        wal: Wal,
        directory: Directory,
        recovered: Recovered,
    ) -> Process {
        let me = &mut self.nodes[node];
        let incarnation = Incarnation::new(me.incarnation);
        let config = replica_config(&self.plan, directory.node_id, me, incarnation);
        let boot = me.boots;
        let name = config.boot;
        let limits = config.repair;
        me.persisted = me.persisted.max(machine.head().index);
        let store = Arc::clone(&me.store);
        let bases = Arc::new(Bases::new(Arc::clone(machine.store()), limits));
        let grown = Grown::at(&recovered.raft);
        let now = me.clock.monotonic(self.now);
        Process {
            boot,
            name,
            replica: Replica::new(config, recovered, now),
            feed: Arc::new(Feed::new(feed_head(machine.head()))),
            machine,
            current: Arc::new(Mutex::new(Arc::clone(&store))),
            store,
            directory,
            wal: Some(wal),
            inbox: VecDeque::from([Event::Repair(bases.report())]),
            repairs: Repairs::new(bases, me.machine(&self.plan.settings), limits),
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
        }
    }

    /// Ends the process; its written data is kept.
    pub(super) fn kill(&mut self, node: usize) -> bool {
        let Some(process) = self.nodes[node].process.take() else { return false };
        self.counts.add_events("ended in a repair", process.repairs.hold.is_on().into());
        self.cut_off(node);
        self.nodes[node].paused_until = None;
        if self.plan.settings.stored_log_bytes.is_some() {
            self.nodes[node].evicted = process.replica.raft().stored().evicted;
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
    plan: &crate::plan::Plan,
    id: NodeId,
    me: &mut super::node::Node,
    incarnation: Incarnation,
) -> ReplicaConfig {
    let settings = &plan.settings;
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
        clock_jump_delay: Duration::from_secs(3_600),
        retained_log_bytes: settings.retained_log_bytes,
        persist_bytes: settings.retained_log_bytes / 4,
        stored_log_bytes: settings.stored_log_bytes,
        repair: plan.repair_limits(),
        new_cluster_id: uuid(&mut me.rng).to_string(),
        member: RegisterMember {
            node_id: id.value(),
            incarnation: incarnation.to_string(),
            ..RegisterMember::default()
        },
    }
}
