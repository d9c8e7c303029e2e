//! Decides when the retained base moves forward.
//!
//! A member retains the next base once the durable states of all connected members have passed it, because
//! none of them can then stop before it. It drops the one before only when those that share that one
//! have retained the next too. So a restart at any moment leaves them a common base.

use super::{
    interface::{RepairJobs, WorkerJob},
    reports::{Context, Reports},
};
use quorate_proto::raft::v1::repair_request::{Condition, Signal};
use quorate_raft::quorum;
use quorate_types::{Duration, Instant, LogIndex, NodeId, plant};

/// After this time a quorum is enough. A member that lags further then needs a snapshot for a repair.
const LAGGARD_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval of polls while a base waits. Members report each persist, but a message may be lost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The wait of a base for the durable states of the other members.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Instant,
    polled_at: Instant,
}

/// The bases of this member, and its progress.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The last entry in the durable state.
    pub(super) durable: LogIndex,
    /// The oldest base, and perhaps the next one.
    pub(super) retained: Vec<LogIndex>,
    candidates: Vec<LogIndex>,
    /// The highest index that the worker was asked to retain, whether or not the store could.
    passed: LogIndex,
    /// The last entry that has asked for an anchor.
    pub(super) requested: LogIndex,
    /// The start of the log when it last reached back to no base.
    cut_off_at: LogIndex,
    /// The applied index in the last step.
    applied: LogIndex,
    /// Since when `applied` has not changed.
    applied_since: Instant,
    /// Whether a job runs.
    pub(super) is_busy: bool,
    waiting: Option<Wait>,
}

impl Retention {
    pub(super) fn on_bases(&mut self, retained: Vec<LogIndex>, candidates: Vec<LogIndex>) {
        self.passed = self.passed.max(retained.last().copied().unwrap_or_default());
        self.retained = retained;
        self.candidates = candidates;
    }

    /// The bases that the member may still retain.
    pub(super) fn candidates(&self) -> impl Iterator<Item = LogIndex> {
        self.candidates.iter().copied().chain(self.is_busy.then_some(self.passed))
    }

    /// The oldest base to which the log reaches back. Until one is retained, that is the empty state.
    pub(super) fn oldest(&self, origin: LogIndex) -> Option<LogIndex> {
        let empty = self.retained.is_empty().then_some(&LogIndex::ZERO);
        let bases = empty.into_iter().chain(&self.retained).chain(&self.candidates);
        bases.copied().find(|base| *base >= origin)
    }

    /// Whether the base has moved past an index. On a short disk, the store retains none.
    pub(super) fn is_after(&self, index: LogIndex) -> bool {
        *self.retained.first().unwrap_or(&self.passed) > index
    }

    /// Whether a requested anchor after an index waits to be retained. A failed attempt drops it.
    pub(super) fn has_request_after(&self, index: LogIndex) -> bool {
        self.requested > index.next() && self.candidates.last().is_some_and(|last| *last > index)
    }

    /// Drops the bases, because no member needs them or the disk is short.
    pub(super) fn release(&mut self, jobs: &mut RepairJobs) {
        if !self.is_busy && self.retained.len() + self.candidates.len() > 0 {
            self.is_busy = true;
            self.waiting = None;
            jobs.work.push(WorkerJob::DropAll);
        }
    }

