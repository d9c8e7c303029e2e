//! Drops finished decisions, the oldest first and a bounded number at each entry. Unfinished ones stay.
//!
//! A branch can be recorded as finished although it is still prepared: a resolver may have scanned a
//! copy of its database. So the number of a dropped commit stays in a row of its session, and such a
//! branch is never rolled back (rule T1). The same row keeps a delayed copy of a commit from running
//! after its decision is dropped. Each namespace has a queue and a limit of its own. The empty
//! name stands for the queue of all other callers, whose bounds are among the counters.

use bytes::Bytes;
use prost::Message as _;

use crate::{
    core::{
        Error, Fields, Key, Table, TimerKind, WriteBuffer, decode, miscounted,
        rows::tables::last_number,
        settings::MachineConfig,
        tenant::{
            rows::NamespaceRow,
            share::{Queue, Shared},
            usage::quota_exceeded,
        },
        timers::WORK_INTERVAL,
    },
    session,
};
use quorate_store::{Reader, StoreError};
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

/// The decisions of a namespace may have this many bytes for each one that it may keep.
const DECISION_BYTES: u64 = 320;

/// A namespace may have one session with dropped decisions for this many bytes of its quota.
const HISTORY_BYTES: u64 = 128;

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
    /// The size of the decision, if it is in the queue of a namespace.
    #[prost(uint64, tag = "5")]
    bytes: u64,
}

fn finished_key(number: u64) -> Key {
    Key::of(Table::FinishedDecision).u64(number)
}

/// Queues a decision whose last branch is finished with this entry.
pub(super) fn finished(
    buffer: &mut WriteBuffer<'_>,
    id: TransactionId,
    decision: &DecisionRow,
) -> Result<(), StoreError> {
    let mut row = FinishedRow {
        id: Bytes::copy_from_slice(&encode_id(id)),
        user: decision.user,
        is_committed: decision.is_committed(),
        time_ms: buffer.now.as_millis(),
        bytes: 0,
    };
    let namespace = decision.namespace.as_str();
    plant!(DecisionsWithoutShare => let namespace = "");
    let needs_timer = if namespace.is_empty() {
        buffer.save(finished_key(buffer.counters.decisions.next), &row);
        buffer.counters.decisions.next += 1;
        !core::mem::replace(&mut buffer.counters.decisions.has_timer, true)
    } else {
        row.bytes = decision.encoded_len() as u64;
        add_to_share(buffer, namespace, &row)?
    };
    if needs_timer {
        let due = buffer.now.after(buffer.config.decision_window);
        buffer.set_timer(due, TimerKind::DecisionAge, namespace.as_bytes());
    }
    Ok(())
}

/// Queues a decision of a namespace, and drops its oldest while it has too many. Returns whether the
/// queue was empty; it never becomes so here, because its timer exists as long as it has decisions.
fn add_to_share(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
    row: &FinishedRow,
) -> Result<bool, StoreError> {
    let mut queue = Queue::load(buffer, Shared::Decisions, namespace)?;
    let was_empty = queue.count() == 0;
    let share = buffer.config.shares.decisions;
    queue.push(buffer, row, row.bytes);
    for _ in 0..DROPPED_PER_ENTRY.min(queue.count() - 1) {
        if queue.count() <= share && queue.bytes() <= share * DECISION_BYTES {
            break;
        }
        let Some(oldest) = queue.oldest::<FinishedRow>(buffer)? else { break };
        queue.pop(buffer, oldest.bytes);
        drop_decision(buffer, namespace, &oldest)?;
    }
    Ok(was_empty)
}

/// Refuses a commit that would leave one more row of a session for weeks, if its namespace has its
/// share of them. No such row may be deleted early (rule T1).
pub(super) fn check_histories(
    buffer: &WriteBuffer<'_>,
    namespace: &str,
    id: TransactionId,
) -> Result<(), Error> {
    if namespace.is_empty() {
        return Ok(());
    }
    let count = Shared::DecisionHistories.count(buffer, namespace)?;
    if count < buffer.config.shares.decisions || buffer.get(&history_key(id))?.is_some() {
        return Ok(());
    }
    let quota =
        NamespaceRow::load(buffer, namespace.as_bytes())?.map_or(0, |row| row.share_bytes());
    let limit = buffer.config.shares.decisions.max(quota / HISTORY_BYTES);
    if quota == 0 || count < limit {
        return Ok(());
    }
    let message = format!(
        "{count} sessions of namespace {namespace:?} have decided transactions in the last weeks, and \
         its share is {limit}: use each session for longer, or raise its quota of bytes"
    );
    Err(quota_exceeded(namespace, "decisions", limit, message).into())
}

