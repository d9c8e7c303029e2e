//! The command that asks for a lock: it is granted, queued or refused.
//!
//! A retry finds its position in the queue, or its grant, again. A new request is granted at once
//! only if the queue is empty, whatever its mode (rule L7).

use super::{
    grant::grant,
    holds::{self, Hold},
    mode::{Mode, Sharing},
    queue::{self, Caller, QueueSlot, Waiter},
};
use crate::{
    core::{
        CHECKED, Command, Error, NO_STREAMS, Policy, Rate, Record, Require, Requirement, Retry,
        WriteBuffer,
        access::requirement::require_session,
        duration,
        error::{grant_ended, session_not_found},
        invalid,
        limits::{
            HOLDER_VALUE_BYTES_MAX, LOCK_NAME_BYTES_MAX, check_owner, check_size, check_text,
        },
        miscounted,
        request_id::{RequestId, reused},
        tenant::usage,
    },
    dedup,
    session::{self, Kind, WAITING_TTL},
};
use quorate_proto::{
    SHARD_PREFIX,
    auth::v1::Kind as GrantKind,
    command::v1::{
        CancelAcquire, Origin, Outcome, Reason, Refusal, command::Op, outcome::Result as Answer,
    },
    lock::v1::{AcquireRequest, AcquireResponse},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, SessionId, plant};

/// The longest lock delay, as in Chubby (§2.4): a failed client must not block a lock for long.
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);

impl Command for AcquireRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            rate: Rate::CountedWithLocks,
            ..Policy::adding(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(GrantKind::Lock, &self.name));
        require_session(self.session_id, require);
    }

    fn may_audit(&self) -> bool {
        false
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    /// A retry may have less time left to wait, and come from another kind of client.
    fn retried(&self) -> Op {
        Op::Acquire(Self {
            request_id: String::new(),
            wait: None,
            keep_place: false,
            ..self.clone()
        })
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)?;
        if self.name.starts_with(SHARD_PREFIX) {
            return Err(invalid(format!(
                "`name` starts with {SHARD_PREFIX:?}, which is reserved for the locks of shards: \
                 join the shard set, or choose another name"
            )));
        }
        check_owner(&self.owner)?;
        check_size("`value`", self.value.len(), HOLDER_VALUE_BYTES_MAX)?;
        if self.keep_place && !is_uuid(&self.request_id) {
            return Err(invalid(
                "`keep_place` needs a UUID in `request_id`, to return or to leave",
            ));
        }
        AcquireOptions::read(self).map(|_| ())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        buffer.account_acquire(&self.name);
        Ok(acquire(buffer, call, self)?.map(Outcome::from))
    }

    /// The new call is added to the earlier ones, because it is unknown which responses the holder
    /// received and in which order the calls were sent.
    fn confirm(
        &self,
        buffer: &mut WriteBuffer<'_>,
        call: &Origin,
        response: &Outcome,
    ) -> Result<(), Error> {
        let Some(Answer::Acquire(granted)) = &response.result else { return Ok(()) };
        let name = &granted.name;
        let token = granted.fencing_token;
        match holds::if_valid(buffer, holds::find(buffer, name, token)?)? {
            Some(hold) => {
                confirm_hold(buffer, name, hold, call)?;
                Ok(())
            }
            None => {
                let what = format!("was granted lock \"{name}\" with token {token}");
                let refused = grant_ended(&what).with("lock", name).with("fencing_token", token);
                Err(refused.with("session_id", granted.session_id).into())
            }
        }
    }

    /// The lock records its holder and its waiters. An acquire that is in neither list may run
    /// again.
    fn is_self_deduplicating(&self) -> bool {
        true
    }

    fn may_wait(&self) -> bool {
        self.wait != Some(prost_types::Duration::default())
    }

    fn cancellation(&self, call: Origin) -> Option<Op> {
        Some(cancel(&self.name, call))
    }
}

fn cancel(name: &str, call: Origin) -> Op {
    Op::CancelAcquire(CancelAcquire { name: name.to_owned(), attachment: Some(call) })
}

/// The command that revokes what an outcome granted to a call that did not receive it; `None` if it
/// granted nothing.
#[must_use]
pub fn revocation(outcome: &Outcome, call: Origin) -> Option<Op> {
    let Some(Answer::Acquire(granted)) = &outcome.result else { return None };
    Some(cancel(&granted.name, call))
}

pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    check_text("name", name, 1, LOCK_NAME_BYTES_MAX)
}

pub(super) fn is_uuid(request_id: &str) -> bool {
    matches!(RequestId::parse(request_id), Ok(RequestId::Uuid(_)))
}

/// The options of an acquire, parsed and checked.
struct AcquireOptions {
    ttl: Duration,
    wait: Option<Duration>,
    mode: Mode,
    delay: Duration,
}

impl AcquireOptions {
    fn read(request: &AcquireRequest) -> Result<Self, Refusal> {
        // The TTL of the given session applies, whatever the request contains.
        let ttl = if request.session_id == 0 { request.ttl.as_ref() } else { None };
        let delay = duration::read(&request.lock_delay.unwrap_or_default(), "lock_delay")?;
        if delay > LOCK_DELAY_MAX {
            return Err(invalid(format!(
                "`lock_delay` is {delay:?}; at most {LOCK_DELAY_MAX:?} are allowed"
            )));
        }
        Ok(Self {
            mode: Mode::read(request)?,
            delay,
            ttl: duration::read_ttl(ttl)?,
            wait: request.wait.as_ref().map(|wait| duration::read(wait, "wait")).transpose()?,
        })
    }
}

/// Grants a lock, rejects the request, or adds the call to the queue; then there is no outcome yet.
/// A retry of a waiting call inherits its position, and the earlier call ends as cancelled.
///
/// A session can hold a lock once and wait for it once. Waiting for itself would never end, so a
/// second request is rejected, with the token that the session holds.
fn acquire(
    buffer: &mut WriteBuffer<'_>,
    call: &Origin,
    request: &AcquireRequest,
) -> Result<Option<AcquireResponse>, Error> {
    let options = AcquireOptions::read(request).expect(CHECKED);
    let caller = Caller {
        attachment: Some(*call),
        request_id: request.request_id.clone(),
        fingerprint: dedup::fingerprint(request),
        requester: buffer.requester(),
        keeps_place: request.keep_place,
    };
    if let Some(slot) = queue::find_by_request(buffer, &caller)? {
        return reattach(buffer, &slot, caller, options.wait);
    }
    let given = SessionId::new(request.session_id);
    if !given.is_zero() && session::load_own(buffer, given)?.is_none() {
        return Err(session_not_found(given).into());
    }
    let name = &request.name;
    let exclusive = holds::exclusive(buffer, name)?;
    let sharing = Sharing::load(buffer, name)?;
    let is_free = exclusive.is_none() && sharing.grants == 0;
    // After a restore even a free lock may be held back, or have waiters.
    if !is_free || buffer.counters.holds.has_queues {
        let joins = exclusive.is_none()
            && !buffer.counters.holds.holds_locks()
            && options.mode.fits_beside(sharing.grants)
            && is_first(buffer, name)?;
        let earlier = match exclusive {
            Some(hold) => queue::is_same_request(&hold.caller, &caller).then_some(hold),
            None => holds::find_by_request(buffer, name, &caller)?,
        };
        if let Some(hold) = holds::if_valid(buffer, earlier)? {
            return repeat_grant(buffer, name, hold, &caller);
        }
        if let Some(refusal) = refuse_conflict(buffer, request, options.mode, &sharing)? {
            return Err(refusal.into());
        }
        if !joins {
            if let Some(refusal) = refuse_wait(buffer, request, &options)? {
                return Err(refusal.into());
            }
            let waiter = claim(buffer, request, &options, caller, Kind::Waiting);
            queue::push(buffer, name, &waiter)?;
            park(buffer, call, waiter.session());
            return Ok(None);
        }
    }
    let ttl = if given.is_zero() { options.ttl } else { session_ttl(buffer, given)? };
    let claim = claim(buffer, request, &options, caller, Kind::Holding);
    Ok(Some(grant(buffer, name, claim, ttl)?))
}

