//! Checks event streams: all clients observe the same sequence, which contains each acknowledged
//! append once, at its acknowledged position and after all earlier ones.

use std::collections::BTreeMap;

use super::guard::{keep_largest, largest_before};
use crate::{
    checker::{ops::End, witness::context::Checker},
    history::{Answer, Call, Event, Line},
};

/// The source of an observation: an operation, or a subscription by number, and the line.
#[derive(Clone, Copy, Debug)]
struct Observer {
    op: Option<usize>,
    subscription: u64,
    line: usize,
}

/// An event with a known position.
#[derive(Clone, Copy, Debug)]
struct Place<'a> {
    stream: &'a str,
    version: u64,
    data: &'a str,
    /// The append that wrote it, if known.
    op: Option<usize>,
}

/// Checks the event streams.
pub(super) fn check_all(checker: &mut Checker<'_>) {
    let mut events = Events::new(checker);
    events.note_acknowledged();
    events.note_delivered();
    events.check_places();
    events.check_order();
    events.check_reads();
    events.check_expected();
    subscriptions(checker);
}

struct Events<'j, 'a> {
    checker: &'j mut Checker<'a>,
    places: BTreeMap<u64, Place<'a>>,
    by_version: BTreeMap<(&'a str, u64), u64>,
    /// The appends of each event to a stream, with the event's index in the append.
    writers: BTreeMap<(&'a str, &'a str), Vec<(usize, u64)>>,
    /// The first position of appends with unknown outcomes that were observed.
    placed: BTreeMap<usize, u64>,
}

impl<'j, 'a> Events<'j, 'a> {
    fn new(checker: &'j mut Checker<'a>) -> Self {
        let mut writers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (at, op) in checker.ops.iter().enumerate() {
            let Call::Append { stream, data, .. } = op.call else { continue };
            for (offset, data) in (0_u64..).zip(data) {
                writers.entry((stream.as_str(), data.as_str())).or_default().push((at, offset));
            }
        }
        Self {
            checker,
            places: BTreeMap::new(),
            by_version: BTreeMap::new(),
            writers,
            placed: BTreeMap::new(),
        }
    }

    fn violation(&mut self, rule: &'static str, observer: Observer, why: String) {
        match observer.op {
            Some(op) => self.checker.find(rule, op, why, Vec::new()),
            None => {
                let feed = format!("subscription {}", observer.subscription);
                self.checker.find_fed(rule, &feed, observer.line, why);
            }
        }
    }

    /// Records an event at a position; reports a conflict with another event.
    fn put(&mut self, position: u64, place: Place<'a>, observer: Observer) {
        let Place { stream, version, data, op } = place;
        if let Some(there) = self.places.get_mut(&position) {
            if (there.stream, there.version, there.data) == (stream, version, data) {
                there.op = there.op.or(op);
                return;
            }
            let why = format!(
                "position {position} is {stream}:{version} {data:?}, but was also {}:{} {:?}",
                there.stream, there.version, there.data
            );
            return self.violation("event-agree", observer, why);
        }
        if let Some(other) = self.by_version.insert((stream, version), position) {
            let why = format!(
                "version {version} of {stream} is at position {position}, but was also at {other}"
            );
            return self.violation("event-agree", observer, why);
        }
        self.places.insert(position, place);
    }

    fn note_acknowledged(&mut self) {
        for at in 0..self.checker.ops.len() {
            let op = self.checker.ops[at];
            let Call::Append { stream, data, .. } = op.call else { continue };
            let End::Ok(Answer::Appended { first_version, first_position, .. }) = op.end else {
                continue;
            };
            let observer = Observer { op: Some(at), subscription: 0, line: op.returned };
            for (offset, data) in (0_u64..).zip(data) {
                let version = first_version.saturating_add(offset);
                let place = Place { stream, version, data, op: Some(at) };
                self.put(first_position.saturating_add(offset), place, observer);
            }
        }
    }

