//! Verifies this node's files on disk, past all caches, and waits for the repair of their damage.

use std::{collections::BTreeSet, sync::Arc};

use tokio::time::{Instant, sleep, timeout};

use crate::{
    Handle, handle::intact::REPAIR_WAIT_MAX, read_error::covers, threads::scrub_state::FileCheck,
};
use quorate_proto::raft::v1::ScrubStepResponse;
use quorate_state_machine::describe_rows;
use quorate_types::{Duration, KeyRange, backoff};

/// How much of the state's file one step reads, in bytes.
const STEP_BYTES: u64 = 1 << 20;
/// The pause after a step of a scrub, for at most 32 MiB/s.
const STEP_PAUSE: Duration = Duration::from_millis(32);
/// How long a scrub waits for a repair.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);
/// How often it checks the repair of the state, and that of the log.
const STATE_INTERVAL: Duration = Duration::from_millis(25);
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// How long a backup verifies the file. Its client waits a minute for this and for a repair.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a step waits for the end of a verification.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The most ranges in a report, and the most characters for each.
const RANGES_MAX: usize = 64;
const RANGE_CHARS_MAX: usize = 400;

/// The descriptions of damaged ranges.
#[derive(Debug, Default)]
struct Findings(BTreeSet<String>);

impl Findings {
    fn add(&mut self, ranges: &[KeyRange]) {
        let free = RANGES_MAX.saturating_sub(self.0.len());
        let describe = |range| format!("{:.RANGE_CHARS_MAX$}", describe_rows(range));
        self.0.extend(ranges.iter().take(free).map(describe));
    }
}

impl Handle {
    /// The number of times that a repair has changed the rows. Views from before one may be damaged.
    #[must_use]
    pub fn replacements(&self) -> u64 {
        self.shared.repair.borrow().replacements
    }

    /// Verifies the state's file for a limited time, and waits a limited time for the repair of all
    /// damage. A backup needs this first, because it cannot change its view after its first byte.
    pub async fn prepare_backup(&self) {
        let mut found = Findings::default();
        let verified = timeout(BACKUP_TIMEOUT, self.verify_state(Duration::ZERO, &mut found)).await;
        if let Ok(Err(error)) = verified {
            tracing::warn!(error, "cannot verify the state before a backup");
        }
        self.await_all_repairs(REPAIR_WAIT_MAX, &mut found).await;
    }

    /// Runs the verifications that scrubs ask for, as long as it is polled.
    pub(super) async fn serve_file_checks(&self) {
        let mut checks = self.shared.scrub.files.subscribe();
        while checks.wait_for(|check| check.is_pending).await.is_ok() {
            let check = self.check_files().await;
            self.shared.scrub.files.send_replace(check);
        }
    }

    /// Waits a little for the end of a verification. With `begins`, it starts one unless one runs.
    pub(super) async fn verify_step(&self, begins: bool) -> ScrubStepResponse {
        let files = &self.shared.scrub.files;
        if begins {
            files.send_modify(|check| check.is_pending = true);
        }
        let mut checks = files.subscribe();
        let _still_pending =
            timeout(STEP_TIMEOUT, checks.wait_for(|check| !check.is_pending)).await.is_err();
        let FileCheck { is_pending, repaired, unrepaired, .. } = files.borrow().clone();
        if is_pending {
            return ScrubStepResponse { unfinished: true, ..Default::default() };
        }
        ScrubStepResponse { repaired, unrepaired, ..Default::default() }
    }

    async fn check_files(&self) -> FileCheck {
        let mut found = Findings::default();
        let mut left = Findings::default();
        let mut check = FileCheck::default();
        if let Err(error) = self.verify_state(STEP_PAUSE, &mut found).await {
            check.unrepaired.push(format!("the state's file ({error})"));
        }
        self.await_all_repairs(REPAIR_TIMEOUT, &mut found).await;
        left.add(&self.damaged_ranges());
        check.repaired.extend(found.0.difference(&left.0).cloned());
        check.unrepaired.extend(left.0);
        if !self.verify_log().await {
            let list = if self.await_log_repair().await {
                &mut check.repaired
            } else {
                &mut check.unrepaired
            };
            list.push("entries of the log".to_owned());
        }
        if !check.repaired.is_empty() || !check.unrepaired.is_empty() {
            let repaired = check.repaired.len();
            let unrepaired = check.unrepaired.len();
            tracing::warn!(repaired, unrepaired, "scrub found damage");
        }
        FileCheck { ended_at: Some(self.shared.clock.now()), ..check }
    }

    /// Reads the state's file, and starts the repair of each damage at once.
    async fn verify_state(&self, pause: Duration, found: &mut Findings) -> Result<(), String> {
        let mut next = Some(0);
        while let Some(from) = next {
            let store = Arc::clone(&**self.shared.store.load());
            let step = move || (store.verify(from, STEP_BYTES), store.damage());
            let (verified, damage) =
                quorate_runtime::blocking(step).await.map_err(|error| error.to_string())?;
            found.add(&Vec::from_iter(damage.into_iter().map(|damage| damage.range)));
            self.shared.notice_damage();
            next = verified.map_err(|error| error.to_string())?;
            if next.is_some() && !pause.is_zero() {
                sleep(pause).await;
            }
        }
        Ok(())
    }

    /// Waits until only lost rows are damaged, and adds what the repair finds meanwhile.
    async fn await_all_repairs(&self, limit: Duration, found: &mut Findings) {
        let until = Instant::now() + limit;
        while Instant::now() < until {
            let damaged = self.damaged_ranges();
            let lost = self.lost_ranges();
            found.add(&damaged);
            let is_verifying = lost.is_empty() && self.shared.repair.borrow().is_active;
            if !is_verifying && damaged.iter().all(|range| covers(&lost, range)) {
                return;
            }
            sleep(STATE_INTERVAL).await;
        }
    }

    /// Whether the log becomes intact in time.
    async fn await_log_repair(&self) -> bool {
        let until = Instant::now() + REPAIR_TIMEOUT;
        for failures in 0.. {
            let pause = backoff::doubled(LOG_INTERVAL, failures, REPAIR_TIMEOUT);
            if Instant::now() + pause >= until {
                break;
            }
            sleep(pause).await;
            if self.verify_log().await {
                return true;
            }
        }
        false
    }
}