    /// Drops the oldest base or retains the next one, once the other members allow it.
    pub(super) fn step(
        &mut self,
        context: &Context<'_>,
        reports: &Reports,
        anchor_pause: Duration,
        jobs: &mut RepairJobs,
    ) {
        let Context { now, applied, .. } = *context;
        self.mark_if_cut_off(context, jobs);
        if self.applied != applied {
            self.applied = applied;
            self.applied_since = now;
        }
        // An idle cluster has no further anchors, but its members stop at the same index. After such a
        // pause that index will be an anchor, so a member that misses this moment retains it later.
        let has_paused = now.since(self.applied_since) >= 2 * anchor_pause;
        let is_idle = has_paused && self.durable == applied && applied > self.passed;
        if self.is_busy {
            return;
        }
        if self.candidates.is_empty() && !is_idle && self.retained.len() < 2 {
            self.waiting = None;
            return;
        }
        self.poll_if_due(context, jobs);
        if let [oldest, next] = self.retained[..] {
            let has = |bases: &[u64], index: LogIndex| bases.contains(&index.value());
            let needs_oldest =
                |peer: &Condition| has(&peer.retained, oldest) && !has(&peer.retained, next);
            if next <= self.passed_by(context, reports, |peer| !needs_oldest(peer)) {
                self.is_busy = true;
                self.waiting = None;
                return jobs.work.push(WorkerJob::DropBefore(next));
            }
            // Another member may rely on the next base, so it is replaced only if one has missed it.
            let has_missed = |peer: &Condition| {
                let is_past = peer.durable_index > next.value() && !has(&peer.candidates, next);
                needs_oldest(peer) && is_past
            };
            if !reports.of_connected(context).any(has_missed) {
                return;
            }
        }
        if let Some(index) = self.choose_next(context, reports, is_idle) {
            self.passed = index.max(self.passed);
            self.is_busy = true;
            jobs.work.push(WorkerJob::Retain(index));
        }
    }

    /// Makes the current state a base if the log no longer reaches back to any, once for each cut.
    fn mark_if_cut_off(&mut self, context: &Context<'_>, jobs: &mut RepairJobs) {
        if self.cut_off_at < context.origin && self.oldest(context.origin).is_none() {
            self.cut_off_at = context.origin;
            jobs.work.push(WorkerJob::Mark);
        }
    }

    /// Begins or continues the wait for the other members, and asks for their progress.
    fn poll_if_due(&mut self, context: &Context<'_>, jobs: &mut RepairJobs) {
        let now = context.now;
        let wait = self.waiting.get_or_insert(Wait { since: now, polled_at: now });
        if now.since(wait.polled_at) >= POLL_INTERVAL {
            wait.polled_at = now;
            jobs.signal(context.others(), Signal::Poll);
        }
    }

    /// The newest base that the members have passed; rather one that another member has retained.
    fn choose_next(
        &self,
        context: &Context<'_>,
        reports: &Reports,
        is_idle: bool,
    ) -> Option<LogIndex> {
        let through = self.passed_by(context, reports, |_| true);
        plant!(BaseRetainedEarly => let through = self.durable);
        let is_last = |peer: &Condition| peer.durable_index <= context.applied.value();
        let is_idle = is_idle && reports.of_connected(context).all(is_last);
        let bases = self.candidates.iter().copied().chain(is_idle.then_some(context.applied));
        let is_shared = |index: LogIndex| {
            reports.of_connected(context).any(|peer| peer.retained.contains(&index.value()))
        };
        bases.filter(|index| *index <= through).max_by_key(|index| (is_shared(*index), *index))
    }

    /// The index that the durable states have reached: this member's, a quorum's, and for a while those of
    /// all connected members. A peer that does not count has reached none.
    fn passed_by(
        &self,
        context: &Context<'_>,
        reports: &Reports,
        counts: impl Fn(&Condition) -> bool,
    ) -> LogIndex {
        let Context { now, levels, .. } = *context;
        let durable = |id: NodeId| match reports.0.get(&id) {
            Some((_, peer)) if counts(peer) => LogIndex::new(peer.durable_index),
            None if id == context.own_id => self.durable,
            Some(_) | None => LogIndex::ZERO,
        };
        let through = quorum::reached(context.membership, durable).unwrap_or_default();
        let waits = self.waiting.is_none_or(|wait| now.since(wait.since) < LAGGARD_TIMEOUT);
        let through = through.min(self.durable);
        if !waits {
            return through;
        }
        levels.connected.iter().map(|id| durable(*id)).fold(through, Ord::min)
    }
}
