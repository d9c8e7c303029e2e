//! Cases of the Lease service, and of the large range and revision that a full lease makes.

use futures_util::{TryStreamExt as _, stream};
use quorate_etcd_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseTimeToLiveRequest, PutRequest, TxnRequest, WatchCreateRequest,
};

use super::client::{Etcd, kv_of, next, prefix, put, put_op, watch};
use crate::eventually;

pub(super) async fn a_follower_knows_the_time_to_live(follower: &Etcd, leader: &Etcd) {
    leader.grant(-7).await;
    leader.put(PutRequest { lease: -7, ..put("ttl", "") }).await;
    let time = async || {
        let request = LeaseTimeToLiveRequest { id: -7, keys: true };
        follower.leases().lease_time_to_live(request).await.expect("it is read").into_inner()
    };
    let aged =
        eventually("the lease to age", async || Some(time().await).filter(|lease| lease.ttl < 600))
            .await;
    assert!(aged.ttl > 0 && aged.granted_ttl == 600 && aged.keys == ["ttl"], "{aged:?}");
    let renewals = stream::iter([-7, 404].map(|id| LeaseKeepAliveRequest { id }));
    let renewed = follower.leases().lease_keep_alive(renewals).await;
    let mut renewed = renewed.expect("it opens").into_inner();
    for ttl in [600, 0] {
        assert_eq!(next(&mut renewed).await.expect("it is answered").ttl, ttl);
    }
    leader.revoke(-7).await;
    assert_eq!(time().await.ttl, -1);
}

pub(super) async fn the_keys_of_a_large_lease_are_read_at_once_and_end_in_one_revision(
    etcd: &Etcd,
) {
    etcd.grant(10).await;
    let value = "v".repeat(450);
    let leased = |number: usize| PutRequest { lease: 10, ..put(&format!("full/{number}"), &value) };
    for batch in 0..80 {
        let success = (0..125).map(|number| put_op(leased(batch * 125 + number))).collect();
        etcd.kv().txn(TxnRequest { success, ..Default::default() }).await.expect("they fit");
    }
    // One entry no longer deletes all of them.
    etcd.put(leased(10_000)).await;
    etcd.put(put("full/without", "")).await;

    let all = etcd.range(prefix("full/")).await;
    assert_eq!((all.kvs.len(), all.count, all.more), (10_002, 10_002, false));
    let parts = etcd.kv().range_stream(prefix("full/")).await.expect("it opens").into_inner();
    let parts: Vec<_> = parts.try_collect().await.expect("it is read");
    let parts = Vec::from_iter(parts.into_iter().filter_map(|part| part.range_response));
    assert!(parts.len() > 1 && parts.iter().flat_map(|part| &part.kvs).eq(&all.kvs));
    assert_eq!(parts.last().map(|last| last.count), Some(10_002));

    let mut watches = etcd.watches().await;
    for fragment in [false, true] {
        let request = WatchCreateRequest { prev_kv: true, fragment, ..watch("full/") };
        assert_eq!(watches.create(request).await, Ok(i64::from(fragment)));
    }
    etcd.revoke(10).await;
    let (mut events, mut shapes) = (Vec::new(), Vec::new());
    while events.len() < 20_002 {
        let response = watches.next().await;
        shapes.push((response.watch_id, response.fragment));
        events.extend(response.events);
    }
    let ended = kv_of(&events[0]).mod_revision;
    assert!(
        events.iter().all(|event| kv_of(event).mod_revision == ended && event.prev_kv.is_some())
    );
    assert_eq!(shapes.iter().filter(|(id, _)| *id == 0).count(), 1, "the parts are joined");
    shapes.dedup();
    let (joined, part, last) = ((0, false), (1, true), (1, false));
    assert!(shapes == [joined, part, last] || shapes == [part, last, joined], "{shapes:?}");
    assert_eq!(etcd.range(prefix("full/")).await.count, 1);
}
