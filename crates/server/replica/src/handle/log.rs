//! Reads the committed log for archives: from memory if it is there, and otherwise from the disk.
//!
//! The payloads are never decoded, so an entry of a later release passes unchanged.

use std::sync::{Arc, atomic::Ordering};

use tokio::{sync::oneshot, time::Instant};

use crate::{
    Handle,
    threads::shared::{Committed, DRIVER_QUEUE_MAX, DriverInput},
};
use quorate_proto::{
    cluster::v1::{LogEntry, LogMembership, log_entry},
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_raft::{Entry, Payload};
use quorate_types::{Duration, LogIndex, NodeId, lock};

/// How long a caller that needs no leader waits for one.
const OPTIONAL_BARRIER_TIMEOUT: Duration = Duration::from_millis(500);

impl Handle {
    /// The highest index that this node knows to be committed. Cheaper than [`Handle::status`].
    #[must_use]
    pub fn commit_index(&self) -> LogIndex {
        lock(&self.shared.status).commit
    }

    /// Tries for half a second to apply all commits. The state stays stale if no leader answers.
    pub async fn try_read_barrier(&self) {
        let _or_stale = self.read_barrier(Some(Instant::now() + OPTIONAL_BARRIER_TIMEOUT)).await;
    }

    /// Returns at the next step of a purge that may wait for old views of the state.
    pub async fn await_wipe(&self) {
        let _never_closed = self.shared.wipe_steps.subscribe().changed().await;
    }

    /// Checks that this node has not removed the entry after an index.
    ///
    /// # Errors
    /// `LOG_TRUNCATED`.
    pub fn check_log_after(&self, after: LogIndex) -> Result<(), Refusal> {
        let first = lock(&self.shared.status).first;
        let next = after.next();
        let first = first.min(LogIndex::new(self.shared.first_purged.load(Ordering::Relaxed)));
        if next >= first {
            return Ok(());
        }
        let message = format!(
            "the log of node {} begins at entry {first}, and no longer has entry {next}: use \
             another node, or continue after a new base",
            self.shared.directory.node_id
        );
        Err(refusal(Reason::LogTruncated, message).with("first_index", first))
    }

    /// The committed entries after an index, up to the one that reaches `bytes_max`; none if there
    /// are none yet.
    ///
    /// # Errors
    /// `LOG_TRUNCATED`; `OVERLOADED`; `STATE_DAMAGED` if the disk fails.
    pub async fn read_log(
        &self,
        after: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, Refusal> {
        self.check_log_after(after)?;
        if self.commit_index() <= after {
            return Ok(Vec::new());
        }
        let from = after.next();
        let (reply, found) = oneshot::channel();
        // A full queue drops the sender, which ends the wait.
        self.shared.driver.offer(DriverInput::Committed(from, bytes_max, reply), DRIVER_QUEUE_MAX);
        let busy = |_| refusal(Reason::Overloaded, "this node is too busy to read its log: retry");
        let entries = match found.await.map_err(busy)? {
            Committed::InMemory(entries) => entries,
            Committed::Evicted(through, term) => {
                let shared = Arc::clone(&self.shared);
                let read = quorate_runtime::blocking(move || {
                    let read = shared.log.read(from..=through, bytes_max);
                    read.inspect_err(|error| shared.log_read_failed(from, error)).ok()
                });
                let read = read.await;
                // A disk that stalls may still have the entries that the committed ones replace.
                let is_committed = |entry: &Entry| Some(entry.term) == term;
                let Some(entries) = read.ok().flatten().filter(|all| all.iter().all(is_committed))
                else {
                    self.check_log_after(after)?;
                    let message = format!("this node cannot read entry {from}: use another node");
                    return Err(refusal(Reason::StateDamaged, message));
                };
                entries
            }
        };
        assert!(entries.first().is_none_or(|entry| entry.index == from), "no entry is skipped");
        Ok(entries.into_iter().map(public_entry).collect())
    }
}

fn public_entry(Entry { index, term, time, payload }: Entry) -> LogEntry {
    let payload = match payload {
        Payload::Noop => log_entry::Payload::Noop(true),
        Payload::Command(bytes) => log_entry::Payload::Command(bytes),
        Payload::Membership(quorate_raft::Membership { voters, outgoing, learners }) => {
            let [voters, outgoing, learners] = [voters, outgoing, learners]
                .map(|ids| ids.into_iter().map(NodeId::value).collect());
            log_entry::Payload::Membership(LogMembership { voters, outgoing, learners })
        }
    };
    let index = index.value();
    let term = term.value();
    let time_ms = time.as_millis();
    LogEntry { index, term, time_ms, payload: Some(payload) }
}
