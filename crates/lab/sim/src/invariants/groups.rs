//! Checks consumer groups against a model that follows the log.
//!
//! An event is not given to two consumers at once or out of order, its consumer can settle and extend
//! it until another one gets it, and only its own failures park it. Lag and counts equal a recount of
//! all events. The model keeps every event, and knows nothing of sweeps, rounds or limits of work.

mod recount;

use std::collections::{BTreeMap, BTreeSet};

use crate::invariants::{
    Broken,
    broken::require,
    recorded::{command_of, recorded},
};
use quorate_proto::{
    command::v1::{Command, Deliveries, command::Op, outcome::Result as Done},
    event::v1::RecordedEvent,
    group::v1::{
        Action, Delivery, Group, ListParkedRequest, ListRequest, ParkedAction, Progress,
        SeekRequest, Settlement, Strategy,
    },
};
use quorate_raft::Entry;
use quorate_state_machine::{Applied, Head, View, catch_refusal, policy, selects};
use quorate_types::LogIndex;

/// The time for a consumer of the workload to settle an event, in milliseconds.
pub(crate) const ACK_TIMEOUT_MS: u64 = 1_000;

const READABLE: &str = "memory is readable";
const KNOWN: &str = "only a group that exists answers";

/// The groups according to the log.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    /// The last checked entry.
    through: LogIndex,
    is_incomplete: bool,
    /// The requests that have taken effect. A retry only repeats their outcomes.
    requests: BTreeSet<String>,
    log: Log,
    groups: BTreeMap<String, Model>,
}

/// All events that were ever appended.
#[derive(Debug, Default)]
struct Log {
    events: BTreeMap<u64, RecordedEvent>,
    /// The last removed version of each stream.
    trimmed: BTreeMap<String, u64>,
    /// The last version of each stream, as of the command that is followed.
    versions: BTreeMap<String, u64>,
    /// The limits of streams and of prefixes; 0 is none.
    max_counts: BTreeMap<String, u64>,
    rules: BTreeMap<String, u64>,
    /// The entry that has compacted each position, and the entry that is followed.
    compacted: BTreeMap<u64, LogIndex>,
    index: LogIndex,
    /// The streams of which an erasure has started, and the positions that were redacted.
    erased: BTreeSet<String>,
    redacted: BTreeSet<u64>,
}

/// What consumers of a group got and did.
#[derive(Debug, Default)]
struct Model {
    settings: Group,
    /// The last version of each stream that was removed before the group was created or moved.
    before: BTreeMap<String, u64>,
    /// The first version or position since it was moved.
    from: u64,
    /// How many events it had missed when it was moved.
    missed_before: u64,
    /// The positions and ids of some deliveries that the last move has ended.
    ended: Vec<(u64, u64)>,
    given: BTreeMap<u64, Last>,
    /// The events that were acknowledged, skipped or dropped.
    settled: BTreeSet<u64>,
}

/// The last delivery of an event.
#[derive(Debug, Default)]
struct Last {
    id: u64,
    consumer: String,
    attempt: u32,
    is_alone: bool,
    /// Whether it was the last attempt, by the settings at that time.
    is_last: bool,
    /// The reason of its settlement.
    reason: String,
    /// When it times out; `None` once it is settled.
    due: Option<u64>,
    is_parked: bool,
    was_replayed: bool,
}

/// The last delivery of an event that is not acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct Given {
    pub(crate) group: String,
    pub(crate) position: u64,
    pub(crate) delivery_id: u64,
}

impl Groups {
    /// The deliveries that consumers may answer.
    pub(crate) fn deliveries(&self) -> Vec<Given> {
        let mut all = Vec::new();
        for (group, model) in &self.groups {
            // Of the many removed events, those are enough whose consumers may still be working.
            let newest = model.given.values().map(|last| last.id).max().unwrap_or(0);
            let given = model.given.iter().filter(|(position, last)| {
                last.id + 60 > newest || self.log.is_kept(&self.log.events[*position])
            });
            let given = given.map(|(&position, last)| (position, last.id));
            all.extend(given.chain(model.ended.iter().copied()).map(|(position, delivery_id)| {
                Given { group: group.clone(), position, delivery_id }
            }));
        }
        all
    }

    /// Records the positions that compaction removes in an entry, before that entry is checked.
    pub(crate) fn compacted(&mut self, index: LogIndex, positions: &[u64]) {
        self.log.compacted.extend(positions.iter().map(|position| (*position, index)));
    }

