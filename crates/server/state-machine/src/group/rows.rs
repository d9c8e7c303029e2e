//! The rows of a consumer group.
//!
//! An event of a group is in one state, and in one list for that state. [`Group::change`] is the
//! only function that changes either.

use bytes::Bytes;

use crate::core::{
    Key, Table, TimerKind, WriteBuffer, duration,
    rows::{tables::last_number, write_buffer},
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    group::v1::{self as pb, Strategy},
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime, plant};

/// The maximum number of events of a group that are ready, in flight, delayed or parked. At this
/// limit the group admits no further events. Tests reach it with few events.
pub(super) const HELD_MAX: u64 = if cfg!(test) { 250 } else { 10_000 };

/// The same for the events that wait for an earlier one with their key. Up to this backlog, one key
/// does not stop the others.
pub(super) const WAITING_MAX: u64 = if cfg!(test) { 1_000 } else { 200_000 };

/// A group as it is stored.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct GroupRow {
    /// The number of the entry that created or last moved the group; the group's other rows begin
    /// with it.
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    /// The group's name and effective settings.
    #[prost(message, required, tag = "2")]
    pub(super) settings: pb::Group,
    /// All events up to this version of its stream, or position, were admitted.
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
    /// The entry at which `active` took over. Deliveries with smaller ids are those of others.
    #[prost(uint64, tag = "9")]
    pub(super) active_since: u64,
    /// The events up to this version or position are counted; at least `through`.
    #[prost(uint64, tag = "10")]
    pub(super) counted: u64,
    /// How many stored events after `through`, up to `counted`, the group selects.
    #[prost(uint64, tag = "11")]
    pub(super) backlog: u64,
    /// How many of the group's events were removed before they were settled.
    #[prost(uint64, tag = "12")]
    pub(super) missed_count: u64,
    /// How many of the open events were swept while they were in flight.
    #[prost(uint64, tag = "13")]
    pub(super) swept_count: u64,
    /// How many consumers it remembers.
    #[prost(uint64, tag = "14")]
    pub(super) consumer_count: u64,
    /// While its namespace is full: the events after this position are held beyond the quota (`quota.rs`).
    #[prost(uint64, optional, tag = "15")]
    pub(super) overdraft_after: Option<u64>,
    /// How many of the open events wait for an earlier one with their key.
    #[prost(uint64, tag = "16")]
    pub(super) waiting_count: u64,
}

/// The state of an event that is not settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum State {
    /// An earlier event with the same key is not settled.
    Waiting = 0,
    /// The event can be delivered to a consumer.
    Ready = 1,
    /// A consumer has the event.
    InFlight = 2,
    /// The event is delivered again after a delay.
    Delayed = 3,
    /// The event is parked until an operator decides.
    Parked = 4,
}

/// An event of a group that is not settled.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct EntryRow {
    #[prost(enumeration = "State", tag = "1")]
    pub(super) state: i32,
    /// How often the event was delivered.
    #[prost(uint32, tag = "2")]
    pub(super) attempt: u32,
    /// Identifies the last delivery. The id never repeats, so that a consumer's late settlement is
    /// detected.
    #[prost(uint64, tag = "5")]
    pub(super) delivery_id: u64,
    /// When the delivery or the delay ends, in milliseconds of log time.
    #[prost(uint64, tag = "3")]
    pub(super) due_ms: u64,
    /// The ordering key: events that share it are delivered one at a time.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(super) key: Option<Bytes>,
    /// Whether the last delivery was not settled; it may have timed out.
    #[prost(bool, tag = "6")]
    pub(super) unsettled: bool,
    /// Whether the last delivery had other events too.
    #[prost(bool, tag = "7")]
    pub(super) batched: bool,
    /// Whether a delivery has timed out. The event may crash its consumer, so it is delivered alone.
    #[prost(bool, tag = "8")]
    pub(super) timed_out: bool,
    /// Whether the event was swept while in flight. Its consumer can still settle it.
    #[prost(bool, tag = "9")]
    pub(super) swept: bool,
    /// Whether the last delivery was the event's last attempt, by the settings at that time.
    #[prost(bool, tag = "10")]
    pub(super) is_last: bool,
    /// Why the last failed attempt failed.
    #[prost(string, tag = "11")]
    pub(super) reason: String,
    /// When the event was parked, in milliseconds of the time of day.
    #[prost(uint64, tag = "12")]
    pub(super) park_time_ms: u64,
    /// Once the event is swept, a hash of its stream's name, by which an erasure finds it.
    #[prost(fixed64, optional, tag = "13")]
    pub(super) swept_from: Option<u64>,
    /// The consumer of the last delivery.
    #[prost(uint64, tag = "14")]
    pub(super) consumer_id: u64,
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
    /// `name` -> a consumer that has received events (`consumers.rs`).
    Consumers = 7,
    /// `entry of its last delivery` -> the name of that consumer.
    ConsumerOrder = 8,
}

