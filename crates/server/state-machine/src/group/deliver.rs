//! Delivers events to consumers, and ends deliveries after their timeout.

use bytes::Bytes;
use ring::digest::{SHA256, digest};

use crate::{
    core::{
        Command, Disk, Error, NO_STREAMS, Policy, Record, Require, Requirement, Retry, TimerKind,
        WriteBuffer, done, duration,
        limits::{check_text, too_many},
        rows::tables::last_number,
    },
    event::{
        append::EVENT_KEY_BYTES_MAX,
        stream::{Lookup, Trims},
    },
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Deliveries, Delivery, Origin, Outcome, Refusal, outcome::Result as Answer},
    group::v1::{FetchRequest, Strategy},
};
use quorate_store::StoreError;
use quorate_types::{LogTime, plant};

use super::{
    backlog::{BacklogScan, row_work},
    quota::{ENTRY_BYTES, entry_bytes},
    rows::{EntryRow, Fetch, Group, HELD_MAX, List, State, not_found},
    settings::NAME_BYTES_MAX,
};

/// The maximum number of events of one request, and the default of a fetch.
pub(super) const EVENTS_MAX: usize = 1_000;
const FETCHED_DEFAULT: usize = 100;
/// The maximum number of bytes of events that one fetch returns, unless a single one is larger.
const FETCHED_BYTES_MAX: usize = 1 << 20;
/// The work that a fetch spends on the search for events, and again on reading them, as a part of
/// the keys that a command may read.
const WORK_SHARE: u64 = 4;
/// The minimum number of events that a fetch admits, because some may have to wait for others with
/// their key.
const TAKEN_MIN: usize = 32;
/// The maximum number of bytes of events that one fetch reads to deliver or skip them,
/// approximately.
const READ_BYTES_MAX: usize = 4 << 20;
/// The reason of an attempt that has timed out.
const TIMED_OUT: &str = "not settled within the ack timeout";

impl Command for FetchRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            disk: Disk::UsesReserve,
            ..Policy::control(self.group.as_bytes(), Retry::WithoutId, NO_STREAMS)
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Group, &self.group));
        require(Requirement::GroupInput(&self.group));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)?;
        check_text("consumer", &self.consumer, 1, NAME_BYTES_MAX)?;
        if self.max as usize > EVENTS_MAX {
            return Err(too_many("`max`", self.max as usize, EVENTS_MAX));
        }
        self.wait.as_ref().map_or(Ok(()), |wait| duration::read(wait, "wait").map(|_| ()))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let Some(mut group) = Group::load(buffer, &self.group)? else {
            return Err(not_found(&self.group).into());
        };
        if group.row.is_taken(&self.consumer, buffer.now) {
            return done(Deliveries::default());
        }
        let due = buffer.now.after(group.row.ack_timeout());
        if group.row.settings.strategy() == Strategy::SingleConsumer {
            if group.row.active != self.consumer {
                group.row.active.clone_from(&self.consumer);
                group.row.active_since = buffer.entry_number();
            }
            group.row.extend_active(due);
        }
        let max = if self.max == 0 { FETCHED_DEFAULT } else { self.max as usize };
        let ready = group.row.first(buffer, List::Ready, max)?.len();
        if ready < max {
            // Behind a long backlog of waiting events, the next other key may be far away.
            let count_min = if group.row.waiting_count < HELD_MAX { TAKEN_MIN } else { EVENTS_MAX };
            group.admit_from_log(buffer, (max - ready).max(count_min))?;
        }
        let chosen = group.choose(buffer, max)?;
        let consumer_id = group.record_consumer(buffer, &self.consumer, chosen.len())?;
        let fetch = Fetch { due, batched: chosen.len() > 1, consumer_id };
        let mut deliveries = Vec::with_capacity(chosen.len());
        for &(position, ref entry) in &chosen {
            let EntryRow { attempt, delivery_id, reason, .. } =
                group.deliver_entry(buffer, position, entry, fetch);
            deliveries.push(Delivery { position, attempt, delivery_id, reason });
        }
        group.save(buffer)?;
        done(Deliveries { deliveries })
    }
}