    /// Checks a run of entries, if no node has applied them before.
    pub(crate) fn check(
        &mut self,
        before: &Head,
        entries: &[Entry],
        applied: &Applied,
        view: &View,
    ) -> Result<(), Broken> {
        // Entries that no node was observed to apply leave a gap in what is known.
        self.is_incomplete |= before.index > self.through;
        if self.is_incomplete || applied.head.index <= self.through {
            return Ok(());
        }
        let checked = core::mem::replace(&mut self.through, applied.head.index);
        self.log.events.extend(recorded(applied).into_iter().map(|event| (event.position, event)));
        let outcomes: BTreeMap<_, _> = applied
            .outcomes
            .iter()
            .map(|(call, outcome)| ((call.node_id, call.boot, call.sequence), &outcome.result))
            .collect();
        let mut changed = false;
        for entry in entries.iter().filter(|entry| entry.index > checked) {
            self.log.index = entry.index;
            let Command { origin: Some(call), op: Some(op), .. } = command_of(entry) else {
                continue;
            };
            if let Some(Some(done)) = outcomes.get(&(call.node_id, call.boot, call.sequence)) {
                changed |= self.follow(&op, done, entry.time.as_millis(), view)?;
            }
        }
        if !changed {
            return Ok(());
        }
        self.log.check_rules(view)?;
        if self.groups.is_empty() {
            return Ok(());
        }
        self.recount(applied, view)
    }

    /// Follows a command. Returns whether it concerns groups. `view` may show later entries too.
    fn follow(&mut self, op: &Op, done: &Done, now: u64, view: &View) -> Result<bool, Broken> {
        let Self { log, groups, requests, .. } = self;
        let id = policy(op).request_id();
        let is_of_group = matches!(done, Done::CreateGroup(_) | Done::Settle(_));
        if is_of_group && !id.is_empty() && !requests.insert(id.to_owned()) {
            return Ok(false);
        }
        match (op, done) {
            (_, Done::RedactEvent(done)) if log.redacted.insert(done.position) => {
                let given =
                    groups.values_mut().filter_map(|group| group.given.get_mut(&done.position));
                given.for_each(|last| last.reason.clear());
            }
            (Op::UpdateGroup(update), Done::UpdateGroup(_)) => {
                let settings = &mut groups.get_mut(&update.group).expect(KNOWN).settings;
                settings.ack_timeout = update.ack_timeout.or(settings.ack_timeout);
                if update.max_attempts > 0 {
                    settings.max_attempts = update.max_attempts;
                }
            }
            (Op::SeekGroup(seek), Done::SeekGroup(done)) => {
                let model = groups.get_mut(&seek.group).expect(KNOWN);
                let moved = model.moved(log, seek, &done.progress.clone().unwrap_or_default());
                match view.group_moved_at(&seek.group).expect(READABLE) {
                    Some(index) if index < log.index => model.check_stays(log, &moved, now)?,
                    _ => *model = moved,
                }
            }
            (_, Done::CreateGroup(done)) => {
                let settings = done.group.clone().unwrap_or_default();
                require(done.created != groups.contains_key(&settings.name), "group-once", || {
                    format!("the creation of {} answers {done:?}", settings.name)
                })?;
                let before = log.trimmed.clone();
                let name = settings.name.clone();
                groups.entry(name).or_insert(Model { settings, before, ..Model::default() });
            }
            (Op::DeleteGroup(delete), Done::DeleteGroup(_)) => drop(groups.remove(&delete.group)),
            (Op::Fetch(fetch), Done::Fetch(given)) => {
                groups.get_mut(&fetch.group).expect(KNOWN).fetched(
                    log,
                    &fetch.consumer,
                    given,
                    now,
                )?;
            }
            (Op::Settle(settle), Done::Settle(done)) => {
                let model = groups.get_mut(&settle.group).expect(KNOWN);
                for settlement in &settle.settlements {
                    model.settled(
                        log,
                        settlement,
                        !done.expired.contains(&settlement.position),
                        now,
                    )?;
                }
            }
            (Op::Extend(extend), Done::Extend(done)) => {
                let model = groups.get_mut(&extend.group).expect(KNOWN);
                for extension in &extend.extensions {
                    let accepted = !done.expired.contains(&extension.position);
                    model.extended(
                        log,
                        extension.position,
                        extension.delivery_id,
                        accepted,
                        now,
                    )?;
                }
            }
            // The workload names one event at a time.
            (Op::SettleParked(settle), Done::SettleParked(done)) if done.settled_count > 0 => {
                let model = groups.get_mut(&settle.group).expect(KNOWN);
                model.unparked(settle.positions[0], settle.action(), now)?;
            }
            _ => return Ok(log.follow(op, done)),
        }
        Ok(true)
    }