    fn note_delivered(&mut self) {
        for at in 0..self.checker.ops.len() {
            let op = self.checker.ops[at];
            let End::Ok(Answer::Events { events }) = op.end else { continue };
            let observer = Observer { op: Some(at), subscription: 0, line: op.returned };
            for event in events {
                self.delivered(event, observer);
            }
        }
        let history = self.checker.history;
        for (line, what) in history.lines.iter().enumerate() {
            if let Line::SubscriptionDelivered { subscription, event, .. } = what {
                self.delivered(event, Observer { op: None, subscription: *subscription, line });
            }
        }
    }

    /// Checks an observed event against the appends.
    fn delivered(&mut self, event: &'a Event, observer: Observer) {
        let Event { stream, version, position, data } = event;
        let known = self.places.get(position);
        let same = known.is_some_and(|place| {
            (place.stream, place.version, place.data) == (stream, *version, data)
        });
        if same {
            return;
        }
        let writers =
            self.writers.get(&(stream.as_str(), data.as_str())).cloned().unwrap_or_default();
        let before = |(at, _): &&(usize, u64)| self.checker.ops[*at].called < observer.line;
        let open = writers.iter().filter(before).find(|(at, offset)| {
            let fits =
                self.placed.get(at).is_none_or(|first| first.saturating_add(*offset) == *position);
            self.checker.ops[*at].is_unknown() && fits
        });
        let place = Place { stream, version: *version, data, op: None };
        let what = format!("{data:?} of stream {stream} at position {position}");
        if let Some((at, offset)) = open.copied() {
            self.checker.note_placed(at);
            self.placed.insert(at, position.saturating_sub(offset));
            return self.put(*position, Place { op: Some(at), ..place }, observer);
        }
        let Some((at, _)) = writers.iter().find(before).copied() else {
            let why = format!("no client had appended {what}");
            return self.violation("event-phantom", observer, why);
        };
        let message = self.checker.ops[at].describe();
        let rule = match self.checker.ops[at].end {
            End::Refused { .. } => "event-refused",
            _ if known.is_some() => "event-agree",
            End::Unknown => "event-once",
            End::Ok(_) => "event-acknowledged",
        };
        self.violation(rule, observer, format!("{what} was appended by {message}"));
    }

    /// Checks that versions and positions increase together, and that gaps can be explained by
    /// appends with unknown outcomes.
    fn check_places(&mut self) {
        let mut open_of_stream: BTreeMap<&str, u64> = BTreeMap::new();
        let mut open = 0;
        for (at, op) in self.checker.ops.iter().enumerate() {
            if let Call::Append { stream, data, .. } = op.call
                && op.is_unknown()
            {
                // Some events of an observed append may not have been observed.
                let undelivered = match self.placed.get(&at) {
                    None => data.len() as u64,
                    Some(first) => (*first..first.saturating_add(data.len() as u64))
                        .filter(|position| !self.places.contains_key(position))
                        .count() as u64,
                };
                *open_of_stream.entry(stream).or_default() += undelivered;
                open += undelivered;
            }
        }
        let mut last: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        let mut versions: BTreeMap<&str, u64> = BTreeMap::new();
        let mut wrong = Vec::new();
        for (position, place) in &self.places {
            *versions.entry(place.stream).or_default() += 1;
            let before = last.insert(place.stream, (place.version, *position));
            if let Some((version, at)) = before
                && version >= place.version
            {
                let why = format!(
                    "{}:{} at position {position} follows {version} at position {at}",
                    place.stream, place.version
                );
                wrong.push(("event-order", place.op, why));
            }
        }
        for (stream, (version, position)) in &last {
            let missing = version.saturating_sub(versions[stream]);
            if missing > open_of_stream.get(stream).copied().unwrap_or(0) {
                let why = format!(
                    "no append explains {missing} versions of stream {stream} up to {version}"
                );
                wrong.push(("event-dense", self.places[position].op, why));
            }
        }
        if let Some((position, place)) = self.places.last_key_value() {
            let missing = position.saturating_sub(self.places.len() as u64);
            if missing > open {
                let why = format!("no append explains {missing} positions up to {position}");
                wrong.push(("event-dense", place.op, why));
            }
        }
        for (rule, op, why) in wrong {
            match op {
                Some(op) => self.checker.find(rule, op, why, Vec::new()),
                None => self.checker.find_fed(rule, "streams", usize::MAX, why),
            }
        }
    }