impl Group {
    /// The ready events for one response.
    fn choose(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        max: usize,
    ) -> Result<Vec<(u64, EntryRow)>, StoreError> {
        let mut chosen = Vec::new();
        let mut bytes = 0;
        let mut lookup = Lookup::default();
        for position in self.row.first(buffer, List::Ready, max)? {
            let entry = self.row.entry(buffer, position)?.expect("a ready event has a row");
            if lookup.read_bytes > READ_BYTES_MAX {
                break;
            }
            let Some(event) = lookup.kept(buffer, position)? else {
                self.miss(buffer, position, &entry)?;
                continue;
            };
            bytes += event.size() + entry.reason.len();
            // An event is delivered alone after a timeout and at its last attempt, so that it is
            // not parked for the fault of another event in its batch.
            let is_last = entry.attempt > 0 && entry.attempt >= self.row.settings.max_attempts - 1;
            let is_alone = entry.timed_out || is_last;
            plant!(TimedOutBatchRepeated => let is_alone = false);
            if (is_alone || bytes > FETCHED_BYTES_MAX) && !chosen.is_empty() {
                break;
            }
            chosen.push((position, entry));
            if is_alone {
                break;
            }
        }
        Ok(chosen)
    }

    /// Admits the next events from the log, as far as the group and its namespace have space for them.
    fn admit_from_log(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        count: usize,
    ) -> Result<(), StoreError> {
        let mut credit = self.row.credit(buffer)?;
        let count = self.row.space().min(count as u64).min(credit.div_ceil(ENTRY_BYTES));
        if count == 0 {
            return Ok(());
        }
        let work_max = buffer.config.limits.keys / WORK_SHARE;
        let scan = BacklogScan { after: self.row.through, count_max: count, work_max };
        let mut scanned = scan.over(buffer, &self.row.settings, buffer.head.position)?;
        assert!(scanned.found.len() as u64 <= count, "a group takes in only what it has space for");
        let mut lookup = Lookup::default();
        for (visited, (place, position)) in (0..).zip(scanned.found) {
            let event = lookup.stored(buffer, position.value())?.expect("the walk has found it");
            let hidden = Trims::of(buffer)?.map(|mut trims| trims.hide(&event)).transpose()?;
            if hidden == Some(true) {
                self.pass_removed(buffer, event.stream(), event.version, place)?;
            } else {
                self.row.leave_backlog(place);
                let key = match self.row.settings.strategy() {
                    Strategy::OrderedByStream => Some(event.stream().as_bytes()),
                    Strategy::OrderedByKey => event.key().filter(|key| !key.is_empty()),
                    _ => None,
                };
                let key = key.map(order_key);
                credit = credit.saturating_sub(entry_bytes(key.as_deref()));
                self.admit(buffer, position.value(), None, key)?;
            }
            if credit == 0 || visited + row_work(lookup.read_bytes) >= work_max {
                scanned.through = place;
                break;
            }
        }
        self.row.pass(scanned.through);
        Ok(())
    }
}

/// The ordering key for an event's key. It becomes part of the keys of rows, so an oversized key,
/// such as Kafka's clients can write, is replaced by its hash.
fn order_key(key: &[u8]) -> Bytes {
    if key.len() <= EVENT_KEY_BYTES_MAX {
        return Bytes::copy_from_slice(key);
    }
    Bytes::copy_from_slice(digest(&SHA256, key).as_ref())
}

/// Handles the timer of a group: ends deliveries and delays.
pub(crate) fn on_timer(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::GroupDelivery, name.as_bytes());
    let Some(mut group) = Group::load(buffer, name)? else { return Ok(()) };
    if group.row.due_ms != deadline.as_millis() {
        return Ok(());
    }
    group.row.due_ms = 0;
    let start = group.row.list(List::Due);
    let end =
        start.clone().u64(buffer.now.after(quorate_types::Duration::from_millis(1)).as_millis());
    // All groups share the budget of an entry.
    let (due, _) = buffer.scan_within_budget(&start, Some(&end), |key, _| last_number(&key))?;
    for position in due {
        let entry = group.row.entry(buffer, position)?.expect("an event that is due has a row");
        if entry.state() == State::InFlight {
            plant!(TimedOutDeliveryLost => group.release(buffer, position, &entry, false)?);
            plant!(TimedOutDeliveryLost => continue);
            let entry = EntryRow { timed_out: true, reason: TIMED_OUT.to_owned(), ..entry };
            group.retry(buffer, position, &entry, None)?;
        } else {
            group.hold(buffer, position, &entry, State::Ready, LogTime::ZERO);
        }
    }
    group.save(buffer)
}
