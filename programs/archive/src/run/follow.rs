//! Appends the cluster's committed entries to the archive.
//!
//! While the store fails, nothing more is read: the members keep the log, within their limits.
//! Beyond those, a gap is written as soon as a snapshot's index is known, and the entries after it
//! are archived while the base is uploaded.

use std::sync::Arc;

use prost::Message as _;
use quorate_client::{LogFollower, Reason};
use quorate_proto::cluster::v1::{FollowLogResponse, LogEntry};
use tokio::{
    sync::{mpsc, watch},
    time::{Duration, Instant, timeout_at},
};
use tracing::{info, warn};

use super::shared::{Shared, is_other_cluster};
use crate::{
    archive::{Appended, Tip, persist},
    failure::Failure,
    record::is_change,
    signals::pause,
    snapshot::Snapshot,
    warnings::Warnings,
};

/// The time from one object to the next while entries arrive.
const OBJECT_INTERVAL: Duration = Duration::from_secs(1);

/// An object is written early once its entries have this size.
const OBJECT_BYTES: usize = 8 << 20;

/// An overdue object still takes the responses that follow each other this closely, so that a slow
/// store gets larger objects instead of falling behind. But it waits no longer than the second value.
const DRAIN_PAUSE: Duration = Duration::from_millis(10);
const DRAIN_TIME_MAX: Duration = Duration::from_millis(250);

/// After a signal, the entries that a node has not sent yet arrive within this time.
const STOP_DELAY: Duration = Duration::from_millis(400);

/// The pause after a failure of the cluster.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Follower {
    shared: Arc<Shared>,
    /// Takes the snapshot that ends a gap.
    snapshots: mpsc::Sender<Snapshot>,
    is_stopping: watch::Receiver<bool>,
    tip: Tip,
    /// The entries that follow `tip`, and their size.
    pending: Vec<LogEntry>,
    pending_bytes: usize,
    time_offset_ms: u64,
    /// When the next object may be written.
    due: Instant,
    warnings: Warnings,
}

/// Why no more entries are gathered for an object.
enum End {
    Due,
    /// No node has the next entry, or the last ones before a stop have arrived.
    Last,
}

impl Follower {
    pub(super) fn new(
        shared: Arc<Shared>,
        snapshots: mpsc::Sender<Snapshot>,
        is_stopping: watch::Receiver<bool>,
    ) -> Self {
        let tip = shared.progress().tip.clone();
        Self {
            shared,
            snapshots,
            is_stopping,
            tip,
            pending: Vec::new(),
            pending_bytes: 0,
            time_offset_ms: 0,
            due: Instant::now(),
            warnings: Warnings::default(),
        }
    }

