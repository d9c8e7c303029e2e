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
//! The rows of UUIDs are in the order in which they will be forgotten. [`Requests`] keeps the
//! position of each in memory, so that a new request needs no search in the store. Each user has ids
//! of its own, and each namespace an order of its own (`windows.rs`).

pub(crate) mod quota;
pub(crate) mod windows;

use bytes::Bytes;
use prost::Message as _;
use uuid::{Uuid, Variant};

use self::windows::Window;
use crate::{
    core::{
        Command, Error, Fields, Key, Table, WriteBuffer, decode,
        request_id::{RequestId, RequestKey, Requester, Requests, reused},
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
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime, plant};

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

/// How many positions an entry checks to forget the oldest requests.
const FORGET_STEPS: usize = 4;

/// After this many requests, the next window expires its old requests, because it may have no
/// writers of its own.
const AGING_INTERVAL: u64 = 16;

/// How many of a window's newest requests a view searches for a UUID.
const SEARCHED_MAX: u64 = 10_000;

/// A hash of a command without its origin and request id.
pub(crate) type Fingerprint = u64;

/// The fingerprint of a command, equal for its retries; 0 without a request id.
pub(crate) fn fingerprint(command: &dyn Command) -> Fingerprint {
    if command.policy().request_id().is_empty() { 0 } else { command.fingerprint() }
}

/// A remembered request.
#[derive(Clone, PartialEq, prost::Message)]
struct RequestRow {
    #[prost(fixed64, tag = "1")]
    fingerprint: u64,
    #[prost(message, optional, tag = "3")]
    outcome: Option<Outcome>,
    /// When the request was remembered; only for a UUID.
    #[prost(uint64, tag = "4")]
    time_ms: u64,
    /// The 16 bytes of the UUID; absent for a sequence number.
    #[prost(bytes = "bytes", tag = "5")]
    uuid: Bytes,
    /// The user of the UUID.
    #[prost(uint64, tag = "6")]
    user: u64,
}

/// The fields of a [`RequestRow`] that identify it, so that a search decodes no outcome.
#[derive(Clone, PartialEq, prost::Message)]
struct RequestOwner {
    #[prost(bytes = "bytes", tag = "5")]
    uuid: Bytes,
    #[prost(uint64, tag = "6")]
    user: u64,
}

impl RequestRow {
    fn uuid(&self) -> Result<Uuid, StoreError> {
        let bytes = self.uuid.as_ref().try_into();
        let malformed = |_| StoreError::Corrupt("a remembered request has no UUID".to_owned());
        Ok(Uuid::from_bytes(bytes.map_err(malformed)?))
    }

    /// The row's share of `Counters::request_bytes`.
    fn bytes(&self) -> u64 {
        self.outcome.as_ref().map_or(0, prost::Message::encoded_len) as u64
    }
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
    request_id: &str,
) -> Result<Option<Refusal>, StoreError> {
    let Ok(RequestId::Uuid(uuid)) = RequestId::parse(request_id) else { return Ok(None) };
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
    let refused = refusal(Reason::RequestForgotten, message).with("request_id", request_id);
    Ok(Some(refused.with("cluster_time_ms", buffer.time_of_day().as_millis().max(forgotten_ms))))
}

/// Reads the numbers of the remembered UUIDs from a store.
pub(crate) fn load(reader: &dyn Reader) -> Result<Requests, StoreError> {
    let range = Key::of(Table::Request).prefix();
    let mut requests = Requests::default();
    for row in reader.scan(&range.start, range.end.as_deref()) {
        let (key, row) = row?;
        let row: RequestRow = decode(row)?;
        requests.set(RequestKey::new(row.uuid()?, row.user), Some(Fields::of_key(&key).u64()?));
    }
    Ok(requests)
}

/// What is known of a request: the outcome to repeat, or `None` if it is not remembered.
pub(crate) fn lookup(
    buffer: &WriteBuffer<'_>,
    request_id: &str,
    fingerprint: Fingerprint,
) -> Result<Option<Outcome>, Error> {
    let id = RequestId::parse(request_id)?;
    if let RequestId::Sequence { session, sequence, .. } = id {
        if session::load_own(buffer, session)?.is_none() {
            let message = format!(
                "session {session} expired or never existed: read the state to see whether an \
                 earlier attempt took effect, then retry with another session"
            );
            return Err(refusal(Reason::SessionExpired, message)
                .with("session_id", session)
                .into());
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
    }
    let Some(key) = row_key(buffer, id) else { return Ok(None) };
    let Some(row) = buffer.load::<RequestRow>(&key)? else { return Ok(None) };
    if row.fingerprint != fingerprint {
        return Err(reused(request_id).into());
    }
    Ok(row.outcome)
}

/// Like [`lookup`], for the buffer of a view, which lacks the numbers of UUIDs.
pub(crate) fn search(
    buffer: &mut WriteBuffer<'_>,
    request_id: &str,
    fingerprint: Fingerprint,
) -> Result<Option<Outcome>, Error> {
    if let RequestId::Uuid(uuid) = RequestId::parse(request_id)? {
        let Requester { user, window } = buffer.requester();
        let window = Window::load(buffer, window)?;
        let first = window.first.max(window.next.saturating_sub(SEARCHED_MAX));
        let [start, end] = [window.number(first), window.end()].map(number_key);
        let mut number = None;
        for row in buffer.scan(&start, Some(&end[..])) {
            let (key, row) = row?;
            let owner: RequestOwner = decode(row)?;
            if owner.user == user && owner.uuid[..] == uuid.as_bytes()[..] {
                number = Some(Fields::of_key(&key).u64()?);
                break;
            }
        }
        buffer.requests.set(RequestKey::new(uuid, user), number);
    }
    lookup(buffer, request_id, fingerprint)
}

/// Remembers the outcome of a request, including that of a parked acquire when it is granted. An
/// empty or malformed id is ignored.
pub(crate) fn remember(
    buffer: &mut WriteBuffer<'_>,
    (requester, request_id): (Requester, &str),
    fingerprint: Fingerprint,
    outcome: &Outcome,
) -> Result<(), StoreError> {
    let Ok(id) = RequestId::parse(request_id) else { return Ok(()) };
    forget(buffer, requester.user, request_id)?;
    let mut window = Window::load(buffer, requester.window)?;
    let outcome = Some(retry_outcome(buffer, &window, id, outcome)?);
    let mut row = RequestRow { fingerprint, outcome, ..RequestRow::default() };
    match id {
        RequestId::Uuid(uuid) => {
            row.time_ms = buffer.now.as_millis();
            row.uuid = Bytes::copy_from_slice(uuid.as_bytes());
            row.user = requester.user;
            let number = window.number(window.next);
            window.next += 1;
            window.count(buffer, 1, row.bytes());
            buffer.save(number_key(number), &row);
            buffer.set_request(RequestKey::new(uuid, row.user), Some(number));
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
    let Ok(RequestId::Uuid(uuid)) = RequestId::parse(request_id) else { return Ok(()) };
    let requester = buffer.requester();
    if buffer.requests.number(uuid, requester.user).is_some() {
        return Ok(());
    }
    remember(buffer, (requester, request_id), 0, outcome)
}

/// The outcome to record for retries: the original, or a note that it was too large to keep.
fn retry_outcome(
    buffer: &WriteBuffer<'_>,
    window: &Window,
    id: RequestId,
    outcome: &Outcome,
) -> Result<Outcome, StoreError> {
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
        return Ok(outcome.clone());
    }
    let revision = buffer.head.kv_revision();
    let message = format!(
        "this request was carried out before, at revision {revision}, and its result of {bytes} \
         bytes was too large to keep: read the state"
    );
    Ok(refusal(Reason::ResultNotKept, message).with("revision", revision).into())
}

/// Forgets a request whose effect was undone, such as a grant that no client received.
pub(crate) fn forget(
    buffer: &mut WriteBuffer<'_>,
    user: u64,
    request_id: &str,
) -> Result<(), StoreError> {
    match RequestId::parse(request_id) {
        Err(_) => Ok(()),
        Ok(RequestId::Sequence { session, sequence, .. }) => {
            buffer.delete(sequence_key(session, sequence));
            Ok(())
        }
        Ok(RequestId::Uuid(uuid)) => {
            let Some(number) = buffer.requests.number(uuid, user) else { return Ok(()) };
            let mut window = Window::of(buffer, number)?;
            forget_number(buffer, &mut window, number)?;
            window.save(buffer);
            Ok(())
        }
    }
}

/// Drops the outcome in a row of [`Table::Request`] or [`Table::Sequence`] if it is `unwanted`. A
/// retry then learns only that the request was executed. Returns the key at which a pass continues
/// that looks for outcomes up to the time `until`.
pub(crate) fn drop_outcome(
    buffer: &mut WriteBuffer<'_>,
    (key, row): (Bytes, Bytes),
    until: LogTime,
    unwanted: &dyn Fn(&Outcome) -> bool,
) -> Result<Bytes, StoreError> {
    let mut row = decode::<RequestRow>(row)?;
    let number = Fields::of_key(&key).u64()?;
    if row.time_ms > until.as_millis() {
        // The rest of the window is newer too, and may grow as fast as the pass advances.
        return Ok(number_key(Window::of(buffer, number)?.end()).bytes());
    }
    if row.outcome.as_ref().is_some_and(unwanted) {
        let before = row.bytes();
        let revision = buffer.head.kv_revision();
        let message = "this request was carried out before, and its result was erased since";
        row.outcome =
            Some(refusal(Reason::ResultNotKept, message).with("revision", revision).into());
        if !row.uuid.is_empty() {
            let mut window = Window::of(buffer, number)?;
            window.count(buffer, -1, before);
            window.count(buffer, 1, row.bytes());
            window.save(buffer);
        }
        buffer.save(&key, &row);
    }
    Ok([&key[..], &[0]].concat().into())
}

/// Forgets the oldest UUIDs of a window that are too old or too many, and stores the window.
fn forget_oldest(
    buffer: &mut WriteBuffer<'_>,
    mut window: Window,
    steps: usize,
) -> Result<(), StoreError> {
    for _ in 0..steps {
        if window.count == 0 {
            break;
        }
        let number = window.number(window.first);
        if let Some(time) = remembered_at(buffer, window.id, number)? {
            let is_old =
                buffer.now.since(time) > REQUEST_WINDOW && !buffer.counters.holds.retention;
            if !is_old && !window.is_over_share(buffer) {
                break;
            }
            if let Some(uuid) = forget_number(buffer, &mut window, number)?
                && let Some(generated) = generated_at(uuid)
                && generated <= time.before(buffer.head.time_offset).after(CLOCK_AHEAD_MAX)
            {
                let forgotten = if is_old {
                    &mut buffer.counters.forgotten_ms
                } else {
                    &mut window.forgotten_ms
                };
                *forgotten = generated.as_millis().max(*forgotten);
            }
        }
        window.first += 1;
    }
    window.save(buffer);
    Ok(())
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
    forget_oldest(buffer, window, FORGET_STEPS * AGING_INTERVAL as usize)
}

/// When a request was remembered; `None` if it was forgotten since.
fn remembered_at(
    buffer: &mut WriteBuffer<'_>,
    window: u32,
    number: u64,
) -> Result<Option<LogTime>, StoreError> {
    if let Some(&(known, time)) = buffer.requests.oldest.get(&window)
        && known == number
    {
        return Ok(Some(time));
    }
    let row = buffer.load::<RequestRow>(&number_key(number))?;
    let time = row.map(|row| LogTime::from_millis(row.time_ms));
    buffer.requests.oldest.extend(time.map(|time| (window, (number, time))));
    Ok(time)
}

/// Forgets the request with this number; returns its UUID.
fn forget_number(
    buffer: &mut WriteBuffer<'_>,
    window: &mut Window,
    number: u64,
) -> Result<Option<Uuid>, StoreError> {
    let key = number_key(number);
    let Some(row) = buffer.load::<RequestRow>(&key)? else { return Ok(None) };
    let uuid = row.uuid()?;
    window.count(buffer, -1, row.bytes());
    buffer.delete(key);
    buffer.set_request(RequestKey::new(uuid, row.user), None);
    buffer.requests.oldest.remove(&window.id);
    Ok(Some(uuid))
}

/// The row of a request; `None` for a UUID that is not remembered.
fn row_key(buffer: &WriteBuffer<'_>, id: RequestId) -> Option<Key> {
    match id {
        RequestId::Uuid(uuid) => {
            buffer.requests.number(uuid, buffer.requester().user).map(number_key)
        }
        RequestId::Sequence { session, sequence, .. } => Some(sequence_key(session, sequence)),
    }
}

fn number_key(number: u64) -> Key {
    Key::of(Table::Request).u64(number)
}

/// Compares the counters of remembered requests with their rows.
pub(crate) fn recount(
    recount: &crate::core::rows::recount::Recount<'_>,
    counters: &crate::core::rows::head::Counters,
) -> Result<(), StoreError> {
    let bytes_of = |rows: Vec<(Bytes, Bytes)>| -> Result<u64, StoreError> {
        rows.into_iter().map(|(_, row)| Ok(decode::<RequestRow>(row)?.bytes())).sum()
    };
    let all = recount.rows(Key::of(Table::Request))?;
    recount.equal("the bytes of outcomes", counters.request_bytes, bytes_of(all)?)?;
    let mut requests = 0;
    let mut windows = 0;
    for (_, row) in recount.rows(Key::of(Table::RequestWindow))? {
        let window: Window = decode(row)?;
        let rows =
            recount.reader.scan(&number_key(window.number(0)), Some(&number_key(window.end())));
        let rows: Vec<_> = rows.collect::<Result<_, _>>()?;
        recount.equal("a window's requests", window.count, rows.len() as u64)?;
        recount.equal("a window's bytes", window.bytes, bytes_of(rows)?)?;
        requests += window.count;
        windows += u64::from(window.count > 0);
    }
    recount.equal("the requests of namespaces", counters.namespace_requests, requests)?;
    recount.equal("windows", counters.request_windows, windows)
}

#[cfg(test)]
mod late_retry_tests;
#[cfg(test)]
mod tests;
