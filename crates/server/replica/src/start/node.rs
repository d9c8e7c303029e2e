//! Starts a node from its data directory, and stops it.
//!
//! A start reads a checkpoint, the log after it and the remembered requests, but no keys or events.

use std::{
    collections::{BTreeSet, VecDeque},
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize},
        mpsc,
    },
    thread::JoinHandle,
};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use crate::{
    Directory, Error, Feed, Handle, Support, Transport, Tuning,
    calls::{
        capacity::Capacity, confirm::Confirmations, first_sequence, pending::Pending,
        stamps::Stamps,
    },
    limits::{disk::Disk, disk_space},
    members::founding::{self, Founding},
    repair::{Bases, Hold, RepairLimits, Worker},
    replica::{self, Event, Recovered, Replica, ReplicaConfig},
    start::restore::open_state,
    threads::{
        applier::Applier,
        clock_monitor::ClockMonitor,
        complete::feed_head,
        disk_guard,
        driver::Driver,
        inputs::Inputs,
        log_reader,
        parts::Parts,
        repairer,
        scrub_state::ScrubState,
        shared::{ApplierJob, DriverInput, IndexLimit, NodeShared},
        wal_writer::{self, WalJobs},
    },
};
use quorate_metrics::Metrics;
use quorate_proto::{cluster::v1::NodeStatus, command::v1::RegisterMember};
use quorate_raft::{Append, Config, HardMark, LogMark, LogStart, Restored};
use quorate_runtime::Clock;
use quorate_state_machine::{Head, HeadCache, Machine, MachineConfig};
use quorate_storage::{DataDir, Loaded, RecoveredLog, Wal, WalOptions};
use quorate_types::{Instant, NodeId};

/// The parts and settings of a node.
#[derive(Debug)]
pub struct NodeOptions {
    /// The identity of the node and the known members.
    pub directory: Arc<Directory>,
    /// Its data directory, locked.
    pub data: DataDir,
    /// The members on the command line. If the data directory is empty, they found the cluster.
    pub listed: BTreeSet<NodeId>,
    /// Whether the data directory was created by joining a cluster, so that it founds none.
    pub joined: bool,
    /// A backup to restore if the data directory is empty.
    pub restore: Option<PathBuf>,
    /// The connections to its peers.
    pub transport: Arc<dyn Transport>,
    /// The runtime of the driver: that of the transport, without tasks of clients.
    pub consensus: tokio::runtime::Handle,
    /// Its settings.
    pub tuning: Tuning,
    /// Its metrics.
    pub metrics: Metrics,
}

/// A running node.
#[derive(Debug)]
pub struct Running {
    handle: Handle,
    fatal: watch::Receiver<Option<String>>,
    threads: Vec<JoinHandle<()>>,
    /// The driver and its relay. Each returns the threads that it has left running.
    tasks: Vec<tokio::task::JoinHandle<Vec<JoinHandle<()>>>>,
    /// Dropping it stops the disk guard.
    guard: Option<mpsc::Sender<()>>,
    /// Replaces the threads in a simulation.
    #[cfg(feature = "simulated")]
    stepped: Option<crate::threads::stepped::Task>,
}

impl Drop for Running {
    /// A node that is dropped without [`Running::stop`] ends like in a crash, without waiting.
    fn drop(&mut self) {
        self.handle.shared.driver.send(DriverInput::Stop);
    }
}

impl Running {
    /// The interface of the node.
    #[must_use]
    pub const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Waits for a fatal error of the node, or for [`Error::GivesUpState`]; never returns without one.
    pub async fn failed(&mut self) -> Error {
        let mut gives_up = self.handle.shared.gives_up_state.subscribe();
        tokio::select! {
            biased;
            Ok(message) = self.fatal.wait_for(Option::is_some) => {
                Error::Fatal(message.clone().unwrap_or_default())
            }
            Ok(_) = gives_up.wait_for(|gives_up| *gives_up) => Error::GivesUpState,
            else => unreachable!("the handle keeps both senders"),
        }
    }

    /// Stops the node: waiting writes are completed, and calls end with an unknown outcome. Takes
    /// as long as the last write. The data directory is then free, once no [`Handle`] is left.
    pub async fn stop(mut self) {
        let shared = Arc::clone(&self.handle.shared);
        let mut threads = core::mem::take(&mut self.threads);
        drop(self.guard.take());
        shared.faults.clear(&[]);
        #[cfg(feature = "simulated")]
        if let Some(task) = self.stepped.take() {
            task.stop(&shared).await;
        }
        shared.driver.send(DriverInput::Stop);
        for task in core::mem::take(&mut self.tasks) {
            threads.extend(task.await.unwrap_or_default());
        }
        let stop = move || {
            // The threads end after the driver.
            for thread in threads {
                let _ = thread.join();
            }
            if let Err(error) = shared.store.load().persist() {
                tracing::error!(%error, "could not make the state durable; the next start repeats the log");
            }
            shared.record_stop();
        };
        // The blocking pool exists as long as the runtime.
        let _ = quorate_runtime::blocking(stop).await;
    }
}

