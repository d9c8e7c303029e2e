//! Decides when the retained base moves forward.
//!
//! It moves once the durable states of all connected members have passed the next one, because none of
//! them can then stop before it. All members learn that from the same reports, so they move together.

use super::{
    interface::{RepairJobs, WorkerJob},
    reports::{Context, Reports},
};
use quorate_proto::raft::v1::repair_request::Signal;
use quorate_raft::quorum;
use quorate_state_machine::FIRST_LEVEL;
use quorate_types::{Duration, Instant, LogIndex, NodeId, plant};

/// After this time a quorum is enough. A member that lags further then needs a snapshot for a repair.
const LAGGARD_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval of polls while a base waits. Members report each persist, but a message may be lost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The bases of this member, and its progress.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The last entry in the durable state.
    pub(super) durable: LogIndex,
    retained: Option<LogIndex>,
    candidates: Vec<LogIndex>,
    /// The highest index that was to be retained.
    passed: LogIndex,
    /// The last entry that has asked for an anchor.
    pub(super) requested: LogIndex,
    /// The start of the log when it last reached back to no base.
    cut_off_at: LogIndex,
    /// The applied index, and since when it has not changed.
    unmoved: (LogIndex, Instant),
    /// Whether a job runs.
    is_busy: bool,
    /// Since when a base waits for other members, and when they were last polled.
    waiting: Option<(Instant, Instant)>,
}

impl Retention {
    pub(super) fn on_bases(&mut self, retained: Option<LogIndex>, candidates: Vec<LogIndex>) {
        (self.retained, self.candidates, self.is_busy) = (retained, candidates, false);
        self.passed = self.passed.max(retained.unwrap_or_default());
    }

    /// The oldest base to which the log reaches back. Until one is retained, that is the empty state.
    pub(super) fn oldest(&self, origin: LogIndex) -> Option<LogIndex> {
        let retained = self.retained.unwrap_or_default();
        let mut bases = [retained].into_iter().chain(self.candidates.iter().copied());
        bases.find(|base| *base >= origin)
    }

    /// Whether the base has moved past an index. On a short disk, the store retains none.
    pub(super) fn is_after(&self, index: LogIndex) -> bool {
        self.retained.unwrap_or(self.passed) > index
    }

    /// Whether a requested anchor after an index waits to be retained. A failed attempt drops it.
    pub(super) fn has_request_after(&self, index: LogIndex) -> bool {
        self.requested > index.next() && self.candidates.last().is_some_and(|last| *last > index)
    }

    /// Drops the bases, because no member needs them or the disk is short.
    pub(super) fn release(&mut self, jobs: &mut RepairJobs) {
        if !self.is_busy && (self.retained.is_some() || !self.candidates.is_empty()) {
            self.is_busy = true;
            jobs.work.push(WorkerJob::DropAll);
        }
    }

    pub(super) fn step(
        &mut self,
        context: &Context<'_>,
        reports: &Reports,
        anchor_pause: Duration,
        jobs: &mut RepairJobs,
    ) {
        let Context { now, applied, levels, .. } = *context;
        if self.cut_off_at < context.origin && self.oldest(context.origin).is_none() {
            self.cut_off_at = context.origin;
            jobs.work.push(WorkerJob::Mark);
        }
        if self.unmoved.0 != applied {
            self.unmoved = (applied, now);
        }
        // An idle cluster has no further anchors, but its members stop at the same index. After such a
        // pause that index will be an anchor, so a member that misses this moment retains it later.
        let has_paused = now.since(self.unmoved.1) >= 2 * anchor_pause;
        let is_idle = has_paused && self.durable == applied && applied > self.passed;
        if self.is_busy || (self.candidates.is_empty() && !is_idle) {
            self.waiting = None;
            return;
        }
        let (since, polled_at) = self.waiting.get_or_insert((now, now));
        if now.since(*polled_at) >= POLL_INTERVAL {
            *polled_at = now;
            jobs.signal(context.others(), Signal::Poll);
        }
        let durable = |id: NodeId| match reports.0.get(&id) {
            Some((_, peer)) => LogIndex::new(peer.durable_index),
            // Release 0.1 neither reports nor fetches rows.
            None if levels.announced.get(&id).is_some_and(|peer| peer.supported == FIRST_LEVEL) => {
                self.durable
            }
            None if id == context.own_id => self.durable,
            None => LogIndex::ZERO,
        };
        let connected = || levels.connected.iter().map(|id| durable(*id));
        let mut through = quorum::reached(context.membership, durable).unwrap_or_default();
        if now.since(*since) < LAGGARD_TIMEOUT {
            through = connected().fold(through, Ord::min);
        }
        let through = through.min(self.durable);
        plant!(BaseRetainedEarly => let through = self.durable);
        let newest = if is_idle && through == applied && connected().all(|index| index <= applied) {
            Some(applied)
        } else {
            self.candidates.iter().copied().rfind(|index| *index <= through)
        };
        if let Some(index) = newest {
            (self.passed, self.is_busy, self.waiting) = (index.max(self.passed), true, None);
            jobs.work.push(WorkerJob::Retain(index));
        }
    }
}
