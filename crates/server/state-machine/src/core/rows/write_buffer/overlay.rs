//! The rows that a run has changed, with what is needed to undo the latest changes.

use core::{cmp::Ordering, iter, ops::Bound};

use bytes::Bytes;

use quorate_store::{
    Rows,
    changes::{Changes, Value},
};

#[derive(Default)]
pub(super) struct Overlay {
    pub(super) changes: Changes,
    /// For each change since the mark: the start of its key in `keys`, and the change that it replaced.
    undo: Vec<(usize, Before)>,
    keys: Vec<u8>,
    /// A table whose single row is absent. Any change of that table and any undo reset it.
    pub(super) absent: Option<u8>,
}

/// The state of a row before a change.
#[derive(Clone, Debug)]
pub(super) enum Before {
    /// The run had not changed the row, so the store has it.
    Stored,
    /// The run had written this value, or with `None` deleted the row.
    Changed(Option<Bytes>),
}

impl Overlay {
    pub(super) fn set(&mut self, key: &[u8], value: Value<'_>) {
        self.absent.take_if(|table| key.first() == Some(&*table));
        let mut replaced = Before::Stored;
        self.changes
            .insert(key, value, |old| replaced = Before::Changed(old.map(Bytes::copy_from_slice)));
        self.undo.push((self.keys.len(), replaced));
        self.keys.extend_from_slice(key);
    }

    /// Makes all changes so far final.
    pub(super) fn mark(&mut self) {
        self.undo.clear();
        self.keys.clear();
    }

    /// The key of each change since the mark, oldest first, with the change that it replaced.
    pub(super) fn since_mark(&self) -> impl Iterator<Item = (&[u8], Before)> {
        let ends = self.undo.iter().skip(1).map(|(start, _)| *start).chain([self.keys.len()]);
        let changes = self.undo.iter().zip(ends);
        changes.map(|((start, replaced), end)| (&self.keys[*start..end], replaced.clone()))
    }

    /// Undoes the changes since the mark.
    pub(super) fn undo(&mut self) {
        self.absent = None;
        while let Some((start, replaced)) = self.undo.pop() {
            match replaced {
                Before::Changed(value) => {
                    self.changes.insert(&self.keys[start..], value.into(), |_| {})
                }
                Before::Stored => self.changes.forget(&self.keys[start..]),
            }
            self.keys.truncate(start);
        }
        assert!(self.keys.is_empty(), "each key belongs to a change since the mark");
    }

    /// Applies the changes to the store's scan of a range.
    pub(super) fn over<'a>(
        &'a self,
        rows: Rows<'a>,
        start: &[u8],
        end: Option<&[u8]>,
        back: bool,
    ) -> Rows<'a> {
        let (from, limit) = if back {
            (end.map_or(Bound::Unbounded, Bound::Excluded), Some(start))
        } else {
            (Bound::Included(start), end)
        };
        let inside = move |key: &[u8], limit: Option<&[u8]>| {
            limit.is_none_or(|limit| if back { key >= limit } else { key < limit })
        };
        let mut changes = self.changes.cursor(from, back);
        if !changes.change().is_some_and(|(key, _)| inside(key, limit)) {
            return rows;
        }
        let limit = limit.map(<[u8]>::to_vec);
        let mut rows = rows.fuse().peekable();
        Box::new(iter::from_fn(move || {
            while let Some((key, _)) =
                changes.change().filter(|(key, _)| inside(key, limit.as_deref()))
            {
                // Compares the next stored row with the next change, in the direction of the scan.
                let order = match rows.peek() {
                    None => Ordering::Greater,
                    Some(Err(_)) => break,
                    Some(Ok((stored, _))) if back => key.cmp(stored),
                    Some(Ok((stored, _))) => stored[..].cmp(key),
                };
                match order {
                    Ordering::Less => break,
                    Ordering::Equal => drop(rows.next()),
                    Ordering::Greater => {}
                }
                let row = changes.value().map(|value| Ok((Bytes::copy_from_slice(key), value)));
                changes.advance();
                if row.is_some() {
                    return row;
                }
            }
            rows.next()
        }))
    }
}