/// Starts a node: opens log and state, and starts the threads that own them. Must be called within
/// the tokio runtime that will make the calls.
///
/// # Errors
/// If the directory cannot be read, is damaged, or is inconsistent.
pub fn start(options: NodeOptions) -> Result<Running, Error> {
    let NodeOptions {
        directory,
        data,
        listed,
        joined,
        restore: backup,
        transport,
        consensus,
        tuning,
        metrics,
    } = options;
    // The state first, because a backup may only be restored if there is no log.
    let store = open_state(&data, backup.as_deref(), &tuning)?;
    let mut config = crate::machine_config();
    config.rights_cache_bytes = tuning.rights_cache_bytes;
    let machine = Machine::open(store, config.clone())?;
    let wal_options = WalOptions { segment_bytes: tuning.segment_bytes, ..WalOptions::default() };
    let loaded = Loaded { from: machine.head().index, bytes: tuning.memory_log_bytes() };
    let Head { index, term, time, .. } = *machine.head();
    let (mut wal, recovered, repaired) =
        data.open_wal_repairing(wal_options, loaded, LogStart { index, term, time })?;
    if let Some(damage) = &repaired {
        let damage = damage.without_advice();
        tracing::warn!(damage, "repaired the log: the state contains its damaged entries");
    }
    let restored = restore(&mut wal, recovered, machine.head(), (!joined).then_some(&listed))?;

    let (applier_queue, applier_jobs) = mpsc::channel();
    let shared = share(directory, data, tuning, metrics, &machine, &wal, applier_queue);
    if repaired.is_some() {
        shared.record_repair("log");
    }
    shared.measure_index();
    shared.record_draft(machine.feature_level());
    shared.record_start();
    let parts = assemble(shared, machine, config, wal, restored, transport, applier_jobs)?;

    #[cfg(feature = "simulated")]
    if quorate_runtime::simulated::is_on() {
        return Ok(spawn_stepped(parts));
    }
    spawn_threads(parts, &consensus)
}

/// Creates the state that the threads and handles of a node share.
fn share(
    directory: Arc<Directory>,
    data: DataDir,
    tuning: Tuning,
    metrics: Metrics,
    machine: &Machine,
    wal: &Wal,
    applier: mpsc::Sender<ApplierJob>,
) -> Arc<NodeShared> {
    let feed = Feed::new(feed_head(machine.head()));
    let boot = quorate_runtime::seed();
    Arc::new(NodeShared {
        heads: HeadCache::default(),
        directory,
        data: Arc::new(data),
        log: wal.reader(),
        metrics,
        feed: Arc::new(feed),
        pending: Pending::default(),
        streamed: Capacity::default(),
        stamps: Stamps::default(),
        scrub: ScrubState::default(),
        clock: Clock::start(),
        boot,
        store: ArcSwap::from_pointee(Arc::clone(machine.store())),
        is_far_behind: AtomicBool::new(false),
        apply_failure: Default::default(),
        holds_log: AtomicBool::new(false),
        snapshot_refused_at: Mutex::new(Instant::ZERO),
        gives_up_state: watch::Sender::new(false),
        driver: Inputs::default(),
        applier,
        sequence: AtomicU64::new(first_sequence(boot)),
        open_calls: AtomicUsize::new(0),
        waiters: AtomicUsize::new(0),
        draining: AtomicBool::new(false),
        feature_level: AtomicU32::new(machine.feature_level()),
        restore_holds: machine.restore_holds().into(),
        feature_level_max: AtomicU32::new(tuning.feature_level_max),
        space: disk_space::SpaceStatus::default(),
        full_namespaces: Default::default(),
        min_free_disk: AtomicU64::new(tuning.min_free_disk),
        index: IndexLimit { max: tuning.index_memory.into(), ..IndexLimit::default() },
        faults: Arc::default(),
        sync_began_ns: AtomicU64::new(0),
        last_sync_ns: AtomicU64::new(0),
        log_time_ahead: AtomicBool::new(false),
        time_at_start_ms: AtomicU64::new(0),
        clock_jump_ms: AtomicU64::new(0),
        storage_problem: Default::default(),
        settings_problem: Default::default(),
        monitor_report: Default::default(),
        confirmations: Confirmations::default(),
        installing: Arc::default(),
        status: Mutex::default(),
        status_changes: watch::Sender::new(NodeStatus::default()),
        outage: watch::Sender::new(None),
        repair: watch::Sender::default(),
        first_purged: u64::MAX.into(),
        wipe_steps: watch::Sender::new(()),
        fatal: watch::Sender::new(None),
        tuning,
    })
}

