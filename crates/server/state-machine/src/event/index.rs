//! The index of events by type and by tag.
//!
//! Each block has a row under each type and tag of its events, with its last position. A search for
//! several of them skips between their posting lists, so that its cost follows the shortest one,
//! and not the log.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::core::{
    Key, Table, WriteBuffer,
    rows::{block::StoredEvent, tables::last_number},
};
use quorate_proto::event::v1::EventFilter;
use quorate_store::{Reader, StoreError};

/// The maximum number of rows that one search reads. Tests reach it with few events.
const STEPS_MAX: u64 = if cfg!(test) { 5 } else { 10_000 };

// The kinds of labels, as the keys of the index store them.
const TYPE: u8 = 1;
const TAG: u8 = 2;

fn list_key(kind: u8, label: &[u8]) -> Key {
    Key::of(Table::EventLabel).u8(kind).name(label)
}

/// The two bits of a label in a Bloom filter of 64.
fn bits(kind: u8, label: &[u8]) -> u64 {
    let hash = xxh3_64_with_seed(label, kind.into());
    1 << (hash & 63) | 1 << (hash >> 6 & 63)
}

/// Whether a block of a stream may have a selected event, according to [`Labels::summary`].
pub(super) fn may_match(summary: u64, stream: &str, filters: &[EventFilter]) -> bool {
    let has = |kind, label: &String| bits(kind, label.as_bytes()) & !summary == 0;
    let may_match = |EventFilter { stream_prefix, types, tags }: &EventFilter| {
        stream.starts_with(stream_prefix)
            && (types.is_empty() || types.iter().any(|name| has(TYPE, name)))
            && tags.iter().all(|tag| has(TAG, tag))
    };
    filters.is_empty() || filters.iter().any(may_match)
}

/// The types and tags of a block.
#[derive(Debug, Default)]
pub(super) struct Labels<'a>(BTreeSet<(u8, &'a [u8])>);

impl<'a> Labels<'a> {
    pub(super) fn of(events: &'a [StoredEvent]) -> Self {
        let mut labels = Self::default();
        events.iter().for_each(|event| labels.insert(event.kind(), event.tags()));
        labels
    }

    /// Adds the type and the tags of an event.
    pub(super) fn insert(&mut self, event_type: &'a str, tags: impl Iterator<Item = &'a [u8]>) {
        self.0.insert((TYPE, event_type.as_bytes()));
        self.0.extend(tags.map(|tag| (TAG, tag)));
    }

    /// The Bloom filter of the labels.
    pub(super) fn summary(&self) -> u64 {
        self.0.iter().fold(0, |all, (kind, label)| all | bits(*kind, label))
    }

    /// Changes the index of a block that had other labels `before`.
    pub(super) fn replace(&self, before: &Self, buffer: &mut WriteBuffer<'_>, last_position: u64) {
        for (kind, label) in self.0.difference(&before.0) {
            buffer.put_copy(list_key(*kind, label).u64(last_position), &[]);
        }
        for (kind, label) in before.0.difference(&self.0) {
            buffer.delete(list_key(*kind, label).u64(last_position));
        }
    }
}

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexMatch {
    /// The block that ends at this position has the types and tags of a filter.
    At(u64),
    /// The search has read too many rows; no block before the one that ends here matches.
    Interrupted(u64),
    /// No further block matches.
    Nothing,
}

/// Finds blocks with the types and tags of filters, in the order of their positions or against it.
pub(crate) struct Search<'a> {
    lists: PostingLists<'a>,
    filters: Vec<FilterLists>,
}

/// The lists that a filter consults, and its next match.
struct FilterLists {
    tags: Vec<Key>,
    types: Vec<Key>,
    next: Option<Found>,
}

/// A position, counted in the direction of a search: backwards, it is the position's complement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Distance(u64);

/// Where the search for one filter has stopped.
#[derive(Clone, Copy, Debug)]
enum Found {
    At(Distance),
    Interrupted(Distance),
    Nothing,
}

