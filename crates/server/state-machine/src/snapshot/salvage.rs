//! Reads the keys and events of a damaged state, and reports what it cannot read.
//!
//! It returns only what a read of the intact state would return. If an unreadable row could have
//! replaced, deleted or trimmed a value, the value is skipped.

use std::collections::BTreeMap;

use crate::{
    core::{
        Fields, Key, Keyspace, Table, View, decode,
        rows::{
            block::{Block, block_key},
            effect::ChangeKind,
            keyspace::{self, ChangeId, ChangeRow, Current},
            pending::{Pending, VersionOrigin},
            tables::last_number,
        },
        text,
    },
    event::{
        span::{Span, span_key},
        stream::{StreamRow, load_stream, unswept_key},
    },
    snapshot::describe::{describe_rows, quoted},
};
use quorate_proto::{event::v1::RecordedEvent, kv::v1::KeyValue};
use quorate_store::{Damage, Found, Reader, StoreError, scan_readable};
use quorate_types::{KeyRange, Revision, SessionId};

/// What [`View::salvage`] finds.
#[derive(Clone, Debug, PartialEq)]
pub enum Salvaged {
    /// The newest version of a key.
    Key(KeyValue),
    /// An event that was not removed.
    Event(RecordedEvent),
    /// Keys or events that are left out.
    Skipped(Skipped),
}

/// Something that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// The keys, streams, positions or entries.
    pub what: String,
    /// The damage.
    pub why: String,
}

impl View {
    /// Passes all keys and then all events to `take`, as far as they can be read. Events are in the
    /// order of their positions. It keeps only the keys in memory whose index is damaged.
    ///
    /// # Errors
    /// The error of `take`, or of the store if it fails for another reason than damage.
    pub fn salvage<E: From<StoreError>>(
        &self,
        take: &mut dyn FnMut(Salvaged) -> Result<(), E>,
    ) -> Result<(), E> {
        let reader = self.reader().as_ref();
        let mut salvage = Salvage { reader, take, pending: Pending::default() };
        let pending = self.head().and_then(|head| Pending::load(reader, &head));
        let what = || "all keys, because a large deletion may have deleted any".to_owned();
        if let Some(pending) = salvage.or_skip(pending, what)? {
            salvage.pending = pending;
            salvage.keys()?;
        }
        salvage.events()
    }
}

struct Salvage<'a, E> {
    reader: &'a dyn Reader,
    take: &'a mut dyn FnMut(Salvaged) -> Result<(), E>,
    pending: Pending,
}