/// The reason why a request can neither join the holders of a lock nor wait for them.
fn refuse_conflict(
    buffer: &WriteBuffer<'_>,
    request: &AcquireRequest,
    mode: Mode,
    sharing: &Sharing,
) -> Result<Option<Refusal>, StoreError> {
    let name = &request.name;
    let in_use = Mode::decode(sharing.mode);
    if mode != in_use && ![mode, in_use].contains(&Mode::Exclusive) {
        let message = format!(
            "lock \"{name}\" is in use as {in_use}, not as {mode}: ask for the same, or wait until \
             it is unused"
        );
        let refused = refusal(Reason::PermitsDiffer, message).with("lock", name);
        return Ok(Some(refused.with("field", "permits").with("permits", in_use.permits())));
    }
    let given = SessionId::new(request.session_id);
    if !given.is_zero()
        && let Some(hold) = holds::find_by_session(buffer, name, given)?
    {
        let message = format!(
            "session {given} already holds lock \"{name}\" with token {}: use that token, or \
             another session",
            hold.fencing_token,
        );
        return Ok(Some(held_with(name, &hold, message)));
    }
    Ok(None)
}

/// The reason why a call cannot wait for a held lock.
fn refuse_wait(
    buffer: &WriteBuffer<'_>,
    request: &AcquireRequest,
    options: &AcquireOptions,
) -> Result<Option<Refusal>, StoreError> {
    let name = &request.name;
    let given = SessionId::new(request.session_id);
    if options.wait == Some(Duration::ZERO) {
        return held(buffer, name).map(Some);
    }
    if !given.is_zero() && queue::waits(buffer, given, name)? {
        let message = format!(
            "session {} already waits for lock \"{name}\": a retry must carry that call's request id",
            given.value()
        );
        return Ok(Some(Refusal { message, ..held(buffer, name)? }));
    }
    if queue::count(buffer, name)? >= queue::WAITERS_MAX {
        let message =
            format!("lock \"{name}\" has {} waiters already: retry later", queue::WAITERS_MAX);
        return Ok(Some(refusal(Reason::Overloaded, message).with("lock", name)));
    }
    Ok(None)
}

/// The request as a waiter, to queue or to grant. Opens a session of this kind unless it has one.
fn claim(
    buffer: &mut WriteBuffer<'_>,
    request: &AcquireRequest,
    options: &AcquireOptions,
    caller: Caller,
    kind: Kind,
) -> Waiter {
    let own_session = request.session_id == 0;
    let session_id = if own_session {
        let ttl = if kind == Kind::Waiting { WAITING_TTL } else { options.ttl };
        session::start(buffer, kind, ttl, &request.owner).value()
    } else {
        request.session_id
    };
    Waiter {
        session_id,
        own_session,
        ttl_ms: duration::millis(options.ttl),
        owner: request.owner.clone(),
        caller,
        enqueue_time_ms: buffer.time_of_day().as_millis(),
        deadline_ms: deadline_ms(buffer, options.wait),
        mode: options.mode.encode(),
        delay_ms: duration::millis(options.delay),
        value: request.value.clone(),
    }
}

/// When a wait that starts now ends; 0 is never.
fn deadline_ms(buffer: &WriteBuffer<'_>, wait: Option<Duration>) -> u64 {
    wait.map_or(0, |wait| buffer.now.after(wait).as_millis())
}

/// A retry of a waiting request: the new call takes over the position, with its own wait time.
fn reattach(
    buffer: &mut WriteBuffer<'_>,
    slot: &QueueSlot,
    caller: Caller,
    wait: Option<Duration>,
) -> Result<Option<AcquireResponse>, Error> {
    let mut waiter =
        queue::load(buffer, slot)?.expect("the way by request id is deleted with the slot");
    if waiter.caller.fingerprint != caller.fingerprint {
        return Err(reused(&caller.request_id).into());
    }
    let call = caller.attachment.expect("an acquire comes with its call");
    let before = waiter.caller.attachment;
    waiter.caller.keeps_place = caller.keeps_place;
    queue::attach(buffer, slot, &mut waiter, call, deadline_ms(buffer, wait));
    // No quota refuses a retry, although its row may be a few bytes larger.
    usage::settle(buffer)?;
    if waiter.own_session {
        // The earlier call's node may have failed to renew the session for most of its TTL.
        session::restart(buffer, waiter.session())?;
    }
    park(buffer, &call, waiter.session());
    if let Some(before) = before.filter(|before| *before != call) {
        let message = "replaced by a retry of the same request";
        buffer.complete(&before, refusal(Reason::WaitCancelled, message).with("lock", &slot.name));
    }
    Ok(None)
}