    /// Checks that a later append has later positions, and that a read contains everything
    /// acknowledged before it.
    fn check_order(&mut self) {
        let mut floors = vec![0_u64; self.checker.ops.len()];
        let mut floor = 0;
        let mut calls = self.checker.ops.iter().enumerate().peekable();
        let returns: BTreeMap<usize, u64> = self
            .checker
            .ops
            .iter()
            .filter_map(|op| match (op.call, op.end) {
                (Call::Append { data, .. }, End::Ok(Answer::Appended { first_position, .. })) => {
                    Some((op.returned, last(*first_position, data.len())))
                }
                (_, End::Ok(Answer::Events { events })) => {
                    Some((op.returned, events.iter().map(|event| event.position).max()?))
                }
                _ => None,
            })
            .collect();
        for (line, what) in self.checker.history.lines.iter().enumerate() {
            if let Some((at, _)) = calls.next_if(|(_, op)| op.called == line) {
                floors[at] = floor;
            }
            let known = match what {
                Line::Return { .. } => returns.get(&line).copied(),
                Line::SubscriptionDelivered { event, .. } => Some(event.position),
                _ => None,
            };
            floor = floor.max(known.unwrap_or(0));
        }
        for (at, floor) in floors.into_iter().enumerate() {
            let first = match self.checker.ops[at].end {
                End::Ok(Answer::Appended { first_position, duplicate: false, .. }) => {
                    Some(*first_position)
                }
                _ => self.placed.get(&at).copied(),
            };
            if let Some(first) = first.filter(|first| *first <= floor) {
                let why =
                    format!("it is at position {first}, but {floor} was known before the call");
                let legal = vec![format!("a position above {floor}")];
                self.checker.find("event-order", at, why, legal);
            }
        }
    }

    /// Checks that reads have no gaps, start at the requested position and contain what was
    /// acknowledged before.
    fn check_reads(&mut self) {
        // By stream ("" is all): the last known position at each line where it changed.
        let acknowledged = self.acknowledged();
        for at in 0..self.checker.ops.len() {
            let op = self.checker.ops[at];
            let Call::ReadStream { stream, from } = op.call else { continue };
            let floor =
                largest_before(&acknowledged, stream, op.called).map_or(0, |(floor, _)| floor);
            let (end, legal) = match op.end {
                End::Ok(Answer::Events { events }) => {
                    let place = |event: &Event| {
                        if stream.is_empty() { event.position } else { event.version }
                    };
                    let from = (*from).max(1);
                    let wrong =
                        (from..).zip(events).find(|(expected, event)| place(event) != *expected);
                    if let Some((expected, event)) = wrong {
                        let why = format!("{expected} was expected instead of {}", place(event));
                        self.checker.find("event-dense", at, why, Vec::new());
                        continue;
                    }
                    (last(from, events.len()), format!("events up to at least {floor}"))
                }
                End::Refused { reason: "STREAM_NOT_FOUND", .. } => (0, "events".to_owned()),
                _ => continue,
            };
            if end < floor && *from <= floor {
                let why = format!("{floor} was acknowledged before the call");
                self.checker.find("event-lost", at, why, vec![legal]);
            }
        }
    }

