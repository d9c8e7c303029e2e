//! A whole range of any size, in two passes. The first counts and orders the keys, and divides them
//! into pages; the second reads one page at a time.
//!
//! A listing keeps no value. In the order of the keys it keeps the first key of each page, and in any
//! other order a [`Record`] for each key within the limit.

use core::{cmp::Ordering, ops::ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use crate::{
    core::{
        Error, Keyspace, View,
        budget::Budget,
        rows::{
            keyspace::{self, ChangeId},
            read::{self, Collector, FoundKey, validate_range},
        },
        settings::Limits,
    },
    kv::range::selects,
};
use quorate_proto::{
    command::v1::Refusal,
    kv::v1::{KeyValue, RangeRequest, RangeResponse, WholeRange, whole_range::SortBy},
};
use quorate_store::{Reader, StoreError};
use quorate_types::{KeyRange, Revision, SessionId};

/// The most memory of a page with several keys, in bytes.
const PAGE_BYTES: usize = if cfg!(test) { 512 } else { 256 << 10 };

/// What a key counts for its page if its value is read but not returned, in bytes.
const OMITTED_VALUE_BYTES: usize = PAGE_BYTES / 64;

/// How many records are collected at least before those beyond the limit are dropped.
const SORTED_AT_ONCE_MIN: usize = if cfg!(test) { 4 } else { 1_024 };

/// The size of a key in the caller's encoding, from the key without its value and the value's length.
pub type EncodedSize = fn(&KeyValue, usize) -> usize;

/// A range without keys.
pub(crate) fn empty_range() -> RangeRequest {
    // An end of one zero byte would select all keys.
    let key = Bytes::from_static(&[1]);
    RangeRequest { key: key.clone(), range_end: key, ..RangeRequest::default() }
}

/// A callback that answers the ranges of a request, in the order of its response.
pub type RangeReader<'a> =
    &'a mut dyn FnMut(&RangeRequest, Option<&EarlierWrites>) -> Result<RangeResponse, Error>;

/// The writes of a transaction, each with the position of its operation.
#[derive(Debug, Default)]
pub(super) struct Writes {
    pub(super) puts: Vec<(Bytes, usize)>,
    pub(super) deletions: Vec<(KeyRange, usize)>,
}

/// What a transaction has written before one of its operations. That operation sees these writes, and
/// otherwise the revision before the transaction.
#[derive(Clone, Debug)]
pub struct EarlierWrites {
    /// In the order of their keys.
    all: Arc<Writes>,
    /// The revision before the transaction.
    before: u64,
    /// The transaction's revision.
    revision: u64,
    /// The operation's position.
    position: usize,
}

impl EarlierWrites {
    /// Starts at the first operation, which sees none of the writes.
    pub(super) fn new(mut all: Writes, before: u64, revision: u64) -> Self {
        all.puts.sort_unstable();
        all.deletions.sort_unstable_by(|(one, _), (other, _)| one.start.cmp(&other.start));
        Self { all: Arc::new(all), before, revision, position: 0 }
    }

    /// Moves to the next operation.
    pub(super) const fn advance(&mut self) {
        self.position += 1;
    }

    /// As [`visit`], for a request at the revision before the transaction.
    fn visit(
        &self,
        view: &View,
        request: &RangeRequest,
        mut add: impl FnMut(&dyn Reader, FoundKey) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let range = KeyRange::from_wire(&request.key, &request.range_end);
        let Writes { puts, deletions } = &*self.all;
        let puts = puts[puts.partition_point(|(key, _)| *key < range.start)..].iter();
        let puts = puts.take_while(|(key, _)| range.contains(key));
        let mut puts = puts.filter(|(_, at)| *at < self.position).map(|(key, _)| key).peekable();
        let deletions = deletions.iter().filter(|(_, at)| *at < self.position);
        let mut deletions = deletions.map(|(range, _)| range).peekable();
        let written = |key: &Bytes| {
            let request =
                RangeRequest { key: key.clone(), revision: self.revision, ..Default::default() };
            let mut version = None;
            scan(view, &request, |_, found| Ok(version.replace(found).is_none()))?;
            let missing = || StoreError::Corrupt(format!("revision {} lacks a put", self.revision));
            Ok::<_, Error>(version.ok_or_else(missing)?)
        };
        // Revision 0 has no keys, but a request for it would read the newest revision.
        let older_keys = if self.before == 0 { &empty_range() } else { request };
        let mut continues = true;
        scan(view, older_keys, |reader, found| {
            let key = found.key();
            let mut is_replaced = false;
            while continues && let Some(put) = puts.next_if(|put| *put <= key) {
                continues = add(reader, written(put)?)?;
                is_replaced = put == key;
            }
            while deletions.next_if(|range| range.start <= key && !range.contains(key)).is_some() {}
            let is_deleted = deletions.peek().is_some_and(|range| range.contains(key));
            if continues && !is_replaced && !is_deleted {
                continues = add(reader, found)?;
            }
            Ok(continues)
        })?;
        while continues && let Some(put) = puts.next() {
            continues = add(view.reader().as_ref(), written(put)?)?;
        }
        Ok(())
    }
}

/// The memory that a listing needs so far, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListingCost {
    /// The memory of the listing itself.
    pub kept: usize,
    /// The memory of all its pages, if they were read at once.
    pub listed: usize,
}

