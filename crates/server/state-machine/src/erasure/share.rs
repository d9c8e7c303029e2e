//! Which erasures may start, which are kept, and when they may cause a purge.
//!
//! Each namespace has these limits for itself, and all other callers share one set. The
//! erasures of a namespace remove their rows one after the other, so that many of them do not delay
//! those of others.

use super::rows::{ErasureRow, Erasures, erased_key};
use crate::{
    core::{
        Error, TimerKind, WriteBuffer,
        tenant::share::{Queue, Shared},
    },
    event::sweep::resume_time,
};
use quorate_proto::{command::v1::Reason, refusal};
use quorate_store::StoreError;
use quorate_types::LogTime;

/// Once namespaces run this many erasures, each may run only the guaranteed number. That bounds the
/// work of the entry that ends them.
const RUNNING_IN_NAMESPACES: u64 = 2_048;
const RUNNING_GUARANTEED: u64 = 8;

/// A namespace may cause this many purges at once, and then one in each interval, in milliseconds.
const PURGE_BURST: u64 = 8;
const PURGE_INTERVAL_MS: u64 = 60_000;

/// The purges that a namespace has caused. Times are milliseconds of log time.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Purges {
    /// The time of the last one, which may be in the future.
    #[prost(uint64, tag = "1")]
    last_ms: u64,
    /// When it may cause a whole burst again.
    #[prost(uint64, tag = "2")]
    refilled_ms: u64,
}

/// Counts an erasure of a namespace's user, and schedules its removal. Unless it takes the record of
/// one that it repeats, the oldest record is dropped. Returns its id.
pub(super) fn admit(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
    repeated: Option<&ErasureRow>,
) -> Result<u64, Error> {
    let mut all = Erasures::load(buffer)?;
    let id = repeated.map_or(all.last_id + 1, |last| last.summary.erasure_id);
    // The repetition of a running erasure is already counted, and only moves to the end of the
    // list.
    if all.running.contains(&id) {
        all.running.retain(|running| *running != id);
    } else {
        admit_to_share(buffer, &mut all, namespace, repeated.is_none())?;
    }
    all.last_id = all.last_id.max(id);
    all.running.push(id);
    buffer.save(Erasures::key(), &all);
    if !namespace.is_empty() {
        let mut removals = Queue::load(buffer, Shared::Removals, namespace)?;
        removals.push(buffer, &id, 0);
        // `end_removal` schedules this removal after those ahead of it.
        if removals.count() > 1 {
            return Ok(id);
        }
    }
    schedule_removal(buffer, id);
    Ok(id)
}

fn admit_to_share(
    buffer: &mut WriteBuffer<'_>,
    all: &mut Erasures,
    namespace: &str,
    is_new: bool,
) -> Result<(), Error> {
    let shares = buffer.config.shares;
    let (running, limit) = if namespace.is_empty() {
        let running = (all.running.len() as u64).saturating_sub(all.running_in_namespaces);
        (running, shares.erasures_running)
    } else {
        let is_scarce = all.running_in_namespaces >= RUNNING_IN_NAMESPACES;
        let limit = if is_scarce { RUNNING_GUARANTEED } else { shares.erasures_running };
        (Shared::RunningErasures.count(buffer, namespace)?, limit)
    };
    let mut kept = Queue::load(buffer, Shared::Erasures, namespace)?;
    let oldest = kept.oldest::<u64>(buffer)?;
    if running >= limit {
        let fault = format!("{running} erasures are not done, and at most {limit} run at once");
        return Err(too_many_running(namespace, limit, &fault));
    }
    if is_new {
        if kept.count() >= shares.erasures_kept
            && let Some(id) = oldest
        {
            if all.running.contains(&id) {
                let fault =
                    format!("erasure {id} is not done, and only {} are kept", shares.erasures_kept);
                return Err(too_many_running(namespace, limit, &fault));
            }
            drop_erasure(buffer, id)?;
            kept.pop(buffer, 0);
        }
        kept.push(buffer, &(all.last_id + 1), 0);
    }
    Ok(count_running(buffer, all, namespace, 1)?)
}

fn too_many_running(namespace: &str, limit: u64, fault: &str) -> Error {
    let whose = match namespace {
        "" => String::new(),
        name => format!("in namespace {name:?}, "),
    };
    let message = format!("{whose}{fault}: wait, or remove a member that is down");
    let refusal = refusal(Reason::ErasureRunning, message).with("limit", limit);
    if namespace.is_empty() { refusal.into() } else { refusal.with("namespace", namespace).into() }
}

