//! The thread that executes the long jobs of repairs, and what the other threads need to know of them.

use crate::{
    repair::{RepairEvent, RepairStatus, Worker, WorkerJob},
    replica::Event,
    threads::shared::NodeShared,
};
use quorate_store::Damage;
use quorate_types::{LogIndex, NodeId};

/// Executes a job and reports its result.
pub(crate) fn execute(worker: &mut Worker, job: WorkerJob, shared: &NodeShared) {
    let read_log = |range: core::ops::RangeInclusive<LogIndex>, bytes_max| {
        let from = *range.start();
        shared
            .log
            .read(range, bytes_max)
            .inspect_err(|error| shared.log_read_failed(from, error))
            .ok()
    };
    match worker.execute(job, &read_log) {
        Ok(Some(event)) => shared.send(Event::Repair(event)),
        Ok(None) => {}
        Err(error) => shared.fail(format!("the state cannot be made durable: {error}")),
    }
}

impl NodeShared {
    /// Wakes the driver, which starts the repair of the damage that a read has met.
    pub(crate) fn notice_damage(&self) {
        // The limit is 1, because any queued input wakes the driver as well.
        self.driver.offer(crate::threads::shared::DriverInput::Wake, 1);
    }

    /// Adds the events for what the store has found since the last call. `known` is its last damage.
    pub(crate) fn collect_damage(&self, known: &mut Vec<Damage>, events: &mut Vec<Event>) {
        let store = self.store.load();
        for reason in store.take_rewritten() {
            tracing::warn!(reason, "the store has rewritten damaged data");
            events.push(Event::Repair(RepairEvent::Rewritten));
        }
        let damage = store.damage();
        if damage != *known {
            known.clone_from(&damage);
            events.push(Event::Repair(RepairEvent::Damage(damage)));
        }
    }

    /// Whether no snapshot can be made of the state.
    pub(crate) fn is_state_damaged(&self) -> bool {
        self.repair.borrow().is_damaged || !self.store.load().damage().is_empty()
    }

    /// Whether a snapshot at `index` is to be installed. It never moves the state back.
    ///
    /// # Errors
    /// If it is meant for a repair that cannot use it.
    pub(crate) fn needs_snapshot(&self, leader: NodeId, index: LogIndex) -> Result<bool, String> {
        let applied = self.feed.head().index;
        if !leader.is_zero() {
            return Ok(index > applied);
        }
        // The snapshot of a repair names no leader.
        if index >= applied && self.repair.borrow().wants_snapshot {
            return Ok(true);
        }
        Err("the repair no longer waits for this snapshot".to_owned())
    }

    pub(crate) fn publish_repair(&self, status: RepairStatus) {
        self.metrics.set_repairing(status.is_active);
        self.metrics.set_lost_ranges(status.lost.len());
        self.repair.send_replace(status);
    }

    /// Counts a repair, also in the data directory. It waits for the disk.
    pub(crate) fn record_repair(&self, kind: &'static str) {
        self.metrics.record_repair(kind);
        if let Err(error) = quorate_storage::record_repair(self.data.path(), self.time_of_day()) {
            tracing::warn!(%error, "could not record a repair");
        }
        self.measure_history();
    }

    /// Updates the numbers of recent repairs and restarts. It reads the disk.
    pub(crate) fn measure_history(&self) {
        let path = self.data.path();
        let now = self.time_of_day();
        self.metrics.set_recent_repairs(quorate_storage::recent_repairs(path, now).len());
        self.metrics.set_recent_restarts(quorate_storage::recent_restarts(path, now));
    }
}
