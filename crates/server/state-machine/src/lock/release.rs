//! How grants and waits end: by a release, a cancel, an operator, a timer, or the end of a session.
//!
//! A cancel names the call that it revokes. It ends a grant only if no other call that received the
//! grant may have taken it. A request that keeps its place outlasts cancels; its client withdraws it. A
//! grant that ends without its holder's consent blocks the lock for its lock delay (rule L10).

use super::{
    acquire::{check_name, held, is_uuid},
    grant::{complete, delay_to_wire, hand_over, report_end, schedule_admission},
    holds::{self, Hold, ReceiverRemoval},
    mode::{Mode, Sharing},
    queue::{self, Caller, QueueSlot, Waiter},
};
use crate::{
    core::{
        Command, End, Error, Keyspace, NO_STREAMS, Policy, Record, Require, Requirement, Retry,
        TimerKind, WriteBuffer,
        access::requirement::require_holder,
        done, invalid,
        limits::{OWNER_BYTES_MAX, check_text},
        miscounted,
        request_id::reused,
        rows::write_buffer,
    },
    dedup,
    session::{self, ending},
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{
        CancelAcquire, Done, Origin, Outcome, Reason, Refusal, outcome::Result as Answer,
    },
    lock::v1::{BreakRequest, BreakResponse, ReleaseRequest, ReleaseResponse},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, SessionId, plant};

/// Releases a lock that is held with this token. Another token changes nothing (rule L5).
impl Command for ReleaseRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        if self.acquire_request_id.is_empty() {
            require_holder(&self.name, self.fencing_token, require);
        } else {
            // Each user has request ids of its own.
            require(Requirement::write(Kind::Lock, &self.name));
        }
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        buffer.intervention.iter().cloned().collect()
    }

    fn check(&self) -> Result<(), Refusal> {
        let withdraws = !self.acquire_request_id.is_empty();
        if withdraws && (self.fencing_token != 0 || !is_uuid(&self.acquire_request_id)) {
            return Err(invalid("to withdraw a request, name it by its UUID, without a token"));
        }
        check_name(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        if !self.acquire_request_id.is_empty() {
            withdraw(buffer, &self.name, &self.acquire_request_id)?;
            return done(ReleaseResponse { revision: buffer.head.revision.value() });
        }
        let hold = holds::find(buffer, &self.name, self.fencing_token)?;
        plant!(WrongTokenReleases => let hold = holds::exclusive(buffer, &self.name)?);
        let Some(hold) = holds::if_valid(buffer, hold)? else {
            return Err(wrong_token(buffer, &self.name, self.fencing_token)?.into());
        };
        if session::is_intervention(buffer, hold.session())? {
            let detail = format_args!("token {}", self.fencing_token);
            buffer.intervention = Some(Record::new("Release", &self.name, detail));
        }
        release_grant(buffer, &self.name, &hold)?;
        done(ReleaseResponse { revision: buffer.head.revision.value() })
    }
}

/// Ends the wait or the grant of the caller's acquire with this id.
fn withdraw(buffer: &mut WriteBuffer<'_>, name: &str, request_id: &str) -> Result<(), Error> {
    let requester = buffer.requester();
    let caller = Caller { request_id: request_id.to_owned(), requester, ..Caller::default() };
    let withdrawn = refusal(Reason::WaitCancelled, "the request was withdrawn").with("lock", name);
    let hold = match holds::exclusive(buffer, name)? {
        Some(hold) => queue::is_same_request(&hold.caller, &caller).then_some(hold),
        None => holds::find_by_request(buffer, name, &caller)?,
    };
    if let Some(slot) = queue::find_by_request(buffer, &caller)? {
        if slot.name != name {
            return Err(reused(request_id).into());
        }
        cancel_wait(buffer, &slot, withdrawn.clone())?;
    } else if let Some(hold) = holds::if_valid(buffer, hold)? {
        release_grant(buffer, name, &hold)?;
    }
    // An attempt that is still on its way would get a place that nobody leaves.
    Ok(dedup::spend(buffer, request_id, &withdrawn.into())?)
}

