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
    /// The newest read that was answered.
    completed: watch::Sender<CompletedRead>,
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

/// A shared read that a quorum has confirmed.
#[derive(Debug, Default)]
pub(crate) struct CompletedRead {
    pub(crate) number: u64,
    pub(crate) index: LogIndex,
}

/// A stream's request for a shared read.
#[derive(Debug)]
pub(crate) struct ReadRequest {
    pub(crate) completed: watch::Receiver<CompletedRead>,
    /// The number of the first read that starts after the request.
    pub(crate) number: u64,
    /// Whether the caller must start the task that sends the reads.
    pub(crate) starts_task: bool,
}

impl Confirmations {
    /// The number of the next read; `None` if no stream waits for a response any more.
    pub(crate) fn next(&self) -> Option<u64> {
        let mut counters = lock(&self.counters);
        let completed = self.completed.borrow().number;
        if completed >= counters.wanted || self.completed.receiver_count() == 0 {
            counters.running = false;
            return None;
        }
        counters.started += 1;
        Some(counters.started)
    }

    /// Requests a read that starts from now on.
    pub(crate) fn request_read(&self) -> ReadRequest {
        let mut counters = lock(&self.counters);
        let completed = self.completed.subscribe();
        counters.wanted = counters.started + 1;
        let starts_task = !core::mem::replace(&mut counters.running, true);
        ReadRequest { completed, number: counters.wanted, starts_task }
    }

    /// Passes the read index to the streams that wait for it.
    pub(crate) fn complete(&self, read_number: u64, index: LogIndex) {
        let before = self.completed.send_replace(CompletedRead { number: read_number, index });
        assert!(before.number < read_number, "reads are answered in order");
    }
}