    /// The acknowledged and read positions by line, for each stream and for all.
    fn acknowledged(&self) -> BTreeMap<&'a str, Vec<(usize, u64, usize)>> {
        let mut all: BTreeMap<&'a str, Vec<(usize, u64, usize)>> = BTreeMap::new();
        let mut note = |stream: &'a str, line: usize, number: u64| {
            all.entry(stream).or_default().push((line, number, 0))
        };
        for op in &self.checker.ops {
            match (op.call, op.end) {
                (
                    Call::Append { stream, data, .. },
                    End::Ok(Answer::Appended { first_version, first_position, .. }),
                ) => {
                    note(stream.as_str(), op.returned, last(*first_version, data.len()));
                    note("", op.returned, last(*first_position, data.len()));
                }
                (_, End::Ok(Answer::Events { events })) => {
                    for event in events {
                        note(event.stream.as_str(), op.returned, event.version);
                        note("", op.returned, event.position);
                    }
                }
                _ => {}
            }
        }
        for (line, what) in self.checker.history.lines.iter().enumerate() {
            if let Line::SubscriptionDelivered { event, .. } = what {
                note(event.stream.as_str(), line, event.version);
                note("", line, event.position);
            }
        }
        all.values_mut().for_each(|numbers| keep_largest(numbers));
        all
    }

    /// Checks that expected versions are enforced, and that refusals because of them are plausible.
    fn check_expected(&mut self) {
        let acknowledged = self.acknowledged();
        for at in 0..self.checker.ops.len() {
            let op = self.checker.ops[at];
            let Call::Append { stream, expected_version: Some(expected), .. } = op.call else {
                continue;
            };
            let actual = match op.end {
                End::Ok(Answer::Appended { first_version, duplicate: false, .. })
                    if *first_version != expected.saturating_add(1) =>
                {
                    let why = format!("it was appended as version {first_version}");
                    let legal =
                        vec![format!("version {}", expected.saturating_add(1)), "a refusal".into()];
                    self.checker.find("event-expected-version", at, why, legal);
                    continue;
                }
                End::Refused { reason: "WRONG_EXPECTED_VERSION", actual: Some(actual) } => actual,
                _ => continue,
            };
            let floor =
                largest_before(&acknowledged, stream, op.called).map_or(0, |(floor, _)| floor);
            let made_later = self
                .by_version
                .get(&(stream.as_str(), actual))
                .and_then(|position| self.places[position].op)
                .filter(|writer| self.checker.ops[*writer].called > op.returned);
            let why = if actual == *expected {
                format!("the stream was at version {actual}, as expected")
            } else if actual < floor {
                format!("the stream was at version {floor} before the call, not at {actual}")
            } else if let Some(writer) = made_later {
                let message = self.checker.ops[writer].describe();
                format!("version {actual} was appended later, by {message}")
            } else {
                continue;
            };
            self.checker.find("event-expected-version", at, why, Vec::new());
        }
    }
}

/// The last of consecutive positions; the one before the first if there are none.
const fn last(first: u64, count: usize) -> u64 {
    first.saturating_add(count as u64).saturating_sub(1)
}

/// Checks that subscriptions start at the requested position, without gaps or duplicates.
fn subscriptions(checker: &mut Checker<'_>) {
    let mut open: BTreeMap<u64, (&str, u64)> = BTreeMap::new();
    let history = checker.history;
    for (at, line) in history.lines.iter().enumerate() {
        match line {
            Line::SubscriptionBegins { subscription, stream, from, .. } => {
                checker.note_feed(&format!("subscription {subscription}"));
                open.insert(*subscription, (stream, (*from).max(1)));
            }
            Line::SubscriptionDelivered { subscription, event, .. } => {
                checker.counts.delivered_events += 1;
                let name = format!("subscription {subscription}");
                checker.note_feed(&name);
                let Some((stream, next)) = open.get_mut(subscription) else {
                    checker.find_fed(
                        "subscription-gap",
                        &name,
                        at,
                        "the subscription had not started".into(),
                    );
                    continue;
                };
                let place = if stream.is_empty() { event.position } else { event.version };
                let due = core::mem::replace(next, place.saturating_add(1));
                if !stream.is_empty() && *stream != event.stream {
                    let why = format!(
                        "it reads stream {stream}, but received an event of {}",
                        event.stream
                    );
                    checker.find_fed("subscription-gap", &name, at, why);
                } else if place != due {
                    let why = format!("expected {due}, received {place}");
                    checker.find_fed("subscription-gap", &name, at, why);
                }
            }
            _ => {}
        }
    }
}
