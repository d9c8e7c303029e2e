//! Request ids: a request that was executed gets its recorded outcome, and is not executed again.
//!
//! A UUID is remembered for a window of log time and up to a number of requests; a session's
//! sequence number until the client no longer needs it or the session ends. Refusals are not
//! remembered: a rejected command changed nothing, and its retry is decided again. The size of an
//! outcome never decides whether a request is remembered; if it is too large to keep, only its
//! revision is kept.
//!
//! A UUIDv7 contains the time at which it was generated, which shows whether it may have been
//! forgotten. A retry that arrives too late is rejected instead of executed again. Other UUIDs have
//! no time, and run again once they are forgotten.
//!
//! Requests with a UUID are stored and forgotten in blocks (`blocks.rs`). Each user has ids of its
//! own, and each namespace an order of its own (`windows.rs`).

pub(crate) mod blocks;
pub(crate) mod quota;
pub(crate) mod windows;

use bytes::Bytes;
use prost::Message as _;
use uuid::{Uuid, Variant};

use self::{
    blocks::{Block, RequestRow},
    windows::Window,
};
use crate::{
    core::{
        Command, Error, Fields, Table, WriteBuffer, decode,
        request_id::{RequestId, RequestKey, Requester, reused},
    },
    session::{
        self,
        sequences::{low_water, raise_low_water, sequence_key},
    },
};
use quorate_proto::{
    command::v1::{Outcome, Reason, Refusal},
    refusal,
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime, SessionId, plant};

/// The shortest time for which a UUID is remembered, in log time, unless too many others arrive.
pub(crate) const REQUEST_WINDOW: Duration = Duration::from_secs(600);

/// An outcome of up to this many bytes is kept, unless its namespace has no space (`quota.rs`).
const OUTCOME_BYTES_SMALL: u64 = 1 << 10;

/// The largest outcome that is kept, in bytes.
const OUTCOME_BYTES_MAX: u64 = 64 << 10;

/// Larger outcomes of UUIDs are kept while all outcomes together have at most this many bytes.
const REMEMBERED_BYTES_MAX: u64 = 256 << 20;

/// How far a client's clock may be ahead of log time for its UUIDv7 to count towards what may have
/// been forgotten. A clock further ahead would cause the new requests of all others to be rejected.
const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(5);

/// An entry stops forgetting blocks once it has forgotten so many requests.
const FORGET_STEPS: u64 = 4;

/// After this many requests, the next window expires its old requests, because it may have no
/// writers of its own.
const AGING_INTERVAL: u64 = 16;

/// A hash of a command without its origin and request id.
pub(crate) type Fingerprint = u64;

/// The fingerprint of a command, equal for its retries; 0 without a request id.
pub(crate) fn fingerprint(command: &dyn Command) -> Fingerprint {
    if command.policy().request_id().is_empty() { 0 } else { command.fingerprint() }
}

/// The time in a UUIDv7; other versions have none.
fn generated_at(uuid: Uuid) -> Option<LogTime> {
    let is_v7 = uuid.get_version_num() == 7 && uuid.get_variant() == Variant::RFC4122;
    let millis = u64::try_from(uuid.as_u128() >> 80).expect("48 bits");
    is_v7.then(|| LogTime::from_millis(millis))
}

/// Rejects a request that is not remembered but may have been executed and forgotten.
pub(crate) fn refuse_forgotten(
    buffer: &WriteBuffer<'_>,
    id: RequestId,
) -> Result<Option<Refusal>, StoreError> {
    let RequestId::Uuid(uuid) = id else { return Ok(None) };
    let Some(generated) = generated_at(uuid) else { return Ok(None) };
    plant!(ForgottenRequestRunsAgain => return Ok(None));
    let Requester { user, window } = buffer.requester();
    let forgotten_ms = Window::load(buffer, window)?.forgotten_ms.max(buffer.counters.forgotten_ms);
    if generated.as_millis() > forgotten_ms || buffer.requests.number(uuid, user).is_some() {
        return Ok(None);
    }
    let behind = buffer.time_of_day().since(generated);
    let message = format!(
        "request {uuid} was generated {behind:?} ago by the cluster's clock, and the cluster no \
         longer remembers requests of that time: read the state to see whether an earlier attempt \
         took effect. If there was none, the client's clock is behind: correct it, or use a random \
         UUID"
    );
    let refused = refusal(Reason::RequestForgotten, message).with("request_id", id);
    Ok(Some(refused.with("cluster_time_ms", buffer.time_of_day().as_millis().max(forgotten_ms))))
}

/// What is known of a request: the outcome to repeat, or `None` if it is not remembered.
pub(crate) fn lookup(
    buffer: &WriteBuffer<'_>,
    id: RequestId,
    fingerprint: Fingerprint,
) -> Result<Option<Outcome>, Error> {
    let row = match id {
        RequestId::Uuid(uuid) => blocks::find(buffer, uuid, buffer.requester().user)?,
        RequestId::Sequence { session, sequence, .. } => {
            check_sequence(buffer, session, sequence)?;
            buffer.load::<RequestRow>(&sequence_key(session, sequence))?
        }
    };
    let Some(row) = row else { return Ok(None) };
    if row.fingerprint != fingerprint {
        return Err(reused(id).into());
    }
    Ok(Some(decode(row.outcome)?))
}