/// Drops the oldest decisions while there are too many; runs after each entry. An entry makes at most
/// one decision, so this keeps up.
pub(crate) fn drop_excess(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let kept = buffer.counters.decisions.next - buffer.counters.decisions.first;
    for _ in 0..kept.saturating_sub(buffer.config.kept_decisions).min(DROPPED_PER_ENTRY) {
        let Some(row) = oldest(buffer, "")? else { break };
        drop_oldest(buffer, "", &row)?;
    }
    Ok(())
}

/// Handles the timer of a queue: drops the decisions that were kept long enough.
pub(crate) fn expire_decisions(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::DecisionAge, namespace.as_bytes());
    let mut next = buffer.now.after(WORK_INTERVAL);
    for _ in 0..DROPPED_PER_TIMER {
        let Some(row) = oldest(buffer, namespace)? else {
            if namespace.is_empty() {
                buffer.counters.decisions.has_timer = false;
            }
            return Ok(());
        };
        let due = LogTime::from_millis(row.time_ms).after(buffer.config.decision_window);
        if due > buffer.now {
            next = due.max(buffer.now.after(DROP_INTERVAL));
            break;
        }
        drop_oldest(buffer, namespace, &row)?;
    }
    if namespace.is_empty() || oldest(buffer, namespace)?.is_some() {
        buffer.set_timer(next, TimerKind::DecisionAge, namespace.as_bytes());
    }
    Ok(())
}

/// How many decisions of a queue that timer would drop at this time, up to a maximum.
pub(crate) fn overdue_decisions(
    reader: &dyn Reader,
    namespace: &str,
    now: LogTime,
    max: usize,
) -> Result<usize, StoreError> {
    let range = match namespace {
        "" => Key::of(Table::FinishedDecision).prefix(),
        name => Shared::Decisions.items(name).prefix(),
    };
    let window = MachineConfig::default().decision_window;
    let mut count = 0;
    for row in reader.scan(&range.start, range.end.as_deref()).take(max) {
        if LogTime::from_millis(decode::<FinishedRow>(row?.1)?.time_ms).after(window) > now {
            break;
        }
        count += 1;
    }
    Ok(count)
}

fn oldest(buffer: &WriteBuffer<'_>, namespace: &str) -> Result<Option<FinishedRow>, StoreError> {
    let decisions = buffer.counters.decisions;
    if !namespace.is_empty() {
        Queue::load(buffer, Shared::Decisions, namespace)?.oldest(buffer)
    } else if decisions.first == decisions.next {
        Ok(None)
    } else {
        buffer
            .load(&finished_key(decisions.first))?
            .map(Some)
            .ok_or_else(|| miscounted("decisions"))
    }
}

fn drop_oldest(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
    row: &FinishedRow,
) -> Result<(), StoreError> {
    if namespace.is_empty() {
        buffer.delete(finished_key(buffer.counters.decisions.first));
        buffer.counters.decisions.first += 1;
    } else {
        Queue::load(buffer, Shared::Decisions, namespace)?.pop(buffer, row.bytes);
    }
    drop_decision(buffer, namespace, row)
}

fn drop_decision(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
    row: &FinishedRow,
) -> Result<(), StoreError> {
    let id = decode_id(&mut Fields::of_value(&row.id))?;
    buffer.delete(decision_key(id));
    let key = history_key(id);
    let history = match buffer.load::<HistoryRow>(&key)? {
        Some(history) => history,
        // The end of the session is an abort anyway.
        None if !row.is_committed && session::load(buffer, id.session)?.is_none() => return Ok(()),
        None => {
            let is_brief = !row.is_committed && !namespace.is_empty();
            schedule_history(buffer, &key, is_brief);
            Shared::DecisionHistories.add(buffer, namespace, 1)?;
            HistoryRow { namespace: namespace.to_owned(), ..HistoryRow::default() }
        }
    };
    let mut history = HistoryRow { user: row.user, is_idle: false, ..history };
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
    let has_ended = session::load(buffer, SessionId::new(last_number(key)?))?.is_none();
    // Nothing refuses an abort, so a tenant's row with only aborts must not outlast its session for weeks.
    let is_brief = row.committed.is_empty() && !row.namespace.is_empty();
    if row.is_idle || (is_brief && has_ended) {
        buffer.delete(key);
        return Shared::DecisionHistories.add(buffer, &row.namespace, -1);
    }
    row.is_idle = has_ended;
    buffer.save(key, &row);
    schedule_history(buffer, key, is_brief);
    Ok(())
}

fn schedule_history(buffer: &mut WriteBuffer<'_>, key: &[u8], is_brief: bool) {
    let config = buffer.config;
    let window = if is_brief { config.decision_window } else { config.history_window };
    buffer.set_timer(buffer.now.after(window), TimerKind::DecisionHistory, key);
}
