//! The rows at one moment: the write buffers over the runs on disk.

use core::ops::Bound;
use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;

use super::{
    filter,
    run::{self, Tables, table_of},
    space::Result,
};
use crate::{
    Reader, Row, Rows, StoreError,
    changes::{self, Change, Changes},
};
use quorate_types::plant;

/// The layers, newest first.
#[derive(Clone, Default)]
pub(super) struct View {
    pub(super) active: Changes,
    /// The buffer that is being written to the file.
    pub(super) frozen: Option<Changes>,
    pub(super) tables: Arc<Tables>,
}

impl View {
    /// Whether the layers below the active one may have a key. It does not read the file.
    pub(super) fn may_contain_below(&self, key: &[u8]) -> bool {
        if let Some(change) = self.frozen.as_ref().and_then(|frozen| frozen.get(key)) {
            return change.is_some();
        }
        let table = self.tables.get(&table_of(key));
        table.is_some_and(|table| {
            table.covering(key).any(|segment| segment.may_contain(filter::hash(key)))
        })
    }

    /// A scan that owns what it reads.
    pub(super) fn rows(&self, start: &[u8], end: Option<&[u8]>, back: bool) -> Rows<'static> {
        if end.is_some_and(|end| end <= start) {
            return Box::new(core::iter::empty());
        }
        let from = if back {
            end.map_or(Bound::Unbounded, Bound::Excluded)
        } else {
            Bound::Included(start)
        };
        let buffers = [&self.active].into_iter().chain(&self.frozen);
        Box::new(Scan {
            sources: buffers.map(|buffer| Source::Buffer(buffer.cursor(from, back))).collect(),
            tables: Arc::clone(&self.tables),
            unopened: table_of(start)..=end.map_or(u8::MAX, table_of),
            start: start.to_vec(),
            end: end.map(<[u8]>::to_vec),
            back,
            returned: None,
            damage: None,
        })
    }
}

impl Reader for View {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(change) = self.active.get(key).or_else(|| self.frozen.as_ref()?.get(key)) {
            return Ok(change);
        }
        let Some(table) = self.tables.get(&table_of(key)) else { return Ok(None) };
        let hash = filter::hash(key);
        for segment in table.covering(key) {
            if let Some(change) = segment.get(key, hash)? {
                return Ok(change);
            }
        }
        Ok(None)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.rows(start, end, false)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.rows(start, end, true)
    }
}

enum Source {
    Buffer(changes::Cursor),
    Run(run::Cursor),
}

impl Source {
    #[inline]
    fn change(&self) -> Option<Change<'_>> {
        match self {
            Self::Buffer(cursor) => cursor.change(),
            Self::Run(cursor) => cursor.change(),
        }
    }

    fn advance(&mut self) -> Result<()> {
        match self {
            Self::Buffer(cursor) => cursor.advance(),
            Self::Run(cursor) => cursor.advance()?,
        }
        Ok(())
    }
}

struct Scan {
    /// The buffers, then the runs of one table; newest first. Those that have left the range are
    /// removed.
    sources: Vec<Source>,
    tables: Arc<Tables>,
    unopened: core::ops::RangeInclusive<u8>,
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    back: bool,
    /// The source of the last row. The source advances only when the next row is wanted, because
    /// that may read a block. `None` before the first row.
    returned: Option<usize>,
    /// The nearest damage ahead. The range ends there, and this error follows the last row.
    damage: Option<StoreError>,
}

impl Scan {
    fn is_inside(&self, source: &Source) -> bool {
        source.change().is_some_and(|(key, _)| {
            if self.back {
                *key >= *self.start
            } else {
                self.end.as_deref().is_none_or(|end| key < end)
            }
        })
    }

    /// Ends the range at the damage that a run has met, because older rows would show there. Returns
    /// other errors.
    fn stop_at(&mut self, error: StoreError) -> Result<()> {
        let Some(range) = error.damaged_range() else { return Err(error) };
        plant!(ScanSkipsDamage => return Ok(()));
        let start = &*range.start;
        let end = range.end.as_deref().expect("a segment has a last key");
        if *end > *self.start && self.end.as_deref().is_none_or(|end| start < end) {
            if self.back {
                self.start = end.to_vec()
            } else {
                self.end = Some(start.to_vec())
            }
            self.damage = Some(error);
        }
        Ok(())
    }

    /// Moves all sources past the key of one, which is the newest with that key.
    fn pass(&mut self, newest: usize) -> Result<()> {
        for index in (newest..self.sources.len()).rev() {
            let key = |index: usize| self.sources[index].change().map(|change| change.0);
            if index == newest || key(index) == key(newest) {
                if let Err(error) = self.sources[index].advance() {
                    self.sources.remove(index);
                    self.stop_at(error)?;
                } else if !self.is_inside(&self.sources[index]) {
                    self.sources.remove(index);
                }
            }
        }
        Ok(())
    }

    /// Opens the next table that has rows in the range, unless one is open.
    fn open_table(&mut self) -> Result<()> {
        while !matches!(self.sources.last(), Some(Source::Run(_)))
            && let Some(id) =
                if self.back { self.unopened.next_back() } else { self.unopened.next() }
        {
            for index in (0..self.tables.get(&id).map_or(0, |table| table.runs.len())).rev() {
                let segments = self.tables[&id].runs[index].segments.clone();
                let cursor =
                    run::Cursor::new(segments, &self.start, self.end.as_deref(), self.back, false);
                match cursor.map(Source::Run) {
                    Ok(source) if self.is_inside(&source) => self.sources.push(source),
                    Ok(_) => {}
                    Err(error) => self.stop_at(error)?,
                }
            }
        }
        Ok(())
    }

    fn remove_outside(&mut self) {
        let mut sources = core::mem::take(&mut self.sources);
        sources.retain(|source| self.is_inside(source));
        self.sources = sources;
    }

    fn next_row(&mut self) -> Result<Option<Row>> {
        loop {
            match self.returned {
                Some(source) => self.pass(source)?,
                None => self.remove_outside(),
            }
            self.open_table()?;
            if self.damage.is_some() {
                self.remove_outside();
            }
            let keys =
                self.sources.iter().zip(0..).filter_map(|(run, at)| Some((run.change()?.0, at)));
            let next = keys.min_by(|a, b| if self.back { b.0.cmp(a.0) } else { a.0.cmp(b.0) });
            let Some((key, source)) = next else { return self.damage.take().map_or(Ok(None), Err) };
            self.returned = Some(source);
            let value = match &self.sources[source] {
                Source::Buffer(cursor) => cursor.value(),
                Source::Run(cursor) => cursor.value().or_else(|| {
                    // Deletions that slow scans down make a merge due: see `Table::is_due`.
                    self.tables[&table_of(key)].skipped.fetch_add(1, Relaxed);
                    None
                }),
            };
            if let Some(value) = value {
                return Ok(Some((Bytes::copy_from_slice(key), value)));
            }
        }
    }
}

impl Iterator for Scan {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.next_row();
        if row.is_err() {
            // A scan ends after an error, so nothing may be left to read.
            self.sources.clear();
            (self.tables, self.damage) = Default::default();
        }
        row.transpose()
    }
}