/// Refuses a sequence number whose outcome may be gone.
fn check_sequence(
    buffer: &WriteBuffer<'_>,
    session: SessionId,
    sequence: u64,
) -> Result<(), Error> {
    if session::load_own(buffer, session)?.is_none() {
        let message = format!(
            "session {session} expired or never existed: read the state to see whether an \
             earlier attempt took effect, then retry with another session"
        );
        return Err(refusal(Reason::SessionExpired, message).with("session_id", session).into());
    }
    let low_water = low_water(buffer, session)?;
    if sequence < low_water {
        let message = format!(
            "sequence {sequence} of session {session} is below its low-water mark {low_water}"
        );
        return Err(refusal(Reason::SequenceForgotten, message)
            .with("low_water_mark", low_water)
            .into());
    }
    Ok(())
}

/// Like [`lookup`], for the buffer of a view, which lacks the numbers of UUIDs.
pub(crate) fn search(
    buffer: &mut WriteBuffer<'_>,
    id: RequestId,
    fingerprint: Fingerprint,
) -> Result<Option<Outcome>, Error> {
    if let RequestId::Uuid(uuid) = id {
        let requester = buffer.requester();
        let number = blocks::search(buffer, uuid, requester)?;
        buffer.requests.set(RequestKey::new(uuid, requester.user), number);
    }
    lookup(buffer, id, fingerprint)
}

/// Remembers the outcome of a request, including that of a parked acquire when it is granted.
pub(crate) fn remember(
    buffer: &mut WriteBuffer<'_>,
    requester: Requester,
    id: RequestId,
    fingerprint: Fingerprint,
    outcome: &Outcome,
) -> Result<(), StoreError> {
    forget_id(buffer, requester.user, id)?;
    let mut window = Window::load(buffer, requester.window)?;
    let outcome = retry_outcome(buffer, &window, id, outcome)?;
    let mut row = RequestRow { fingerprint, outcome, ..RequestRow::default() };
    match id {
        RequestId::Uuid(uuid) => {
            row.time_ms = buffer.now.as_millis();
            row.uuid = Bytes::copy_from_slice(uuid.as_bytes());
            row.user = requester.user;
            blocks::append(buffer, &mut window, &row)?;
            forget_oldest(buffer, window, FORGET_STEPS)?;
            expire_next_window(buffer)
        }
        RequestId::Sequence { session, sequence, low_water } => {
            // If the session has ended, or the number is below the mark, no retry will come.
            if !session::exists(buffer, session)? || sequence < self::low_water(buffer, session)? {
                return Ok(());
            }
            buffer.save(sequence_key(session, sequence), &row);
            raise_low_water(buffer, session, low_water)
        }
    }
}

/// Uses up a UUID of the caller, unless it is remembered already. A request that arrives with it later is
/// refused, like any that reuses an id.
pub(crate) fn spend(
    buffer: &mut WriteBuffer<'_>,
    request_id: &str,
    outcome: &Outcome,
) -> Result<(), StoreError> {
    let Ok(id @ RequestId::Uuid(uuid)) = RequestId::parse(request_id) else { return Ok(()) };
    let requester = buffer.requester();
    if buffer.requests.number(uuid, requester.user).is_some() {
        return Ok(());
    }
    remember(buffer, requester, id, 0, outcome)
}

/// The encoded outcome to record for retries: the original, or a note that it was too large to keep.
fn retry_outcome(
    buffer: &WriteBuffer<'_>,
    window: &Window,
    id: RequestId,
    outcome: &Outcome,
) -> Result<Bytes, StoreError> {
    let bytes = outcome.encoded_len() as u64;
    let left = match id {
        // A namespace may use at most as many bytes as it leaves free.
        RequestId::Uuid(_) => {
            REMEMBERED_BYTES_MAX.saturating_sub(buffer.counters.request_bytes + window.bytes)
        }
        RequestId::Sequence { .. } => OUTCOME_BYTES_MAX,
    };
    let fits = bytes <= OUTCOME_BYTES_SMALL || bytes <= OUTCOME_BYTES_MAX.min(left);
    if fits && quota::keeps(buffer, id, window.bytes, outcome, bytes)? {
        return Ok(outcome.encode_to_vec().into());
    }
    let revision = buffer.head.kv_revision();
    let message = format!(
        "this request was carried out before, at revision {revision}, and its result of {bytes} \
         bytes was too large to keep: read the state"
    );
    Ok(not_kept(buffer, message))
}

/// The encoded outcome that tells a retry only that its request was executed.
fn not_kept(buffer: &WriteBuffer<'_>, message: impl Into<String>) -> Bytes {
    let refusal =
        refusal(Reason::ResultNotKept, message).with("revision", buffer.head.kv_revision());
    Outcome::from(refusal).encode_to_vec().into()
}

