//! The index of events by type and by tag.
//!
//! Each event has a row under its type and one under each of its tags, with its position. A search
//! for several of them leaps from list to list, so that its cost follows the shortest one, and not
//! the log.

use bytes::Bytes;

use crate::{
    event::stream::Labels,
    rows::{
        tables::{Key, Table, last_number},
        write_buffer::WriteBuffer,
    },
};
use quorate_proto::event::v1::EventFilter;
use quorate_store::{Reader, StoreError};
use quorate_types::Position;

/// The most rows that one search reads. Tests reach it with few events.
const STEPS_MAX: u64 = if cfg!(test) { 5 } else { 10_000 };

/// The lists that an event with these labels is in.
fn lists(labels: &Labels) -> impl Iterator<Item = Key> {
    core::iter::once(type_key(&labels.kind)).chain(labels.tags.iter().map(|tag| tag_key(tag)))
}

fn type_key(kind: &str) -> Key {
    Key::of(Table::EventLabel).u8(1).name(kind.as_bytes())
}

fn tag_key(tag: &str) -> Key {
    Key::of(Table::EventLabel).u8(2).name(tag.as_bytes())
}

/// Adds an event to the index.
pub(crate) fn add(buffer: &mut WriteBuffer<'_>, labels: &Labels, position: Position) {
    for list in lists(labels) {
        buffer.put(list.u64(position.value()), Bytes::new());
    }
}

/// Removes an event from the index.
pub(crate) fn remove(buffer: &mut WriteBuffer<'_>, labels: &Labels, position: Position) {
    for list in lists(labels) {
        buffer.delete(list.u64(position.value()));
    }
}

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Found {
    /// The event at this position has the types and tags of a filter.
    At(u64),
    /// The search has read too many rows; no event before this position has them.
    Interrupted(u64),
    /// No more event has them.
    Nothing,
}

/// Finds events with the types and tags of filters, in the order of their positions or against it.
pub(crate) struct Search<'a> {
    lists: Lists<'a>,
    filters: Vec<Wanted>,
}

/// The lists that a filter consults, and its next match.
struct Wanted {
    tags: Vec<Key>,
    types: Vec<Key>,
    next: Option<Found>,
}

/// The lists of positions, read in one direction. Distances grow in that direction: they are the
/// positions or, backwards, their complements.
struct Lists<'a> {
    reader: &'a dyn Reader,
    backwards: bool,
    steps: u64,
}

impl<'a> Search<'a> {
    pub(crate) fn new(reader: &'a dyn Reader, filters: &[EventFilter], backwards: bool) -> Self {
        let wanted = |filter: &EventFilter| Wanted {
            tags: filter.tags.iter().map(|tag| tag_key(tag)).collect(),
            types: filter.types.iter().map(|kind| type_key(kind)).collect(),
            next: None,
        };
        let lists = Lists { reader, backwards, steps: 0 };
        Self { lists, filters: filters.iter().map(wanted).collect() }
    }

    /// The first match at or after a position, in the direction of the search. Each call must start
    /// after the match before it.
    pub(crate) fn next(&mut self, from: u64) -> Result<Found, StoreError> {
        let from = self.lists.turn(from);
        let mut nearest = (u64::MAX, Found::Nothing);
        for wanted in &mut self.filters {
            let next = match wanted.next {
                Some(Found::At(next)) if next >= from => Found::At(next),
                Some(Found::Interrupted(next)) if next > from => Found::Interrupted(next),
                Some(Found::Nothing) => Found::Nothing,
                _ => wanted.search(&mut self.lists, from)?,
            };
            wanted.next = Some(next);
            nearest = nearest.min(match next {
                Found::At(to) => (to, Found::At(self.lists.turn(to))),
                Found::Interrupted(to) => (to, Found::Interrupted(self.lists.turn(to))),
                Found::Nothing => (u64::MAX, Found::Nothing),
            });
        }
        Ok(nearest.1)
    }

    /// How many rows were read.
    pub(crate) const fn steps(&self) -> u64 {
        self.lists.steps
    }
}

impl Wanted {
    /// The first distance from `from` on that is in the lists of all tags and of one type.
    fn search(&self, lists: &mut Lists<'_>, mut from: u64) -> Result<Found, StoreError> {
        let single = self.tags.len() + usize::from(!self.types.is_empty()) == 1;
        loop {
            let mut to = from;
            for tag in &self.tags {
                let Some(next) = lists.first(tag, to)? else { return Ok(Found::Nothing) };
                to = next;
            }
            if !self.types.is_empty() {
                let mut nearest = None;
                for kind in &self.types {
                    nearest = nearest.into_iter().chain(lists.first(kind, to)?).min();
                }
                let Some(next) = nearest else { return Ok(Found::Nothing) };
                to = next;
            }
            if to == from || single {
                return Ok(Found::At(to));
            }
            if lists.steps >= STEPS_MAX {
                return Ok(Found::Interrupted(to));
            }
            from = to;
        }
    }
}

impl Lists<'_> {
    /// Converts a position to a distance, and back.
    const fn turn(&self, position: u64) -> u64 {
        if self.backwards { u64::MAX - position } else { position }
    }

    /// The first distance in a list from `from` on.
    fn first(&mut self, list: &Key, from: u64) -> Result<Option<u64>, StoreError> {
        self.steps += 1;
        let end = list.clone().prefix().end;
        let row = if self.backwards {
            let after = self.turn(from).checked_add(1).map(|after| list.clone().u64(after).bytes());
            self.reader.scan_back(list, after.or(end).as_deref()).next()
        } else {
            self.reader.scan(&list.clone().u64(from), end.as_deref()).next()
        };
        row.transpose()?.map(|(key, _)| Ok(self.turn(last_number(&key)?))).transpose()
    }
}
