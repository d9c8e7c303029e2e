//! Ends sessions, and releases everything that is bound to them.
//!
//! A session is closed by its client, or expires: then the leader proposes a command that carries
//! the term and the epoch in which it was decided, and both are checked here (rule 24).
//!
//! The session itself ends with the entry that ends it: from then on it cannot be renewed, nothing
//! can be bound to it, and the tokens of its locks are void. What was bound to it is released in
//! stages: all queue positions before any lock, all locks before any key. An entry releases a
//! bounded number ([`Limits::released`]), which is enough for most sessions. Later entries release
//! the rest, and a timer ensures that they come. The keys of a lease are released all at once.
//!
//! [`Limits::released`]: crate::Limits::released

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    core::{
        Command, End, Error, Fields, Key, Keyspace, NO_STREAMS, Policy, Record, Require,
        Requirement, Retry, Table, View, WriteBuffer,
        access::requirement::require_session,
        budget::{Budget, ReleaseBudget},
        done,
        error::session_not_found,
        invalid, miscounted,
        request_id::check_is_uuid,
        rows::{
            effect::SessionEffect,
            keyspace::{self, LeaseSize},
            page::page_start,
            pending::Pending,
            write_buffer,
        },
        settings::WRITE_LIMITS,
        tenant::share::admits_deletion,
    },
    session::{self, lease, sequences},
};
use quorate_proto::{
    command::v1::{Done, ExpireSessions, Origin, Outcome, Refusal, outcome::Result as Answer},
    session::v1::{CloseSessionRequest, CloseSessionResponse},
};
use quorate_store::StoreError;
use quorate_types::{KeyRange, SessionId, plant};

/// Sessions that ended earlier get the entry's release budget divided by this number, unless a
/// timer created the entry. This keeps the delay for writers small.
const SHARE_OF_WRITERS: u64 = 16;

/// Closes a session of any kind and releases everything bound to it. Clients cannot see or close
/// the session of a node's own registration.
impl Command for CloseSessionRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(&[], Retry::ByNode(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_session(self.session_id, require);
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        buffer.intervention.iter().cloned().collect()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_is_uuid(&self.request_id)?;
        match (self.session_id, self.lease_id) {
            (0, 0) => Err(invalid("`session_id` is missing")),
            (0, _) | (_, 0) => Ok(()),
            _ => Err(invalid("set only one of `session_id` and `lease_id`")),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(session) = closed_by(buffer, self)? else {
            return Err(lease::not_found(self.lease_id).into());
        };
        // The lookup of a lease has already checked that the caller may use it.
        let is_hidden =
            |row| self.lease_id == 0 && session::is_hidden(&row, buffer.rights.as_deref());
        if session::load(buffer, session)?.is_none_or(is_hidden) {
            return Err(session_not_found(session).into());
        }
        if session::is_intervention(buffer, session)? {
            buffer.intervention = Some(Record::new("CloseSession", session, ""));
        }
        // The response promises a release, whatever the timers of this entry have used.
        buffer.release_budget = ReleaseBudget::new(buffer.config.limits.released);
        end(buffer, &[session], End::Closed)?;
        done(CloseSessionResponse { revision: buffer.head.kv_revision().value() })
    }
}

/// The session that a request names; `None` if it names a lease that does not exist.
fn closed_by(
    buffer: &WriteBuffer<'_>,
    request: &CloseSessionRequest,
) -> Result<Option<SessionId>, StoreError> {
    match request.lease_id {
        0 => Ok(Some(SessionId::new(request.session_id))),
        lease_id => lease::named(buffer, lease_id),
    }
}

/// Ends the sessions that the leader found expired. An expiry with another term or epoch has no
/// effect (rule 24).
impl Command for ExpireSessions {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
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
        if self.term != buffer.term.value() {
            return done(Done {});
        }
        let mut expired = BTreeSet::new();
        for known in &self.sessions {
            let session = SessionId::new(known.session_id);
            let Some(row) = session::load(buffer, session)? else { continue };
            let is_current = row.epoch == known.epoch;
            plant!(ExpiryWithoutEpoch => let is_current = true);
            if is_current {
                expired.insert(session);
            }
        }
        let expired: Vec<_> = expired.into_iter().collect();
        end(buffer, &expired, End::Expired)?;
        done(Done {})
    }
}