/// Forgets a request whose effect was undone, such as a grant that no client received.
pub(crate) fn forget(
    buffer: &mut WriteBuffer<'_>,
    user: u64,
    request_id: &str,
) -> Result<(), StoreError> {
    RequestId::parse(request_id).map_or(Ok(()), |id| forget_id(buffer, user, id))
}

fn forget_id(buffer: &mut WriteBuffer<'_>, user: u64, id: RequestId) -> Result<(), StoreError> {
    match id {
        RequestId::Uuid(uuid) => blocks::remove_request(buffer, uuid, user),
        RequestId::Sequence { session, sequence, .. } => {
            buffer.delete(sequence_key(session, sequence));
            Ok(())
        }
    }
}

/// Drops the `unwanted` outcomes in a row of [`Table::Request`] or [`Table::Sequence`]. A retry then
/// learns only that the request was executed. Returns the key at which a pass continues that looks
/// for outcomes up to the time `until`.
pub(crate) fn drop_outcomes(
    buffer: &mut WriteBuffer<'_>,
    key: &[u8],
    row: Bytes,
    until: LogTime,
    unwanted: &dyn Fn(&Outcome) -> bool,
) -> Result<Bytes, StoreError> {
    const ERASED: &str = "this request was carried out before, and its result was erased since";
    let next_key = [key, &[0]].concat().into();
    if key[0] == Table::Sequence as u8 {
        let mut request = decode::<RequestRow>(row)?;
        if unwanted(&decode(request.outcome.clone())?) {
            request.outcome = not_kept(buffer, ERASED);
            buffer.save(key, &request);
        }
        return Ok(next_key);
    }
    let number = Fields::of_key(key).u64()?;
    let mut window = Window::of(buffer, number)?;
    let mut block = decode::<Block>(row)?;
    let is_newer = |request: &RequestRow| request.time_ms > until.as_millis();
    let mut is_changed = false;
    for request in &mut block.requests {
        if !is_newer(request) && unwanted(&decode(request.outcome.clone())?) {
            window.count(buffer, -1, request.bytes());
            request.outcome = not_kept(buffer, ERASED);
            window.count(buffer, 1, request.bytes());
            is_changed = true;
        }
    }
    if is_changed {
        window.save(buffer);
        block.save(buffer, number);
    }
    if block.requests.last().is_some_and(is_newer) {
        // The rest of the window is newer too, and may grow as fast as the pass advances.
        return Ok(blocks::key(window.end()).bytes());
    }
    Ok(next_key)
}

/// Forgets the oldest blocks of a window in which all requests are too old or too many, and stores
/// the window. It stops after `steps` requests.
fn forget_oldest(
    buffer: &mut WriteBuffer<'_>,
    mut window: Window,
    mut steps: u64,
) -> Result<(), StoreError> {
    while steps > 0 && window.count > 0 {
        let number = window.number(window.first);
        let oldest = blocks::summary(buffer, number)?;
        if let Some(oldest) = oldest {
            let is_old =
                buffer.now.since(oldest.time) > REQUEST_WINDOW && !buffer.counters.holds.retention;
            if !is_old && !window.is_over_share(buffer, oldest.requests) {
                break;
            }
            let block = blocks::remove(buffer, &mut window, number)?;
            let latest = latest_generated(buffer, &block)?;
            let forgotten =
                if is_old { &mut buffer.counters.forgotten_ms } else { &mut window.forgotten_ms };
            *forgotten = latest.as_millis().max(*forgotten);
        }
        steps = steps.saturating_sub(oldest.map_or(1, |oldest| oldest.requests));
        window.first += 1;
    }
    window.save(buffer);
    Ok(())
}

/// The latest time in a block's UUIDs, without those from a clock that was far ahead.
fn latest_generated(buffer: &WriteBuffer<'_>, block: &Block) -> Result<LogTime, StoreError> {
    let mut latest = LogTime::ZERO;
    for request in &block.requests {
        let arrival = LogTime::from_millis(request.time_ms).before(buffer.head.time_offset);
        if let Some(generated) = generated_at(request.uuid()?)
            && generated <= arrival.after(CLOCK_AHEAD_MAX)
        {
            latest = latest.max(generated);
        }
    }
    Ok(latest)
}

fn expire_next_window(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    if buffer.counters.request_windows == 0 {
        return Ok(());
    }
    buffer.counters.request_tick += 1;
    if !buffer.counters.request_tick.is_multiple_of(AGING_INTERVAL) {
        return Ok(());
    }
    let window = Window::after(buffer, buffer.counters.last_expired_window)?;
    buffer.counters.last_expired_window = window.id.into();
    forget_oldest(buffer, window, FORGET_STEPS * AGING_INTERVAL)
}

#[cfg(test)]
mod late_retry_tests;
#[cfg(test)]
mod tests;