/// The keys of a whole range at one revision, without their content.
#[derive(Debug, Default)]
pub struct Listing {
    /// The request, with the revision that it has read.
    request: RangeRequest,
    writes: Option<EarlierWrites>,
    /// The lease whose keys it lists instead, and the view of the caller.
    lease: Option<(SessionId, View)>,
    pages: Vec<Page>,
    /// The sorted keys; empty if the range is ordered by key.
    records: Vec<Record>,
    /// The response without its keys.
    pub summary: RangeResponse,
    /// The sum of the [`EncodedSize`] of its keys.
    pub encoded_bytes: u64,
    /// The memory that the listing needs.
    pub cost: ListingCost,
}

#[derive(Debug)]
struct Page {
    /// Its lowest key; empty if the listing has records.
    first: Bytes,
    /// The number of keys before it, and in it.
    start: usize,
    keys: usize,
}

/// A key of a range that is sorted by another field.
#[derive(Clone, Copy, Debug)]
struct Record {
    /// The field, inverted for a descending order.
    rank: u64,
    /// Its position in the order of the keys, which decides between equal fields.
    position: u32,
    encoded_bytes: u32,
    id: ChangeId,
}

impl View {
    /// Lists a whole range; without `whole`, it counts no key beyond the limit. It calls `check` whenever its cost grows, and regularly while it sorts by
    /// value. Only that sort and past versions need values.
    ///
    /// # Errors
    /// As [`View::range`], and the refusal of `check`.
    pub fn list(
        &self,
        request: &RangeRequest,
        writes: Option<&EarlierWrites>,
        size: EncodedSize,
        check: &mut dyn FnMut(ListingCost) -> Result<(), Refusal>,
    ) -> Result<Listing, Error> {
        validate_range(request)?;
        let newest = self.head()?.kv_revision().value();
        let revision = if request.revision == 0 { newest } else { request.revision };
        let request = RangeRequest { revision, ..request.clone() };
        let mut builder = Builder::new(self, &request, size, check);
        builder.listing.writes = writes.cloned();
        builder.listing.summary.revision = newest;
        if request.count_only || builder.options.sort_by() == SortBy::Unspecified {
            builder.list_by_key(&request)?;
        } else {
            builder.list_by_field(&request)?;
        }
        Ok(builder.listing)
    }

