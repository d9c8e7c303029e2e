//! Gives events to consumers, and records the outcome.

use crate::{
    command::{CHECKED, Command, Properties, client_request, done},
    duration,
    event_page::{EventPage, Selection, read_page},
    limits::{check_text, too_many},
    outcome::{Decision, invalid},
    store::StoreError,
    stream::load_kept_counting,
    tables::last_number,
    timers::GROUP,
    write_buffer::WriteBuffer,
};
use quorate_proto::{
    command::v1::{Deliveries, Delivery, Origin, Outcome, Refusal},
    group::v1::{
        Action, FetchRequest, ParkedAction, SettleParkedRequest, SettleParkedResponse,
        SettleRequest, SettleResponse, Settlement, Strategy,
    },
};
use quorate_types::{LogTime, Planted, Position, planted};

use super::{
    rows::{EntryRow, Group, HELD_MAX, List, State, not_found},
    settings::NAME_BYTES_MAX,
};

/// The most events of one request, and the default of a fetch.
const EVENTS_MAX: usize = 1_000;
const FETCHED_DEFAULT: usize = 100;
/// The most bytes of events that one fetch returns, unless a single one is larger.
const FETCHED_BYTES_MAX: usize = 1 << 20;
/// The most bytes of events that one fetch takes in from the log, approximately.
const TAKEN_BYTES_MAX: usize = 4 << 20;
/// How many events a fetch takes in at least, because some may have to wait for others.
const TAKEN_MIN: usize = 32;
/// The most bytes of events that one fetch reads to deliver them or pass over them, approximately.
const READ_BYTES_MAX: usize = 4 << 20;
/// How many events that were removed from their streams a fetch passes over.
const REMOVED_PER_FETCH: usize = 256;

impl Command for FetchRequest {
    fn properties(&self) -> Properties<'_> {
        Properties { subject: self.group.as_bytes(), ..Properties::INTERNAL }
    }

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)?;
        check_text("consumer", &self.consumer, 1, NAME_BYTES_MAX)?;
        if self.max as usize > EVENTS_MAX {
            return Err(too_many("`max`", self.max as usize, EVENTS_MAX));
        }
        self.wait.as_ref().map_or(Ok(()), |wait| duration::read(wait, "wait").map(|_| ()))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        let Some(mut group) = Group::load(buffer, &self.group)? else {
            return Ok(Err(not_found(&self.group)));
        };
        if group.row.is_taken(&self.consumer, buffer.now) {
            return done(Deliveries::default());
        }
        let due = buffer.now.after(group.row.ack_timeout());
        if group.row.settings.strategy() == Strategy::SingleConsumer {
            group.row.active.clone_from(&self.consumer);
            group.row.active_until_ms = due.as_millis();
        }
        let max = if self.max == 0 { FETCHED_DEFAULT } else { self.max as usize };
        let ready = group.row.first(buffer, List::Ready, max)?.len();
        if ready < max {
            group.take_in(buffer, (max - ready).max(TAKEN_MIN))?;
        }
        let (mut deliveries, mut bytes, mut removed) = (Vec::new(), 0, 0);
        let mut read_bytes = 0;
        loop {
            let (removed_before, left) = (removed, max - deliveries.len());
            for position in group.row.first(buffer, List::Ready, left)? {
                let entry = group.row.entry(buffer, position)?.expect("a ready event has a row");
                if read_bytes > READ_BYTES_MAX {
                    break;
                }
                let kept = load_kept_counting(buffer, Position::new(position), &mut read_bytes)?;
                let Some((_, size)) = kept else {
                    // It was removed from its stream. Another one may have waited for it.
                    group.release(buffer, position, &entry, false)?;
                    removed += 1;
                    continue;
                };
                bytes += size;
                if bytes > FETCHED_BYTES_MAX && !deliveries.is_empty() {
                    break;
                }
                let EntryRow { attempt, delivery_id, .. } =
                    group.give(buffer, position, &entry, due);
                deliveries.push(Delivery { position, attempt, delivery_id });
            }
            let is_full = deliveries.len() == max || bytes > FETCHED_BYTES_MAX;
            if is_full || removed == removed_before || removed >= REMOVED_PER_FETCH {
                break;
            }
        }
        group.save(buffer)?;
        done(Deliveries { deliveries })
    }
}

impl Group {
    /// Takes the next events in from the log, as far as the group has space for them.
    fn take_in(&mut self, buffer: &mut WriteBuffer<'_>, count: usize) -> Result<(), StoreError> {
        let held = self.row.open_count + self.row.parked_count;
        let space = usize::try_from(HELD_MAX.saturating_sub(held)).expect("at most the limit");
        if space == 0 {
            for position in self.row.parked_and_removed(buffer)? {
                let entry = self.row.entry(buffer, position)?;
                self.forget(buffer, position, &entry.expect("a parked event has a row"));
            }
            return Ok(());
        }
        let settings = self.row.settings.clone();
        let of =
            Selection { stream: &settings.stream, filters: &settings.filters, backwards: false };
        let from = self.row.through + 1;
        let EventPage { events, through, .. } =
            read_page(buffer, &of, from, count.min(space), TAKEN_BYTES_MAX)?;
        self.row.through = through.max(self.row.through);
        for event in events {
            let key = match settings.strategy() {
                Strategy::OrderedByStream => Some(event.stream.into_bytes().into()),
                Strategy::OrderedByKey => Some(event.key).filter(|key| !key.is_empty()),
                _ => None,
            };
            self.admit(buffer, event.position, None, key)?;
        }
        Ok(())
    }

