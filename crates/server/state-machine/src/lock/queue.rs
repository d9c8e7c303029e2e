//! The rows of a lock's queue.
//!
//! A queue position can be found by lock and number, by the waiting call, by the request id, and by
//! the session. Every function here keeps these indexes consistent. Removing the first waiter takes
//! the same time for a queue of any length, because the queue's row stores where it starts. Nothing
//! here grants locks, completes calls or closes sessions.

use super::mode::{Mode, Sharing};
use crate::core::{
    Fields, Key, Table, TimerKind, WriteBuffer,
    request_id::{RequestId, Requester},
    rows::write_buffer,
};
use quorate_proto::command::v1::Origin;
use quorate_store::StoreError;
use quorate_types::{Duration, KeyRange, LogTime, SessionId};

/// The maximum number of waiters for one lock.
pub(super) const WAITERS_MAX: u64 = 10_000;

/// The call that receives the outcome, and its request.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Caller {
    /// The call that waits for the outcome; a retry replaces it. Absent after a cancel.
    #[prost(message, optional, tag = "1")]
    pub(crate) attachment: Option<Origin>,
    /// The request's id; empty if it has none.
    #[prost(string, tag = "2")]
    pub(crate) request_id: String,
    /// The request's fingerprint, which distinguishes a retry from a reuse of the id; 0 without an
    /// id.
    #[prost(uint64, tag = "3")]
    pub(crate) fingerprint: u64,
    /// The user and the namespace to which the request id belongs.
    #[prost(message, required, tag = "4")]
    pub(crate) requester: Requester,
    /// Whether the request outlasts its calls, so that a cancel does not end it.
    #[prost(bool, tag = "5")]
    pub(crate) keeps_place: bool,
}

/// A position in a queue.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Waiter {
    /// The session that will hold the lock.
    #[prost(uint64, tag = "1")]
    pub(crate) session_id: u64,
    /// Whether the session was opened only for this position and ends with it.
    #[prost(bool, tag = "2")]
    pub(crate) own_session: bool,
    /// The TTL that the waiter's own session gets at the grant, in milliseconds.
    #[prost(uint64, tag = "3")]
    pub(crate) ttl_ms: u64,
    /// The waiter's label.
    #[prost(string, tag = "4")]
    pub(crate) owner: String,
    /// The call that receives the grant.
    #[prost(message, required, tag = "5")]
    pub(crate) caller: Caller,
    /// When the waiter was queued, in milliseconds of log time.
    #[prost(uint64, tag = "6")]
    pub(crate) enqueue_time_ms: u64,
    /// When the wait ends, in milliseconds of log time; 0 is never.
    #[prost(uint64, tag = "7")]
    pub(crate) deadline_ms: u64,
    /// The [`Mode`] that the waiter asks for.
    #[prost(uint32, tag = "8")]
    pub(crate) mode: u32,
    /// The lock delay of the waiter's grant, in milliseconds.
    #[prost(uint64, tag = "9")]
    pub(crate) delay_ms: u64,
    /// What the waiter publishes as a holder.
    #[prost(string, tag = "10")]
    pub(crate) value: String,
}

impl Waiter {
    pub(super) const fn mode(&self) -> Mode {
        Mode::decode(self.mode)
    }

    pub(super) fn session(&self) -> SessionId {
        SessionId::new(self.session_id)
    }

    pub(super) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    fn deadline(&self) -> Option<LogTime> {
        (self.deadline_ms > 0).then(|| LogTime::from_millis(self.deadline_ms))
    }
}

/// The queue as a whole; absent if it is empty.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Queue {
    /// The number of waiters.
    #[prost(uint64, tag = "1")]
    pub(crate) count: u64,
    /// All positions have this number or a higher one, so that deleted ones are not scanned.
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
}

/// Identifies a queue position: the lock, and a number, which is the index of the entry that
/// created the position.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct QueueSlot {
    /// The lock's name.
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// The number of the position.
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
}

impl QueueSlot {
    /// The key of the timer for the end of the wait.
    fn timer_key(&self) -> Vec<u8> {
        [&self.number.to_be_bytes()[..], self.name.as_bytes()].concat()
    }

