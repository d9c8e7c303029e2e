//! What a restored cluster holds back, and the command that releases it (decision 76).
//!
//! The wait for locks is counted down by a timer, so neither a jump of the clocks nor an outage
//! shortens it. While retention is held, each timer of age is set aside when it is due. After the
//! release, entries put those timers back a few at a time, with their old deadlines.

use crate::{
    core::{
        CHECKED, Command, Error, NO_STREAMS, Policy, Record, Require, Requirement, Retry,
        TimerKind, WriteBuffer, done, duration, invalid,
        rows::{
            holds::RestoreHolds,
            write_buffer::{self, timers::Timer},
        },
        timers::WORK_INTERVAL,
    },
    event, lock, shard,
};
use quorate_proto::{
    cluster::v1::{ReleaseRestoreRequest, ReleaseRestoreResponse},
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, plant};

/// The longest wait for locks that an operator can set.
pub const RESTORE_WAIT_MAX: Duration = Duration::from_secs(7 * 86_400);

/// How often the wait is counted down, in milliseconds.
const TICK_MS: u64 = 1_000;

/// A longer time between two ticks counts as this many milliseconds.
const TICK_COUNTED_MAX_MS: u64 = 3_000;

/// How many timers one step puts back. An entry handles twice as many, so others are not delayed.
const TIMERS_PER_STEP: usize = 32;

fn next_tick(holds: RestoreHolds) -> LogTime {
    LogTime::from_millis(holds.counted_ms.saturating_add(holds.wait_ms.min(TICK_MS)))
}

/// Holds everything, in a state that has just been restored. Its backup may have had holds too.
pub(super) fn hold(buffer: &mut WriteBuffer<'_>, wait_ms: u64) {
    stop_ticking(buffer);
    buffer.counters.holds = RestoreHolds {
        wait_ms,
        counted_ms: 0,
        has_queues: wait_ms > 0,
        retention: true,
        has_timers: true,
    };
}

/// Starts to count the wait down from this entry.
pub(super) fn start_ticking(buffer: &mut WriteBuffer<'_>) {
    if buffer.counters.holds.holds_locks() {
        buffer.counters.holds.counted_ms = buffer.now.as_millis();
        buffer.set_timer(next_tick(buffer.counters.holds), TimerKind::RestoreWait, &[]);
    }
}

fn stop_ticking(buffer: &mut WriteBuffer<'_>) {
    if buffer.counters.holds.holds_locks() {
        buffer.clear_timer(next_tick(buffer.counters.holds), TimerKind::RestoreWait, &[]);
    }
}

/// Replaces what is left of a running wait. At zero, waiters and shards are served.
fn set_wait(buffer: &mut WriteBuffer<'_>, wait_ms: u64) -> Result<(), StoreError> {
    stop_ticking(buffer);
    buffer.counters.holds.wait_ms = wait_ms;
    buffer.counters.holds.counted_ms = 0;
    start_ticking(buffer);
    if wait_ms == 0 {
        tracing::info!(index = %buffer.index, "the wait after the restore has ended");
        buffer.set_timer(buffer.now.after(WORK_INTERVAL), TimerKind::RestoreQueues, &[]);
        shard::request_all_passes(buffer)?;
    }
    Ok(())
}

/// Handles one of the three timers of a restore, which is cleared already.
pub(in crate::machine) fn on_timer(
    buffer: &mut WriteBuffer<'_>,
    kind: TimerKind,
    key: &str,
) -> Result<(), StoreError> {
    match kind {
        TimerKind::RestoreWait => tick(buffer),
        TimerKind::RestoreQueues => serve_queues(buffer, key),
        _ => resume_retention(buffer),
    }
}

/// Counts the wait down.
fn tick(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let holds = buffer.counters.holds;
    let passed_ms = buffer.now.as_millis().saturating_sub(holds.counted_ms);
    set_wait(buffer, holds.wait_ms.saturating_sub(passed_ms.min(TICK_COUNTED_MAX_MS)))
}

/// Serves the queues after the wait, from the lock with this name on.
fn serve_queues(buffer: &mut WriteBuffer<'_>, from: &str) -> Result<(), StoreError> {
    if buffer.counters.holds.holds_locks() {
        return Ok(());
    }
    match lock::admit_from(buffer, from)? {
        Some(next) => {
            let due = buffer.now.after(WORK_INTERVAL);
            buffer.set_timer(due, TimerKind::RestoreQueues, next.as_bytes());
        }
        None => buffer.counters.holds.has_queues = false,
    }
    Ok(())
}

/// Sets a due timer aside if it would delete by age while that is held. Returns whether it did.
pub(in crate::machine) fn set_aside(
    buffer: &mut WriteBuffer<'_>,
    timer: &Timer,
    kind: TimerKind,
) -> Result<bool, StoreError> {
    plant!(RestoreDeletesByAge => return Ok(false));
    if !buffer.counters.holds.retention || !kind.deletes_by_age() {
        return Ok(false);
    }
    // This timer also keeps a compacted stream within its size.
    if kind == TimerKind::EventAge
        && event::retention::trims_by_size(buffer, &write_buffer::text(&timer.key)?)?
    {
        return Ok(false);
    }
    buffer.set_timer_aside(timer.deadline, kind, &timer.key);
    Ok(true)
}

/// Puts the timers of age back.
fn resume_retention(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    if buffer.counters.holds.retention {
        return Ok(());
    }
    if buffer.put_timers_back(TIMERS_PER_STEP)? {
        buffer.counters.holds.has_timers = false;
    } else {
        buffer.set_timer(buffer.now.after(WORK_INTERVAL), TimerKind::RestoreRetention, &[]);
    }
    Ok(())
}

fn requested_wait(request: &ReleaseRestoreRequest) -> Result<Option<Duration>, Refusal> {
    let wait = request.lock_wait.map(|wait| duration::read(&wait, "lock_wait")).transpose()?;
    match wait {
        Some(wait) if wait > RESTORE_WAIT_MAX => {
            Err(invalid(format!("`lock_wait` is {wait:?}; at most 7 days are allowed")))
        }
        None if !request.retention => Err(invalid("set `lock_wait` or `retention`")),
        _ => Ok(wait),
    }
}

impl Command for ReleaseRestoreRequest {
    /// The release of retention is a cure for a full disk.
    fn policy(&self) -> Policy<'_> {
        Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        let wait = self.lock_wait.map(|wait| format!("lock wait {wait}"));
        let parts =
            Vec::from_iter(wait.into_iter().chain(self.retention.then(|| "retention".into())));
        vec![Record::new("ReleaseRestore", "", parts.join(", "))]
    }

    fn check(&self) -> Result<(), Refusal> {
        requested_wait(self).map(drop)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        match requested_wait(self).expect(CHECKED) {
            Some(wait) if buffer.counters.holds.holds_locks() => {
                set_wait(buffer, duration::millis(wait))?;
            }
            Some(wait) if !wait.is_zero() => {
                let message = "the cluster grants locks already, so a wait would protect nothing: \
                               stop the old holders instead";
                return Err(invalid(message).into());
            }
            _ => {}
        }
        if self.retention && core::mem::take(&mut buffer.counters.holds.retention) {
            buffer.set_timer(buffer.now.after(WORK_INTERVAL), TimerKind::RestoreRetention, &[]);
        }
        let holds = buffer.counters.holds;
        done(ReleaseRestoreResponse {
            lock_wait_left: holds.lock_wait().map(duration::to_wire),
            holds_retention: holds.retention,
        })
    }
}