    /// Lists the keys of a lease that the viewer may read, without any other field.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of `check`.
    pub fn list_lease(
        &self,
        session: SessionId,
        size: EncodedSize,
        check: &mut dyn FnMut(ListingCost) -> Result<(), Refusal>,
    ) -> Result<Listing, Error> {
        let mut builder = Builder::new(self, &RangeRequest::default(), size, check);
        for key in self.lease_keys(session, &[])? {
            let kv = KeyValue { key: key?, ..KeyValue::default() };
            builder.append(&kv.key, size(&kv, 0), 0)?;
        }
        Ok(Listing { lease: Some((session, self.clone())), ..builder.listing })
    }
}

impl Listing {
    /// The number of pages. None of them is empty.
    #[must_use]
    pub const fn pages(&self) -> usize {
        self.pages.len()
    }

    /// Reads a page, from the listing's own view or from a later one.
    ///
    /// # Errors
    /// If the store cannot be read, or if a later view has compacted the revision.
    ///
    /// # Panics
    /// If there is no such page.
    pub fn page(&self, view: &View, number: usize) -> Result<Vec<KeyValue>, Error> {
        let options = self.request.whole.unwrap_or_default();
        let keys_only = self.request.keys_only;
        let is_reversed = options.descending && self.records.is_empty();
        let page = &self.pages[if is_reversed { self.pages.len() - 1 - number } else { number }];
        let mut kvs = Vec::with_capacity(page.keys);
        if let Some((session, of_caller)) = &self.lease {
            let view = of_caller.clone().through(Arc::clone(view.reader()));
            for key in view.lease_keys(*session, &page.first)?.take(page.keys) {
                kvs.push(KeyValue { key: key?, ..KeyValue::default() });
            }
            return Ok(kvs);
        }
        if let Some(records) = self.records.get(page.start..page.start + page.keys) {
            let revision = Revision::new(self.request.revision);
            read::check_revision(&view.head()?, Keyspace::User, revision)?;
            for record in records {
                let found = FoundKey::Past(Bytes::new(), record.id);
                kvs.push(found.load(view.reader().as_ref(), keys_only)?.0);
            }
            return Ok(kvs);
        }
        let takes_all = options == WholeRange { descending: is_reversed, ..WholeRange::default() };
        let rest = RangeRequest { key: page.first.clone(), ..self.request.clone() };
        visit(view, &rest, self.writes.as_ref(), |reader, found| {
            if takes_all || selects(&options, &found.load(reader, true)?.0) {
                kvs.push(found.load(reader, keys_only)?.0);
            }
            Ok(kvs.len() < page.keys)
        })?;
        if is_reversed {
            kvs.reverse();
        }
        Ok(kvs)
    }
}

/// The first pass.
struct Builder<'a> {
    view: &'a View,
    options: WholeRange,
    limit: usize,
    size: EncodedSize,
    check: &'a mut dyn FnMut(ListingCost) -> Result<(), Refusal>,
    /// The memory of the last page.
    filled: usize,
    listing: Listing,
}

impl<'a> Builder<'a> {
    fn new(
        view: &'a View,
        request: &RangeRequest,
        size: EncodedSize,
        check: &'a mut dyn FnMut(ListingCost) -> Result<(), Refusal>,
    ) -> Self {
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let listing = Listing { request: request.clone(), ..Listing::default() };
        let options = request.whole.unwrap_or_default();
        let limit = limit.unwrap_or(usize::MAX);
        Self { view, options, limit, size, check, filled: 0, listing }
    }

    /// The key without its value, and its encoded size; `None` if the filters omit it.
    fn select(
        &self,
        reader: &dyn Reader,
        found: &FoundKey,
    ) -> Result<Option<(KeyValue, usize)>, StoreError> {
        let (kv, mut bytes) = found.load(reader, true)?;
        if let FoundKey::Newest(_, current) = found {
            bytes = current.bytes as usize;
        }
        let omits_value = self.listing.request.keys_only;
        let size = (self.size)(&kv, if omits_value { 0 } else { bytes - kv.key.len() });
        Ok(selects(&self.options, &kv).then_some((kv, size)))
    }

