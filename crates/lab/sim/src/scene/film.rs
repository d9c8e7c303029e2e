//! The states, messages and faults of a run, in bounded memory.
//!
//! The latest events are kept exactly, because a run ends at a violated invariant. Older ones are
//! merged within frames, whose length grows whenever there are too many events.

use std::collections::{BTreeMap, btree_map::Entry};

use super::shapes::millis;
use quorate_timeline::{Event, Node, What};
use quorate_types::Instant;

/// The maximum number of events.
const EVENTS_MAX: usize = 16_000;
/// How many of the latest are never merged.
const EXACT: usize = 2_000;
/// How many older faults are kept.
const FAULTS_MAX: usize = 2_000;

#[derive(Debug, Default)]
pub(crate) struct Film {
    events: Vec<Event>,
    frame_ms: f64,
    cards: BTreeMap<u64, Node>,
}

/// Events of one frame with the same subject are merged.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Role { node: u64, role: String },
    Link { from: u64, to: u64, kind: String, lost: bool },
}

impl Film {
    pub(crate) fn add(&mut self, now: Instant, what: What) {
        self.events.push(Event { t: millis(now.as_nanos()), what });
        if self.events.len() >= EVENTS_MAX {
            let exact = self.events.split_off(EVENTS_MAX - EXACT);
            self.merge();
            while self.events.len() > EVENTS_MAX - 2 * EXACT {
                self.frame_ms = (self.frame_ms * 2.0).max(10.0);
                self.merge();
            }
            self.events.extend(exact);
        }
    }

    /// The latest state of a node.
    pub(crate) fn card(&self, id: u64) -> Option<&Node> {
        self.cards.get(&id)
    }

    /// Records the state of a node if it has changed.
    pub(crate) fn show(&mut self, now: Instant, card: Node) {
        if self.card(card.id) != Some(&card) {
            self.cards.insert(card.id, card.clone());
            self.add(now, What::Node(card));
        }
    }

    /// Keeps the last event of each subject in each frame, and the first picture.
    fn merge(&mut self) {
        let mut kept: Vec<Event> = Vec::new();
        let mut places = BTreeMap::new();
        let mut faults = 0;
        let first = self.events.first().map_or(0.0, |event| event.t);
        for event in self.events.drain(..).rev() {
            let subject = match &event.what {
                What::Node(node) => Subject::Role { node: node.id, role: node.role.clone() },
                What::Message(message) => Subject::Link {
                    from: message.from,
                    to: message.to,
                    kind: message.kind.clone(),
                    lost: message.lost,
                },
                _ => {
                    faults += 1;
                    kept.extend((faults <= FAULTS_MAX).then_some(event));
                    continue;
                }
            };
            // Rounding up gives the first moment a frame of its own.
            let frame = ((event.t - first) / self.frame_ms.max(1.0)).ceil() as u64;
            match places.entry((frame, subject)) {
                Entry::Vacant(place) => {
                    place.insert(kept.len());
                    kept.push(event);
                }
                Entry::Occupied(place) => {
                    if let What::Message(later) = &mut kept[*place.get()].what
                        && let What::Message(earlier) = event.what
                    {
                        later.count += earlier.count;
                        later.text.clear();
                    }
                }
            }
        }
        kept.reverse();
        self.events = kept;
    }

    /// The events, without the logs that have not changed.
    pub(crate) fn into_events(mut self) -> Vec<Event> {
        let mut logs = BTreeMap::new();
        for event in &mut self.events {
            if let What::Node(node) = &mut event.what {
                node.log.take_if(|log| logs.insert(node.id, log.clone()).as_ref() == Some(log));
            }
        }
        self.events
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_timeline::{Fault, Message};

    #[test]
    fn a_long_run_is_bounded_counts_every_message_and_keeps_its_end() {
        let mut film = Film::default();
        for term in 1..=20_000 {
            let now = Instant::from_nanos(term * 7_000_000);
            film.show(now, Node { id: term % 9, term, ..Node::default() });
            film.add(now, What::Message(Message { to: term % 9, count: 1, ..Message::default() }));
            film.add(now, What::Fault(Fault::default()));
            assert!(film.events.len() < EVENTS_MAX);
        }
        let (mut messages, mut terms) = (0, Vec::new());
        for event in film.into_events() {
            match event.what {
                What::Message(message) => messages += message.count,
                What::Node(node) => terms.push(node.term),
                _ => {}
            }
        }
        assert_eq!((messages, terms[0]), (20_000, 1));
        assert!(terms.ends_with(&Vec::from_iter(19_400..=20_000)));
    }
}
