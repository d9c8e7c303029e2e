//! The thread that reads old entries for members that catch up, so that neither the driver nor a
//! sync of the log waits for a read. The core asks for one read per member at a time.
//!
//! Damage that a read finds ends nothing: the member gets a snapshot, and the log is cut behind the state.

use crate::{replica::Event, threads::shared::NodeShared};
use quorate_raft::ReadLog;
use quorate_storage::Error;
use quorate_types::{LogIndex, lock};

/// Executes a read and reports its result.
pub(crate) fn execute(read: ReadLog, shared: &NodeShared) {
    let entries = shared.log.read(read.from..=read.through, read.bytes_max);
    match &entries {
        Ok(entries) => {
            let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
            shared.metrics.record_log_read(entries.len(), bytes);
        }
        Err(error) => shared.log_read_failed(read.from, error),
    }
    shared.send(Event::LogRead(read, entries.unwrap_or_default()));
}

impl NodeShared {
    /// Reports a failed read of the entries from an index on, and starts the repair if that is damage.
    pub(crate) fn log_read_failed(&self, from: LogIndex, error: &Error) {
        // The entries were removed meanwhile.
        if from < lock(&self.status).first {
            return;
        }
        self.metrics.record_log_read_failure();
        tracing::warn!(error = error.without_advice(), "cannot read old entries from the log");
        if error.is_damage() {
            self.send(Event::LogDamaged);
        }
    }
}