    /// Compares the progress of each group with a recount of all events.
    pub(crate) fn recount(&self, applied: &Applied, view: &View) -> Result<(), Broken> {
        let now = applied.head.time.as_millis();
        // An entry handles a limited number of timeouts.
        let is_prompt = applied.next_timer.is_none_or(|next| next.as_millis() > now + 1);
        for progress in view.groups(&ListRequest::default()).expect(READABLE).groups {
            let name = progress.group.as_ref().map(|group| group.name.clone()).unwrap_or_default();
            let request = ListParkedRequest { group: name.clone(), ..Default::default() };
            let page = catch_refusal(view.parked(&request)).expect(READABLE).unwrap_or_default();
            let position =
                |delivery: &Delivery| delivery.event.as_ref().map(|event| event.position);
            let listed = page.parked.iter().filter_map(position).collect();
            let model = &self.groups[&name];
            require(progress.group.as_ref() == Some(&model.settings), "group-settings", || {
                format!("{:?} should be {:?}", progress.group, model.settings)
            })?;
            model.recount(&self.log, &progress, &listed, now, is_prompt)?;
            page.parked.iter().try_for_each(|parked| model.check_reason(&self.log, parked))?;
        }
        Ok(())
    }
}

impl Log {
    /// Follows a command that changes a stream or its limits. Returns false for any other.
    fn follow(&mut self, op: &Op, done: &Done) -> bool {
        match (op, done) {
            (_, Done::Append(done)) => {
                let version = self.versions.entry(done.stream.clone()).or_default();
                *version = done.last_version.max(*version);
                self.limit(&done.stream, done.last_version);
            }
            (_, Done::TrimStream(done)) => self.trim(&done.stream, done.first_version - 1),
            (_, Done::DeleteStream(done)) => {
                self.trim(&done.stream, done.last_version);
                self.max_counts.remove(&done.stream);
            }
            (Op::EraseStream(erase), Done::EraseStream(_)) => {
                self.erased.insert(erase.stream.clone());
            }
            (Op::SetStreamLimits(set), Done::SetStreamLimits(done)) => {
                self.max_counts
                    .insert(set.stream.clone(), set.limits.unwrap_or_default().max_count());
                self.limit(&set.stream, done.stream.as_ref().map_or(0, |stream| stream.version));
            }
            (Op::SetPrefixLimits(set), Done::SetPrefixLimits(_)) => {
                self.rules.insert(set.prefix.clone(), set.limits.unwrap_or_default().max_count());
                // The workloads have so few streams that the command itself visits all of them.
                let mut streams = self.versions.clone();
                streams.retain(|stream, _| stream.starts_with(&set.prefix));
                streams.iter().for_each(|(stream, version)| self.limit(stream, *version));
            }
            _ => return false,
        }
        true
    }

    fn is_kept(&self, event: &RecordedEvent) -> bool {
        is_after(&self.trimmed, event) && !self.is_compacted(event.position)
    }

    /// Whether an erasure may have ended the deliveries of an event, because they have its key.
    fn is_erased(&self, position: u64) -> bool {
        let event = &self.events[&position];
        self.erased.contains(&event.stream) && !self.is_kept(event)
    }

    fn is_compacted(&self, position: u64) -> bool {
        self.compacted.get(&position).is_some_and(|index| *index <= self.index)
    }

    fn trim(&mut self, stream: &str, version: u64) {
        let trimmed = self.trimmed.entry(stream.to_owned()).or_default();
        *trimmed = version.max(*trimmed);
    }

    fn limit(&mut self, stream: &str, last_version: u64) {
        let own = self.max_counts.get(stream).filter(|count| **count > 0);
        let rules =
            self.rules.iter().filter(|(prefix, count)| stream.starts_with(*prefix) && **count > 0);
        let longest = rules.max_by_key(|(prefix, _)| prefix.len()).map(|(_, count)| count);
        if let Some(count) = own.or(longest).copied() {
            self.trim(stream, last_version.saturating_sub(count));
        }
    }