/// Makes the call's node renew the session while it waits.
fn park(buffer: &mut WriteBuffer<'_>, call: &Origin, session: SessionId) {
    if call.sequence != 0 {
        buffer.applied.parked.push((*call, session));
    }
}

/// Records another call that may take a grant. A session opened for it has its whole TTL from here.
fn confirm_hold(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    mut hold: Hold,
    call: &Origin,
) -> Result<(), StoreError> {
    if hold.add_receiver(call) {
        holds::save(buffer, name, &hold);
    }
    if hold.own_session {
        session::restart(buffer, hold.session())?;
    }
    Ok(())
}

/// Responds to a request whose grant is still valid although the request itself is forgotten.
fn repeat_grant(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    hold: Hold,
    caller: &Caller,
) -> Result<Option<AcquireResponse>, Error> {
    if hold.caller.fingerprint != caller.fingerprint {
        return Err(reused(&caller.request_id).into());
    }
    let call = caller.attachment.expect("an acquire comes with its call");
    let response = AcquireResponse {
        name: name.to_owned(),
        fencing_token: hold.fencing_token,
        session_id: hold.session_id,
        ttl: Some(duration::to_wire(session_ttl(buffer, hold.session())?)),
        revision: hold.fencing_token,
    };
    confirm_hold(buffer, name, hold, &call)?;
    // As in `reattach`.
    usage::settle(buffer)?;
    Ok(Some(response))
}

fn session_ttl(buffer: &WriteBuffer<'_>, session: SessionId) -> Result<Duration, StoreError> {
    let row = session::load(buffer, session)?;
    Ok(row.expect("a session that holds or waits is there").ttl())
}

/// The refusal for a request that cannot be granted in time.
pub(super) fn held(buffer: &WriteBuffer<'_>, name: &str) -> Result<Refusal, StoreError> {
    let restore = buffer.counters.holds;
    let first = holds::all(buffer, name)?.next().transpose()?;
    let mut refused = match first {
        Some(hold) => held_by(buffer, name, &hold)?,
        None if restore.has_queues => {
            let state = if restore.holds_locks() { "is held back" } else { "has earlier waiters" };
            refusal(Reason::LockHeld, format!("lock \"{name}\" {state}")).with("lock", name)
        }
        None => return Err(miscounted("grants")),
    };
    if restore.holds_locks() {
        let left_ms = duration::millis(restore.wait_at(buffer.now));
        refused.message = format!(
            "{}; the cluster was restored, and grants no lock for another {}s, because an earlier \
             holder may still work",
            refused.message,
            left_ms.div_ceil(1_000)
        );
        refused = refused.with("restore_wait_ms", left_ms);
    }
    Ok(refused)
}

fn held_by(buffer: &WriteBuffer<'_>, name: &str, hold: &Hold) -> Result<Refusal, StoreError> {
    let by = if hold.owner.is_empty() { String::new() } else { format!(" by \"{}\"", hold.owner) };
    let state = match (Sharing::load(buffer, name)?.grants, hold.delay_end()) {
        (grants @ 2.., _) => format!("has {grants} holders"),
        (_, None) => format!("is held{by}"),
        (_, Some(end)) => {
            let left =
                Duration::from_millis(end.as_millis().saturating_sub(buffer.now.as_millis()));
            format!("was held{by}; its lock delay ends in {left:?}")
        }
    };
    Ok(held_with(name, hold, format!("lock \"{name}\" {state}")))
}

fn held_with(name: &str, hold: &Hold, message: String) -> Refusal {
    refusal(Reason::LockHeld, message)
        .with("lock", name)
        .with("owner", &hold.owner)
        .with("fencing_token", hold.fencing_token)
        .with("session_id", hold.session_id)
}

/// Whether a new request has no waiter ahead of it.
fn is_first(buffer: &WriteBuffer<'_>, name: &str) -> Result<bool, StoreError> {
    plant!(ReaderOvertakesWriter => return Ok(true));
    Ok(queue::count(buffer, name)? == 0)
}