    /// Appends a key to the last page, or begins another page with it.
    fn append(&mut self, key: &[u8], encoded_bytes: usize, extra: usize) -> Result<(), Refusal> {
        let Listing { pages, cost, .. } = &mut self.listing;
        let memory = encoded_bytes + size_of::<KeyValue>() + extra;
        match pages.last_mut() {
            Some(page) if self.filled + memory <= PAGE_BYTES => page.keys += 1,
            last => {
                let start = last.map_or(0, |page| page.start + page.keys);
                pages.push(Page { first: Bytes::copy_from_slice(key), start, keys: 1 });
                cost.kept += 2 * size_of::<Page>() + key.len();
                self.filled = 0;
            }
        }
        self.filled += memory;
        cost.listed += memory;
        self.listing.encoded_bytes += encoded_bytes as u64;
        (self.check)(self.listing.cost)
    }

    fn list_by_key(&mut self, request: &RangeRequest) -> Result<(), Error> {
        let view = self.view;
        let mut skipped = 0_usize;
        let mut taken = 0;
        let writes = self.listing.writes.clone();
        // A scan only ascends, so the limit of a descending range omits its first keys.
        if self.options.descending && request.limit > 0 && !request.count_only {
            visit(view, request, writes.as_ref(), |reader, found| {
                skipped += usize::from(self.select(reader, &found)?.is_some());
                Ok(true)
            })?;
            skipped = skipped.saturating_sub(self.limit);
            self.listing.summary.more = skipped > 0;
        }
        visit(view, request, writes.as_ref(), |reader, found| {
            self.listing.summary.count += 1;
            if request.count_only || self.listing.summary.more && taken == self.limit {
                return Ok(true);
            }
            let Some((kv, size)) = self.select(reader, &found)? else { return Ok(true) };
            if skipped > 0 {
                skipped -= 1;
            } else if taken == self.limit {
                self.listing.summary.more = true;
            } else {
                taken += 1;
                self.append(&kv.key, size, 0)?;
            }
            Ok(request.whole.is_some() || taken < self.limit)
        })
    }

    fn list_by_field(&mut self, request: &RangeRequest) -> Result<(), Error> {
        let view = self.view;
        let writes = self.listing.writes.clone();
        let mut records = Vec::new();
        visit(view, request, writes.as_ref(), |reader, found| {
            let position = u32::try_from(self.listing.summary.count).unwrap_or(u32::MAX);
            self.listing.summary.count += 1;
            let Some((kv, size)) = self.select(reader, &found)? else { return Ok(true) };
            if records.len() == records.capacity() {
                let more = records.len() / 8 + 16;
                self.listing.cost.kept += more * size_of::<Record>();
                (self.check)(self.listing.cost)?;
                records.reserve_exact(more);
            }
            let rank = self.rank(match self.options.sort_by() {
                SortBy::Version => kv.version,
                SortBy::CreateRevision => kv.create_revision,
                SortBy::ModRevision => kv.mod_revision,
                SortBy::Value | SortBy::Unspecified => 0,
            });
            let id = match found {
                FoundKey::Newest(_, current) => current.id,
                FoundKey::Past(_, id) => id,
            };
            let encoded_bytes = u32::try_from(size).expect("a command has a few MiB");
            records.push(Record { rank, position, encoded_bytes, id });
            if records.len() / 2 >= self.limit && records.len() >= SORTED_AT_ONCE_MIN {
                self.sort_and_truncate(&mut records)?;
            }
            Ok(true)
        })?;
        self.sort_and_truncate(&mut records)?;
        let extra = if request.keys_only { OMITTED_VALUE_BYTES } else { 0 };
        for record in &records {
            self.append(&[], record.encoded_bytes as usize, extra)?;
        }
        self.listing.records = records;
        Ok(())
    }

    const fn rank(&self, field: u64) -> u64 {
        if self.options.descending { !field } else { field }
    }