    /// Checks where the streams begin whose prefixes have had limits.
    fn check_rules(&self, view: &View) -> Result<(), Broken> {
        let has_rule =
            |stream: &&String| self.rules.keys().any(|prefix| stream.starts_with(prefix));
        for stream in self.versions.keys().filter(has_rule) {
            let first = view.stream_bounds(stream).expect(READABLE).first;
            let expected = self.trimmed.get(stream).map_or(1, |version| version + 1);
            require(first == expected, "prefix-limits", || {
                format!("{stream} begins with {first}, not {expected}, under {:?}", self.rules)
            })?;
        }
        Ok(())
    }
}

fn is_after(versions: &BTreeMap<String, u64>, event: &RecordedEvent) -> bool {
    versions.get(&event.stream).is_none_or(|version| event.version > *version)
}

impl Model {
    /// Whether the event is one of the group's, and is not settled.
    fn must_deliver(&self, event: &RecordedEvent) -> bool {
        let Group { stream, filters, .. } = &self.settings;
        let place = if stream.is_empty() { event.position } else { event.version };
        (stream.is_empty() || *stream == event.stream)
            && place >= self.from
            && !self.settled.contains(&event.position)
            && selects(filters, event)
            && is_after(&self.before, event)
    }

    /// The group after a seek that moves it.
    fn moved(&self, log: &Log, seek: &SeekRequest, progress: &Progress) -> Self {
        let in_flight = self.given.iter().filter(|(_, last)| last.due.is_some());
        Self {
            settings: self.settings.clone(),
            before: log.trimmed.clone(),
            from: if seek.from_end { progress.last + 1 } else { seek.from },
            missed_before: progress.missed_count,
            ended: in_flight.map(|(&position, last)| (position, last.id)).take(2).collect(),
            ..Self::default()
        }
    }

    /// Checks a seek that has left the group as it is, so that it still counts earlier removals.
    fn check_stays(&self, log: &Log, moved: &Self, now: u64) -> Result<(), Broken> {
        let mut kept = log.events.values().filter(|event| log.is_kept(event));
        let is_at_target = kept.all(|event| self.must_deliver(event) == moved.must_deliver(event));
        let is_open = |at: &u64| self.is_held(*at, now) || log.is_kept(&log.events[at]);
        require(is_at_target && !self.given.keys().any(is_open), "group-once", || {
            format!("{} has ignored a seek to {}", self.settings.name, moved.from)
        })
    }

    /// When a delivery times out that begins now.
    fn due(&self, now: u64) -> Option<u64> {
        let timeout = self.settings.ack_timeout?;
        Some(now + timeout.seconds as u64 * 1_000 + timeout.nanos as u64 / 1_000_000)
    }

    /// Checks the attempts and the reason of a parked event.
    fn check_reason(&self, log: &Log, parked: &Delivery) -> Result<(), Broken> {
        let at = parked.event.as_ref().map_or(0, |event| event.position);
        let last = self.given.get(&at);
        let is_forgotten = parked.reason.is_empty() && log.redacted.contains(&at);
        let holds = last.is_some_and(|last| {
            let timeout = "not settled within the ack timeout";
            let reason = if last.due.is_some() { timeout } else { last.reason.as_str() };
            parked.attempt == last.attempt && (parked.reason == reason || is_forgotten)
        });
        require(holds, "group-reason", || format!("{parked:?} is parked after {last:?}"))
    }

    fn is_held(&self, position: u64, now: u64) -> bool {
        self.given.get(&position).is_some_and(|last| last.due > Some(now))
    }

    /// Whether an event has failed by itself for the last time.
    fn is_parked(&self, position: u64, now: u64) -> bool {
        self.given.get(&position).is_some_and(|last| {
            let has_failed = last.is_alone && last.due.is_some_and(|due| due <= now);
            last.is_parked || has_failed && last.is_last
        })
    }

    fn is_ordered(&self, earlier: &RecordedEvent, event: &RecordedEvent) -> bool {
        match self.settings.strategy() {
            Strategy::OrderedByStream => earlier.stream == event.stream,
            Strategy::OrderedByKey => earlier.key == event.key && !event.key().is_empty(),
            _ => false,
        }
    }