impl<E: From<StoreError>> Salvage<'_, E> {
    fn skip(&mut self, what: String, why: &str) -> Result<(), E> {
        (self.take)(Salvaged::Skipped(Skipped { what, why: why.to_owned() }))
    }

    /// The result of a read. If it has met damage, that is reported.
    fn or_skip<T>(
        &mut self,
        read: Result<T, StoreError>,
        what: impl FnOnce() -> String,
    ) -> Result<Option<T>, E> {
        match read {
            Err(error) if error.is_corruption() => {
                self.skip(what(), error.message()).map(|()| None)
            }
            read => Ok(Some(read?)),
        }
    }

    fn key(&mut self, key: &[u8], id: Result<ChangeId, StoreError>) -> Result<(), E> {
        let written = id.as_ref().map(|id| format!(", written at revision {}", id.revision));
        let what = || format!("the key {}{}", quoted(key), written.unwrap_or_default());
        let read = id.clone().and_then(|id| keyspace::load(self.reader, id));
        let Some(kv) = self.or_skip(read, what)? else { return Ok(()) };
        let origin = VersionOrigin {
            revision: Revision::new(kv.mod_revision),
            session: SessionId::new(kv.session_id),
        };
        if self.pending.hiding(key, origin).is_some() {
            return Ok(());
        }
        (self.take)(Salvaged::Key(kv))
    }

    fn keys(&mut self) -> Result<(), E> {
        let mut unindexed = Vec::new();
        let index = Key::of(Table::Current).u8(Keyspace::User.byte()).prefix();
        for found in scan_readable(self.reader, &index) {
            match found? {
                Found::Row((key, row)) => {
                    self.key(&key[2..], Current::decode(&row).map(|row| row.id))?
                }
                Found::Unreadable(damage) => unindexed.push(damage),
            }
        }
        if unindexed.is_empty() { Ok(()) } else { self.unindexed_keys(&unindexed) }
    }

    /// Finds keys in the history. Compaction removes a deletion only after the versions before it, so
    /// the last change of a key is its current state, unless a later change is unreadable.
    fn unindexed_keys(&mut self, ranges: &[Damage]) -> Result<(), E> {
        let mut newest = BTreeMap::new();
        let mut is_complete = true;
        for found in scan_readable(self.reader, &Key::of(Table::KvChange).prefix()) {
            let change = match found? {
                Found::Row((key, row)) => ChangeRow::decode(&key, row).ok(),
                Found::Unreadable(_) => None,
            };
            let Some((kv, change)) = change.and_then(|change| Some((change.kv().ok()?, change)))
            else {
                newest = BTreeMap::new();
                is_complete = false;
                continue;
            };
            let row = keyspace::current_key(Keyspace::User, &kv.key);
            let after = ranges.partition_point(|damage| damage.range.start <= row);
            if ranges[..after].last().is_some_and(|damage| damage.range.contains(&row)) {
                match change.kind {
                    ChangeKind::Delete => newest.remove(&row),
                    _ => newest.insert(row, change.id),
                };
            }
        }
        newest.into_iter().try_for_each(|(row, id)| self.key(&row[2..], Ok(id)))?;
        if is_complete {
            return Ok(());
        }
        for Damage { range, reason } in ranges {
            self.skip(format!("{}, unless they are exported", describe_rows(range)), reason)?;
        }
        Ok(())
    }

    fn events(&mut self) -> Result<(), E> {
        let mut lost = Vec::new();
        for found in scan_readable(self.reader, &Key::of(Table::Event).prefix()) {
            match found? {
                Found::Row((key, row)) => {
                    let block = last_number(&key).and_then(|last| Block::parse(last, &row));
                    let block = self.or_skip(block, || describe_rows(&KeyRange::single(&key)))?;
                    block.map_or(Ok(()), |block| self.block(&block))?;
                }
                Found::Unreadable(damage) => {
                    self.skip(describe_rows(&damage.range), &damage.reason)?;
                    lost.push(damage);
                }
            }
        }
        let streams = scan_readable(self.reader, &Key::of(Table::Stream).prefix());
        for found in streams.take_while(|_| !lost.is_empty()) {
            if let Found::Row((key, row)) = found?
                && let Ok(name) = text(Fields::of_key(&key).rest())
                && let Ok(row) = decode(row)
            {
                self.lost_versions(&name, &row, &lost)?;
            }
        }
        Ok(())
    }

    fn block(&mut self, block: &Block) -> Result<(), E> {
        let stream = block.stream();
        // Either row shows whether events were removed, but are still stored.
        let trimmed = match self.reader.get(&unswept_key(stream)) {
            Ok(None) => Ok(0),
            _ => load_stream(self.reader, stream).map(|row| row.trimmed),
        };
        let (first, last) = block.versions().into_inner();
        let what = || format!("{}, which may have been removed", versions(stream, first, last));
        let Some(trimmed) = self.or_skip(trimmed, what)? else { return Ok(()) };
        for event in block.events().filter(|event| event.version > trimmed) {
            let what = || versions(stream, event.version, event.version);
            if let Some(event) = self.or_skip(event.decode(), what)? {
                (self.take)(Salvaged::Event(event))?;
            }
        }
        Ok(())
    }

    /// Reports the versions of a stream that are in unreadable blocks, as far as its index is readable.
    fn lost_versions(&mut self, name: &str, row: &StreamRow, lost: &[Damage]) -> Result<(), E> {
        let after = |version: u64| span_key(row, version.saturating_add(1)).bytes();
        let spans = KeyRange { start: after(row.trimmed), end: Some(after(row.version)) };
        let mut runs = Vec::<(u64, u64, &str)>::new();
        for found in scan_readable(self.reader, &spans) {
            let Found::Row(span) = found? else { continue };
            let Ok(span) = Span::parse(span) else { continue };
            let key = block_key(span.position).bytes();
            let damage = lost[..lost.partition_point(|damage| damage.range.start <= key)].last();
            let Some(damage) = damage.filter(|damage| damage.range.contains(&key)) else {
                continue;
            };
            match runs.last_mut() {
                Some((_, last, _)) if *last + 1 == span.first() => *last = span.last,
                _ => runs.push((span.first().max(row.trimmed + 1), span.last, &damage.reason)),
            }
        }
        runs.into_iter()
            .try_for_each(|(first, last, why)| self.skip(versions(name, first, last), why))
    }
}

fn versions(stream: &str, first: u64, last: u64) -> String {
    if first == last {
        format!("version {first} of the stream {stream:?}")
    } else {
        format!("versions {first} to {last} of the stream {stream:?}")
    }
}

#[cfg(test)]
mod tests;
