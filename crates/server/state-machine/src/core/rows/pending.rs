//! Deletions of keys that have taken effect, but whose rows later entries still remove (decision 63).
//!
//! Such a deletion hides each key in its range, or of its lease, that was written before its revision.
//! So the rows in [`Table::Current`] of users' keys count only if no [`Pending`] deletion hides them.
//! The history of its revision is incomplete until the deletion is carried out (`kv/large.rs`).

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;

use crate::core::rows::{
    head::Head,
    tables::{Key, Table},
};
use quorate_store::{Reader, StoreError};
use quorate_types::{KeyRange, Revision, SessionId, plant};

/// The most pending deletions, besides the shares of namespaces. One transaction has no more operations.
const PENDING_MAX: usize = 1_024;

/// The facts about a version of a key that decide whether a deletion hides it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VersionOrigin {
    /// The revision that wrote the version.
    pub(crate) revision: Revision,
    /// The session that the version is bound to; zero is none.
    pub(crate) session: SessionId,
}

/// The part of a deletion that is not carried out yet.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Deletion {
    #[prost(uint64, tag = "1")]
    pub(crate) revision: u64,
    /// The number of its first change within the revision.
    #[prost(uint32, tag = "2")]
    pub(super) first: u32,
    /// The number of its next change.
    #[prost(uint32, tag = "3")]
    pub(crate) next: u32,
    /// The keys before this one are done.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) start: Bytes,
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub(super) end: Option<Bytes>,
    /// The ended lease, if only its keys are deleted; otherwise 0.
    #[prost(uint64, tag = "6")]
    pub(crate) session: u64,
}

impl Deletion {
    pub(crate) fn range(&self) -> KeyRange {
        KeyRange { start: self.start.clone(), end: self.end.clone() }
    }

    /// The key of its row in [`Table::Deletion`], or the prefix of those in [`Table::DeletedKey`].
    pub(crate) fn key(&self, table: Table) -> Key {
        Key::of(table).u64(self.revision).u64(self.first.into())
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// Whether the deletion covers this version of a key.
    pub(crate) fn hides(&self, key: &[u8], version: VersionOrigin) -> bool {
        version.revision.value() < self.revision
            && (self.session == 0 || self.session == version.session.value())
            && self.contains(key)
    }
}

/// The pending deletions, oldest first.
#[derive(Default)]
pub(crate) struct Pending(pub(crate) Vec<Deletion>);

impl Pending {
    /// Reads no row if there are none.
    pub(crate) fn load(reader: &dyn Reader, head: &Head) -> Result<Self, StoreError> {
        Ok(Self(Self::rows(reader, head).collect::<Result<_, _>>()?))
    }

    pub(crate) fn rows<'a>(
        reader: &'a dyn Reader,
        head: &Head,
    ) -> impl Iterator<Item = Result<Deletion, StoreError>> + use<'a> {
        let from = head.kv.deleting_from;
        let rows = (!from.is_zero()).then(|| {
            let table = Key::of(Table::Deletion);
            reader.scan(&table.clone().u64(from.value()), table.prefix().end.as_deref())
        });
        let malformed = |error| StoreError::Corrupt(format!("a row is malformed: {error}"));
        rows.into_iter().flatten().map(move |row| Deletion::decode(row?.1).map_err(malformed))
    }

    /// Whether a further deletion needs the share of its namespace.
    pub(crate) const fn is_full(&self) -> bool {
        self.0.len() >= PENDING_MAX
    }

    /// The deletion that has deleted this version of a key.
    pub(crate) fn hiding(&self, key: &[u8], version: VersionOrigin) -> Option<&Deletion> {
        self.0.iter().find(|deletion| deletion.hides(key, version))
    }

    /// The first revision after `after` that may still lack changes of a range.
    pub(crate) fn incomplete(&self, range: &KeyRange, after: Revision) -> Option<Revision> {
        let mut later = self.0.iter().filter(|deletion| deletion.revision > after.value());
        let first = later.find(|deletion| overlap(&deletion.range(), range));
        first.map(|deletion| Revision::new(deletion.revision))
    }

    /// What the deletions up to a revision hide in a scan.
    pub(crate) fn through(mut self, at: Revision) -> Hidden {
        plant!(DeletedKeysStayVisible => self.0.clear());
        self.0.retain(|deletion| deletion.revision <= at.value());
        let leases = self.0.iter().filter(|deletion| deletion.session != 0);
        let leases = leases.map(|deletion| deletion.session).collect();
        self.0.retain(|deletion| deletion.session == 0);
        // No key is below the empty one, so the first test looks at the ranges.
        let until = (!self.0.is_empty()).then(Bytes::new);
        Hidden { ranges: self.0, leases, before: 0, until }
    }
}

/// Whether two ranges have a common key.
#[must_use]
pub fn overlap(one: &KeyRange, other: &KeyRange) -> bool {
    let start = (&one.start).max(&other.start);
    one.contains(start) && other.contains(start)
}

/// Tests ascending keys. It looks at the ranges only where one of them starts or ends.
pub(crate) struct Hidden {
    ranges: Vec<Deletion>,
    /// The sessions of the ended leases.
    leases: BTreeSet<u64>,
    /// Up to the key `until`, versions before this revision are deleted.
    before: u64,
    until: Option<Bytes>,
}

impl Hidden {
    pub(crate) fn hides(&mut self, key: &[u8], version: VersionOrigin) -> bool {
        if self.until.as_ref().is_some_and(|until| until <= key) {
            let around = self.ranges.iter().filter(|deletion| deletion.contains(key));
            self.before = around.map(|deletion| deletion.revision).max().unwrap_or(0);
            let bounds =
                self.ranges.iter().flat_map(|one| [&one.start].into_iter().chain(&one.end));
            self.until = bounds.filter(|bound| &bound[..] > key).min().cloned();
        }
        version.revision.value() < self.before || self.leases.contains(&version.session.value())
    }
}
