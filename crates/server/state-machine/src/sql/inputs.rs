//! Records which input of persistent queries was removed, and which input materialized views lack.
//!
//! Every append to a full stream trims it, so an index finds the stream's readers: with one lookup
//! for its name, one for its topic, and one for each length that prefixes have.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    query_row::{QueryRow, creating_entry, query_key, trimmed_key},
    roster::{Assignment, Roster},
    sources,
    view_rows::ViewMeta,
};
use crate::core::{
    Key, Table, View, WriteBuffer,
    rows::write_buffer::{load, read_number},
};
use crate::event::sweep::spend;
use quorate_store::{Reader, StoreError};
use quorate_types::Position;

/// A stored list: the ids of the readers in [`Table::QueryInput`], or the ascending lengths of all
/// prefixes in [`Table::QueryPrefixes`]. The latter exists only while there are queries.
#[derive(Clone, PartialEq, prost::Message)]
struct Numbers {
    #[prost(uint64, repeated, tag = "1")]
    all: Vec<u64>,
}

fn input_key(is_prefix: bool, name: &[u8]) -> Key {
    Key::of(Table::QueryInput).u8(is_prefix.into()).raw(name)
}

/// Updates the index after a query was added to the roster, or removed from it.
pub(super) fn index(
    buffer: &mut WriteBuffer<'_>,
    roster: &Roster,
    query: &Assignment,
) -> Result<(), StoreError> {
    let added = roster.queries.contains(query).then_some(query.id);
    for (is_prefix, names) in
        [(false, &query.streams.inputs), (true, &query.streams.input_prefixes)]
    {
        for key in names.iter().map(|name| input_key(is_prefix, name.as_bytes())) {
            let mut readers: Numbers = buffer.load(&key)?.unwrap_or_default();
            readers.all.retain(|&id| id != query.id);
            readers.all.extend(added);
            if readers.all.is_empty() { buffer.delete(key) } else { buffer.save(key, &readers) }
        }
    }
    let prefixes = roster.queries.iter().flat_map(|query| &query.streams.input_prefixes);
    let lengths: BTreeSet<_> = prefixes.map(|prefix| prefix.len() as u64).collect();
    if roster.queries.is_empty() {
        buffer.delete(Key::of(Table::QueryPrefixes));
    } else {
        buffer.save(Key::of(Table::QueryPrefixes), &Numbers { all: Vec::from_iter(lengths) });
    }
    Ok(())
}

pub(super) fn load_trimmed(reader: &dyn Reader, query: u64) -> Result<u64, StoreError> {
    reader.get(&trimmed_key(query))?.as_deref().map_or(Ok(0), read_number)
}

/// Records for the queries that read a stream that its events up to `position` were removed.
pub(crate) fn trimmed(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    position: Position,
) -> Result<(), StoreError> {
    let Some(lengths) = buffer.load_single::<Numbers>(Table::QueryPrefixes)? else {
        return Ok(());
    };
    for query in readers(buffer, &lengths, stream)? {
        let last = load_trimmed(buffer, query)?.max(position.value());
        buffer.put(trimmed_key(query), last.to_be_bytes().to_vec());
    }
    Ok(())
}

/// Records removed tombstones for the queries that read a stream, each with the last entry before which
/// an earlier event of its key was readable. A query that was created later never had the row.
pub(crate) fn tombstones_removed(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    tombstones: &[(Position, u64)],
) -> Result<(), StoreError> {
    let Some(lengths) = buffer.load_single::<Numbers>(Table::QueryPrefixes)? else {
        return Ok(());
    };
    for id in readers(buffer, &lengths, stream)? {
        let needed = tombstones.iter().filter(|(_, entry)| creating_entry(id) <= *entry);
        if let Some(last) = needed.map(|(position, _)| position.value()).max()
            && let Some(mut row) = buffer.load::<QueryRow>(&query_key(id))?
        {
            row.removed_tombstone = row.removed_tombstone.max(last);
            buffer.save(query_key(id), &row);
            // The write counts as one row of the entry's work, whatever its size.
            spend(buffer, 0);
        }
    }
    Ok(())
}

/// The queries that read a stream.
fn readers(reader: &dyn Reader, lengths: &Numbers, stream: &str) -> Result<Vec<u64>, StoreError> {
    let name = stream.as_bytes();
    let mut ids = Vec::new();
    let prefixes = lengths.all.iter().map_while(|&length| name.get(..length as usize));
    let names = [stream].into_iter().chain(sources::topic_of(reader, stream)?);
    let names = names.map(|name| input_key(false, name.as_bytes()));
    for key in prefixes.map(|prefix| input_key(true, prefix)).chain(names) {
        ids.extend(load::<Numbers>(reader, &key)?.unwrap_or_default().all);
    }
    Ok(ids)
}

/// Records the events of an entry for the materialized views that read them. So a view that lacks no
/// input is current without a commit. The entry's blocks are those of the run from `first_block` on.
pub(crate) fn appended(buffer: &mut WriteBuffer<'_>, first_block: usize) -> Result<(), StoreError> {
    if buffer.applied.events.len() <= first_block {
        return Ok(());
    }
    let Some(lengths) = buffer.load_single::<Numbers>(Table::QueryPrefixes)? else {
        return Ok(());
    };
    let blocks = &buffer.applied.events[first_block..];
    let mut new = BTreeMap::new();
    for run in blocks.chunk_by(|one, next| one.stream() == next.stream()) {
        let first = run[0].write_position();
        let last = *run[run.len() - 1].positions().end();
        for query in readers(buffer, &lengths, run[0].stream())? {
            new.entry(query).or_insert((first, last)).1 = last;
        }
    }
    for (id, (first, last)) in new {
        if let Some(mut view) = ViewMeta::find(buffer, id)? {
            view.add_input(first, last);
            view.save(buffer, id);
        }
    }
    Ok(())
}

impl View {
    /// The highest position that was removed from a query's input streams since it was created,
    /// or since a pause that came before its first commit.
    pub fn query_trimmed(&self, query: u64) -> Result<u64, StoreError> {
        load_trimmed(self.reader().as_ref(), query)
    }

    /// [`QueryRow::removed_tombstone`]; 0 for a query that was dropped.
    pub fn query_removed_tombstone(&self, query: u64) -> Result<u64, StoreError> {
        let row = load::<QueryRow>(self.reader().as_ref(), &query_key(query))?;
        Ok(row.map_or(0, |row| row.removed_tombstone))
    }
}
