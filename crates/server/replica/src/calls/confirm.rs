//! Shared quorum reads for streams that are about to report that they have caught up.
//!
//! A node that is cut off may have thousands of such streams. They share the response to one read
//! that started after they arrived, so they never displace other calls. The read is a separate
//! task, so that a stream with a stalled reader does not delay other streams.

use std::sync::Mutex;

use tokio::sync::watch;

use quorate_types::{LogIndex, lock};

/// The state of the shared reads.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    counters: Mutex<ReadCounters>,
    /// The newest read that was answered, and its index.
    completed: watch::Sender<(u64, LogIndex)>,
}

#[derive(Debug, Default)]
struct ReadCounters {
    /// The number of reads that were started.
    started: u64,
    /// The read that the newest stream waits for.
    wanted: u64,
    /// Whether a task is running that sends the reads.
    running: bool,
}

impl Confirmations {
    /// The number of the next read; `None` if no stream waits for a response any more.
    pub(crate) fn next(&self) -> Option<u64> {
        let mut counters = lock(&self.counters);
        let completed = self.completed.borrow().0;
        if completed >= counters.wanted || self.completed.receiver_count() == 0 {
            counters.running = false;
            return None;
        }
        counters.started += 1;
        Some(counters.started)
    }

    /// Requests a read that starts from now on. Returns the channel for its response, its number,
    /// and whether the caller must start the task that sends the reads.
    pub(crate) fn request_read(&self) -> (watch::Receiver<(u64, LogIndex)>, u64, bool) {
        let mut counters = lock(&self.counters);
        let completed = self.completed.subscribe();
        counters.wanted = counters.started + 1;
        let starts = !core::mem::replace(&mut counters.running, true);
        (completed, counters.wanted, starts)
    }

    /// Passes the read index to the streams that wait for it.
    pub(crate) fn complete(&self, read_number: u64, index: LogIndex) {
        let (before, _) = self.completed.send_replace((read_number, index));
        assert!(before < read_number, "reads are answered in order");
    }
}
