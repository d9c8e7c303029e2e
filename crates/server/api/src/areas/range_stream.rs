//! A range of any size as a stream: the pages of a range at one revision.
//!
//! Each page is read from a new view when the reader has taken an earlier one. So a slow reader
//! holds no old state, and a compaction of its revision ends its stream.

use std::{mem, sync::Arc};

use prost::Message as _;

use crate::{
    call::Call,
    node::{Api, revision},
    read::Read as _,
    watch::Watch,
};
use quorate_net::Tenant;
use quorate_proto::{
    command::v1::Refusal,
    kv::v1::{KeyValue, RangeRequest, RangeResponse},
};
use quorate_replica::{
    streaming::{Queue, Updates, updates},
    to_refusal,
};
use quorate_state_machine::{Keyspace, Require, Requires, View};

/// Requests a range in parts; `limit` applies to all together. With `whole` they are read from one
/// view, as in [`Api::read_ranges`]. Only the last
/// part has `revision`, `more` and `count`, which is that of the whole range. The key that
/// reaches the limit is in that part, because Kubernetes reads no further.
#[derive(Clone, Debug)]
pub struct RangeStream(pub RangeRequest);

impl Requires for RangeStream {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        self.0.requires(require);
    }
}

impl Watch for RangeStream {
    type Response = RangeResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<RangeResponse>, Refusal> {
        let request = self.0.clone();
        request.check(&call)?;
        if request.whole.is_some() && request.limit == 1 {
            // A single key does not wait in the queue of large reads.
            let reader = Arc::clone(api);
            return Ok(updates(api.scope(call.clone()), async move |queue: Queue<_>| {
                let Ok(slot) = queue.reserve_read().await else { return Ok(()) };
                let all = reader.range_whole(request, call).await?;
                queue.resize(slot, all.encoded_len()).send(all);
                Ok(())
            }));
        }
        if request.whole.is_some() {
            if !request.stale {
                api.barrier(call.deadline).await?;
            }
            let scope = api.scope(call.clone());
            let api = Arc::clone(api);
            return Ok(updates(scope, move |queue| send_sorted(api, call, request, queue)));
        }
        let newest = revision(&api.view(request.stale, &call).await?, Keyspace::User)?;
        let pages = Pages::new(request, newest.value());
        let reader = Arc::clone(api);
        let tenant = call.tenant;
        Ok(updates(api.scope(call), move |queue| send(reader, tenant, pages, queue)))
    }
}

async fn send_sorted(
    api: Arc<Api>,
    call: Call,
    request: RangeRequest,
    queue: Queue<RangeResponse>,
) -> Result<(), Refusal> {
    let size = |kv: &KeyValue, value_bytes| kv.encoded_len() + value_bytes;
    let (summary, pages) = api.open_pages(&Arc::new(request), &call, size).await?;
    if pages.is_empty() {
        // A client that has left needs no error.
        return queue.send(summary).await.or(Ok(()));
    }
    let part = |kvs, is_last| {
        if is_last {
            RangeResponse { kvs, ..summary.clone() }
        } else {
            RangeResponse { kvs, ..RangeResponse::default() }
        }
    };
    pages.send(&queue, |pages, is_last| part(pages.into_iter().flatten().collect(), is_last)).await
}

async fn send(
    api: Arc<Api>,
    tenant: Tenant,
    mut pages: Pages,
    queue: Queue<RangeResponse>,
) -> Result<(), Refusal> {
    while let Ok(slot) = queue.reserve_read().await {
        let (part, is_last) = loop {
            let request = pages.next.clone();
            let read = move |view: &View| view.range(&request).map_err(to_refusal);
            let page = api.scan(tenant, None, read).await?;
            let is_last = !page.more;
            if let Some(part) = pages.add(page) {
                break (part, is_last);
            }
        };
        queue.resize(slot, part.encoded_len()).send(part);
        if is_last {
            break;
        }
    }
    Ok(())
}

/// The progress of a stream. After the limit, it only counts.
#[derive(Debug)]
struct Pages {
    next: RangeRequest,
    /// The keys that the caller wants; `None` is all.
    limit: Option<u64>,
    count: u64,
    /// The keys of the next part.
    kvs: Vec<KeyValue>,
    /// The store's revision when the stream began.
    revision: u64,
}

impl Pages {
    fn new(mut next: RangeRequest, revision: u64) -> Self {
        if next.revision == 0 {
            next.revision = revision;
        }
        let limit = (next.limit != 0 && !next.count_only).then_some(next.limit);
        Self { next, limit, count: 0, kvs: Vec::new(), revision }
    }

    /// Takes the response to `next`, and returns the part to send, if there is one.
    fn add(&mut self, page: RangeResponse) -> Option<RangeResponse> {
        self.count += page.count;
        self.next.key = page.next_key;
        if let Some(limit) = self.limit {
            self.next.limit = limit.saturating_sub(self.count);
            self.next.count_only = self.count >= limit;
        }
        self.kvs.extend(page.kvs);
        if page.more && (self.next.count_only || self.kvs.is_empty()) {
            return None;
        }
        let part = RangeResponse { kvs: mem::take(&mut self.kvs), ..RangeResponse::default() };
        if page.more {
            return Some(part);
        }
        let more = self.limit.is_some_and(|limit| self.count > limit);
        Some(RangeResponse { count: self.count, more, revision: self.revision, ..part })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of at most three of the keys 1 to 10.
    fn page(request: &RangeRequest) -> RangeResponse {
        assert_eq!(request.revision, 7, "all pages have one revision");
        let is_limited = request.limit != 0 && !request.count_only;
        let wanted = if is_limited { request.limit.min(3) as u8 } else { 3 };
        let keys = request.key[0]..(request.key[0] + wanted).min(11);
        let kv = |key| KeyValue { key: vec![key].into(), ..KeyValue::default() };
        RangeResponse {
            kvs: keys.clone().filter(|_| !request.count_only).map(kv).collect(),
            count: keys.len() as u64,
            more: keys.end < 11,
            revision: 99,
            next_key: vec![keys.end].into(),
        }
    }

    #[test]
    fn the_parts_have_the_first_keys_and_the_last_part_counts_all() {
        for (limit, count_only, keys, more) in [
            (0, false, 10, false),
            (4, false, 4, true),
            (9, false, 9, true),
            (10, false, 10, false),
            (11, false, 10, false),
            (4, true, 0, false),
        ] {
            let key = vec![1].into();
            let request = RangeRequest { key, limit, count_only, ..RangeRequest::default() };
            let (mut pages, mut sent) = (Pages::new(request, 7), Vec::new());
            let last = loop {
                let Some(part) = pages.add(page(&pages.next)) else { continue };
                sent.extend(part.kvs.iter().map(|kv| kv.key[0]));
                if part.revision != 0 {
                    break part;
                }
            };
            assert_eq!(sent, (1..=keys).collect::<Vec<u8>>(), "{limit}");
            assert_eq!(last.kvs.last().map_or(0, |kv| kv.key[0]), keys, "{limit}");
            assert_eq!((last.count, last.more, last.revision), (10, more, 7), "{limit}");
        }
    }
}
