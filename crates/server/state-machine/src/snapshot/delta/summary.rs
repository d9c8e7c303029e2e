//! Hashes of buckets of consecutive rows. Both sides must form the buckets in the same way.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::core::rows::head;
use quorate_proto::raft::v1::{
    SummarizeStateRequest, SummarizeStateResponse, summarize_state_request::Range,
};
use quorate_store::{Reader, Rows, StoreError};

/// The weight of the largest buckets. A small row weighs 1.
pub(super) const BUCKET_ROWS_MAX: u32 = 512;

/// The weight of the rows that are compared at a time: at most about 32 MiB of values and 2 MiB of
/// keys, and one more row.
const PAGE_ROWS: u32 = 32 * BUCKET_ROWS_MAX;

/// Consecutive rows.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Bucket {
    pub(super) after: Bytes,
    pub(super) last: Bytes,
    pub(super) hash: u64,
}

/// The rows after one key and through another; without an end if that is empty.
pub(super) fn rows_in<'a>(reader: &'a dyn Reader, after: &[u8], through: &[u8]) -> Rows<'a> {
    let next = |key: &[u8]| [key, &[0]].concat();
    let end = (!through.is_empty()).then(|| next(through));
    reader.scan(&next(after), end.as_deref())
}

pub(super) fn hash_row(seed: u64, key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64_with_seed(key, seed))
}

fn weight(key: &[u8], value: &[u8]) -> u32 {
    // Keys are sent, so a long one has its full weight.
    let of_key = 1 + key.len() / 128;
    (of_key + value.len() / 2_048).min(BUCKET_ROWS_MAX as usize).max(of_key) as u32
}

/// Takes the next bucket; returns its last key, its hash and its weight.
pub(super) fn take_bucket(
    rows: &mut Rows<'_>,
    request: &SummarizeStateRequest,
) -> Result<Option<(Bytes, u64, u32)>, StoreError> {
    let mut last = None;
    let mut hash = request.seed;
    let mut taken = 0;
    while taken < request.bucket_rows.clamp(1, BUCKET_ROWS_MAX)
        && let Some((key, value)) = rows.next().transpose()?
    {
        hash = hash_row(hash, &key, &value);
        taken += weight(&key, &value);
        last = Some(key);
    }
    Ok(last.map(|last| (last, hash, taken)))
}

/// `raft.v1.RaftService/SummarizeState`. Reads about 32,768 rows at most, and fewer large ones.
///
/// # Errors
/// If the store cannot be read.
pub fn summarize(
    reader: &dyn Reader,
    request: &SummarizeStateRequest,
) -> Result<SummarizeStateResponse, StoreError> {
    let applied_index = head::load(reader)?.0.index.value();
    let mut summary = SummarizeStateResponse { applied_index, ..Default::default() };
    let mut before = Bytes::new();
    let mut read = 0;
    for Range { after, through } in request.ranges.iter().take(PAGE_ROWS as usize) {
        // Ranges with an end are parts of an earlier page, so they never reach their limit.
        let limit = if through.is_empty() { PAGE_ROWS } else { 2 * PAGE_ROWS };
        let mut rows = rows_in(reader, after, through);
        while read < limit
            && let Some((last, hash, weight)) = take_bucket(&mut rows, request)?
        {
            let shared = before.iter().zip(&last).take_while(|(one, other)| one == other).count();
            summary.shared_bytes.push(shared as u32);
            summary.suffixes.push(last.slice(shared..));
            summary.hashes.push(hash);
            before = last;
            read += weight;
        }
    }
    Ok(summary)
}

/// The buckets of a summary; `None` unless they cover exactly the requested ranges.
pub(super) fn buckets(ranges: &[Range], summary: &SummarizeStateResponse) -> Option<Vec<Bucket>> {
    let mut parts = summary.shared_bytes.iter().zip(&summary.suffixes).zip(&summary.hashes);
    let mut buckets = Vec::new();
    let mut last = Bytes::new();
    let mut read = 0;
    for range in ranges {
        let mut after = range.after.clone();
        let is_open = range.through.is_empty();
        while is_open || after != range.through {
            let Some(((&shared, suffix), &hash)) = parts.next() else {
                return is_open.then_some(buckets);
            };
            last = [last.get(..shared as usize)?, suffix].concat().into();
            read += 1 + last.len() / 128;
            if last <= after || read > 3 * PAGE_ROWS as usize {
                return None;
            }
            buckets.push(Bucket { after, last: last.clone(), hash });
            after = last.clone();
        }
    }
    parts.next().is_none().then_some(buckets)
}
