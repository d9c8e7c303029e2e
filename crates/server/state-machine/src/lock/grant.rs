//! Grants a lock, and hands it to the next waiters when a grant ends.
//!
//! Only [`grant`] creates a grant. Waiters are served strictly from the head of the queue: the
//! first one that does not fit keeps all others waiting, so no writer starves (rule L7).

use prost::Message as _;

use super::{
    holds::{self, Hold},
    mode::{Mode, Sharing},
    queue::{self, Caller, QueueSlot, Waiter},
};
use crate::{
    core::{
        Fields, Keyspace, TimerKind, WriteBuffer, duration, miscounted, request_id::RequestId, text,
    },
    dedup, session,
};
use quorate_proto::{
    command::v1::{Outcome, Reason},
    lock::v1::{AcquireResponse, Holder, Lock},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, SessionId, plant};

/// Ends a grant, and passes the lock to the waiters that fit now.
pub(super) fn hand_over(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    hold: &Hold,
) -> Result<(), StoreError> {
    holds::remove(buffer, name, hold)?;
    let is_held_back = buffer.counters.holds.holds_locks();
    plant!(RestoreWaitSkipped => let is_held_back = false);
    // One exclusive holder replaces another in one change, so that watchers see no gap.
    if hold.mode() == Mode::Exclusive
        && !is_held_back
        && let Some(next) = next_waiter(buffer, name)?
        && next.waiter.mode() == Mode::Exclusive
    {
        let token = grant_to_waiter(buffer, next)?;
        assert!(token > hold.fencing_token, "the token of \"{name}\" must grow");
        return Ok(());
    }
    buffer.delete_row(Keyspace::Locks, &hold.row(name))?;
    buffer.observer.grant_ended(buffer, name)?;
    admit(buffer, name)
}

/// Grants a lock to the waiters at the head of its queue that fit. All but the first count against
/// the entry's release budget; later entries serve the rest.
pub(crate) fn admit(buffer: &mut WriteBuffer<'_>, name: &str) -> Result<(), StoreError> {
    let mut is_first = true;
    while !buffer.counters.holds.holds_locks()
        && holds::exclusive(buffer, name)?.is_none()
        && let Some(next) = next_waiter(buffer, name)?
        && next.waiter.mode().fits_beside(Sharing::load(buffer, name)?.grants)
    {
        if !is_first && !buffer.release_budget.take(name.len()) {
            schedule_admission(buffer, name);
            break;
        }
        grant_to_waiter(buffer, next)?;
        is_first = false;
    }
    Ok(())
}

/// Serves the queues of the locks from this name on, within the entry's release budget, after the wait of a
/// restore. Returns the name to continue with.
pub(crate) fn admit_from(
    buffer: &mut WriteBuffer<'_>,
    from: &str,
) -> Result<Option<String>, StoreError> {
    let mut start = queue::queue_key(from);
    let end = queue::queue_key("").prefix().end;
    loop {
        let next = buffer.scan(&start, end.as_deref()).next().transpose()?;
        let Some((row, _)) = next else { return Ok(None) };
        let name = text(Fields::of_key(&row).rest())?;
        if !buffer.release_budget.take(name.len()) {
            return Ok(Some(name));
        }
        admit(buffer, &name)?;
        start = queue::queue_key(&name).u8(0);
    }
}

/// Leaves [`admit`] to the next entry with a later time.
pub(super) fn schedule_admission(buffer: &mut WriteBuffer<'_>, name: &str) {
    buffer.set_timer(
        buffer.now.after(Duration::from_millis(1)),
        TimerKind::LockAdmission,
        name.as_bytes(),
    );
}

/// The waiter at the head of a queue, and the TTL that its grant will have.
struct HeadWaiter {
    slot: QueueSlot,
    waiter: Waiter,
    ttl: Duration,
}

/// The first waiter whose session is alive. Removes all before it from the queue.
fn next_waiter(buffer: &mut WriteBuffer<'_>, name: &str) -> Result<Option<HeadWaiter>, StoreError> {
    while let Some((slot, waiter)) = queue::first(buffer, name)? {
        if let Some(session) = session::load(buffer, waiter.session())? {
            let ttl = if waiter.own_session { waiter.ttl() } else { session.ttl() };
            return Ok(Some(HeadWaiter { slot, waiter, ttl }));
        }
        queue::remove(buffer, &slot, &waiter)?;
        report_end(buffer, name, &waiter, "ended");
    }
    Ok(None)
}