    fn fetched(
        &mut self,
        log: &Log,
        consumer: &str,
        given: &Deliveries,
        now: u64,
    ) -> Result<(), Broken> {
        let name = self.settings.name.clone();
        let is_alone = given.deliveries.len() == 1;
        for delivery in &given.deliveries {
            let at = delivery.position;
            let event = &log.events[&delivery.position];
            let is_free = !self.is_held(at, now) && !self.is_parked(at, now);
            require(
                self.must_deliver(event) && log.is_kept(event) && is_free,
                "group-once",
                || format!("{name} delivers event {at} after {:?}", self.given.get(&at)),
            )?;
            let is_shared =
                self.given.values().any(|last| last.due > Some(now) && last.consumer != consumer);
            require(
                !is_shared || self.settings.strategy() != Strategy::SingleConsumer,
                "group-once",
                || format!("{name} delivers event {at} to a second consumer"),
            )?;
            // A replayed event waits for the current one of its key.
            let open = log.events.range(..at).find(|(position, earlier)| {
                self.is_ordered(earlier, event)
                    && self.must_deliver(earlier)
                    && log.is_kept(earlier)
                    && !self.is_parked(**position, now)
                    && !self.given.get(position).is_some_and(|last| last.was_replayed)
            });
            require(open.is_none(), "group-order", || {
                format!(
                    "{name} delivers event {at} before {:?} is settled",
                    open.map(|open| open.0)
                )
            })?;
            let due = self.due(now);
            let last = self.given.entry(at).or_default();
            require(is_alone || last.due.is_none(), "group-blame", || {
                format!("{name} delivers event {at} in a batch after it has timed out")
            })?;
            *last = Last {
                id: delivery.delivery_id,
                consumer: consumer.to_owned(),
                attempt: last.attempt + 1,
                is_alone,
                is_last: last.attempt + 1 >= self.settings.max_attempts,
                reason: String::new(),
                due,
                ..*last
            };
        }
        Ok(())
    }

    /// Checks that an answer counts only for an unsettled last delivery, and always if it `must`.
    fn check_answer(&self, at: u64, id: u64, accepted: bool, must: bool) -> Result<(), Broken> {
        let last = self.given.get(&at);
        let is_current = last.is_some_and(|last| last.id == id && last.due.is_some());
        require(if accepted { is_current } else { !(is_current && must) }, "group-settles", || {
            let name = &self.settings.name;
            let verb = if accepted { "accepts" } else { "refuses" };
            format!("{name} {verb} an answer to delivery {id} of event {at}; its last is {last:?}")
        })
    }

    fn settled(
        &mut self,
        log: &Log,
        settlement: &Settlement,
        accepted: bool,
        now: u64,
    ) -> Result<(), Broken> {
        let at = settlement.position;
        let must = (self.is_held(at, now) && !log.is_erased(at)) || log.is_kept(&log.events[&at]);
        self.check_answer(at, settlement.delivery_id, accepted, must)?;
        if !accepted {
            return Ok(());
        }
        let Some(last) = self.given.get_mut(&at) else { return Ok(()) };
        last.due = None;
        last.reason.clone_from(&settlement.reason);
        match settlement.action() {
            Action::Park => last.is_parked = true,
            Action::Retry => last.is_parked = last.is_last,
            _ => self.finish(at),
        }
        Ok(())
    }

    fn extended(
        &mut self,
        log: &Log,
        at: u64,
        id: u64,
        accepted: bool,
        now: u64,
    ) -> Result<(), Broken> {
        self.check_answer(at, id, accepted, self.is_held(at, now) && !log.is_erased(at))?;
        let due = self.due(now);
        if let Some(last) = self.given.get_mut(&at)
            && accepted
        {
            last.due = due;
        }
        Ok(())
    }

    fn unparked(&mut self, at: u64, action: ParkedAction, now: u64) -> Result<(), Broken> {
        require(self.is_parked(at, now), "group-blame", || {
            format!("{} had parked event {at} after {:?}", self.settings.name, self.given.get(&at))
        })?;
        if action == ParkedAction::Drop {
            self.finish(at);
        } else if let Some(last) = self.given.get_mut(&at) {
            *last = Last { id: last.id, was_replayed: true, ..Last::default() };
        }
        Ok(())
    }

    fn finish(&mut self, position: u64) {
        self.given.remove(&position);
        self.settled.insert(position);
    }
}