/// Recovers the replica, and connects its driver to the applier, the log and the repair worker.
fn assemble(
    shared: Arc<NodeShared>,
    machine: Machine,
    config: MachineConfig,
    wal: Wal,
    restored: Restored,
    transport: Arc<dyn Transport>,
    applier_jobs: mpsc::Receiver<ApplierJob>,
) -> Result<Parts, Error> {
    let (wal_jobs, wal_inputs) = mpsc::channel::<WalJobs>();
    let (log_reader, log_reads) = mpsc::channel();
    let bases = Arc::new(Bases::new(Arc::clone(machine.store()), RepairLimits::default()));
    shared.send(Event::Repair(bases.report()));
    let worker = Worker::new(Arc::clone(&bases), config.clone(), RepairLimits::default());
    let (repairer, worker_jobs) = mpsc::channel();
    let mut applier = Applier {
        machine,
        config,
        shared: Arc::clone(&shared),
        transport: Arc::clone(&transport),
        purge_due: None,
        hold: Hold::new(bases),
        held: Vec::new(),
    };
    let replica = recover_replica(&mut applier, restored)?;
    let driver = Driver {
        replica,
        shared: Arc::clone(&shared),
        transport,
        wal: wal_jobs,
        log_reader,
        applier: shared.applier.clone(),
        repairer,
        damage: Vec::new(),
        disk: Disk::default(),
        clocks: ClockMonitor::default(),
        damaged: false,
        proposed: VecDeque::new(),
        again: Vec::new(),
        taken: Vec::new(),
        persisting: Vec::new(),
    };
    Ok(Parts {
        driver,
        wal,
        wal_inputs,
        log_reads,
        applier,
        applier_jobs,
        worker,
        worker_jobs,
        shared,
    })
}

/// Runs all parts in one task, for a simulation.
#[cfg(feature = "simulated")]
fn spawn_stepped(parts: Parts) -> Running {
    let handle = Handle { shared: Arc::clone(&parts.shared) };
    let fatal = parts.shared.fatal.subscribe();
    let stepped = Some(crate::threads::stepped::Task::spawn(parts));
    Running { handle, fatal, threads: Vec::new(), tasks: Vec::new(), guard: None, stepped }
}

/// Runs the driver on the `consensus` runtime, and each other part on a thread of its own.
fn spawn_threads(parts: Parts, consensus: &tokio::runtime::Handle) -> Result<Running, Error> {
    let Parts {
        driver,
        wal,
        wal_inputs,
        log_reads,
        applier,
        applier_jobs,
        mut worker,
        worker_jobs,
        shared,
    } = parts;
    let id = shared.directory.node_id;
    let writer = Arc::clone(&shared);
    let watched = Arc::clone(&shared);
    let (guard, stop) = mpsc::channel();
    let probed = wal.reader();
    let reading = Arc::clone(&shared);
    let read = move |read| log_reader::execute(read, &reading);
    let repairing = Arc::clone(&shared);
    let repair = move |job| repairer::execute(&mut worker, job, &repairing);
    let threads = vec![
        thread(&shared, format!("repair-{id}"), move || worker_jobs.iter().for_each(repair))?,
        thread(&shared, format!("wal-{id}"), move || wal_writer::run(wal, &wal_inputs, &writer))?,
        thread(&shared, format!("log-reader-{id}"), move || log_reads.iter().for_each(read))?,
        thread(&shared, format!("applier-{id}"), move || applier.run(&applier_jobs))?,
        thread(&shared, format!("space-{id}"), move || disk_guard::run(&watched, probed, &stop))?,
    ];
    let relayed = Arc::clone(&shared);
    let relay = async move {
        relayed.driver.relay().await;
        Vec::new()
    };
    let tasks = vec![consensus.spawn(driver.run()), tokio::spawn(relay)];
    let fatal = shared.fatal.subscribe();
    Ok(Running {
        handle: Handle { shared },
        fatal,
        threads,
        tasks,
        guard: Some(guard),
        #[cfg(feature = "simulated")]
        stepped: None,
    })
}

