//! Cases of ranges, transactions and deletions that are sent in parts.

use futures_util::future::join_all;
use quorate_etcd_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
    compare::{CompareResult, CompareTarget, TargetUnion},
    range_request::{SortOrder, SortTarget},
    request_op::Request,
    response_op::Response,
};

use super::client::{Etcd, key, prefix, put, revision};

/// With values of 1 MiB, they exceed the share of a connection at `buffer_memory = '64MiB'`.
const KEYS: usize = 20;

pub(super) async fn reads_above_the_memory_quota_are_answered_together(etcd: &Etcd) {
    let names = Vec::from_iter((0..KEYS).map(|number| format!("large/{number:02}")));
    for (number, name) in names.iter().enumerate() {
        // The order of the values is the reverse of that of the keys.
        etcd.put(put(name, &format!("{:02}", KEYS - number).repeat(1 << 19))).await;
    }
    let by_value = RangeRequest { sort_target: SortTarget::Value.into(), ..prefix("large/") };
    let descending = RangeRequest { sort_order: SortOrder::Descend.into(), ..prefix("large/") };
    let reads = [prefix("large/"), by_value.clone(), descending].map(|read| etcd.range(read));
    let [all, sorted, mut reversed] = join_all(reads).await.try_into().expect("there are three");
    assert_eq!(Vec::from_iter(all.kvs.iter().map(|kv| kv.key.clone())), names);
    assert!(all.kvs.iter().all(|kv| kv.value.len() == 1 << 20));
    assert!(sorted.kvs == reversed.kvs);
    reversed.kvs.reverse();
    assert!(all.kvs == reversed.kvs);

    // More than the turns of a connection.
    let first = RangeRequest { limit: 1, ..prefix("large/") };
    for page in join_all((0..32).map(|_| etcd.range(first.clone()))).await {
        assert!(page.kvs == all.kvs[..1] && page.more && page.count == all.count);
    }

    let limited = RangeRequest { limit: 3, ..by_value };
    let mut parts = etcd.kv().range_stream(limited).await.expect("it opens").into_inner();
    for (number, kv) in sorted.kvs[..3].iter().enumerate() {
        let part = super::client::next(&mut parts).await.expect("it is read").range_response;
        let part = part.expect("it has a range");
        assert!(part.kvs == std::slice::from_ref(kv));
        assert_eq!((part.more, part.header.is_some()), (number == 2, number == 2));
    }

    let compare = Compare {
        key: first.key,
        range_end: first.range_end,
        target: CompareTarget::Value.into(),
        result: CompareResult::Greater.into(),
        target_union: Some(TargetUnion::Value("0".into())),
    };
    let get = |name: &String| RequestOp { request: Some(Request::RequestRange(key(name))) };
    let success = names[..3].iter().map(get).collect();
    let txn = TxnRequest { compare: vec![compare], success, failure: Vec::new() };
    let done = etcd.kv().txn(txn).await.expect("it is answered").into_inner();
    assert_eq!((done.succeeded, revision(done.header)), (true, revision(all.header)));
    let read = done.responses.into_iter().flat_map(|op| match op.response {
        Some(Response::ResponseRange(range)) => range.kvs,
        other => panic!("{other:?} is no range"),
    });
    assert!(Vec::from_iter(read) == all.kvs[..3]);

    // A read sees the writes before it, and a compaction right after the write takes nothing from it.
    let op = |request| RequestOp { request: Some(request) };
    let RangeRequest { key: start, range_end, .. } = prefix("large/");
    let deletion = DeleteRangeRequest { key: start, range_end, prev_kv: true };
    let success = vec![
        op(Request::RequestPut(PutRequest { prev_kv: true, ..put(&names[0], "new") })),
        op(Request::RequestDeleteRange(DeleteRangeRequest {
            key: names[KEYS - 2].clone().into(),
            ..deletion.clone()
        })),
        op(Request::RequestRange(prefix("large/"))),
    ];
    let done = etcd.kv().txn(TxnRequest { success, ..TxnRequest::default() }).await;
    let done = done.expect("it is answered").into_inner().responses;
    let done = Vec::from_iter(done.into_iter().flat_map(|op| op.response));
    let [
        Response::ResponsePut(replaced),
        Response::ResponseDeleteRange(deleted),
        Response::ResponseRange(left),
    ] = &done[..]
    else {
        panic!("the responses are of other kinds")
    };
    assert!(
        replaced.prev_kv.as_ref() == all.kvs.first() && deleted.prev_kvs == all.kvs[KEYS - 2..]
    );
    assert!(left.kvs[0].value == "new" && left.kvs[1..] == all.kvs[1..KEYS - 2]);

    let next = CompactionRequest { revision: revision(left.header) + 1, physical: false };
    let compact = async { while etcd.kv().compact(next).await.is_err() {} };
    let delete = async { etcd.kv().delete_range(deletion).await.expect("it is answered") };
    assert!(tokio::join!(delete, compact).0.into_inner().prev_kvs == left.kvs);
}