    /// Returns when it is stopped, or if it needs an operator.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        // The last archived entry is read again, to notice a cluster whose disks were rolled back.
        let mut overlap = u64::from(self.tip.stamp.is_some());
        while !self.is_stopping() {
            // The first index that the cluster did not send. An empty chain begins with a base.
            let mut needed = 1;
            if self.tip.last.index > 0 {
                needed = self.follow(self.tip.last.index - overlap).await?;
                overlap = 0;
            }
            if !self.is_stopping() {
                // Another archiver may have what the cluster lacks.
                self.set_tip(persist(|| self.shared.archive.tip()).await?);
                if self.tip.last.index < needed {
                    self.bridge().await?;
                }
            }
        }
        Ok(())
    }

    fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow()
    }

    /// Archives the entries after this index. Returns the first index that it did not receive.
    async fn follow(&mut self, mut received: u64) -> Result<u64, Failure> {
        let Shared { client, archive, .. } = &*self.shared;
        let mut log = client.cluster().follow_log(archive.cluster_id(), received);
        loop {
            let end = self.gather(&mut log, &mut received).await?;
            self.write().await?;
            if matches!(end, End::Last) {
                while !self.pending.is_empty() {
                    self.write().await?;
                }
                return Ok(received + 1);
            }
        }
    }

    async fn gather(&mut self, log: &mut LogFollower, received: &mut u64) -> Result<End, Failure> {
        let mut is_stopping = self.is_stopping.clone();
        let mut latest = None;
        while self.pending_bytes < OBJECT_BYTES {
            let now = Instant::now();
            let deadline = if self.pending.is_empty() {
                now + OBJECT_INTERVAL
            } else {
                let latest = *latest.get_or_insert(self.due.max(now) + DRAIN_TIME_MAX);
                self.due.max(now + DRAIN_PAUSE).min(latest)
            };
            let stop = async {
                let _closed = is_stopping.wait_for(|is_stopping| *is_stopping).await;
            };
            let next = tokio::select! {
                biased;
                () = stop => {
                    let end = now + STOP_DELAY;
                    while self.pending_bytes < OBJECT_BYTES
                        && let Ok(Ok(response)) = timeout_at(end, log.next()).await
                    {
                        self.accept(response, received)?;
                    }
                    return Ok(End::Last);
                }
                next = timeout_at(deadline, log.next()) => next,
            };
            match next {
                Ok(Ok(response)) => self.accept(response, received)?,
                Ok(Err(error)) if error.reason() == Some(Reason::LogTruncated) => {
                    return Ok(End::Last);
                }
                Ok(Err(error)) if is_other_cluster(&error) => {
                    self.write().await?;
                    return Err(self.shared.archive.other_cluster().into());
                }
                Ok(Err(error)) => {
                    if self.warnings.is_due() {
                        warn!(%error, "cannot read the cluster's log; retrying");
                    }
                    if !self.pending.is_empty() {
                        break;
                    }
                    pause(RETRY_PAUSE).await;
                }
                Err(_) if self.pending.is_empty() => {}
                Err(_) => break,
            }
        }
        Ok(End::Due)
    }

    fn accept(&mut self, response: FollowLogResponse, received: &mut u64) -> Result<(), Failure> {
        if self.warnings.clear() {
            info!("reading the cluster's log again");
        }
        self.time_offset_ms = response.time_offset_ms;
        let changed = response.entries.iter().rfind(|entry| is_change(entry));
        let mut progress = self.shared.progress();
        progress.set_cluster_ms(response.clock_ms);
        progress.changed_index = progress.changed_index.max(changed.map_or(0, |entry| entry.index));
        drop(progress);
        for entry in response.entries {
            let index = entry.index;
            let last = self.tip.last.index;
            if index != *received + 1 {
                return Err(Failure::failed(format!("a node sent entry {index} after {received}")));
            }
            if entry.payload.is_none() {
                let what = format!("entry {index} is of an unknown kind; upgrade quorate-archive");
                return Err(Failure::failed(what));
            }
            if index == last
                && self.tip.stamp.is_some_and(|stamp| stamp != (entry.term, entry.time_ms))
            {
                return Err(self.shared.other_history(format!("their entries {index} differ")));
            }
            *received = index;
            if index > last {
                self.pending_bytes += entry.encoded_len();
                self.pending.push(entry);
            }
        }
        Ok(())
    }

    /// Writes the pending entries. If another archiver was first, those that it lacks remain.
    async fn write(&mut self) -> Result<(), Failure> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.due = Instant::now() + OBJECT_INTERVAL;
        let archive = &self.shared.archive;
        let appended = archive.append(&self.tip, &self.pending, self.time_offset_ms).await?;
        if appended.tip.last.index <= self.tip.last.index {
            let url = archive.url();
            return Err(Failure::failed(format!(
                "the newest objects of the archive at {url} have vanished; run `quorate archive verify`"
            )));
        }
        self.appended(appended);
        // The other archiver may be gone, so the rest must not wait for a whole interval.
        if !self.pending.is_empty() {
            self.due = self.due.min(Instant::now() + OBJECT_INTERVAL / 2);
        }
        Ok(())
    }

    fn appended(&mut self, Appended { tip, start }: Appended) {
        self.shared.progress().start = start;
        self.set_tip(tip);
    }

    fn set_tip(&mut self, tip: Tip) {
        self.pending.retain(|entry| entry.index > tip.last.index);
        self.pending_bytes = self.pending.iter().map(LogEntry::encoded_len).sum();
        self.shared.progress().tip = tip.clone();
        self.tip = tip;
    }

    /// Continues the chain at a new snapshot. The first base of an archive is such a case too.
    async fn bridge(&mut self) -> Result<(), Failure> {
        let snapshot = match self.shared.open_snapshot(&self.tip).await {
            Ok(snapshot) => snapshot,
            Err(error) => {
                if self.warnings.is_due() {
                    warn!(%error, "cannot begin a base; retrying");
                }
                pause(RETRY_PAUSE).await;
                return Ok(());
            }
        };
        let after = self.tip.last;
        let until = snapshot.at();
        if until.index <= after.index {
            pause(RETRY_PAUSE).await;
            return Ok(());
        }
        let appended = self.shared.archive.append_gap(&self.tip, until).await?;
        // Otherwise another archiver has continued the chain, and uploads the base if it needs one.
        if appended.tip.gap == after.index + 1 && appended.tip.last == until {
            if after.index > 0 {
                warn!(%after, before = %until, "moments are missing, because no node has their entries");
            }
            // If the channel is full, the keeper finds the gap and takes another snapshot.
            let _sent = self.snapshots.try_send(snapshot);
        }
        self.appended(appended);
        Ok(())
    }
}