impl Found {
    /// The nearest comes first. At equal distances, a match precedes an interruption.
    const fn rank(self) -> (Distance, u8) {
        match self {
            Self::At(distance) => (distance, 0),
            Self::Interrupted(distance) => (distance, 1),
            Self::Nothing => (Distance(u64::MAX), 2),
        }
    }
}

/// The posting lists of positions, read in one direction.
struct PostingLists<'a> {
    reader: &'a dyn Reader,
    backwards: bool,
    steps: u64,
}

impl<'a> Search<'a> {
    pub(crate) fn new(reader: &'a dyn Reader, filters: &[EventFilter], backwards: bool) -> Self {
        let wanted = |filter: &EventFilter| FilterLists {
            tags: filter.tags.iter().map(|tag| list_key(TAG, tag.as_bytes())).collect(),
            types: filter.types.iter().map(|name| list_key(TYPE, name.as_bytes())).collect(),
            next: None,
        };
        let lists = PostingLists { reader, backwards, steps: 0 };
        Self { lists, filters: filters.iter().map(wanted).collect() }
    }

    /// The first match at or after a position, in the direction of the search. Each call must start
    /// after the match before it.
    pub(crate) fn next(&mut self, from: u64) -> Result<IndexMatch, StoreError> {
        let from = self.lists.to_distance(from);
        let mut nearest = Found::Nothing;
        for wanted in &mut self.filters {
            let next = match wanted.next {
                Some(Found::At(next)) if next >= from => Found::At(next),
                Some(Found::Interrupted(next)) if next > from => Found::Interrupted(next),
                Some(Found::Nothing) => Found::Nothing,
                _ => wanted.search(&mut self.lists, from)?,
            };
            wanted.next = Some(next);
            if next.rank() < nearest.rank() {
                nearest = next;
            }
        }
        Ok(match nearest {
            Found::At(to) => IndexMatch::At(self.lists.to_position(to)),
            Found::Interrupted(to) => IndexMatch::Interrupted(self.lists.to_position(to)),
            Found::Nothing => IndexMatch::Nothing,
        })
    }

    /// How many rows were read.
    pub(crate) const fn steps(&self) -> u64 {
        self.lists.steps
    }
}

impl FilterLists {
    /// The first distance from `from` on that is in the lists of all tags and of one type.
    fn search(
        &self,
        lists: &mut PostingLists<'_>,
        mut from: Distance,
    ) -> Result<Found, StoreError> {
        // Each list in turn moves the candidate ahead, until all agree. One list agrees with
        // itself.
        let single = self.tags.len() + usize::from(!self.types.is_empty()) == 1;
        loop {
            let mut to = from;
            for tag in &self.tags {
                let Some(next) = lists.first(tag, to)? else { return Ok(Found::Nothing) };
                to = next;
            }
            if !self.types.is_empty() {
                let mut nearest = None;
                for event_type in &self.types {
                    nearest = nearest.into_iter().chain(lists.first(event_type, to)?).min();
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

impl PostingLists<'_> {
    const fn to_distance(&self, position: u64) -> Distance {
        Distance(if self.backwards { u64::MAX - position } else { position })
    }

    const fn to_position(&self, distance: Distance) -> u64 {
        if self.backwards { u64::MAX - distance.0 } else { distance.0 }
    }

    /// The first distance in a list from `from` on.
    fn first(&mut self, list: &Key, from: Distance) -> Result<Option<Distance>, StoreError> {
        let from = self.to_position(from);
        self.steps += 1;
        let end = list.clone().prefix().end;
        let row = if self.backwards {
            let after = from.checked_add(1).map(|after| list.clone().u64(after).bytes());
            self.reader.scan_back(list, after.or(end).as_deref()).next()
        } else {
            self.reader.scan(&list.clone().u64(from), end.as_deref()).next()
        };
        row.transpose()?.map(|(key, _)| Ok(self.to_distance(last_number(&key)?))).transpose()
    }
}