    fn sort_and_truncate(&mut self, records: &mut Vec<Record>) -> Result<(), Error> {
        if self.options.sort_by() == SortBy::Value {
            self.sort_by_value(records)?;
        } else {
            records.sort_unstable_by_key(|record| (record.rank, record.position));
        }
        self.listing.summary.more |= records.len() > self.limit;
        records.truncate(self.limit);
        Ok(())
    }

    /// Sorts with two values in memory: it ranks the records by [`rank_value`] against one of them,
    /// and then does the same for those of each rank.
    fn sort_by_value(&mut self, records: &mut [Record]) -> Result<(), Error> {
        let reader = self.view.reader().as_ref();
        let equal = self.rank(EQUAL_VALUE);
        // All ranks are equal, and none is that of a pivot.
        records.iter_mut().for_each(|record| record.rank = 1);
        // The ends of the groups around `start`, innermost last. Ranks are valid only inside a group.
        let mut start = 0;
        let mut ends = vec![records.len()];
        while let Some(&end) = ends.last()
            && start < self.limit
        {
            let Some(group) = records[start..end].chunk_by_mut(|a, b| a.rank == b.rank).next()
            else {
                ends.pop();
                continue;
            };
            if group.len() == 1 || group[0].rank == equal {
                start += group.len();
                continue;
            }
            let pivot = keyspace::load(reader, group[group.len() / 2].id)?.value;
            for record in group.iter_mut() {
                (self.check)(self.listing.cost)?;
                let value = keyspace::load(reader, record.id)?.value;
                record.rank = self.rank(rank_value(&value, &pivot));
            }
            group.sort_unstable_by_key(|record| (record.rank, record.position));
            ends.push(start + group.len());
        }
        Ok(())
    }
}

/// The rank of the pivot's own value.
const EQUAL_VALUE: u64 = 1 << 62;

/// A number that never falls as the value rises: its side of the pivot, the length of their common
/// prefix, and its next four bytes.
fn rank_value(value: &[u8], pivot: &[u8]) -> u64 {
    let side = value.cmp(pivot);
    if side == Ordering::Equal {
        return EQUAL_VALUE;
    }
    let common = value.iter().zip(pivot).take_while(|(own, other)| own == other).count();
    let next = value[common..].iter().chain(&[0; 4]).take(4);
    let next = next.fold(0, |next, byte| (next << 8) | u64::from(*byte));
    let common = (common as u64) << 32;
    next + if side == Ordering::Less { common } else { 2 * EQUAL_VALUE - common }
}

/// Passes the keys of a range to a closure, as long as that returns `true`.
fn visit(
    view: &View,
    request: &RangeRequest,
    writes: Option<&EarlierWrites>,
    add: impl FnMut(&dyn Reader, FoundKey) -> Result<bool, Error>,
) -> Result<(), Error> {
    match writes {
        Some(writes) => writes.visit(view, request, add),
        None => scan(view, request, add),
    }
}

fn scan(
    view: &View,
    request: &RangeRequest,
    add: impl FnMut(&dyn Reader, FoundKey) -> Result<bool, Error>,
) -> Result<(), Error> {
    let mut visitor = Visitor { add, budget: Budget::new(Limits::NONE), continues: Ok(true) };
    read::scan(view.reader().as_ref(), &view.head()?, request, &mut visitor)?;
    visitor.continues.map(drop)
}

struct Visitor<F> {
    add: F,
    budget: Budget,
    continues: Result<bool, Error>,
}

impl<F: FnMut(&dyn Reader, FoundKey) -> Result<bool, Error>> Collector for Visitor<F> {
    fn budget(&mut self) -> &mut Budget {
        &mut self.budget
    }

    fn add(&mut self, reader: &dyn Reader, found: FoundKey) -> Result<ControlFlow<()>, StoreError> {
        self.continues = (self.add)(reader, found);
        Ok(match self.continues {
            Ok(true) => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        })
    }

    fn ends_before(&mut self, _: &Bytes) -> bool {
        false
    }
}