    /// The position in the key of a timer.
    pub(super) fn of_timer(key: &[u8]) -> Result<Self, StoreError> {
        let mut fields = Fields::of_value(key);
        Ok(Self { number: fields.u64()?, name: write_buffer::text(fields.rest())? })
    }
}

/// The row of a queue.
pub(super) fn queue_key(name: &str) -> Key {
    Key::of(Table::LockDetail).raw(name.as_bytes())
}

/// The rows of a queue's waiters.
pub(super) fn waiters_key(name: &str) -> Key {
    Key::of(Table::Waiter).name(name.as_bytes())
}

/// The rows of the positions in which a session waits.
pub(super) fn session_waits(session: SessionId) -> Key {
    Key::of(Table::SessionDetail).u64(session.value())
}

fn session_wait(session: SessionId, name: &str) -> Key {
    session_waits(session).raw(name.as_bytes())
}

pub(super) fn waiter_key(slot: &QueueSlot) -> Key {
    waiters_key(&slot.name).u64(slot.number)
}

/// The key of a request's index row; `None` without an id. The key omits the id's low-water mark,
/// because a retry may have raised it.
pub(super) fn request_key(caller: &Caller) -> Option<Key> {
    let key = Key::of(Table::WaiterRequest);
    match RequestId::parse(&caller.request_id).ok()? {
        RequestId::Uuid(uuid) => Some(key.u8(0).u64(caller.requester.user).raw(uuid.as_bytes())),
        RequestId::Sequence { session, sequence, .. } => {
            Some(key.u8(1).u64(session.value()).u64(sequence))
        }
    }
}

/// Whether two ids belong to the same request; empty ids never do.
pub(super) fn is_same_request(one: &Caller, other: &Caller) -> bool {
    request_key(one).is_some_and(|key| Some(key.bytes()) == request_key(other).map(Key::bytes))
}

/// The rows of the positions in which calls of a node's process wait.
pub(super) fn calls_key(node_id: u64, boot: u64) -> Key {
    Key::of(Table::WaiterOrigin).u64(node_id).u64(boot)
}

fn call_key(call: &Origin) -> Key {
    calls_key(call.node_id, call.boot).u64(call.sequence)
}

/// The call's number in its key.
pub(super) fn call_sequence(key: &[u8]) -> Result<u64, StoreError> {
    let mut fields = Fields::of_key(key);
    let _node_id = fields.u64()?;
    let _boot = fields.u64()?;
    fields.u64()
}

pub(super) fn count(buffer: &WriteBuffer<'_>, name: &str) -> Result<u64, StoreError> {
    Ok(buffer.load::<Queue>(&queue_key(name))?.map_or(0, |queue| queue.count))
}

pub(super) fn load(
    buffer: &WriteBuffer<'_>,
    slot: &QueueSlot,
) -> Result<Option<Waiter>, StoreError> {
    buffer.load(&waiter_key(slot))
}

/// The queue position of a call.
pub(super) fn find_by_call(
    buffer: &WriteBuffer<'_>,
    call: &Origin,
) -> Result<Option<QueueSlot>, StoreError> {
    if call.sequence == 0 { Ok(None) } else { buffer.load(&call_key(call)) }
}

/// The queue position of a request with an id.
pub(super) fn find_by_request(
    buffer: &WriteBuffer<'_>,
    caller: &Caller,
) -> Result<Option<QueueSlot>, StoreError> {
    request_key(caller).map_or(Ok(None), |key| buffer.load(&key))
}

/// Whether a session waits for a lock.
pub(super) fn waits(
    buffer: &WriteBuffer<'_>,
    session: SessionId,
    name: &str,
) -> Result<bool, StoreError> {
    Ok(buffer.get(&session_wait(session, name))?.is_some())
}

