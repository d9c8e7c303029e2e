//! Whole ranges against a model that reads, filters, sorts and then cuts.

use proptest::prelude::*;

use super::*;
use crate::testing::{Decided as _, Harness, delete, range};
use quorate_proto::{command::v1::Reason, refusal};
use quorate_types::Rng;

fn model(all: &[KeyValue], request: &RangeRequest) -> (Vec<KeyValue>, bool) {
    let whole = request.whole.unwrap();
    let mut kvs = Vec::from_iter(all.iter().filter(|_| !request.count_only).cloned());
    kvs.retain(|kv| kv.mod_revision >= whole.min_mod_revision);
    kvs.retain(|kv| kv.create_revision >= whole.min_create_revision);
    kvs.retain(|kv| whole.max_mod_revision.is_none_or(|max| kv.mod_revision <= max));
    kvs.retain(|kv| whole.max_create_revision.is_none_or(|max| kv.create_revision <= max));
    let field = |kv: &KeyValue| match whole.sort_by() {
        SortBy::Unspecified => (0, kv.key.clone()),
        SortBy::Version => (kv.version, Bytes::new()),
        SortBy::CreateRevision => (kv.create_revision, Bytes::new()),
        SortBy::ModRevision => (kv.mod_revision, Bytes::new()),
        SortBy::Value => (0, kv.value.clone()),
    };
    kvs.sort_by(
        |a, b| if whole.descending { field(b).cmp(&field(a)) } else { field(a).cmp(&field(b)) },
    );
    let more = request.limit > 0 && kvs.len() as u64 > request.limit;
    kvs.truncate(if more { request.limit as usize } else { usize::MAX });
    kvs.iter_mut().filter(|_| request.keys_only).for_each(|kv| kv.value.clear());
    (kvs, more)
}

/// Reads the pages of a listing, and checks the size that it has announced.
fn listed(view: &View, later: &View, request: &RangeRequest) -> RangeResponse {
    let listing =
        view.list(request, None, |kv, value| kv.key.len() + value, &mut |_| Ok(())).unwrap();
    let pages = (0..listing.pages()).flat_map(|number| listing.page(later, number).unwrap());
    let kvs = Vec::from_iter(pages);
    let bytes = kvs.iter().map(|kv| (kv.key.len() + kv.value.len()) as u64).sum::<u64>();
    assert_eq!(listing.encoded_bytes, bytes);
    RangeResponse { kvs, ..listing.summary }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_whole_range_is_filtered_and_sorted_before_its_limit_and_counts_all_keys(seed: u64) {
        let (mut h, mut rng) = (Harness::new(), Rng::new(seed));
        for _ in 0..60 {
            let key = format!("k{}", rng.below(20));
            // Values that are equal, share a long prefix, or differ only in trailing zeros.
            let parts = ["\0", "aaaaaa", "b"];
            let value = String::from_iter((0..rng.below(4)).map(|_| parts[rng.below(3) as usize]));
            h.put(&key, &value);
            h.apply(delete(&format!("k{}", rng.below(60)), ""));
        }
        for _ in 0..50 {
            let mut bound = || (rng.below(4) == 0).then(|| rng.below(60));
            let [at, min_mod, max_mod_revision, min_create, max_create_revision] = [(); 5].map(|()| bound());
            let whole = WholeRange {
                sort_by: rng.below(5) as i32,
                descending: rng.below(2) == 0,
                min_mod_revision: min_mod.unwrap_or(0),
                max_mod_revision,
                min_create_revision: min_create.unwrap_or(0),
                max_create_revision,
            };
            let plain = range("k", "l", at.unwrap_or(0));
            let all = h.view().range(&plain).unwrap().kvs;
            let request = RangeRequest {
                limit: rng.below(6),
                keys_only: rng.below(3) == 0,
                count_only: rng.below(8) == 0,
                whole: Some(whole),
                ..plain
            };
            let view = h.view();
            let found = view.range(&request).unwrap();
            prop_assert_eq!(&listed(&view, &view, &request), &found, "{:?}", request);
            h.put(&format!("k{}", rng.below(20)), "aaaaaab");
            prop_assert_eq!(&listed(&view, &h.view(), &request), &found, "{:?}", request);
            prop_assert_eq!(found.count, all.len() as u64);
            prop_assert_eq!((found.kvs, found.more), model(&all, &request), "{:?}", request);
        }
    }
}

#[test]
fn a_whole_range_is_refused_instead_of_cut_and_a_limit_bounds_its_memory() {
    let mut h = Harness::new();
    (0..50).for_each(|key| _ = h.put(&format!("k{key}"), &"v".repeat(100_000)));
    let mut request = RangeRequest { whole: Some(WholeRange::default()), ..range("k", "l", 0) };
    assert_eq!(h.view().range(&request).decided().unwrap_err().reason(), Reason::TooLarge);

    let within = |request: &RangeRequest, max: usize| {
        let full = || refusal(Reason::Overloaded, "");
        let mut reserve = |bytes| if bytes <= max { Ok(()) } else { Err(full()) };
        let response = h.view().range_whole(request, &mut reserve).decided();
        response.map(|range| (range.kvs.len(), range.count)).map_err(|refusal| refusal.reason())
    };
    assert_eq!(within(&request, 5_100_000), Ok((50, 50)));
    assert_eq!(within(&request, 5_000_000), Err(Reason::Overloaded));
    request.limit = 2;
    request.whole.as_mut().unwrap().set_sort_by(SortBy::Value);
    assert_eq!(within(&request, 410_000), Ok((2, 50)));
}

#[test]
fn a_page_can_start_after_the_longest_key() {
    let after = "k".repeat(crate::core::limits::NAMED_KEY_BYTES_MAX) + "\0";
    assert_eq!(validate_range(&range(&after, "l", 0)), Ok(()));
    assert!(validate_range(&range(&after, "", 0)).is_err());
}
