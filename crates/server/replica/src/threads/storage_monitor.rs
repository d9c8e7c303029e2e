//! Runs the probe of the data directory, and reports what it finds. Each probe has a thread of its
//! own, because a disk may hang.

use std::{
    sync::{Arc, Weak},
    thread::JoinHandle,
};

use crate::threads::shared::NodeShared;
use quorate_storage::{LogReader, StorageProbe, StorageProblem};
use quorate_store::Store;

/// A probe begins at every second tick, and writes and syncs at every tenth.
const TICKS_PER_PROBE: u64 = 2;
const TICKS_PER_SYNC: u64 = 10;
/// A probe that takes this many ticks is a problem itself. Ticks do not count while the process is paused.
const TICKS_MAX: u64 = 30;

type Probed = (StorageProbe, Result<(), StorageProblem>);

/// The probes of one node.
pub(crate) struct StorageMonitor {
    probe: StorageProbe,
    log: LogReader,
    /// The store of the last probe. The installation of a snapshot replaces it, and its file.
    store: Weak<Arc<dyn Store>>,
    /// The running probe, and the tick at which it began.
    running: Option<(JoinHandle<Probed>, u64)>,
    /// What the last probe found.
    found: Option<StorageProblem>,
}

impl StorageMonitor {
    pub(crate) fn new(shared: &NodeShared, log: LogReader) -> Self {
        let probe = StorageProbe::new(shared.data.path());
        Self { probe, log, store: Weak::new(), running: None, found: None }
    }

    /// Must be called once a second, with consecutive numbers.
    pub(crate) fn tick(&mut self, tick: u64, shared: &NodeShared) {
        if let Some((thread, _)) = self.running.take_if(|(thread, _)| thread.is_finished())
            && let Ok((probe, result)) = thread.join()
        {
            let before = core::mem::replace(&mut self.found, result.err());
            self.probe = probe;
            // A problem is reported only if two probes in a row find it.
            if self.found.is_none() || before == self.found {
                report(shared, self.found.clone());
            }
        }
        if let Some((_, began)) = &self.running {
            if tick - began == TICKS_MAX {
                let text = format!("its disk has not completed an operation in {TICKS_MAX} s");
                report(shared, Some(StorageProblem::Other(text)));
            }
        } else if self.found.is_some() || tick.is_multiple_of(TICKS_PER_PROBE) {
            self.start_probe(tick, shared);
        }
    }

    fn start_probe(&mut self, tick: u64, shared: &NodeShared) {
        let store = Arc::downgrade(&shared.store.load_full());
        if !core::mem::replace(&mut self.store, store).ptr_eq(&self.store) {
            self.probe.forget_state();
        }
        let is_suspect = self.found.is_some() || shared.storage_problem.load().is_some();
        let syncs = is_suspect || tick % TICKS_PER_SYNC == TICKS_PER_SYNC - TICKS_PER_PROBE;
        let mut probe = self.probe.clone();
        let segment = self.log.newest_segment();
        let metrics = shared.metrics.clone();
        let clock = shared.clock;
        let check = move || {
            let began = clock.now();
            let result = probe.check(segment, syncs);
            if syncs {
                metrics.observe_disk_probe(clock.now().since(began));
            }
            (probe, result)
        };
        let thread = std::thread::Builder::new().name("probe".to_owned()).spawn(check);
        // If no thread can be started, a later tick tries again.
        self.running = thread.ok().map(|thread| (thread, tick));
    }
}

fn report(shared: &NodeShared, found: Option<StorageProblem>) {
    let problem = match found {
        Some(StorageProblem::LogLost(text)) => {
            return shared
                .fail(format!("{text}: this node stops, because its writes would be lost"));
        }
        // That has an alarm of its own.
        Some(StorageProblem::Full(_)) if shared.space.shortage().is_some() => None,
        Some(StorageProblem::Full(text) | StorageProblem::Other(text)) => Some(Arc::new(text)),
        None => None,
    };
    shared.metrics.set_cannot_store(problem.is_some());
    if shared.storage_problem.swap(problem.clone()) != problem {
        match problem {
            Some(problem) => tracing::error!(%problem, "this node cannot store"),
            None => tracing::info!("this node can store again"),
        }
    }
}
