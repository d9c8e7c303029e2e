//! The rows of a consumer group.
//!
//! An event of a group is in one state, and in one list for that state. [`Group::change`] is the
//! only function that changes either.

use bytes::Bytes;

use crate::{
    duration,
    store::{Reader, StoreError},
    stream::load_kept_counting,
    tables::{Key, Table, last_number},
    timers::GROUP,
    write_buffer::{self, WriteBuffer},
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    group::v1::{self as pb, Strategy},
    refusal,
};
use quorate_types::{Duration, LogTime, Position};

/// The most events of a group that are not settled, parked ones included. At this limit it takes no
/// further events in. Tests reach it with few events.
pub(super) const HELD_MAX: u64 = if cfg!(test) { 250 } else { 10_000 };
/// How many parked events a full group looks at to find removed ones.
const PARKED_CHECKED: usize = 256;
/// The most bytes of events that this reads, approximately.
const PARKED_CHECKED_BYTES: usize = 4 << 20;

/// A group as it is stored.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct GroupRow {
    /// Its number; the group's other rows begin with it.
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    /// Its name and effective settings.
    #[prost(message, required, tag = "2")]
    pub(super) settings: pb::Group,
    /// All events up to this version of its stream, or position, were taken in.
    #[prost(uint64, tag = "3")]
    pub(super) through: u64,
    /// How many events are neither settled nor parked.
    #[prost(uint64, tag = "4")]
    pub(super) open_count: u64,
    /// How many events are parked.
    #[prost(uint64, tag = "5")]
    pub(super) parked_count: u64,
    /// The consumer that gets all events, if there may be only one.
    #[prost(string, tag = "6")]
    pub(super) active: String,
    /// Until when no other consumer may take over, in milliseconds of log time.
    #[prost(uint64, tag = "7")]
    pub(super) active_until_ms: u64,
    /// When the group's timer is due, in milliseconds of log time; 0 sets no timer.
    #[prost(uint64, tag = "8")]
    pub(super) due_ms: u64,
}

/// The state of an event that is not settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum State {
    /// An earlier event with the same key is not settled.
    Waiting = 0,
    /// It can be given to a consumer.
    Ready = 1,
    /// A consumer has it.
    InFlight = 2,
    /// It is delivered again after a delay.
    Delayed = 3,
    /// It is kept aside.
    Parked = 4,
}

/// An event of a group that is not settled.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct EntryRow {
    #[prost(enumeration = "State", tag = "1")]
    pub(super) state: i32,
    /// How often it was delivered.
    #[prost(uint32, tag = "2")]
    pub(super) attempt: u32,
    /// Identifies the last delivery. It never repeats, so that a late answer of a consumer is
    /// recognized.
    #[prost(uint64, tag = "5")]
    pub(super) delivery_id: u64,
    /// When the delivery or the delay ends, in milliseconds of log time.
    #[prost(uint64, tag = "3")]
    pub(super) due_ms: u64,
    /// What the event is ordered by.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(super) key: Option<Bytes>,
}

/// The lists of a group.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum List {
    /// `position` -> [`EntryRow`].
    Entries = 1,
    /// `key, position` of waiting events.
    Waiting = 2,
    /// `position` of events that are ready.
    Ready = 3,
    /// `due, position` of deliveries and delays.
    Due = 4,
    /// `position` of parked events.
    Parked = 5,
    /// `key` -> the position of the event that others with this key wait for.
    Busy = 6,
}

/// A group that a command changes.
pub(super) struct Group {
    pub(super) row: GroupRow,
}

pub(super) fn group_key(name: &str) -> Key {
    Key::of(Table::Group).raw(name.as_bytes())
}

pub(super) fn not_found(name: &str) -> Refusal {
    let message = format!("there is no consumer group \"{name}\": create it first");
    refusal(Reason::GroupNotFound, message).with("group", name)
}

impl GroupRow {
    /// The start of a list's keys.
    pub(super) fn list(&self, list: List) -> Key {
        Key::of(Table::GroupDetail).u64(self.id).u8(list as u8)
    }

    pub(super) fn ack_timeout(&self) -> Duration {
        let timeout = self.settings.ack_timeout.as_ref().map(|d| duration::read(d, "ack_timeout"));
        timeout.and_then(Result::ok).expect("effective settings have a timeout")
    }

    /// Whether only one consumer may get events, and `consumer` is not the one.
    pub(super) fn is_taken(&self, consumer: &str, now: LogTime) -> bool {
        self.settings.strategy() == Strategy::SingleConsumer
            && self.active != consumer
            && self.active_until_ms > now.as_millis()
    }

    /// The first positions in a list.
    pub(super) fn first(
        &self,
        reader: &dyn Reader,
        list: List,
        count_max: usize,
    ) -> Result<Vec<u64>, StoreError> {
        let range = self.list(list).prefix();
        let rows = reader.scan(&range.start, range.end.as_deref()).take(count_max);
        rows.map(|row| last_number(&row?.0)).collect()
    }

    /// Some of the parked events that were removed from their streams. They must not fill a group,
    /// because no request lists them.
    pub(super) fn parked_and_removed(&self, reader: &dyn Reader) -> Result<Vec<u64>, StoreError> {
        let (mut removed, mut read_bytes) = (Vec::new(), 0);
        for position in self.first(reader, List::Parked, PARKED_CHECKED)? {
            if load_kept_counting(reader, Position::new(position), &mut read_bytes)?.is_none() {
                removed.push(position);
            }
            if read_bytes > PARKED_CHECKED_BYTES {
                break;
            }
        }
        Ok(removed)
    }

