//! Reads of the state, as pure functions of a consistent view.
//!
//! This file has the view itself and the reads of the revisioned keyspace. Locks, sessions, events
//! and instances add their reads in their own files.

use core::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::Xxh3;

use crate::core::{
    access::{
        names::NameSet,
        rights::{AuthHead, Rights},
    },
    budget::Budget,
    error::{Error, catch_refusal},
    rows::{
        effect::{Change, Keyspace},
        head::{Counters, Head},
        head_cache::HeadCache,
        history::{self, ChangeFilter, ChangeList, ChangePosition, RowList},
        keyspace::{self, Current},
        pending::Pending,
        read,
        tables::{Key, Table},
    },
    settings::Limits,
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    cluster::v1::StateHashResponse,
    kv::v1::{KeyValue, RangeRequest},
};
use quorate_store::{Reader, Rows, StoreError};
use quorate_types::{Duration, KeyRange, Revision, SessionId};

/// What a new leader loads of each session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    /// The session.
    pub session: SessionId,
    /// The session's TTL.
    pub ttl: Duration,
    /// The longest possible remaining TTL, as far as it was recorded.
    pub remaining: Duration,
    /// The session's epoch.
    pub epoch: u64,
}

/// A consistent view of the state. Cheap to clone.
///
/// Each read fails if the store cannot be read. A read that can also be refused documents that.
#[derive(Clone)]
pub struct View {
    reader: Arc<dyn Reader>,
    viewer: Option<Arc<Rights>>,
    heads: HeadCache,
}

/// Whether the names of all rows below a key are in a set. It reads one row for each of the set's
/// ranges that has any.
pub(crate) fn has_only(
    reader: &dyn Reader,
    table: Key,
    names: &NameSet,
) -> Result<bool, StoreError> {
    let KeyRange { mut start, end } = table.clone().prefix();
    while let Some(row) = reader.scan(&start, end.as_deref()).next() {
        let name = row?.0.slice(table.len()..);
        match names.from(&name).first().filter(|range| range.contains(&name)) {
            None => return Ok(false),
            Some(KeyRange { end: None, .. }) => break,
            Some(KeyRange { end: Some(next), .. }) => start = table.clone().raw(next).bytes(),
        }
    }
    Ok(true)
}

impl core::fmt::Debug for View {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("View").finish_non_exhaustive()
    }
}

impl View {
    /// Reads through a store's snapshot.
    #[must_use]
    pub fn new(reader: Arc<dyn Reader>) -> Self {
        Self::sharing(reader, HeadCache::default())
    }

    /// As [`View::new`]. Views that share `heads` decode an equal head only once.
    #[must_use]
    pub fn sharing(reader: Arc<dyn Reader>, heads: HeadCache) -> Self {
        Self { reader, viewer: None, heads }
    }

    /// This view for a caller: its lists scan only the names that the caller may read. Other reads
    /// must be [authorized](View::authorize).
    #[must_use]
    pub fn for_viewer(self, viewer: Arc<Rights>) -> Self {
        Self { viewer: Some(viewer), ..self }
    }

    /// The view of the same caller, through a reader that wraps this one's.
    #[must_use]
    pub fn through(self, reader: Arc<dyn Reader>) -> Self {
        Self { reader, ..self }
    }

    /// The caller that this view is for; `None` for the node itself.
    #[must_use]
    pub fn viewer(&self) -> Option<&Rights> {
        self.viewer.as_deref()
    }

    /// The version of the permissions.
    pub fn auth_version(&self) -> Result<u64, StoreError> {
        Ok(self.auth_head()?.version)
    }

    /// The version and the mode of the permissions.
    pub fn auth_head(&self) -> Result<AuthHead, StoreError> {
        Ok(self.heads.load(self.reader.as_ref())?.head.auth)
    }