/// Turns a waiter into a holder and completes its call. Returns its token.
fn grant_to_waiter(buffer: &mut WriteBuffer<'_>, next: HeadWaiter) -> Result<u64, StoreError> {
    let HeadWaiter { slot, waiter, ttl } = next;
    queue::remove(buffer, &slot, &waiter)?;
    if waiter.own_session {
        // A waiter without a call may be dead. It gets its whole TTL when it returns.
        let has_call = waiter.caller.attachment.is_some();
        let remaining = if has_call { ttl } else { ttl.min(session::WAITING_TTL) };
        session::start_holding(buffer, waiter.session(), ttl, remaining)?;
    }
    let caller = waiter.caller.clone();
    let granted = grant(buffer, &slot.name, waiter, ttl)?;
    if let Ok(id) = RequestId::parse(&caller.request_id) {
        let outcome = granted.clone().into();
        dedup::remember(buffer, caller.requester, id, caller.fingerprint, &outcome)?;
    }
    plant!(WaiterWokenTwice => complete(buffer, &caller, granted.clone()));
    let token = granted.fencing_token;
    complete(buffer, &caller, granted);
    Ok(token)
}

/// Makes a request a holder; the caller has checked that it fits.
pub(super) fn grant(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    claim: Waiter,
    ttl: Duration,
) -> Result<AcquireResponse, StoreError> {
    let mode = claim.mode();
    if mode != Mode::Exclusive {
        // Holders that one entry admits together need different tokens.
        buffer.end_revision(Keyspace::Locks);
    }
    let fencing_token = buffer.revision_for(Keyspace::Locks, name.as_bytes()).value();
    let Waiter { session_id, own_session, owner, caller, delay_ms, value, .. } = claim;
    let ttl = Some(duration::to_wire(ttl));
    let holder = Holder {
        owner: owner.clone(),
        fencing_token,
        session_id,
        ttl,
        acquire_time: Some(buffer.time_of_day().to_timestamp()),
        shared: mode == Mode::Shared,
        permits: mode.permits(),
        lock_delay: delay_to_wire(delay_ms),
        value,
    };
    let hold = Hold {
        session_id,
        own_session,
        fencing_token,
        owner,
        caller,
        mode: mode.encode(),
        delay_ms,
        ..Hold::default()
    };
    let lock = Lock { name: name.to_owned(), holder: Some(holder), ..Lock::default() };
    let value = lock.encode_to_vec().into();
    let revision =
        buffer.write_row(Keyspace::Locks, &hold.row(name), value, hold.session())?.value();
    assert_eq!(revision, fencing_token, "a fencing token is the revision of its grant");
    holds::insert(buffer, name, &hold)?;
    Ok(AcquireResponse { name: lock.name, fencing_token, session_id, ttl, revision })
}

/// Grants the lock of a shard, which has no queue, and returns its token. The lock is free, or its
/// holder has released it; a grant in its lock delay must not be replaced.
pub(crate) fn grant_to(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    session: SessionId,
    owner: &str,
    delay_ms: u64,
) -> Result<u64, StoreError> {
    let ttl = session::load(buffer, session)?.ok_or_else(|| miscounted("sessions"))?.ttl();
    let claim =
        Waiter { session_id: session.value(), owner: owner.into(), delay_ms, ..Waiter::default() };
    Ok(grant(buffer, name, claim, ttl)?.fencing_token)
}

/// A lock delay for the public messages.
pub(super) fn delay_to_wire(delay_ms: u64) -> Option<prost_types::Duration> {
    (delay_ms > 0).then(|| duration::to_wire(Duration::from_millis(delay_ms)))
}

/// Completes the call of a waiter whose session has ended.
pub(super) fn report_end(buffer: &mut WriteBuffer<'_>, name: &str, waiter: &Waiter, ended: &str) {
    let session = waiter.session_id;
    let message = format!("session {session} {ended} while it waited for the lock");
    let refusal = refusal(Reason::SessionNotFound, message);
    complete(buffer, &waiter.caller, refusal.with("lock", name).with("session_id", session));
}

/// Completes a parked call.
pub(super) fn complete(buffer: &mut WriteBuffer<'_>, caller: &Caller, outcome: impl Into<Outcome>) {
    if let Some(call) = &caller.attachment {
        buffer.complete(call, outcome);
    }
}
