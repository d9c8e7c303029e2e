//! This member's part of an erasure: it purges its files of the data that the state has deleted, and
//! reports that.
//!
//! The log begins a new segment. Once the entries of the older ones are applied, the store is purged,
//! which makes them durable in the state. Then the log is cut behind them, and their files are deleted.
//! Nothing records the progress: until its report is applied, a member begins again after each start.
//!
//! The base of repairs has the erased data too. It is never dropped, because members could then not
//! repair each other. After its merges, the member asks for an anchor and waits until all have moved there.
//!
//! Damage in the log is deleted in the same way, except that the store is only made durable.

use crate::{
    repair::anchor_request,
    replica::{
        Jobs, PurgeJob, Replica, WalJob,
        state::{Purge, PurgeStage},
    },
};
use quorate_proto::command::v1::{ReportPurge, command::Op};
use quorate_raft::Input;
use quorate_types::{Duration, Instant, LogIndex};

/// The delay between two steps, in which the disk serves clients.
const STEP_INTERVAL: Duration = Duration::from_millis(50);
/// How long entries are kept for responsive members, which would otherwise need a snapshot.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The request for an anchor is repeated after this time. In an idle cluster the first one is too early.
const ANCHOR_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A report is proposed again after this time.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl Replica {
    /// Takes the next step, if one is due.
    pub(super) fn purge_files(&mut self, now: Instant, jobs: &mut Jobs) {
        let Purge { due, number, wipe, repairs_log, stage, next_step, .. } = self.purge;
        let erasure = due.filter(|due| *due > number);
        // A running purge is never restarted for a later one, so that frequent erasures still end.
        if stage == PurgeStage::Idle && (erasure.is_some() || repairs_log) {
            self.begin_purge(erasure, jobs);
            return;
        }
        if next_step.is_none_or(|at| now < at) {
            return;
        }
        self.purge.next_step = None;
        match stage {
            PurgeStage::Applying { through } => {
                // Entries that were not committed may have been replaced by fewer.
                let through = through.min(self.raft.last_index());
                if self.applied < through {
                    self.purge.next_step = Some(now.after(STEP_INTERVAL));
                } else if self.purge.is_erasure {
                    self.purge.stage = PurgeStage::Merging { through };
                    jobs.purge_state = Some(PurgeJob::Merge(number));
                } else {
                    self.purge.stage = PurgeStage::Persisting { through };
                    jobs.persist_state = true;
                }
            }
            PurgeStage::Merging { .. } => jobs.purge_state = Some(PurgeJob::Merge(number)),
            PurgeStage::Rebasing { through, merged, ask_at }
                if self.repair.needs_base_through(merged) =>
            {
                self.purge.next_step = Some(now.after(STEP_INTERVAL));
                if ask_at <= now && !self.repair.has_anchor_after(merged) {
                    let ask_at = now.after(ANCHOR_RETRY_INTERVAL);
                    self.purge.stage = PurgeStage::Rebasing { through, merged, ask_at };
                    self.propose_for_purge(now, anchor_request(self.config.raft.id));
                }
            }
            PurgeStage::Rebasing { through, .. } | PurgeStage::Wiping { through } => {
                self.purge.stage = PurgeStage::Wiping { through };
                jobs.purge_state = Some(PurgeJob::Wipe(number));
            }
            PurgeStage::Cutting { through, latest } => {
                if now < latest && self.raft.retain_after().is_some_and(|has| has < through) {
                    self.purge.next_step = Some(now.after(STEP_INTERVAL));
                    return;
                }
                for entry in self.raft.entries().take_while(|entry| entry.index <= through) {
                    self.archives.keep(now, entry);
                }
                self.step(now, Input::Purge { through }, jobs);
                jobs.wal.push(WalJob::Wipe(wipe));
            }
            PurgeStage::Idle if due.is_some() => self.report_purge(now),
            PurgeStage::Idle | PurgeStage::Rolling | PurgeStage::Persisting { .. } => {}
        }
    }

    /// Starts the purge for the erasure with this number, or without one for damage in the log.
    fn begin_purge(&mut self, erasure: Option<u64>, jobs: &mut Jobs) {
        let Purge { number, wipe, .. } = self.purge;
        if let Some(number) = erasure {
            tracing::info!(purge = number, "purging files for an erasure");
        }
        self.purge = Purge {
            number: erasure.unwrap_or(number),
            wipe: wipe + 1,
            is_erasure: erasure.is_some(),
            stage: PurgeStage::Rolling,
            next_step: None,
            ..self.purge
        };
        jobs.wal.push(WalJob::Wipe(wipe + 1));
    }

    /// Handles the end of a step of the log's purge. `through` is the last entry in the old
    /// segments, if any are left.
    pub(super) fn on_log_wiped(
        &mut self,
        now: Instant,
        through: Option<LogIndex>,
        jobs: &mut Jobs,
    ) {
        if self.purge.stage == PurgeStage::Rolling {
            let through = through.unwrap_or(LogIndex::ZERO);
            self.purge.stage = PurgeStage::Applying { through };
            self.purge.next_step = Some(now);
        } else if through.is_some() {
            self.purge.next_step = Some(now.after(STEP_INTERVAL));
        } else {
            self.purge.stage = PurgeStage::Idle;
            jobs.log_repaired |= core::mem::take(&mut self.purge.repairs_log);
            if self.purge.is_erasure {
                tracing::info!(purge = self.purge.number, "purged files for an erasure");
                self.report_purge(now);
            } else {
                // The report of an earlier purge may still have to be repeated.
                self.purge.next_step = Some(now);
            }
        }
    }

    /// Continues the repair of the log once the state is durable up to `index`.
    pub(super) fn cut_damaged_log(&mut self, now: Instant, index: LogIndex) {
        if let PurgeStage::Persisting { through } = self.purge.stage
            && index >= through
        {
            self.purge.stage = PurgeStage::Cutting { through, latest: now.after(FOLLOWER_TIMEOUT) };
            self.purge.next_step = Some(now);
        }
    }

    /// Handles the end of a step of the store's purge.
    pub(super) fn on_state_purged(&mut self, now: Instant, is_done: bool) {
        self.purge.next_step = Some(if is_done { now } else { now.after(STEP_INTERVAL) });
        self.purge.stage = match self.purge.stage {
            PurgeStage::Merging { through } if is_done => {
                PurgeStage::Rebasing { through, merged: self.raft.last_index(), ask_at: now }
            }
            PurgeStage::Wiping { through } if is_done => {
                PurgeStage::Cutting { through, latest: now.after(FOLLOWER_TIMEOUT) }
            }
            stage => stage,
        };
    }

    fn report_purge(&mut self, now: Instant) {
        self.purge.next_step = Some(now.after(REPORT_RETRY_INTERVAL));
        let node_id = self.config.raft.id.value();
        let purge = self.purge.number;
        self.propose_for_purge(now, Op::ReportPurge(ReportPurge { node_id, purge }));
    }

    fn propose_for_purge(&mut self, now: Instant, op: Op) {
        // Commands that cannot be proposed would pile up.
        if self.status.leader.is_some() && !self.has_failed() {
            self.call_own(now, op);
        }
    }
}
