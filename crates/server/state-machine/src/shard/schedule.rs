//! When passes run, and the events outside this folder that ask for one.
//!
//! A set has at most one pass pending, so a burst of changes causes one pass. The passes of all
//! sets get consecutive slots of log time, each proportional to the size of its set. So passes take
//! a bounded part of the applier's time, however many sets there are and however often their
//! members change.

use std::collections::BTreeSet;

use super::rows::{Control, MemberRow, ServiceSets, ShardRow};
use crate::core::{Fields, Key, Keyspace, Table, TimerKind, WriteBuffer};
use quorate_proto::{
    SHARD_PREFIX,
    shard::v1::shard::{Load, State},
};
use quorate_store::StoreError;
use quorate_types::LogTime;

/// How long a pass waits for further changes, in milliseconds.
const PASS_DELAY_MS: u64 = 5;

/// A time slot has one millisecond for this many shards and members.
const ROWS_PER_MS: u64 = 64;

/// Ensures that a pass over a set will run.
pub(super) fn request_pass(buffer: &mut WriteBuffer<'_>, set: &str) -> Result<(), StoreError> {
    let mut control = Control::load(buffer, set)?;
    if control.pass_ms != 0 {
        return Ok(());
    }
    control.pass_ms =
        next_slot_start(buffer)?.max(buffer.now.as_millis().saturating_add(PASS_DELAY_MS));
    set_next_slot_start(buffer, control.pass_ms.saturating_add(slot_length(&control)));
    buffer.set_timer(LogTime::from_millis(control.pass_ms), TimerKind::ShardPass, set.as_bytes());
    control.save(buffer, set);
    Ok(())
}

/// Ensures that a pass over each set will run.
pub(crate) fn request_all_passes(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    super::rows::names(buffer)?.iter().try_for_each(|set| request_pass(buffer, set))
}

/// When the last assigned time slot ends, in milliseconds of log time.
fn next_slot_start(buffer: &WriteBuffer<'_>) -> Result<u64, StoreError> {
    buffer.get(&Key::of(Table::ShardTurn))?.map_or(Ok(0), |row| Fields::of_value(&row).u64())
}

fn set_next_slot_start(buffer: &mut WriteBuffer<'_>, start_ms: u64) {
    buffer.put_copy(Key::of(Table::ShardTurn), &start_ms.to_be_bytes());
}

/// The length of a set's time slot, in milliseconds.
fn slot_length(control: &Control) -> u64 {
    u64::from(control.shards + control.members).div_ceil(ROWS_PER_MS)
}

/// Drops the pending pass of a set that is deleted, and frees its time slot. Otherwise, defining
/// and deleting sets would delay the passes of all others without a bound.
pub(super) fn cancel_pass(buffer: &mut WriteBuffer<'_>, set: &str) -> Result<(), StoreError> {
    let control = Control::load(buffer, set)?;
    if control.pass_ms != 0 {
        let start_ms = next_slot_start(buffer)?.saturating_sub(slot_length(&control));
        set_next_slot_start(buffer, start_ms);
    }
    clear_pass(buffer, set)
}

/// Clears the timer of a set's pending pass.
pub(super) fn clear_pass(buffer: &mut WriteBuffer<'_>, set: &str) -> Result<(), StoreError> {
    let control = Control::load(buffer, set)?;
    buffer.clear_timer(LogTime::from_millis(control.pass_ms), TimerKind::ShardPass, set.as_bytes());
    Control { pass_ms: 0, ..control }.save(buffer, set);
    Ok(())
}

/// Gives a pass that is due a new time slot, because the entry has run one already.
pub(crate) fn postpone_pass(buffer: &mut WriteBuffer<'_>, set: &str) -> Result<(), StoreError> {
    clear_pass(buffer, set)?;
    request_pass(buffer, set)
}

/// Replaces the time at which a set needs a pass even if nothing changes; 0 is never.
pub(super) fn set_deadline(
    buffer: &mut WriteBuffer<'_>,
    set: &str,
    deadline_ms: u64,
) -> Result<(), StoreError> {
    let control = Control::load(buffer, set)?;
    if control.deadline_ms == deadline_ms {
        return Ok(());
    }
    buffer.clear_timer(
        LogTime::from_millis(control.deadline_ms),
        TimerKind::ShardDeadline,
        set.as_bytes(),
    );
    if deadline_ms != 0 {
        buffer.set_timer(
            LogTime::from_millis(deadline_ms),
            TimerKind::ShardDeadline,
            set.as_bytes(),
        );
    }
    Control { deadline_ms, ..control }.save(buffer, set);
    Ok(())
}

/// Handles the timer of a set's deadline.
pub(crate) fn on_timer(buffer: &mut WriteBuffer<'_>, set: &str) -> Result<(), StoreError> {
    set_deadline(buffer, set, 0)?;
    request_pass(buffer, set)
}

/// Requests passes for the services whose instances the entry has changed; runs after each entry.
pub(crate) fn follow_instances(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let changes = buffer.changes_of_entry().iter().rev();
    let services: BTreeSet<Vec<u8>> = changes
        .filter(|change| change.keyspace == Keyspace::Instances)
        .filter_map(|change| change.kv.key.split(|byte| *byte == 0).next().map(<[u8]>::to_vec))
        .collect();
    for service in services {
        for set in ServiceSets::load(buffer, &service)?.names {
            request_pass(buffer, &set)?;
        }
    }
    Ok(())
}

/// Records that the grant of a lock, or its lock delay, has ended, if it is the lock of a shard. The
/// shard then waits for the member that it was moving to, or else for its owner.
pub(crate) fn grant_ended(buffer: &mut WriteBuffer<'_>, lock: &str) -> Result<(), StoreError> {
    let parts = lock.strip_prefix(SHARD_PREFIX).and_then(|rest| rest.rsplit_once('/'));
    let Some((set, Ok(number))) = parts.map(|(set, number)| (set, number.parse::<u32>())) else {
        return Ok(());
    };
    // A client may have acquired such a name before it was reserved.
    if buffer.get(&Control::key(set))?.is_none() {
        return Ok(());
    }
    let mut row = ShardRow::load(buffer, set, number)?;
    if row.shard.state() != State::Unowned {
        let shard = &mut row.shard;
        let owner = core::mem::take(&mut shard.owner);
        let next = MemberRow::load(buffer, set, &shard.next)?;
        if !next.is_some_and(|next| next.accepts(shard.next_session_id)) {
            shard.next = owner;
        }
        shard.session_id = 0;
        shard.next_session_id = 0;
        shard.set_load(Load::Unspecified);
        row.enter(buffer, set, State::Unowned)?;
    }
    request_pass(buffer, set)
}