/// Cancels the acquire of one call: its position in the queue, or its grant if no other call
/// received it.
impl Command for CancelAcquire {
    fn policy(&self) -> Policy<'_> {
        Policy::control(self.name.as_bytes(), Retry::WithoutId, NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(call) = &self.attachment else { return done(Done {}) };
        if let Some(slot) = queue::find_by_call(buffer, call)? {
            let waiter =
                queue::load(buffer, &slot)?.expect("every way to a slot is deleted with it");
            if waiter.caller.keeps_place {
                queue::detach(buffer, &slot, waiter);
            } else {
                let message = "the waiting call was cancelled";
                let cancelled = refusal(Reason::WaitCancelled, message).with("lock", &slot.name);
                cancel_wait(buffer, &slot, cancelled)?;
            }
        } else if let Some(mut hold) = received_by(buffer, &self.name, call)?
            && !hold.caller.keeps_place
        {
            match hold.remove_receiver(call) {
                ReceiverRemoval::Nothing => {}
                ReceiverRemoval::One => holds::save(buffer, &self.name, &hold),
                ReceiverRemoval::Last => {
                    // No client received the grant. A retry that still arrives starts a new
                    // request.
                    dedup::forget(buffer, hold.caller.requester.user, &hold.caller.request_id)?;
                    release_grant(buffer, &self.name, &hold)?;
                }
            }
        }
        done(Done {})
    }
}

/// The grant that was sent to a call. Cancels are rare, so grants have no index by call.
fn received_by(
    buffer: &WriteBuffer<'_>,
    name: &str,
    call: &Origin,
) -> Result<Option<Hold>, StoreError> {
    for hold in holds::all(buffer, name)? {
        let hold = hold?;
        if hold.receivers().any(|receiver| receiver == call) {
            return Ok(Some(hold));
        }
    }
    Ok(None)
}

/// The grants that a break ends.
fn broken_by(buffer: &WriteBuffer<'_>, request: &BreakRequest) -> Result<Vec<Hold>, StoreError> {
    let name = &request.name;
    let token = request.fencing_token;
    plant!(BreakIgnoresToken => let token = 0);
    let mut broken: Vec<Hold> = match token {
        0 => holds::all(buffer, name)?.collect::<Result<_, _>>()?,
        token => holds::find(buffer, name, token)?.into_iter().collect(),
    };
    broken.retain(|hold| request.skip_delay || hold.delay_end().is_none());
    Ok(broken)
}

/// Revokes a lock from one holder or from all, or ends their lock delays.
impl Command for BreakRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::admin(Kind::Lock, &self.name));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("BreakLock", &self.name, &self.reason)]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)?;
        check_text("reason", &self.reason, 1, OWNER_BYTES_MAX)?;
        check_text("operator", &self.operator, 0, OWNER_BYTES_MAX)
    }

    /// A trial run would log a break that has not happened.
    fn frees(&self, buffer: &WriteBuffer<'_>) -> Result<Option<bool>, Error> {
        Ok(Some(!broken_by(buffer, self)?.is_empty()))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        let broken = broken_by(buffer, self)?;
        let Some(oldest) = broken.first() else {
            return Err(wrong_token(buffer, name, self.fencing_token)?.into());
        };
        let fencing_tokens: Vec<_> = broken.iter().map(|hold| hold.fencing_token).collect();
        // The break is logged here, so that every node records it, even if the call's node fails.
        tracing::warn!(
            lock = ?name, owner = ?oldest.owner, ?fencing_tokens, operator = ?self.operator,
            reason = ?self.reason, skip_delay = self.skip_delay, index = %buffer.index, "lock broken"
        );
        let own = broken.iter().filter(|hold| hold.own_session);
        let sessions: Vec<_> = own.map(Hold::session).collect();
        let mut delay_ms = 0;
        for hold in broken {
            if self.skip_delay {
                hand_over(buffer, name, &hold)?;
            } else {
                delay_ms = delay_ms.max(hold.delay_ms);
                revoke(buffer, name, hold)?;
            }
        }
        // The sessions end as in an expiry, so that other locks of these sessions get their lock
        // delays.
        ending::end(buffer, &sessions, End::Expired)?;
        let revision = buffer.head.revision.value();
        done(BreakResponse { fencing_tokens, revision, lock_delay: delay_to_wire(delay_ms) })
    }
}

/// Ends the wait of a queue position whose deadline has passed; `timer` is the key of its timer.
pub(crate) fn time_out(buffer: &mut WriteBuffer<'_>, timer: &[u8]) -> Result<(), StoreError> {
    let slot = QueueSlot::of_timer(timer)?;
    let why = held(buffer, &slot.name)?;
    cancel_wait(buffer, &slot, why)
}

/// Removes a position from its queue and completes its call. Its own session ends with it.
fn cancel_wait(
    buffer: &mut WriteBuffer<'_>,
    slot: &QueueSlot,
    why: Refusal,
) -> Result<(), StoreError> {
    let waiter = queue::load(buffer, slot)?.expect("every way to a slot is deleted with it");
    leave(buffer, slot, &waiter)?;
    complete(buffer, &waiter.caller, why);
    if waiter.own_session {
        ending::end(buffer, &[waiter.session()], End::Closed)?;
    }
    Ok(())
}

