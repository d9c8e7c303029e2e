//! A whole range of any size, in two passes. The first counts and orders the keys, and divides them
//! into pages; the second reads one page at a time.
//!
//! A listing keeps no value. In the order of the keys it keeps the first key of each page, and in any
//! other order a [`Record`] for each key within the limit.

use core::{cmp::Ordering, ops::ControlFlow};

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
use quorate_types::Revision;

/// The most memory of a page with several keys, in bytes.
const PAGE_BYTES: usize = if cfg!(test) { 512 } else { 256 << 10 };

/// What a key counts for its page if its value is read but not returned, in bytes.
const OMITTED_VALUE_BYTES: usize = PAGE_BYTES / 64;

/// How many records are collected at least before those beyond the limit are dropped.
const SORTED_AT_ONCE_MIN: usize = if cfg!(test) { 4 } else { 1_024 };

/// The size of a key in the caller's encoding, from the key without its value and the value's length.
pub type EncodedSize = fn(&KeyValue, usize) -> usize;

/// What a listing needs so far, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListingCost {
    /// Its own memory.
    pub kept: usize,
    /// The memory of all its pages, if they were read at once.
    pub listed: usize,
}

/// The keys of a whole range at one revision, without their content.
#[derive(Debug)]
pub struct Listing {
    /// The request, with the revision that it has read.
    request: RangeRequest,
    pages: Vec<Page>,
    /// Empty in the order of the keys.
    records: Vec<Record>,
    /// The response without its keys.
    pub summary: RangeResponse,
    /// The sum of the [`EncodedSize`] of its keys.
    pub encoded_bytes: u64,
    /// What it needs.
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
    /// Lists a whole range. It calls `check` whenever its cost grows, and regularly while it sorts by
    /// value. Only that sort and past versions need values.
    ///
    /// # Errors
    /// As [`View::range`], and the refusal of `check`.
    pub fn list(
        &self,
        request: &RangeRequest,
        size: EncodedSize,
        check: &mut dyn FnMut(ListingCost) -> Result<(), Refusal>,
    ) -> Result<Listing, Error> {
        validate_range(request)?;
        let newest = self.head()?.kv_revision().value();
        let revision = if request.revision == 0 { newest } else { request.revision };
        let request = RangeRequest { revision, ..request.clone() };
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let mut builder = Builder {
            view: self,
            options: request.whole.unwrap_or_default(),
            limit: limit.unwrap_or(usize::MAX),
            size,
            check,
            filled: 0,
            listing: Listing {
                request: request.clone(),
                pages: Vec::new(),
                records: Vec::new(),
                summary: RangeResponse { revision: newest, ..RangeResponse::default() },
                encoded_bytes: 0,
                cost: ListingCost::default(),
            },
        };
        if request.count_only || builder.options.sort_by() == SortBy::Unspecified {
            builder.list_by_key(&request)?;
        } else {
            builder.list_by_field(&request)?;
        }
        Ok(builder.listing)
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
        let (options, keys_only) = (self.request.whole.unwrap_or_default(), self.request.keys_only);
        let is_reversed = options.descending && self.records.is_empty();
        let page = &self.pages[if is_reversed { self.pages.len() - 1 - number } else { number }];
        let mut kvs = Vec::with_capacity(page.keys);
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
        visit(view, &rest, |reader, found| {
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

impl Builder<'_> {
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
        let (view, mut skipped, mut taken) = (self.view, 0_usize, 0);
        // A scan only ascends, so the limit of a descending range omits its first keys.
        if self.options.descending && request.limit > 0 && !request.count_only {
            visit(view, request, |reader, found| {
                skipped += usize::from(self.select(reader, &found)?.is_some());
                Ok(true)
            })?;
            skipped = skipped.saturating_sub(self.limit);
            self.listing.summary.more = skipped > 0;
        }
        visit(view, request, |reader, found| {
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
            Ok(true)
        })
    }

    fn list_by_field(&mut self, request: &RangeRequest) -> Result<(), Error> {
        let (view, mut records) = (self.view, Vec::new());
        visit(view, request, |reader, found| {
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
        let (reader, equal) = (self.view.reader().as_ref(), self.rank(EQUAL_VALUE));
        // All ranks are equal, and none is that of a pivot.
        records.iter_mut().for_each(|record| record.rank = 1);
        // The ends of the groups around `start`, innermost last. Ranks are valid only inside a group.
        let (mut start, mut ends) = (0, vec![records.len()]);
        while let Some(&end) = ends.last().filter(|_| start < self.limit) {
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
