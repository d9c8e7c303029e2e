//! Reads of ranges: one page, or a whole range that is counted, filtered and sorted.
//!
//! A whole range keeps at most twice its limit of keys in memory. Unless it sorts by value, it reads
//! only the values that it returns.

use core::{cmp::Ordering, ops::ControlFlow};

use bytes::Bytes;

use crate::core::{
    Error, View,
    budget::Budget,
    catch_refusal,
    rows::{
        head::Head,
        read::{self, Collector, FoundKey, validate_range},
    },
    settings::Limits,
};
use quorate_proto::{
    command::v1::Refusal,
    kv::v1::{KeyValue, RangeRequest, RangeResponse, WholeRange, whole_range::SortBy},
};
use quorate_store::{Reader, StoreError};
use quorate_types::plant;

/// A callback that reserves memory before a read keeps this many bytes in total. A refusal ends the
/// read.
pub type Reserve<'a> = &'a mut dyn FnMut(usize) -> Result<(), Refusal>;

/// Reads a range. If the budget is exceeded, the response is incomplete and the caller rejects the
/// request.
pub(crate) fn range(
    reader: &dyn Reader,
    head: &Head,
    request: &RangeRequest,
    budget: &mut Budget,
) -> Result<RangeResponse, Error> {
    match request.whole {
        None => read::page(reader, head, request, budget),
        Some(_) => {
            let limit = *budget;
            // A candidate takes several times the bytes that it has in a response.
            whole(reader, head, request, budget, &mut |bytes| limit.check_result(bytes / 2))
        }
    }
}

impl View {
    /// `kv.v1.KvService/Range`. A page has at most 10,000 keys and about 3 MiB; `more` tells whether
    /// it was cut. At a past revision it reads about 32 MiB at most, so it may be empty although
    /// there is more. A whole range has the limits of a transaction.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of a malformed request, of a
    /// revision that was compacted or does not exist yet, or of a whole range that is too large.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        validate_range(request)?;
        let limits = if request.whole.is_some() { Limits::default() } else { Limits::NONE };
        let mut budget = Budget::new(limits);
        let response =
            catch_refusal(range(self.reader().as_ref(), &self.head()?, request, &mut budget))?;
        Ok(budget.check(0).and(response)?)
    }

    /// Reads a whole range of any size, as long as `reserve` grants the memory. The work is linear
    /// in the number of its keys.
    ///
    /// # Errors
    /// As [`View::range`], and the refusal of `reserve`.
    pub fn range_whole(
        &self,
        request: &RangeRequest,
        reserve: Reserve<'_>,
    ) -> Result<RangeResponse, Error> {
        validate_range(request)?;
        let budget = &mut Budget::new(Limits::NONE);
        whole(self.reader().as_ref(), &self.head()?, request, budget, reserve)
    }
}

fn whole<'a>(
    reader: &dyn Reader,
    head: &Head,
    request: &'a RangeRequest,
    budget: &'a mut Budget,
    reserve: Reserve<'a>,
) -> Result<RangeResponse, Error> {
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    let mut whole = WholeRangeBuilder {
        request,
        options: request.whole.unwrap_or_default(),
        limit: limit.unwrap_or(usize::MAX),
        budget,
        reserve,
        refusal: None,
        kept: Vec::new(),
        bytes: 0,
        count: 0,
        more: false,
    };
    read::scan(reader, head, request, &mut whole)?;
    let kvs = whole.finish(reader)?;
    let WholeRangeBuilder { refusal, count, more, .. } = whole;
    let revision = head.kv_revision().value();
    match refusal {
        Some(refusal) => Err(refusal.into()),
        None => Ok(RangeResponse { kvs, count, more, revision, next_key: Bytes::new() }),
    }
}

/// A key that may be in the response. Its value is read only if the order depends on it.
type Candidate = (KeyValue, FoundKey);

/// The response to a whole range while it is built.
struct WholeRangeBuilder<'a> {
    request: &'a RangeRequest,
    options: WholeRange,
    limit: usize,
    budget: &'a mut Budget,
    reserve: Reserve<'a>,
    refusal: Option<Refusal>,
    kept: Vec<Candidate>,
    /// The memory of `kept` and of the response.
    bytes: usize,
    count: u64,
    more: bool,
}