/// Adds a waiter at the end of the queue.
pub(super) fn push(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    waiter: &Waiter,
) -> Result<(), StoreError> {
    let slot = QueueSlot { name: name.to_owned(), number: buffer.index.value() };
    let mut queue =
        buffer.load::<Queue>(&queue_key(name))?.unwrap_or(Queue { count: 0, first: slot.number });
    queue.count += 1;
    buffer.save(queue_key(name), &queue);
    buffer.save(session_wait(waiter.session(), name), &slot);
    if let Some(key) = request_key(&waiter.caller) {
        buffer.save(key, &slot);
    }
    save(buffer, &slot, waiter);
    Sharing::count(buffer, name, waiter.mode(), |sharing| sharing.waiters += 1)
}

/// Replaces the call and the deadline of a queue position.
pub(super) fn attach(
    buffer: &mut WriteBuffer<'_>,
    slot: &QueueSlot,
    waiter: &mut Waiter,
    call: Origin,
    deadline_ms: u64,
) {
    if let Some(deadline) = waiter.deadline() {
        buffer.clear_timer(deadline, TimerKind::LockWait, &slot.timer_key());
    }
    waiter.deadline_ms = deadline_ms;
    if let Some(old) = &waiter.caller.attachment {
        buffer.delete(call_key(old));
    }
    waiter.caller.attachment = Some(call);
    save(buffer, slot, waiter);
}

/// Forgets the call of a queue position, which stays.
pub(super) fn detach(buffer: &mut WriteBuffer<'_>, slot: &QueueSlot, mut waiter: Waiter) {
    if let Some(call) = waiter.caller.attachment.take() {
        buffer.delete(call_key(&call));
    }
    save(buffer, slot, &waiter);
}

fn save(buffer: &mut WriteBuffer<'_>, slot: &QueueSlot, waiter: &Waiter) {
    if let Some(deadline) = waiter.deadline() {
        buffer.set_timer(deadline, TimerKind::LockWait, &slot.timer_key());
    }
    if let Some(call) = waiter.caller.attachment.as_ref().filter(|call| call.sequence != 0) {
        buffer.save(call_key(call), slot);
    }
    buffer.save(waiter_key(slot), waiter);
}

/// Removes a waiter from any position of the queue.
pub(super) fn remove(
    buffer: &mut WriteBuffer<'_>,
    slot: &QueueSlot,
    waiter: &Waiter,
) -> Result<(), StoreError> {
    let key = queue_key(&slot.name);
    let mut queue: Queue = buffer.load(&key)?.expect("a queue with a waiter has a row");
    assert!(queue.count > 0, "a queue with a waiter is counted");
    queue.count -= 1;
    if queue.count == 0 {
        buffer.delete(key);
    } else {
        if queue.first == slot.number {
            queue.first += 1;
        }
        buffer.save(key, &queue);
    }
    buffer.delete(waiter_key(slot));
    buffer.delete(session_wait(waiter.session(), &slot.name));
    if let Some(key) = request_key(&waiter.caller) {
        buffer.delete(key);
    }
    if let Some(call) = &waiter.caller.attachment {
        buffer.delete(call_key(call));
    }
    if let Some(deadline) = waiter.deadline() {
        buffer.clear_timer(deadline, TimerKind::LockWait, &slot.timer_key());
    }
    Sharing::count(buffer, &slot.name, waiter.mode(), |sharing| sharing.waiters -= 1)
}

/// The first waiter of the queue.
pub(super) fn first(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
) -> Result<Option<(QueueSlot, Waiter)>, StoreError> {
    let key = queue_key(name);
    let Some(queue) = buffer.load::<Queue>(&key)? else { return Ok(None) };
    let KeyRange { end, .. } = waiters_key(name).prefix();
    let start = waiters_key(name).u64(queue.first);
    let first = buffer.scan(&start, end.as_deref()).next();
    let (row, value) = first.expect("a queue that has a row is not empty")?;
    let slot = QueueSlot { name: name.to_owned(), number: number(&row)? };
    // There is no position before this one, so the next search starts here.
    buffer.save(key, &Queue { first: slot.number, ..queue });
    Ok(Some((slot, write_buffer::decode(value)?)))
}

/// The number in a waiter's key.
fn number(key: &[u8]) -> Result<u64, StoreError> {
    let mut fields = Fields::of_key(key);
    fields.name()?;
    fields.u64()
}
