//! Drops finished decisions, the oldest first and a bounded number at each entry. Unfinished ones stay.
//!
//! A branch can be recorded as finished although it is still prepared: a resolver may have scanned a
//! copy of its database. So the number of a dropped commit stays in a row of its session, and such a
//! branch is never rolled back (rule T1). The same row keeps a delayed copy of a commit from running
//! after its decision is dropped.

use bytes::Bytes;

use crate::{
    core::{
        Fields, Key, Table, TimerKind, WriteBuffer, miscounted, rows::tables::last_number,
        timers::WORK_INTERVAL,
    },
    session,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, SessionId, TransactionId, plant};

use super::rows::{
    DecisionRow, HistoryRow, Numbers, decision_key, decode_id, encode_id, history_key,
};

/// How many decisions an entry drops because there are too many.
const DROPPED_PER_ENTRY: u64 = 32;

/// How many decisions the timer drops because they are old.
const DROPPED_PER_TIMER: usize = 256;

/// The shortest pause of the timer once it has caught up, so that few entries are made only for it.
const DROP_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of ranges of committed numbers in a session's row.
const RANGES_MAX: usize = 64;

/// A finished decision, with all that dropping it needs.
#[derive(Clone, PartialEq, prost::Message)]
struct FinishedRow {
    #[prost(bytes = "bytes", tag = "1")]
    id: Bytes,
    #[prost(uint64, tag = "2")]
    user: u64,
    #[prost(bool, tag = "3")]
    is_committed: bool,
    /// When the decision was finished, in milliseconds of log time.
    #[prost(uint64, tag = "4")]
    time_ms: u64,
}

fn finished_key(number: u64) -> Key {
    Key::of(Table::FinishedDecision).u64(number)
}

/// Queues a decision whose last branch is finished with this entry.
pub(super) fn finished(buffer: &mut WriteBuffer<'_>, id: TransactionId, decision: &DecisionRow) {
    let row = FinishedRow {
        id: Bytes::copy_from_slice(&encode_id(id)),
        user: decision.user,
        is_committed: decision.is_committed(),
        time_ms: buffer.now.as_millis(),
    };
    buffer.save(finished_key(buffer.counters.decisions.next), &row);
    buffer.counters.decisions.next += 1;
    if !buffer.counters.decisions.has_timer {
        buffer.counters.decisions.has_timer = true;
        buffer.set_timer(
            buffer.now.after(buffer.config.decision_window),
            TimerKind::DecisionAge,
            &[],
        );
    }
}

/// Drops the oldest decisions while there are too many; runs after each entry. An entry makes at most
/// one decision, so this keeps up.
pub(crate) fn drop_excess(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let kept = buffer.counters.decisions.next - buffer.counters.decisions.first;
    for _ in 0..kept.saturating_sub(buffer.config.kept_decisions).min(DROPPED_PER_ENTRY) {
        let row = oldest(buffer)?;
        drop_oldest(buffer, &row)?;
    }
    Ok(())
}

/// Handles the timer: drops the decisions that were kept long enough.
pub(crate) fn expire_decisions(
    buffer: &mut WriteBuffer<'_>,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::DecisionAge, &[]);
    let mut next = buffer.now.after(WORK_INTERVAL);
    for _ in 0..DROPPED_PER_TIMER {
        if buffer.counters.decisions.first == buffer.counters.decisions.next {
            buffer.counters.decisions.has_timer = false;
            return Ok(());
        }
        let row = oldest(buffer)?;
        let due = LogTime::from_millis(row.time_ms).after(buffer.config.decision_window);
        if due > buffer.now {
            next = due.max(buffer.now.after(DROP_INTERVAL));
            break;
        }
        drop_oldest(buffer, &row)?;
    }
    buffer.set_timer(next, TimerKind::DecisionAge, &[]);
    Ok(())
}

fn oldest(buffer: &WriteBuffer<'_>) -> Result<FinishedRow, StoreError> {
    buffer
        .load(&finished_key(buffer.counters.decisions.first))?
        .ok_or_else(|| miscounted("decisions"))
}

fn drop_oldest(buffer: &mut WriteBuffer<'_>, row: &FinishedRow) -> Result<(), StoreError> {
    let id = decode_id(&mut Fields::of_value(&row.id))?;
    buffer.delete(decision_key(id));
    buffer.delete(finished_key(buffer.counters.decisions.first));
    buffer.counters.decisions.first += 1;
    let key = history_key(id);
    let history: Option<HistoryRow> = buffer.load(&key)?;
    if history.is_none() {
        // The end of the session is an abort anyway.
        if !row.is_committed && session::load(buffer, id.session)?.is_none() {
            return Ok(());
        }
        buffer.set_timer(
            buffer.now.after(buffer.config.history_window),
            TimerKind::DecisionHistory,
            &key,
        );
    }
    let mut history = HistoryRow { user: row.user, is_idle: false, ..history.unwrap_or_default() };
    let is_committed = row.is_committed;
    plant!(ForgottenCommitRolledBack => let is_committed = false);
    if is_committed {
        add(&mut history.committed, id.number);
    } else {
        history.aborted_below = history.aborted_below.max(id.number + 1);
    }
    buffer.save(key, &history);
    Ok(())
}

/// Adds a number. Too many ranges lose their lowest gap, whose numbers become unknown too.
fn add(ranges: &mut Vec<Numbers>, number: u64) {
    let at = ranges.partition_point(|range| range.first < number);
    ranges.insert(at, Numbers { first: number, last: number });
    ranges.dedup_by(|next, range| {
        let touches = next.first <= range.last + 1;
        if touches {
            range.last = range.last.max(next.last);
        }
        touches
    });
    if ranges.len() > RANGES_MAX {
        let lowest = ranges.remove(0);
        ranges[0].first = lowest.first;
    }
}

/// Handles the timer of a session's row: deletes it if the session had ended at the previous check, and
/// the row has not changed since. So the end of a session needs no lookup here.
pub(crate) fn expire_history(
    buffer: &mut WriteBuffer<'_>,
    key: &[u8],
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::DecisionHistory, key);
    let mut row: HistoryRow =
        buffer.load(key)?.ok_or_else(|| miscounted("histories of decisions"))?;
    if row.is_idle {
        buffer.delete(key);
        return Ok(());
    }
    row.is_idle = session::load(buffer, SessionId::new(last_number(key)?))?.is_none();
    buffer.save(key, &row);
    buffer.set_timer(
        buffer.now.after(buffer.config.history_window),
        TimerKind::DecisionHistory,
        key,
    );
    Ok(())
}