/// Ends sessions. They cannot be used from now on, and what is bound to them is released
/// in stages. No lock goes to an ended session.
pub(crate) fn end(
    buffer: &mut WriteBuffer<'_>,
    sessions: &[SessionId],
    why: End,
) -> Result<(), StoreError> {
    let mut ended = Vec::with_capacity(sessions.len());
    for &session in sessions {
        // A session that ended earlier is already being released.
        if session::remove(buffer, session)? {
            ended.push(session);
        }
    }
    release(buffer, &ended, why)?;
    let closed = ended.into_iter().map(|session| SessionEffect::Closed { session });
    buffer.applied.sessions.extend(closed);
    Ok(())
}

/// A stage: items that are released together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The session's positions in the queues of locks.
    Queues,
    /// Rows that are bound to the session.
    Rows(Keyspace),
    /// The outcomes of the session's request ids.
    Requests,
}

const STAGES: [Stage; 5] = [
    Stage::Queues,
    Stage::Rows(Keyspace::Locks),
    Stage::Rows(Keyspace::Instances),
    Stage::Rows(Keyspace::User),
    Stage::Requests,
];

/// The progress of an ended session.
#[derive(Clone, PartialEq, prost::Message)]
struct EndedRow {
    /// Whether the session expired; otherwise it was closed.
    #[prost(bool, tag = "1")]
    expired: bool,
    /// The last key released in the current stage, so that deleted rows are not scanned again.
    #[prost(bytes = "bytes", tag = "2")]
    after: Bytes,
}

/// The key under which an ended session is listed; sessions in earlier stages come first.
fn ended_key(stage: usize, session: SessionId) -> Bytes {
    let stage = u8::try_from(stage).expect("there are few stages");
    Key::of(Table::EndedSession).u8(stage).u64(session.value()).bytes()
}

/// Releases what is bound to sessions that end with this entry, within the release budget.
fn release(
    buffer: &mut WriteBuffer<'_>,
    sessions: &[SessionId],
    why: End,
) -> Result<(), StoreError> {
    let ended = EndedRow { expired: why == End::Expired, after: Bytes::new() };
    let mut left: Vec<_> = sessions.iter().map(|&session| (session, ended.clone())).collect();
    for stage in 0..STAGES.len() {
        let mut released = Vec::with_capacity(left.len());
        for (session, mut row) in left {
            if release_stage(buffer, session, stage, &mut row)? {
                released.push((session, row));
                continue;
            }
            plant!(SessionHalfEnded => continue);
            buffer.counters.ended_sessions += 1;
            buffer.save(ended_key(stage, session), &row);
        }
        left = released;
    }
    Ok(())
}

/// Continues with sessions that ended earlier; runs after each entry.
pub(crate) fn step(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    if !buffer.timed {
        buffer.release_budget = buffer
            .release_budget
            .at_most((buffer.config.limits.released / SHARE_OF_WRITERS).max(1));
    }
    for _ in 0..buffer.config.limits.released {
        if buffer.counters.ended_sessions == 0 {
            break;
        }
        let first = buffer.scan_prefix(Key::of(Table::EndedSession)).next();
        let (key, row) = first.ok_or_else(|| miscounted("ended sessions"))??;
        let mut fields = Fields::of_key(&key);
        let stage = usize::from(fields.u8()?);
        let session = SessionId::new(fields.u64()?);
        let mut row: EndedRow = write_buffer::decode(row)?;
        let before = row.clone();
        if !release_stage(buffer, session, stage, &mut row)? {
            if row != before {
                buffer.save(key, &row);
            }
            return Ok(());
        }
        buffer.delete(key);
        if stage + 1 < STAGES.len() {
            buffer.save(ended_key(stage + 1, session), &row);
        } else {
            buffer.counters.ended_sessions -= 1;
        }
    }
    Ok(())
}

/// Releases as much of one stage as the release budget permits. Returns whether the stage is
/// complete.
fn release_stage(
    buffer: &mut WriteBuffer<'_>,
    session: SessionId,
    stage: usize,
    row: &mut EndedRow,
) -> Result<bool, StoreError> {
    let stage =
        STAGES.get(stage).ok_or_else(|| StoreError::Corrupt("a stage is not known".to_owned()))?;
    let why = if row.expired { End::Expired } else { End::Closed };
    match *stage {
        Stage::Queues => buffer.observer.waiter_ended(buffer, session, why),
        Stage::Rows(keyspace) => release_rows(buffer, session, why, keyspace, &mut row.after),
        Stage::Requests => sequences::forget_all(buffer, session),
    }
}