impl WholeRangeBuilder<'_> {
    /// Whether the keys arrive in the order of the response.
    fn is_in_order(&self) -> bool {
        plant!(SortBeforeLimitSkipped => return true);
        self.options.sort_by() == SortBy::Unspecified && !self.options.descending
    }

    /// Counts what was read and what stays in memory; `false` if the read must end.
    fn hold(&mut self, read_bytes: usize, kept_bytes: usize) -> bool {
        self.bytes += kept_bytes;
        if self.refusal.is_none() {
            self.refusal = (self.reserve)(self.bytes).err();
        }
        self.budget.spend(0, read_bytes) && self.refusal.is_none()
    }

    /// Sorts the candidates, and drops those beyond the limit.
    fn sort_and_truncate(&mut self) {
        self.kept.sort_unstable_by(|(a, _), (b, _)| order(&self.options, a, b));
        for (kv, _) in self.kept.drain(self.limit.min(self.kept.len())..) {
            self.more = true;
            self.bytes -= memory(&kv);
        }
    }

    fn finish(&mut self, reader: &dyn Reader) -> Result<Vec<KeyValue>, StoreError> {
        self.sort_and_truncate();
        let keys_only = self.request.keys_only;
        let has_values = self.options.sort_by() == SortBy::Value;
        let mut kvs = Vec::with_capacity(self.kept.len());
        for (mut kv, found) in core::mem::take(&mut self.kept) {
            let mut bytes = 0;
            let lacks_value = !keys_only && !has_values;
            // Clearing the value would not free it, because the key is a slice of the same row.
            let has_unwanted_value = keys_only && has_values;
            if lacks_value || has_unwanted_value {
                kv = found.load(reader, keys_only)?.0;
                bytes = kv.value.len();
            }
            if !self.hold(bytes, bytes) {
                break;
            }
            kvs.push(kv);
        }
        Ok(kvs)
    }
}

impl Collector for WholeRangeBuilder<'_> {
    fn budget(&mut self) -> &mut Budget {
        self.budget
    }

    fn ends_before(&mut self, _: &Bytes) -> bool {
        false
    }

    fn add(&mut self, reader: &dyn Reader, found: FoundKey) -> Result<ControlFlow<()>, StoreError> {
        self.count += 1;
        let mut continues = self.budget.spend(1, found.key().len());
        let only_counts = self.request.count_only || self.more && self.is_in_order();
        if continues && !only_counts {
            let (kv, read_bytes) = found.load(reader, self.options.sort_by() != SortBy::Value)?;
            let read_bytes = read_bytes - kv.key.len();
            let mut kept_bytes = 0;
            if selects(&self.options, &kv) {
                if self.is_in_order() && self.kept.len() == self.limit {
                    self.more = true;
                } else {
                    kept_bytes = memory(&kv);
                    self.kept.push((kv, found));
                }
            }
            // The value of a past version is counted when it is returned.
            let is_counted = self.options.sort_by() == SortBy::Value || self.request.keys_only;
            let is_dropped = kept_bytes == 0 || !self.is_in_order();
            continues =
                self.hold(if is_counted || is_dropped { read_bytes } else { 0 }, kept_bytes);
            if self.kept.len() / 2 >= self.limit {
                self.sort_and_truncate();
            }
        }
        Ok(if continues { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    }
}

/// The memory of a candidate, with the spare capacity of its list and its place in the response.
fn memory(kv: &KeyValue) -> usize {
    2 * size_of::<Candidate>() + size_of::<KeyValue>() + 2 * kv.key.len() + kv.value.len()
}

pub(super) fn selects(options: &WholeRange, kv: &KeyValue) -> bool {
    let within =
        |revision, min, max: Option<u64>| (min..=max.unwrap_or(u64::MAX)).contains(&revision);
    within(kv.mod_revision, options.min_mod_revision, options.max_mod_revision)
        && within(kv.create_revision, options.min_create_revision, options.max_create_revision)
}

fn order(options: &WholeRange, a: &KeyValue, b: &KeyValue) -> Ordering {
    let by_field = match options.sort_by() {
        SortBy::Unspecified => a.key.cmp(&b.key),
        SortBy::Version => a.version.cmp(&b.version),
        SortBy::CreateRevision => a.create_revision.cmp(&b.create_revision),
        SortBy::ModRevision => a.mod_revision.cmp(&b.mod_revision),
        SortBy::Value => a.value.cmp(&b.value),
    };
    (if options.descending { by_field.reverse() } else { by_field }).then_with(|| a.key.cmp(&b.key))
}

#[cfg(test)]
mod tests;