/// Counts an erasure that starts (1) or is done (-1). The caller stores `all`.
pub(super) fn count_running(
    buffer: &mut WriteBuffer<'_>,
    all: &mut Erasures,
    namespace: &str,
    change: i64,
) -> Result<(), StoreError> {
    if !namespace.is_empty() {
        all.running_in_namespaces = all.running_in_namespaces.saturating_add_signed(change);
    }
    Shared::RunningErasures.add(buffer, namespace, change)
}

/// Deletes the rows of an old erasure, if there is one with this id.
fn drop_erasure(buffer: &mut WriteBuffer<'_>, id: u64) -> Result<(), StoreError> {
    if let Some(old) = buffer.load::<ErasureRow>(&ErasureRow::key(id))? {
        let key = erased_key(&old.summary.stream_hash);
        if buffer.get(&key)?.is_some_and(|last| last[..] == id.to_be_bytes()) {
            buffer.delete(key);
        }
        buffer.delete(ErasureRow::key(id));
    }
    Ok(())
}

fn schedule_removal(buffer: &mut WriteBuffer<'_>, id: u64) {
    let due = resume_time(buffer);
    buffer.set_timer(due, TimerKind::Erasure, &id.to_be_bytes());
}

/// Ends the removal of a namespace's erasure. Returns the number of the purge that it waits for: the
/// next one, whichever erasure causes that.
pub(super) fn end_removal(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
) -> Result<u64, StoreError> {
    let purge = Erasures::load(buffer)?.purge + 1;
    if !namespace.is_empty() {
        let mut removals = Queue::load(buffer, Shared::Removals, namespace)?;
        removals.pop(buffer, 0);
        if let Some(next) = removals.oldest(buffer)? {
            schedule_removal(buffer, next);
            return Ok(purge);
        }
        let due = next_purge_time(buffer, namespace)?;
        if due > buffer.now {
            buffer.set_timer(due, TimerKind::Purge, &purge.to_be_bytes());
            return Ok(purge);
        }
    }
    start_purge(buffer, purge)?;
    Ok(purge)
}

/// Counts a purge of a namespace, unless it is waiting for one already.
fn next_purge_time(buffer: &mut WriteBuffer<'_>, namespace: &str) -> Result<LogTime, StoreError> {
    let key = Shared::Purges.key(namespace);
    let now_ms = buffer.now.as_millis();
    let mut purges: Purges = buffer.load(&key)?.unwrap_or_default();
    if purges.last_ms <= now_ms {
        purges.refilled_ms = purges.refilled_ms.max(now_ms).saturating_add(PURGE_INTERVAL_MS);
        purges.last_ms = purges.refilled_ms.saturating_sub(PURGE_BURST * PURGE_INTERVAL_MS);
        buffer.save(key, &purges);
    }
    Ok(LogTime::from_millis(purges.last_ms))
}

/// Asks the members for a purge, unless that has happened.
pub(super) fn start_purge(buffer: &mut WriteBuffer<'_>, purge: u64) -> Result<(), StoreError> {
    let mut all = Erasures::load(buffer)?;
    all.purge = all.purge.max(purge);
    buffer.save(Erasures::key(), &all);
    Ok(())
}

/// Compares the shares of erasures and notices with their rows.
pub(crate) fn recount(recount: &crate::core::rows::recount::Recount<'_>) -> Result<(), StoreError> {
    use crate::core::{Key, Table, rows::write_buffer::load, tenant::share};

    let all = Erasures::load(recount.reader)?;
    let mut running = Vec::new();
    for id in all.running {
        let row = load::<ErasureRow>(recount.reader, &ErasureRow::key(id))?;
        running.extend(row.map(|row| row.namespace).filter(|namespace| !namespace.is_empty()));
    }
    recount.equal("running erasures", all.running_in_namespaces, running.len() as u64)?;
    let queued = recount.rows(Key::of(Table::ShareQueue).u8(Shared::Erasures as u8))?;
    recount.equal_rows("kept erasures", queued.len() as u64, Key::of(Table::Erasure))?;
    let queues = [Shared::Erasures, Shared::Removals, Shared::Notices];
    share::recount(recount, &queues, vec![(Shared::RunningErasures, running)])
}
