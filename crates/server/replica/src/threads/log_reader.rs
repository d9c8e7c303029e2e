//! The thread that reads old entries for members that catch up, so that neither the driver nor a
//! sync of the log waits for a read. The core asks for one read per member at a time.

use std::io::ErrorKind;

use crate::{replica::Event, threads::shared::NodeShared};
use quorate_raft::ReadLog;
use quorate_storage::{Error, LogReader};

/// Executes a read and reports its result.
pub(crate) fn execute(reader: &LogReader, read: ReadLog, shared: &NodeShared) {
    let entries = reader.read(read.from..=read.through, read.bytes_max);
    match &entries {
        Ok(entries) => {
            let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
            shared.metrics.record_log_read(entries.len(), bytes);
        }
        // The entries were removed meanwhile.
        Err(_) if read.from.value() < shared.node_status().first_index => {}
        Err(error) => {
            shared.metrics.record_log_read_failure();
            tracing::warn!(peer = read.peer.value(), %error, "cannot read old entries from the log");
            match error {
                Error::Corrupt { file, offset, what } => {
                    shared.report_damage("log", &format!("{file} at offset {offset}: {what}"));
                }
                Error::Io { file, source, .. } if source.kind() == ErrorKind::UnexpectedEof => {
                    shared.report_damage("log", &format!("{file} was shortened"));
                }
                _ => {}
            }
        }
    }
    shared.send(Event::LogRead(read, entries.unwrap_or_default()));
}