    /// The rows in a range whose names the viewer may read. Their keys are `table` and a name.
    pub(crate) fn scan_visible(&self, kind: Kind, table: Key, range: KeyRange) -> Rows<'_> {
        let restricted = self.viewer().filter(|rights| rights.is_restricted());
        let names = restricted.and_then(|rights| rights.set(Access::Read, kind));
        self.scan_names(names, table, range.start, range.end)
    }

    /// The rows in a range whose names are in a set; all without one. No other row is read.
    pub(crate) fn scan_names<'a>(
        &'a self,
        names: Option<&'a NameSet>,
        table: Key,
        start: Bytes,
        end: Option<Bytes>,
    ) -> Rows<'a> {
        let Some(names) = names else { return self.reader.scan(&start, end.as_deref()) };
        let names = names.from(start.get(table.len()..).unwrap_or_default());
        let rows = names.iter().map(move |names| {
            let row = |name: &Bytes| table.clone().raw(name).bytes();
            let own_end = names.end.as_ref().map(row).or_else(|| table.clone().prefix().end);
            let end = own_end.into_iter().chain(end.clone()).min();
            KeyRange { start: row(&names.start).max(start.clone()), end }
        });
        let rows = rows.take_while(|range| !range.is_empty());
        Box::new(rows.flat_map(|range| self.reader.scan(&range.start, range.end.as_deref())))
    }

    /// As [`View::scan_visible`], for the newest versions in a part of the keyspace.
    pub(crate) fn visible_currents(
        &self,
        kind: Kind,
        keyspace: Keyspace,
        range: &KeyRange,
    ) -> impl Iterator<Item = Result<(Bytes, Current), StoreError>> + use<'_> {
        let table = Key::of(Table::Current).u8(keyspace.byte());
        let rows = self.scan_visible(kind, table, keyspace::current_range(keyspace, range));
        rows.map(|row| row.and_then(|(key, row)| Ok((key.slice(2..), Current::decode(&row)?))))
    }

    /// The users' keys that follow `table` in these ascending rows, without the deleted ones.
    pub(crate) fn existing_below<'a>(
        &'a self,
        table: &Key,
        rows: Rows<'a>,
    ) -> Result<impl Iterator<Item = Result<Bytes, StoreError>> + use<'a>, StoreError> {
        let reader = self.reader.as_ref();
        let head = self.head()?;
        let start = table.len();
        let mut hidden = Pending::load(reader, &head)?.through(head.kv_revision());
        let is_deleting = !head.kv.deleting_from.is_zero();
        let existing = move |row: Result<(Bytes, Bytes), StoreError>| {
            let key = row?.0.slice(start..);
            let current = is_deleting.then(|| keyspace::current(reader, Keyspace::User, &key));
            let current = current.transpose()?.flatten();
            Ok(current.is_none_or(|row| !hidden.hides(&key, row.origin())).then_some(key))
        };
        Ok(rows.map(existing).filter_map(Result::transpose))
    }

    /// The underlying rows.
    #[must_use]
    pub fn reader(&self) -> &Arc<dyn Reader> {
        &self.reader
    }

    /// The position of the state.
    pub fn head(&self) -> Result<Head, StoreError> {
        Ok(self.heads.load(self.reader.as_ref())?.head.clone())
    }

    /// The internal counters of the state.
    pub(crate) fn counters(&self) -> Result<Counters, StoreError> {
        Ok(self.heads.load(self.reader.as_ref())?.counters)
    }

    /// The changes after a position that `filter` selects, in order, up to about `bytes_max`; a
    /// single change may be larger. A revision is split only if it does not fit by itself. Skipped
    /// history counts too, so the list may be empty although there is more. Rejected as compacted
    /// if the changes after `after` are not kept. The list ends before a large deletion in the range
    /// that is not carried out yet.
    pub fn changes(
        &self,
        filter: &ChangeFilter,
        after: ChangePosition,
        bytes_max: usize,
    ) -> Result<ChangeList, Error> {
        history::changes(self.reader.as_ref(), &self.head()?, filter, after, bytes_max)
    }

    /// Whether the next revision after a position has such a deletion, so that a reader must wait.
    pub fn awaits_deletion(
        &self,
        filter: &ChangeFilter,
        after: ChangePosition,
    ) -> Result<bool, StoreError> {
        let incomplete = history::incomplete(self.reader.as_ref(), &self.head()?, filter, after)?;
        Ok(incomplete == Some(after.revision.next()))
    }

    /// The rows that `filter` selects from the key `from` on, in order, up to about `bytes_max`; a
    /// single row may be larger. Rows written after `since` are omitted. Users' keys are included
    /// until their deletion is carried out.
    pub fn rows(
        &self,
        filter: &ChangeFilter,
        from: &[u8],
        since: Revision,
        bytes_max: usize,
    ) -> Result<RowList, StoreError> {
        history::rows(self.reader.as_ref(), filter, from, since, bytes_max)
    }

    /// The version of a row that a change replaced; `None` if it is no longer kept.
    pub fn replaced(&self, change: &Change) -> Result<Option<KeyValue>, StoreError> {
        keyspace::replaced(self.reader.as_ref(), change)
    }

    /// `cluster.v1.ClusterService/StateHash`; `node_id` is left 0. Reads the whole state.
    ///
    /// The hash covers every version of users' keys that compaction keeps at the revision, whether
    /// or not the sweep has deleted the others. The full hash covers every row.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of a revision that was compacted
    /// or is not applied yet. That includes a large deletion until it is carried out.
    pub fn state_hash(&self, revision: Revision) -> Result<StateHashResponse, Error> {
        let head = self.head()?;
        let compact = head.kv.compact_revision;
        let all = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b""));
        let after = ChangePosition::after(compact);
        let incomplete = history::incomplete(self.reader.as_ref(), &head, &all, after)?;
        let complete = incomplete.map_or(head.kv_revision(), Revision::previous);
        let revision = if revision.is_zero() { complete } else { revision };
        if revision > complete {
            return Err(read::future(revision, complete).into());
        }
        read::check_revision(&head, Keyspace::User, revision)?;
        Ok(StateHashResponse {
            node_id: 0,
            revision: revision.value(),
            compact_revision: compact.value(),
            hash: hex(&self.hash_keys(revision, compact)?),
            applied_index: head.index.value(),
            full_hash: self.hash_rows()?,
        })
    }

    /// Hashes the keys at a revision, so that no compaction changes the result; zero is the newest.
    /// Returns the hash, that revision, and the compact revision.
    ///
    /// # Errors
    /// As [`View::state_hash`].
    pub fn hash_of_keys(&self, at: Revision) -> Result<(u128, Revision, Revision), Error> {
        let head = self.head()?;
        let at = if at.is_zero() { head.kv_revision() } else { at };
        read::check_revision(&head, Keyspace::User, at)?;
        Ok((self.hash_keys(at, at)?.digest128(), at, head.kv.compact_revision))
    }

    /// Hashes the keys at the revision `base`, and the changes after it.
    fn hash_keys(&self, upto: Revision, base: Revision) -> Result<Xxh3, StoreError> {
        let mut hash = Xxh3::new();
        let reader = self.reader.as_ref();
        let head = self.head()?;
        // As in etcd, a zero byte as both bounds selects all keys.
        let all = Bytes::from_static(&[0]);
        let mut request = RangeRequest {
            key: all.clone(),
            range_end: all,
            revision: base.value(),
            ..Default::default()
        };
        while !base.is_zero() && !request.key.is_empty() {
            let page = read::page(reader, &head, &request, &mut Budget::new(Limits::NONE));
            let page =
                catch_refusal(page)?.map_err(|refusal| StoreError::Failed(refusal.message))?;
            page.kvs.iter().for_each(|kv| update(&mut hash, &[], &kv.encode_to_vec()));
            request.key = page.next_key;
        }
        for row in keyspace::changes(reader, Keyspace::User, base.next(), 0, upto) {
            let row = row?;
            update(&mut hash, &[row.kind.byte()], &row.kv()?.encode_to_vec());
        }
        Ok(hash)
    }

    /// The full hash of [`View::state_hash`] alone.
    pub fn hash_rows(&self) -> Result<String, StoreError> {
        let mut hash = Xxh3::new();
        for row in self.reader.scan(&[], None) {
            let (key, value) = row?;
            update(&mut hash, &key, &value);
        }
        Ok(hex(&hash))
    }
}

/// Adds a row to the hash of a state.
pub(crate) fn update(hash: &mut Xxh3, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
}

pub(crate) fn hex(hash: &Xxh3) -> String {
    let mut text = String::with_capacity(32);
    write!(text, "{:032x}", hash.digest128()).expect("a string takes everything");
    text
}

#[cfg(test)]
mod tests;