/// Removes an ended session from the queues that it waits in, within the entry's release budget.
/// Returns whether it has left all queues.
pub(crate) fn leave_queues(
    buffer: &mut WriteBuffer<'_>,
    session: SessionId,
    why: End,
) -> Result<bool, StoreError> {
    let range = queue::session_waits(session).prefix();
    let (slots, all) =
        buffer.scan_within_budget(&range.start, range.end.as_deref(), |_, row| {
            write_buffer::decode(row)
        })?;
    for slot in slots {
        let waiter =
            queue::load(buffer, &slot)?.expect("a session's wait is deleted with the slot");
        leave(buffer, &slot, &waiter)?;
        let ended = match why {
            End::Closed => "was closed",
            End::Expired => "expired",
        };
        report_end(buffer, &slot.name, &waiter, ended);
    }
    Ok(all)
}

/// Removes a waiter that was not served. Those behind it may fit beside the holders now.
fn leave(
    buffer: &mut WriteBuffer<'_>,
    slot: &QueueSlot,
    waiter: &Waiter,
) -> Result<(), StoreError> {
    queue::remove(buffer, slot, waiter)?;
    plant!(ReadersLeftWaiting => return Ok(()));
    let Sharing { grants, waiters, .. } = Sharing::load(buffer, &slot.name)?;
    if waiter.mode() == Mode::Exclusive && grants > 0 && waiters > 0 {
        // Admission is deferred: a restore empties the queues waiter by waiter, and must grant
        // nothing.
        schedule_admission(buffer, &slot.name);
    }
    Ok(())
}

/// Ends the grant in a row, whose session has ended or whose shard is revoked.
pub(crate) fn release_ended(
    buffer: &mut WriteBuffer<'_>,
    row: &[u8],
    why: End,
) -> Result<(), StoreError> {
    let (name, hold) = grant_in(buffer, row)?;
    match why {
        End::Closed => hand_over(buffer, &name, &hold),
        End::Expired => revoke(buffer, &name, hold),
    }
}

/// Ends a grant whose holder may still be working: its token is void, and its lock delay begins.
fn revoke(buffer: &mut WriteBuffer<'_>, name: &str, mut hold: Hold) -> Result<(), StoreError> {
    plant!(LockDelaySkipped => hold.delay_ms = 0);
    if hold.delay_ms == 0 {
        return hand_over(buffer, name, &hold);
    }
    let row = hold.row(name);
    let end = buffer.now.after(Duration::from_millis(hold.delay_ms));
    hold.delay_end_ms = end.as_millis();
    holds::save(buffer, name, &hold);
    buffer.set_timer(end, TimerKind::LockDelay, &row);
    buffer.delete_row(Keyspace::Locks, &row)?;
    buffer.observer.grant_ended(buffer, name)
}

/// Hands over the lock of a grant whose lock delay is over.
pub(crate) fn end_delay(buffer: &mut WriteBuffer<'_>, row: &[u8]) -> Result<(), StoreError> {
    let (name, hold) = grant_in(buffer, row)?;
    hand_over(buffer, &name, &hold)
}

fn grant_in(buffer: &WriteBuffer<'_>, row: &[u8]) -> Result<(String, Hold), StoreError> {
    let hold = holds::load(buffer, row)?.ok_or_else(|| miscounted("grants"))?;
    Ok((holds::split_row(row)?.0, hold))
}

/// Releases a grant. The session that was opened for it ends with it.
fn release_grant(buffer: &mut WriteBuffer<'_>, name: &str, hold: &Hold) -> Result<(), StoreError> {
    hand_over(buffer, name, hold)?;
    if hold.own_session { ending::end(buffer, &[hold.session()], End::Closed) } else { Ok(()) }
}

fn wrong_token(buffer: &WriteBuffer<'_>, name: &str, token: u64) -> Result<Refusal, StoreError> {
    let refused = |state: &str| {
        refusal(Reason::WrongFencingToken, format!("lock \"{name}\" {state}")).with("lock", name)
    };
    if let Some(hold) = holds::if_valid(buffer, holds::exclusive(buffer, name)?)? {
        let state = format!("is held with token {}, not {token}", hold.fencing_token);
        return Ok(refused(&state).with("fencing_token", hold.fencing_token));
    }
    Ok(match holds::all(buffer, name)?.next().transpose()? {
        Some(hold) if hold.delay_end().is_some() && [0, hold.fencing_token].contains(&token) => {
            refused(&format!("is in the lock delay of token {}", hold.fencing_token))
        }
        Some(_) => refused(&format!("is not held with token {token}")),
        None if token == 0 => refused("is free"),
        None => refused(&format!("is free: it is not held with token {token}")),
    })
}
