//! Decides when a node runs a scrub, verifies its files, and tries to repair a state that differs.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use tokio::time::{sleep, timeout};

use super::run::{MARKER_TIMEOUT, ScrubPeers};
use crate::Handle;
use quorate_types::{Duration, backoff};

/// How often a node checks whether a scrub is due; the first one is due at the first check.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How many checks are skipped at most while a member lags.
const POSTPONEMENTS_MAX: usize = 6;
/// The first delay after a member could not repair a state that differs. It doubles up to an hour.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(5);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3_600);
/// How often a node with saved rows checks whether they were removed.
const SAVED_INTERVAL: Duration = Duration::from_secs(1);

impl Handle {
    /// Does this node's part in all scrubs as long as it is polled. It also runs a scrub whenever none has
    /// verified this node for `interval`, unless that is zero.
    pub async fn scrub_periodically(self, peers: Arc<impl ScrubPeers>, interval: Duration) {
        self.count_saved_files().await;
        tokio::join!(
            biased;
            self.serve_file_checks(),
            self.run_due_scrubs(&peers, interval),
            self.repair_when_blamed(&peers),
            self.follow_saved_files(),
        );
    }

    async fn run_due_scrubs(&self, peers: &Arc<impl ScrubPeers>, interval: Duration) {
        if interval.is_zero() {
            return;
        }
        // Members that were started together must not all begin at once.
        // The random boot id stretches each wait by up to a half.
        let offset = (self.shared.boot % 1_000) as f64 / 2_000.0;
        loop {
            // A member that lags would be skipped, and needs the disks to catch up.
            for _ in 0..=POSTPONEMENTS_MAX {
                sleep(interval.min(CHECK_INTERVAL).mul_f64(1.0 + offset)).await;
                if !self.shared.holds_log.load(Relaxed) {
                    break;
                }
            }
            let state = &self.shared.scrub;
            let now = self.shared.clock.now();
            // A recent read of this node's state means that another member's scrub may still run.
            let idle = state
                .read_at
                .load()
                .as_deref()
                .is_none_or(|at| now.since(*at) >= interval.min(4 * MARKER_TIMEOUT));
            if !idle {
                continue;
            }
            let is_due = |last: Option<_>| last.is_none_or(|at| now.since(at) >= interval);
            if is_due(state.verified_at.load().as_deref().copied())
                && let Err(refusal) = self.scrub(peers).await
            {
                tracing::warn!(reason = refusal.message, "scrub failed");
            }
            // The check of the files needs no quorum, so it does not wait for a scrub.
            state.files.send_modify(|check| check.is_pending |= is_due(check.ended_at));
        }
    }

    async fn repair_when_blamed(&self, peers: &Arc<impl ScrubPeers>) {
        let state = &self.shared.scrub;
        let mut failures = 0;
        loop {
            if state.difference.load().is_none() {
                failures = 0;
                state.blamed.notified().await;
            } else if let Err(reason) = self.repair_outvoted(peers).await {
                tracing::warn!(reason, "the state differs, and is not repaired");
                let delay = backoff::doubled(RETRY_DELAY_MIN, failures, RETRY_DELAY_MAX);
                let _or_blamed_again = timeout(delay, state.blamed.notified()).await;
                failures += 1;
            }
        }
    }

    async fn follow_saved_files(&self) {
        loop {
            sleep(SAVED_INTERVAL).await;
            if self.shared.scrub.has_saved_rows.load(Relaxed) {
                self.count_saved_files().await;
            }
        }
    }
}