/// What the deliveries of one fetch share.
#[derive(Clone, Copy)]
pub(super) struct Fetch {
    pub(super) due: LogTime,
    pub(super) batched: bool,
    pub(super) consumer_id: u64,
}

/// A group that a command changes.
pub(super) struct Group {
    pub(super) row: GroupRow,
}

/// The settings of a group.
pub(crate) fn settings(
    reader: &dyn Reader,
    name: &str,
) -> Result<Option<quorate_proto::group::v1::Group>, StoreError> {
    Ok(write_buffer::load::<GroupRow>(reader, &group_key(name))?.map(|row| row.settings))
}

/// Sets the number of waiting events in each group from its list.
pub(crate) fn count_waiting(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    for (key, value) in buffer.scan_prefix(group_key("")).collect::<Result<Vec<_>, _>>()? {
        let mut row: GroupRow = write_buffer::decode(value)?;
        row.waiting_count = row.first(buffer, List::Waiting, usize::MAX)?.len() as u64;
        buffer.save(key, &row);
    }
    Ok(())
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

    /// Excludes other consumers until a delivery is due. Earlier deliveries may last longer, if the
    /// timeout was shortened since.
    pub(super) fn extend_active(&mut self, due: LogTime) {
        self.active_until_ms = self.active_until_ms.max(due.as_millis());
    }

    /// How many more events the group may admit. Swept events do not block new ones, up to a limit.
    pub(super) fn space(&self) -> u64 {
        let held = self.open_count - self.waiting_count + self.parked_count;
        let space = HELD_MAX.saturating_sub(held.saturating_sub(self.swept_count.min(HELD_MAX)));
        space.min(WAITING_MAX.saturating_sub(self.waiting_count))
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

    /// Moves an event to another state; `None` before it was admitted and after it was settled.
    pub(super) fn change(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        from: Option<&EntryRow>,
        to: Option<&EntryRow>,
    ) {
        if let Some(from) = from {
            buffer.delete(self.row.state_key(position, from));
            *self.count(from) -= 1;
            self.row.swept_count -= u64::from(from.swept);
            self.row.waiting_count -= u64::from(from.state() == State::Waiting);
        }
        let entry_key = self.row.list(List::Entries).u64(position);
        if let Some(to) = to {
            buffer.put(self.row.state_key(position, to), Bytes::new());
            buffer.save(entry_key, to);
            *self.count(to) += 1;
            self.row.swept_count += u64::from(to.swept);
            self.row.waiting_count += u64::from(to.state() == State::Waiting);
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

    /// Admits a new or parked event. The event waits if there is an earlier one with its key.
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
        let timed_out = parked.is_some_and(|parked| parked.timed_out);
        let reason = parked.map(|parked| parked.reason.clone()).unwrap_or_default();
        let entry = EntryRow { state: state.into(), key, timed_out, reason, ..EntryRow::default() };
        self.change(buffer, position, parked, Some(&entry));
        Ok(())
    }

    /// Delivers an event to a consumer.
    pub(super) fn deliver_entry(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        from: &EntryRow,
        Fetch { due, batched, consumer_id }: Fetch,
    ) -> EntryRow {
        let to = EntryRow {
            consumer_id,
            state: State::InFlight.into(),
            attempt: from.attempt + 1,
            delivery_id: buffer.entry_number(),
            due_ms: due.as_millis(),
            unsettled: true,
            batched,
            is_last: from.attempt + 1 >= self.row.settings.max_attempts,
            ..from.clone()
        };
        self.change(buffer, position, Some(from), Some(&to));
        to
    }

    /// Makes an event ready, delays it, or extends its delivery.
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

    /// Ends the distribution of an event: it is settled, or parked. If others with its key
    /// waited for it, the next one follows.
    pub(super) fn release(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        from: &EntryRow,
        park: bool,
    ) -> Result<(), StoreError> {
        if park && from.swept {
            return self.miss(buffer, position, from);
        }
        let park_time_ms = buffer.time_of_day().as_millis();
        let parked =
            EntryRow { state: State::Parked.into(), due_ms: 0, park_time_ms, ..from.clone() };
        self.change(buffer, position, Some(from), park.then_some(&parked));
        if park && self.row.parked_count == HELD_MAX {
            tracing::warn!(group = ?self.row.settings.name, "consumer group is full of parked events");
        }
        let is_first_of_key = !matches!(from.state(), State::Waiting | State::Parked);
        if is_first_of_key && let Some(key) = &from.key {
            self.unblock_next(buffer, key)?;
        }
        Ok(())
    }

    /// Makes the next event that waits for a key ready, or frees the key if none waits.
    fn unblock_next(&mut self, buffer: &mut WriteBuffer<'_>, key: &[u8]) -> Result<(), StoreError> {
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

    /// Drops an event that was removed from its stream.
    pub(super) fn miss(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        from: &EntryRow,
    ) -> Result<(), StoreError> {
        self.count_missed();
        self.release(buffer, position, from, false)
    }

    pub(super) fn count_missed(&mut self) {
        self.row.missed_count += 1;
        // A stream with a limit may lose an event with each append.
        if self.row.missed_count.is_power_of_two() {
            let group = &self.row.settings.name;
            let missed = self.row.missed_count;
            tracing::warn!(?group, missed, "consumer group missed removed events");
        }
    }

    /// Delivers an event again, not before `due`, or parks it if it had its last attempt.
    pub(super) fn retry(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        entry: &EntryRow,
        due: Option<LogTime>,
    ) -> Result<(), StoreError> {
        if entry.swept {
            return self.miss(buffer, position, entry);
        }
        // Any event of a batch may be the reason why it timed out.
        let is_cause = !(entry.unsettled && entry.batched);
        plant!(TimeoutParksBatch => let is_cause = true);
        if is_cause && entry.is_last {
            return self.release(buffer, position, entry, true);
        }
        let state = if due.is_some() { State::Delayed } else { State::Ready };
        self.hold(buffer, position, entry, state, due.unwrap_or(LogTime::ZERO));
        Ok(())
    }

    /// Stores the group, and sets its timer for the next delivery or delay that ends.
    pub(super) fn save(mut self, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
        let range = self.row.list(List::Due).prefix();
        let first = buffer.scan(&range.start, range.end.as_deref()).next().transpose()?;
        // The key ends with the due time and then the position, 8 bytes each.
        let mut due = first.map(|(key, _)| last_number(&key[..key.len() - 8])).transpose()?;
        if self.row.active_until_ms > buffer.now.as_millis() {
            due = due.into_iter().chain([self.row.active_until_ms]).min();
        }
        let set = self.row.due_ms;
        if let Some(due) = due.filter(|due| set == 0 || *due < set) {
            let name = self.row.settings.name.as_bytes();
            if set > 0 {
                buffer.clear_timer(LogTime::from_millis(set), TimerKind::GroupDelivery, name);
            }
            // A later entry handles what this one leaves.
            let due = LogTime::from_millis(due).max(buffer.now.after(Duration::from_millis(1)));
            buffer.set_timer(due, TimerKind::GroupDelivery, name);
            self.row.due_ms = due.as_millis();
        }
        buffer.save(group_key(&self.row.settings.name), &self.row);
        Ok(())
    }
}
