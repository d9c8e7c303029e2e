//! Tests of large requests in both APIs, and of the log of refusals.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::{
    client::{Delete, Range, Watch},
    pb::kv::v1::{self as native, response_op::Response},
    testing::Cluster,
};
use quorate_etcd_proto::etcdserverpb::{
    LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    range_request::SortTarget, request_op::Request,
};
use tonic::Code;

use super::client::{Etcd, assert_error, kv_of, next, prefix, put, put_op, watch};
use crate::{PROGRAM, eventually};

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn what_etcd_accepts_is_accepted_and_other_sizes_are_logged() {
    let cluster = Cluster::builder(1).program(PROGRAM).etcd().start().await;
    let etcd = Etcd::at(&cluster, 1);
    cases! {
        long_keys_are_written_watched_and_listed_with_their_lease(&etcd);
        transactions_are_as_deep_and_as_wide_as_in_etcd(&etcd);
        native_reads_and_deletions_have_any_size(&etcd, &cluster);
        a_refusal_for_size_is_logged_with_its_limit(&etcd, &cluster);
    }
}

fn txn(success: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest { success: success.into_iter().collect(), ..Default::default() }
}

fn nested(success: impl IntoIterator<Item = RequestOp>) -> RequestOp {
    RequestOp { request: Some(Request::RequestTxn(txn(success))) }
}

async fn long_keys_are_written_watched_and_listed_with_their_lease(etcd: &Etcd) {
    let names = [0, 1].map(|number| format!("long/{number}{}", "\0".repeat(1_570_000)));
    etcd.grant(1).await;
    let mut watches = etcd.watches().await;
    watches.create(watch("long/")).await.expect("it is created");
    for name in &names {
        etcd.put(PutRequest { lease: 1, ..put(name, "v") }).await;
        assert!(kv_of(&watches.next().await.events[0]).key == *name);
    }
    assert_eq!(etcd.get(&names[1]).await.expect("it exists").value, "v");
    let listed = async || {
        let request = LeaseTimeToLiveRequest { id: 1, keys: true };
        etcd.leases().lease_time_to_live(request).await.expect("it is answered").into_inner()
    };
    let lease = listed().await;
    assert!(lease.keys == names && lease.granted_ttl == 600);
    etcd.revoke(1).await;
    assert_eq!((listed().await.ttl, etcd.range(prefix("long/")).await.count), (-1, 0));
}

async fn transactions_are_as_deep_and_as_wide_as_in_etcd(etcd: &Etcd) {
    let deep = (1..128).fold(put_op(put("deep", "")), |inner, _| nested([inner]));
    etcd.kv().txn(txn([deep])).await.expect("it has 128 levels");
    assert!(etcd.get("deep").await.is_some());
    let leaf = |a, b, c| put_op(put(&format!("wide/{a}/{b}/{c}"), ""));
    let wide = (0..28).map(|a| nested((0..28).map(|b| nested((0..28).map(|c| leaf(a, b, c))))));
    etcd.kv().txn(txn(wide)).await.expect("it has 21,952 puts");
    assert_eq!(etcd.range(RangeRequest { limit: 1, ..prefix("wide/") }).await.count, 21_952);
}

async fn put_large_values(etcd: &Etcd) -> Vec<String> {
    let names = Vec::from_iter((0..12).map(|number| format!("large/{number:02}")));
    join_all(names.iter().map(|name| etcd.put(put(name, &"v".repeat(1 << 20))))).await;
    names
}

async fn native_reads_and_deletions_have_any_size(etcd: &Etcd, cluster: &Cluster) {
    let (kv, names) = (cluster.client().kv(), put_large_values(etcd).await);
    let kept = names.iter().map(|name| put_op(PutRequest { ignore_value: true, ..put(name, "") }));
    etcd.kv().txn(txn(kept)).await.expect("it keeps 12 MiB");
    let all = kv.list("large/").await.expect("it is read in pages");
    assert!(all.len() == 12 && all.iter().all(|kv| kv.value.len() == 1 << 20));

    let whole = |name: &str| Range::prefix(name).whole(native::WholeRange::default());
    let wide = kv.range(whole("wide/")).await.expect("it is read whole");
    assert_eq!((wide.kvs.len(), wide.count, wide.more), (21_952, 21_952, false));
    let first = Range::prefix("wide/").limit(1);
    let reads = [Range::prefix("large/"), whole("large/"), Range::prefix("none/"), first];
    let reads = reads.map(native::RangeRequest::from);
    let op = |read| native::RequestOp { request: Some(native::request_op::Request::Range(read)) };
    let request =
        native::TxnRequest { success: reads.clone().map(op).into(), ..Default::default() };
    let done = kv.txn(request).await.expect("it is answered");
    assert_eq!(done.responses.len(), reads.len());
    for (read, op) in reads.into_iter().zip(done.responses) {
        let alone = kv.range(read).await.expect("it is read");
        assert!(op.response == Some(Response::Range(alone)), "a page ends at the same key");
    }

    let mut changes = kv.watch(Watch::prefix("wide/")).await.expect("it opens");
    let deletion = native::DeleteRangeRequest { prev_kv: true, ..Delete::prefix("large/").into() };
    assert!(kv.delete_range(deletion).await.expect("it is deleted").prev_kvs == all);
    let revision = kv.delete_range(Delete::prefix("wide/")).await.expect("it is deleted").revision;
    let mut events = Vec::new();
    while events.len() < wide.kvs.len() {
        events.extend(changes.next().await.expect("it stays").expect("it has no end").events);
    }
    let deleted = events.into_iter().flat_map(|event| event.kv).map(|kv| (kv.key, kv.mod_revision));
    assert!(deleted.eq(wide.kvs.into_iter().map(|kv| (kv.key, revision))));
}

async fn logged(cluster: &Cluster, method: &str, limit: &str) {
    let fields = format!("{method}\" limit=\"{limit}\"");
    eventually(&fields, async || cluster.log(1).find(&fields)).await;
}

async fn a_refusal_for_size_is_logged_with_its_limit(etcd: &Etcd, cluster: &Cluster) {
    let many = txn(vec![nested([]); 129]);
    etcd.kv().txn(many).await.expect_err("it has too many operations");
    logged(cluster, "KV/Txn", "operations of a transaction").await;
    etcd.kv().put(put("a", &"v".repeat(9 << 20))).await.expect_err("it is not even decoded");
    logged(cluster, "KV/Put", "request").await;
    cluster.client().kv().set("a", "v".repeat(2 << 20)).await.expect_err("it is too large");
    logged(cluster, "KvService/Put", "value").await;
}

#[tokio::test]
async fn a_reader_that_outlasts_its_view_gets_an_error() {
    let builder = Cluster::builder(1).program(PROGRAM).etcd().settings("view_timeout = '100ms'");
    let cluster = builder.start().await;
    let etcd = Etcd::at(&cluster, 1);
    put_large_values(&etcd).await;
    let sorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..prefix("large/") };
    let mut pace = tokio::time::interval(Duration::from_millis(200));
    let read = async {
        let mut parts = etcd.kv().range_stream(sorted).await?.into_inner();
        // The buffers hold less than half of the values, so the node waits for this reader.
        for _ in 0..12 {
            pace.tick().await;
            next(&mut parts).await?;
        }
        Ok(())
    };
    assert_error(read.await, Code::Unavailable, "etcdserver: request timed out");
    logged(&cluster, "KV/RangeStream", "--view-timeout").await;
}
