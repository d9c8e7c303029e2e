//! Cases of the KV service.

use quorate::testing::Cluster;
use quorate_etcd_proto::etcdserverpb::{
    CompactionRequest, Compare, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare::TargetUnion,
    range_request::{SortOrder, SortTarget},
    request_op::Request,
    response_op::Response,
};
use tonic::Code::{FailedPrecondition, InvalidArgument, NotFound, OutOfRange};

use super::client::{Etcd, assert_error, key, prefix, put, put_op, revision};

pub(super) async fn both_apis_see_the_same_keys(etcd: &Etcd, cluster: &Cluster) {
    let native = cluster.client().kv();
    let created = native.set("same", "native").await.expect("it is written").value().cast_signed();
    let read = etcd.get("same").await.expect("it exists");
    assert_eq!((&read.value[..], read.create_revision), (&b"native"[..], created));
    let written = etcd.put(put("same", "etcd")).await.cast_unsigned();
    let read = native.get("same").await.expect("it is read").expect("it exists");
    assert_eq!((&read.value[..], read.mod_revision, read.version), (&b"etcd"[..], written, 2));
}

pub(super) async fn errors_have_etcds_texts(etcd: &Etcd) {
    let (mut kv, plain) = (etcd.kv(), put("errors", ""));
    for (request, code, text) in [
        (put("", ""), InvalidArgument, "key is not provided"),
        (PutRequest { lease: 404, ..plain.clone() }, NotFound, "requested lease not found"),
        (PutRequest { ignore_value: true, ..plain.clone() }, InvalidArgument, "key not found"),
        (put("errors", &"x".repeat(3 << 19)), InvalidArgument, "request is too large"),
    ] {
        assert_error(kv.put(request).await, code, &format!("etcdserver: {text}"));
    }
    for (count, text) in [(2, "duplicate key given"), (129, "too many operations")] {
        let txn = TxnRequest { success: vec![put_op(plain.clone()); count], ..Default::default() };
        let text = format!("etcdserver: {text} in txn request");
        assert_error(kv.txn(txn).await, InvalidArgument, &text);
    }
    let future = kv.range(RangeRequest { revision: i64::MAX, ..key("errors") }).await;
    assert_error(future, OutOfRange, "etcdserver: mvcc: required revision is a future revision");
    etcd.grant(409).await;
    let again = etcd.leases().lease_grant(LeaseGrantRequest { id: 409, ttl: 9 }).await;
    assert_error(again, FailedPrecondition, "etcdserver: lease already exists");
}

pub(super) async fn a_page_counts_the_whole_range(etcd: &Etcd) {
    for name in ["page/c", "page/a", "page/d", "page/b"] {
        etcd.put(put(name, "")).await;
    }
    let first = RangeRequest { limit: 2, ..prefix("page/") };
    let (sort_order, sort_target) = (SortOrder::Descend.into(), SortTarget::Create.into());
    let newest = RangeRequest { sort_order, sort_target, ..first.clone() };
    for (request, keys) in [(first, ["page/a", "page/b"]), (newest, ["page/b", "page/d"])] {
        let page = etcd.range(request).await;
        assert_eq!((page.count, page.more), (4, true));
        assert_eq!(Vec::from_iter(page.kvs.into_iter().map(|kv| kv.key)), keys);
    }
}

pub(super) async fn nested_comparisons_see_the_state_before_the_transaction(etcd: &Etcd) {
    let target_union = Some(TargetUnion::Version(0));
    let inner = TxnRequest {
        compare: vec![Compare { key: "nested/a".into(), target_union, ..Default::default() }],
        success: vec![put_op(put("nested/b", "absent"))],
        failure: vec![put_op(put("nested/b", "present"))],
    };
    let inner = RequestOp { request: Some(Request::RequestTxn(inner)) };
    let outer =
        TxnRequest { success: vec![put_op(put("nested/a", "")), inner], ..Default::default() };
    let done = etcd.kv().txn(outer).await.expect("it runs").into_inner();
    assert!(
        matches!(&done.responses[1].response, Some(Response::ResponseTxn(txn)) if txn.succeeded)
    );
    let written = etcd.get("nested/b").await.expect("it exists");
    assert_eq!((&written.value[..], written.mod_revision), (&b"absent"[..], revision(done.header)));
}

pub(super) async fn a_compaction_ends_the_range_stream_of_a_slow_reader(etcd: &Etcd) {
    // More than the node reads ahead.
    const KEYS: usize = 30;
    for number in 0..KEYS {
        etcd.put(put(&format!("slow/{number}"), &"x".repeat(1 << 20))).await;
    }
    let mut parts = etcd.kv().range_stream(prefix("slow/")).await.expect("it opens").into_inner();
    let revision = etcd.delete(prefix("slow/")).await;
    let compaction = CompactionRequest { revision, ..Default::default() };
    etcd.kv().compact(compaction).await.expect("it compacts");
    let end = loop {
        match parts.message().await {
            Ok(Some(_)) => {}
            end => break end,
        }
    };
    assert_error(end, OutOfRange, "etcdserver: mvcc: required revision has been compacted");
}