    pub(super) fn entry(
        &self,
        reader: &dyn Reader,
        position: u64,
    ) -> Result<Option<EntryRow>, StoreError> {
        write_buffer::load(reader, &self.list(List::Entries).u64(position))
    }

    fn state_key(&self, position: u64, entry: &EntryRow) -> Key {
        match entry.state() {
            State::Waiting => {
                let key = entry.key.as_ref().expect("only events with a key wait for others");
                self.list(List::Waiting).name(key).u64(position)
            }
            State::Ready => self.list(List::Ready).u64(position),
            State::InFlight | State::Delayed => {
                self.list(List::Due).u64(entry.due_ms).u64(position)
            }
            State::Parked => self.list(List::Parked).u64(position),
        }
    }
}

impl Group {
    pub(super) fn load(buffer: &WriteBuffer<'_>, name: &str) -> Result<Option<Self>, StoreError> {
        Ok(buffer.load(&group_key(name))?.map(|row| Self { row }))
    }

    /// Moves an event to another state; `None` before it was taken in and after it was settled.
    fn change(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        from: Option<&EntryRow>,
        to: Option<&EntryRow>,
    ) {
        if let Some(from) = from {
            buffer.delete(self.row.state_key(position, from));
            *self.count(from) -= 1;
        }
        let entry_key = self.row.list(List::Entries).u64(position);
        if let Some(to) = to {
            buffer.put(self.row.state_key(position, to), Bytes::new());
            buffer.save(entry_key, to);
            *self.count(to) += 1;
        } else {
            buffer.delete(entry_key);
        }
    }

    fn count(&mut self, entry: &EntryRow) -> &mut u64 {
        match entry.state() {
            State::Parked => &mut self.row.parked_count,
            _ => &mut self.row.open_count,
        }
    }

    /// Takes an event in, new or from the parked ones. It waits if there is an earlier one with its
    /// key.
    pub(super) fn admit(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        parked: Option<&EntryRow>,
        key: Option<Bytes>,
    ) -> Result<(), StoreError> {
        let busy = key.as_ref().map(|key| self.row.list(List::Busy).name(key));
        let state = match busy {
            Some(busy) if buffer.get(&busy)?.is_some() => State::Waiting,
            Some(busy) => {
                buffer.put(busy, position.to_be_bytes().to_vec());
                State::Ready
            }
            None => State::Ready,
        };
        let entry = EntryRow { state: state.into(), key, ..EntryRow::default() };
        self.change(buffer, position, parked, Some(&entry));
        Ok(())
    }

    /// Gives an event to a consumer.
    pub(super) fn give(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        from: &EntryRow,
        due: LogTime,
    ) -> EntryRow {
        let to = EntryRow {
            state: State::InFlight.into(),
            attempt: from.attempt + 1,
            delivery_id: buffer.entry_number(),
            due_ms: due.as_millis(),
            key: from.key.clone(),
        };
        self.change(buffer, position, Some(from), Some(&to));
        to
    }

    /// Makes an event ready, or delays it.
    pub(super) fn hold(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        from: &EntryRow,
        state: State,
        due: LogTime,
    ) {
        let to = EntryRow { state: state.into(), due_ms: due.as_millis(), ..from.clone() };
        self.change(buffer, position, Some(from), Some(&to));
    }

    /// Ends the distribution of an event: it is settled, or parked. The next event with its key
    /// follows.
    pub(super) fn release(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        from: &EntryRow,
        park: bool,
    ) -> Result<(), StoreError> {
        let parked = EntryRow { state: State::Parked.into(), due_ms: 0, ..from.clone() };
        self.change(buffer, position, Some(from), park.then_some(&parked));
        let Some(key) = &from.key else { return Ok(()) };
        let busy = self.row.list(List::Busy).name(key);
        let waiting = self.row.list(List::Waiting).name(key);
        let next = buffer.scan_prefix(waiting).next().transpose()?;
        let Some((next, _)) = next else {
            buffer.delete(busy);
            return Ok(());
        };
        let next = last_number(&next)?;
        buffer.put(busy, next.to_be_bytes().to_vec());
        let entry = self.row.entry(buffer, next)?.expect("a waiting event has a row");
        self.hold(buffer, next, &entry, State::Ready, LogTime::ZERO);
        Ok(())
    }

    /// Drops a parked event.
    pub(super) fn forget(&mut self, buffer: &mut WriteBuffer<'_>, position: u64, from: &EntryRow) {
        self.change(buffer, position, Some(from), None);
    }

    /// Stores the group, and sets its timer for the next delivery or delay that ends.
    pub(super) fn save(mut self, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
        let range = self.row.list(List::Due).prefix();
        let first = buffer.scan(&range.start, range.end.as_deref()).next().transpose()?;
        let mut due = first.map(|(key, _)| last_number(&key[..key.len() - 8])).transpose()?;
        if self.row.active_until_ms > buffer.now.as_millis() {
            due = due.into_iter().chain([self.row.active_until_ms]).min();
        }
        let set = self.row.due_ms;
        if let Some(due) = due.filter(|due| set == 0 || *due < set) {
            let name = self.row.settings.name.as_bytes();
            if set > 0 {
                buffer.clear_timer(LogTime::from_millis(set), GROUP, name);
            }
            // What is left over from this entry is handled by another one.
            let due = LogTime::from_millis(due).max(buffer.now.after(Duration::from_millis(1)));
            buffer.set_timer(due, GROUP, name);
            self.row.due_ms = due.as_millis();
        }
        buffer.save(group_key(&self.row.settings.name), &self.row);
        Ok(())
    }
}