/// Starts the replica, also if the rows that it needs are damaged: it then votes, stores entries and
/// serves its intact rows while it repairs the others.
fn recover_replica(applier: &mut Applier, raft: Restored) -> Result<Replica, Error> {
    let shared = Arc::clone(&applier.shared);
    let loaded = applier.load()?;
    if loaded.is_some() {
        shared.directory.start_with(raft.membership.voters.clone());
    }
    applier.notify_purge_due()?;
    let replica::Loaded { roster, sessions, founded, registered, next_timer } =
        loaded.unwrap_or_else(|| replica::Loaded::unknown(&shared.directory));
    let feature_level = applier.machine.feature_level();
    let time_offset = applier.machine.head().time_offset;
    let recovered = Recovered {
        raft,
        roster,
        sessions,
        founded,
        registered,
        next_timer,
        feature_level,
        time_offset,
    };
    Ok(Replica::new(replica_config(&shared), recovered, shared.clock.now()))
}

/// Combines the log with the state. If the state is ahead of the log or contradicts it, a snapshot
/// was installed just before a crash, and the log starts again after it. At the first start, the
/// log gets the founding members `listed`, durably; a node that has joined passes `None`.
pub fn restore(
    wal: &mut Wal,
    recovered: RecoveredLog,
    head: &Head,
    listed: Option<&BTreeSet<NodeId>>,
) -> Result<Restored, Error> {
    let RecoveredLog { mut hard, mut entries, .. } = recovered;
    let mut start = LogStart {
        index: recovered.purged_index,
        term: recovered.purged_term,
        time: recovered.purged_time,
    };
    if head.index < start.index {
        return Err(Error::Gap { state: head.index, log: start.index });
    }
    let fresh = entries.is_empty() && start.index.is_zero();
    let (membership, founds) = match founding::find(head, &entries, fresh, listed)? {
        Founding::Known(membership) => (membership, false),
        Founding::Begins(membership) => (membership, true),
    };
    let known = match entries.iter().find(|entry| entry.index == head.index) {
        Some(entry) => entry.term == head.term,
        None => head.index == start.index,
    };
    if !known {
        start = LogStart { index: head.index, term: head.term, time: head.time };
        hard.commit = hard.commit.max(head.index);
    }
    if founds {
        entries = vec![founding::entry(start, &membership)];
    }
    if founds || !known {
        let first = if founds { entries.first() } else { None };
        let (term, index) = first.map_or((start.term, start.index), |e| (e.term, e.index));
        if hard.term < term {
            hard.term = term;
            hard.vote = None;
        }
        let begin = Append {
            hard,
            reset_to: (!known).then_some(start),
            truncate_from: None,
            entries: first.cloned().into_iter().collect(),
            hard_mark: HardMark { term: hard.term, vote: hard.vote },
            log_mark: LogMark { leader_term: term, index },
        };
        wal.append(&begin)?;
        wal.sync()?;
    }
    Ok(Restored {
        hard,
        purged_index: start.index,
        purged_term: start.term,
        last_time: start.time,
        stored: wal.stored(entries.first().map_or(start.index, |first| first.index)),
        entries,
        applied: head.index,
        membership,
        restarted: !fresh,
    })
}

fn replica_config(shared: &NodeShared) -> ReplicaConfig {
    let directory = &shared.directory;
    let tuning = &shared.tuning;
    ReplicaConfig {
        raft: Config {
            id: directory.node_id,
            heartbeat_interval: tuning.heartbeat_interval,
            election_timeout_min: tuning.election_timeout_min,
            election_timeout_max: tuning.election_timeout_max,
            seed: quorate_runtime::seed(),
            ..Config::default()
        },
        boot: shared.boot,
        support: Support::capped_at(tuning.feature_level_max),
        leader_timeout: tuning.leader_wait_timeout,
        clock_jump_delay: tuning.clock_jump_delay,
        retained_log_bytes: tuning.memory_log_bytes(),
        persist_bytes: tuning.persist_bytes(),
        stored_log_bytes: Some(tuning.retained_log_bytes - tuning.memory_log_bytes()),
        repair: RepairLimits::default(),
        new_cluster_id: quorate_runtime::random().to_string(),
        member: RegisterMember {
            node_id: directory.node_id.value(),
            incarnation: directory.incarnation.to_string(),
            peer_address: directory.peer_address.clone(),
            client_address: directory.client_address.clone(),
            // Only the server knows its listeners, and adds this later.
            etcd_url: String::new(),
        },
    }
}

/// Starts a thread that the node depends on: if it panics, the node stops.
fn thread(
    shared: &Arc<NodeShared>,
    name: String,
    body: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, std::io::Error> {
    struct PanicGuard(Arc<NodeShared>, String);

    impl Drop for PanicGuard {
        fn drop(&mut self) {
            if std::thread::panicking() {
                self.0.fail(format!("the thread {} panicked, see the log", self.1));
                self.0.pending.clear();
            }
        }
    }

    let guard = PanicGuard(Arc::clone(shared), name.clone());
    std::thread::Builder::new().name(name).spawn(move || {
        let _guard = guard;
        body();
    })
}