fn release_rows(
    buffer: &mut WriteBuffer<'_>,
    session: SessionId,
    why: End,
    keyspace: Keyspace,
    after: &mut Bytes,
) -> Result<bool, StoreError> {
    let range = Key::of(Table::Bound).u64(session.value()).u8(keyspace.byte()).prefix();
    let prefix = range.start.len();
    let may_be_lease = keyspace == Keyspace::User;
    plant!(LeaseEndsInSteps => let may_be_lease = false);
    if may_be_lease {
        let size = LeaseSize::of(buffer, session)?;
        if size.keys > 0 {
            return release_lease(buffer, session, &range, size);
        }
    }
    let start = match &**after {
        [] => range.start,
        after => page_start(range.start, &keyspace::bound_key(session, keyspace, after)),
    };
    let (mut keys, all) = buffer
        .scan_within_budget(&start, range.end.as_deref(), |key, _| Ok(key.slice(prefix..)))?;
    for key in &keys {
        if keyspace == Keyspace::Locks {
            buffer.observer.holder_ended(buffer, key, why)?;
        } else {
            buffer.delete_row(keyspace, key)?;
        }
        if keyspace == Keyspace::Instances && why == End::Expired {
            buffer.observer.instance_expired(buffer, key)?;
        }
    }
    if all {
        after.clear();
    } else if let Some(last) = keys.pop() {
        *after = last;
    }
    Ok(all)
}

/// Deletes all keys of a lease in a revision of their own, or none if the entry has used its
/// release budget.
fn release_lease(
    buffer: &mut WriteBuffer<'_>,
    session: SessionId,
    bound: &KeyRange,
    size: LeaseSize,
) -> Result<bool, StoreError> {
    let direct = Budget::large(WRITE_LIMITS, buffer.config.limits);
    if direct.after_direct(size.keys, size.bytes).is_none() {
        return release_large_lease(buffer, session, bound);
    }
    if !buffer.release_budget.take_all(size.keys, size.bytes) {
        return Ok(false);
    }
    let rows = buffer.scan(&bound.start, bound.end.as_deref());
    let keys = rows.map(|row| Ok(row?.0.slice(bound.start.len()..)));
    let keys = keys.collect::<Result<Vec<_>, StoreError>>()?;
    buffer.end_revision(Keyspace::User);
    for key in keys {
        buffer.delete_row(Keyspace::User, &key)?;
    }
    buffer.end_revision(Keyspace::User);
    Ok(true)
}

/// Deletes the keys of a lease logically, unless too many deletions are pending.
fn release_large_lease(
    buffer: &mut WriteBuffer<'_>,
    session: SessionId,
    bound: &KeyRange,
) -> Result<bool, StoreError> {
    let pending = Pending::load(buffer, &buffer.head)?;
    let row = buffer.scan(&bound.start, bound.end.as_deref()).next().transpose()?;
    let lowest = row.map(|(key, _)| key.slice(bound.start.len()..)).unwrap_or_default();
    if !admits_deletion(buffer, &pending, &lowest)? || !buffer.release_budget.take(0) {
        return Ok(false);
    }
    // Earlier deletions may have left it no key, and it then takes no revision.
    let mut hidden = pending.through(buffer.head.kv_revision());
    let mut first = None;
    for row in buffer.scan(&bound.start, bound.end.as_deref()) {
        let key = row?.0.slice(bound.start.len()..);
        let current = keyspace::current(buffer, Keyspace::User, &key)?;
        if current.is_some_and(|current| !hidden.hides(&key, current.origin())) {
            first = Some(key);
            break;
        }
    }
    let last = buffer.scan_back(&bound.start, bound.end.as_deref()).next().transpose()?;
    if let Some((start, (last, _))) = first.zip(last) {
        let end = KeyRange::single(&last[bound.start.len()..]).end;
        buffer.end_revision(Keyspace::User);
        buffer.delete_logically(&KeyRange { start, end }, session, 1);
        buffer.end_revision(Keyspace::User);
    }
    Ok(true)
}

impl View {
    /// Sessions that have ended and still have something bound to them.
    pub fn ended_sessions(&self) -> Result<Vec<SessionId>, StoreError> {
        let mut ended = Vec::new();
        for table in [Table::Bound, Table::SessionDetail, Table::Sequence, Table::LowWater] {
            let range = Key::of(table).prefix();
            for row in self.reader().scan(&range.start, range.end.as_deref()) {
                let session = SessionId::new(Fields::of_key(&row?.0).u64()?);
                if ended.last() != Some(&session) && self.session(session)?.is_none() {
                    ended.push(session);
                }
            }
        }
        Ok(ended)
    }
}

#[cfg(test)]
mod tests;