    /// Delivers an event again, or parks it if it had its last attempt.
    fn retry(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        position: u64,
        entry: &EntryRow,
        due: Option<LogTime>,
    ) -> Result<(), StoreError> {
        if entry.attempt >= self.row.settings.max_attempts {
            return self.release(buffer, position, entry, true);
        }
        let state = if due.is_some() { State::Delayed } else { State::Ready };
        self.hold(buffer, position, entry, state, due.unwrap_or(LogTime::ZERO));
        Ok(())
    }
}

impl Command for SettleRequest {
    client_request!(Settle, needs_space: false, subject: group);

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)?;
        if self.settlements.is_empty() {
            return Err(invalid("`settlements` is empty"));
        }
        if self.settlements.len() > EVENTS_MAX {
            return Err(too_many("`settlements`", self.settlements.len(), EVENTS_MAX));
        }
        for Settlement { position, action, delay, .. } in &self.settlements {
            let action = Action::try_from(*action).unwrap_or_default();
            if action == Action::Unspecified {
                return Err(invalid(format!(
                    "`action` is missing or unknown for event {position}"
                )));
            }
            if let Some(delay) = delay {
                if action != Action::Retry {
                    return Err(invalid(format!("`delay` of event {position} needs RETRY")));
                }
                if duration::read(delay, "delay")? > duration::TTL_MAX {
                    return Err(invalid(format!("`delay` of event {position} is over 24 h")));
                }
            }
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        let Some(mut group) = Group::load(buffer, &self.group)? else {
            return Ok(Err(not_found(&self.group)));
        };
        let mut expired = Vec::new();
        for settlement in &self.settlements {
            let position = settlement.position;
            let entry = group.row.entry(buffer, position)?;
            let is_current = |entry: &EntryRow| {
                entry.state() == State::InFlight && entry.delivery_id == settlement.delivery_id
            };
            let Some(entry) = entry.filter(is_current) else {
                expired.push(position);
                continue;
            };
            match settlement.action() {
                Action::Acknowledge | Action::Skip => {
                    group.release(buffer, position, &entry, false)?;
                }
                Action::Park => group.release(buffer, position, &entry, true)?,
                Action::Retry => {
                    let delay =
                        settlement.delay.as_ref().map(|delay| duration::read(delay, "delay"));
                    let delay = delay.map(|delay| delay.expect(CHECKED));
                    let due = delay.filter(|delay| !delay.is_zero());
                    let due = due.map(|delay| buffer.now.after(delay));
                    group.retry(buffer, position, &entry, due)?;
                }
                Action::Unspecified => unreachable!("{CHECKED}"),
            }
        }
        group.save(buffer)?;
        done(SettleResponse { expired })
    }
}

impl Command for SettleParkedRequest {
    client_request!(SettleParked, needs_space: false, subject: group);

    fn check(&self) -> Result<(), Refusal> {
        check_text("group", &self.group, 1, NAME_BYTES_MAX)?;
        if self.positions.len() > EVENTS_MAX {
            return Err(too_many("`positions`", self.positions.len(), EVENTS_MAX));
        }
        match ParkedAction::try_from(self.action) {
            Ok(ParkedAction::Replay | ParkedAction::Drop) => Ok(()),
            _ => Err(invalid("`action` is missing or unknown")),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        let Some(mut group) = Group::load(buffer, &self.group)? else {
            return Ok(Err(not_found(&self.group)));
        };
        let positions = if self.positions.is_empty() {
            group.row.first(buffer, List::Parked, EVENTS_MAX)?
        } else {
            self.positions.clone()
        };
        let mut settled_count = 0;
        for position in positions {
            let entry = group.row.entry(buffer, position)?;
            let Some(entry) = entry.filter(|entry| entry.state() == State::Parked) else {
                continue;
            };
            settled_count += 1;
            if self.action() == ParkedAction::Replay {
                group.admit(buffer, position, Some(&entry), entry.key.clone())?;
            } else {
                group.forget(buffer, position, &entry);
            }
        }
        let parked_count = group.row.parked_count;
        group.save(buffer)?;
        done(SettleParkedResponse { settled_count, parked_count })
    }
}

/// Handles the timer of a group: ends deliveries and delays.
pub(crate) fn fall_due(
    buffer: &mut WriteBuffer<'_>,
    name: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, GROUP, name.as_bytes());
    let Some(mut group) = Group::load(buffer, name)? else { return Ok(()) };
    if group.row.due_ms != deadline.as_millis() {
        return Ok(());
    }
    group.row.due_ms = 0;
    let start = group.row.list(List::Due);
    let end =
        start.clone().u64(buffer.now.after(quorate_types::Duration::from_millis(1)).as_millis());
    // All groups share what an entry may do.
    let (due, _) = buffer.scan_allowed(&start, Some(&end), |key, _| last_number(&key))?;
    for position in due {
        let entry = group.row.entry(buffer, position)?.expect("an event that is due has a row");
        if entry.state() == State::InFlight {
            if planted(Planted::TimedOutDeliveryLost) {
                group.release(buffer, position, &entry, false)?;
                continue;
            }
            group.retry(buffer, position, &entry, None)?;
        } else {
            group.hold(buffer, position, &entry, State::Ready, LogTime::ZERO);
        }
    }
    group.save(buffer)
}
