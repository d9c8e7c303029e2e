//! Cases of the Lock and Election services.

use std::time::Duration;

use quorate::testing::Cluster;
use quorate_etcd_proto::{
    etcdserverpb::{LeaseTimeToLiveRequest, PutRequest, RangeRequest},
    v3electionpb::{
        CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest,
        election_client::ElectionClient,
    },
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, lock_client::LockClient},
};
use quorate_proto::lab::v1::{Direction, LinkFault, MessageKind};
use tokio::task::JoinHandle;
use tonic::{Code, Response, Status};

use super::client::{Etcd, assert_error, key, next, put, revision};
use crate::eventually;

fn lock(etcd: &Etcd, name: &'static str, lease: i64) -> JoinHandle<Result<LockResponse, Status>> {
    let mut client = LockClient::new(etcd.service());
    tokio::spawn(async move {
        client.lock(LockRequest { name: name.into(), lease }).await.map(Response::into_inner)
    })
}

/// Waits until a key has this version; 0 is absent.
async fn reaches(etcd: &Etcd, name: &str, version: i64) {
    let current = async || etcd.get(name).await.map_or(0, |kv| kv.version);
    eventually(name, async || (current().await == version).then_some(())).await;
}

pub(super) async fn waiters_get_a_lock_in_order_or_leave_its_queue(etcd: &Etcd, other: &Etcd) {
    for lease in [0x1a, 0x1b, -0x1c, 0x1d, 0x1e] {
        etcd.grant(lease).await;
    }
    let missing = lock(etcd, "lock", 404).await.expect("it ends");
    assert_error(missing, Code::NotFound, "etcdserver: requested lease not found");
    for _ in 0..2 {
        let held = lock(etcd, "lock", 0x1a).await.expect("it ends").expect("it is its own");
        assert_eq!(held.key, "lock/1a");
    }
    // This is how etcd's client joins the queue by itself.
    etcd.put(PutRequest { lease: 0x1b, ..put("lock/1b", "") }).await;
    let cancelled = lock(etcd, "lock", 0x1d);
    reaches(etcd, "lock/1d", 1).await;
    let expired = lock(other, "lock", 0x1e);
    reaches(etcd, "lock/1e", 1).await;
    let last = lock(other, "lock", -0x1c);
    reaches(etcd, "lock/-1c", 1).await;

    etcd.revoke(0x1e).await;
    assert_error(expired.await.expect("it ends"), Code::Unknown, "mutex: session is expired");
    cancelled.abort();
    reaches(etcd, "lock/1d", 0).await;
    let unlock = UnlockRequest { key: "lock/1a".into() };
    LockClient::new(etcd.service()).unlock(unlock).await.expect("it is released");
    // A call that is cancelled after its retry has arrived leaves the key to the retry.
    let retry = lock(etcd, "lock", -0x1c);
    reaches(etcd, "lock/-1c", 2).await;
    last.abort();
    assert_eq!(etcd.get("lock/1a").await, None);
    let freed = etcd.delete(key("lock/1b")).await;
    let held = retry.await.expect("it ends").expect("it is the first");
    assert!(held.key == "lock/-1c" && revision(held.header) >= freed, "{held:?}");
    assert!(etcd.get("lock/-1c").await.is_some());
}

pub(super) async fn a_cancelled_call_that_arrives_after_its_retry_leaves_the_lock_to_it(
    cluster: &mut Cluster,
) {
    let leader = cluster.wait_for_leader().await;
    let follower = leader % 3 + 1;
    let (near, far) = (Etcd::at(cluster, leader), Etcd::at(cluster, follower));
    near.grant(0x3a).await;
    near.grant(0x3b).await;
    lock(&near, "late", 0x3a).await.expect("it ends").expect("it is free");
    let retry = lock(&near, "late", 0x3b);
    reaches(&near, "late/3b", 1).await;

    let slow = LinkFault {
        peer_id: leader,
        direction: Direction::ToPeer.into(),
        kinds: vec![MessageKind::Forward.into()],
        delay: Duration::from_millis(400).try_into().ok(),
        ..LinkFault::default()
    };
    cluster.break_link(follower, slow, Duration::from_secs(60)).await.expect("it has a lab");
    let cancelled = lock(&far, "late", 0x3b);
    reaches(&near, "late/3b", 2).await;
    cancelled.abort();
    // The removal is in flight when the retry gets the lock. These puts arrive after it.
    let local = RangeRequest { serializable: true, ..key("late/3b") };
    let has_put = async || {
        let found = far.kv().range(local.clone()).await.expect("it is read").into_inner();
        found.kvs.first().is_none_or(|kv| kv.version == 2).then_some(())
    };
    eventually("the follower has the put", has_put).await;
    near.delete(key("late/3a")).await;
    for _ in 0..2 {
        far.put(put("after the removal", "")).await;
    }
    cluster.heal_links().await;
    let is_granted = retry.await.expect("it ends").is_ok();
    assert_eq!(near.get("late/3b").await.is_some(), is_granted);
}

pub(super) async fn a_lock_without_a_lease_gets_one_of_a_minute(etcd: &Etcd) {
    let held = lock(etcd, "leaseless", 0).await.expect("it ends").expect("it is free");
    let id = etcd.get(&String::from_utf8_lossy(&held.key)).await.expect("it exists").lease;
    assert_eq!(held.key, format!("leaseless/{id:x}"));
    let time = etcd.leases().lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await;
    assert_eq!(time.expect("it is read").get_ref().granted_ttl, 60);
    etcd.revoke(id).await;
}

pub(super) async fn observers_follow_the_leaders_of_an_election(etcd: &Etcd, other: &Etcd) {
    let (mut client, mut rival) =
        (ElectionClient::new(etcd.service()), ElectionClient::new(other.service()));
    let named = || LeaderRequest { name: "vote".into() };
    let campaign = |lease, value: &'static str| CampaignRequest {
        name: "vote".into(),
        lease,
        value: value.into(),
    };
    etcd.grant(0x2a).await;
    etcd.grant(0x2b).await;
    assert_error(client.leader(named()).await, Code::Unknown, "election: no leader");
    let mut observed = rival.observe(named()).await.expect("it opens").into_inner();
    let mut value = async || {
        next(&mut observed).await.expect("the stream stays").kv.expect("it has a leader").value
    };

    let leader = client.campaign(campaign(0x2a, "a")).await.expect("it wins").into_inner().leader;
    assert_eq!(value().await, "a");
    let second = campaign(0x2b, "b");
    let second = tokio::spawn(async move { rival.campaign(second).await });
    reaches(etcd, "vote/2b", 1).await;
    let proclaim = ProclaimRequest { leader: leader.clone(), value: "again".into() };
    client.proclaim(proclaim.clone()).await.expect("it leads");
    assert_eq!(value().await, "again");

    client.resign(ResignRequest { leader }).await.expect("it resigns");
    let won = second.await.expect("it ends").expect("it wins").into_inner().leader;
    assert_eq!(value().await, "b");
    let leading = client.leader(named()).await.expect("it has a leader").into_inner().kv;
    assert_eq!(leading.map(|kv| (kv.key, kv.create_revision)), won.map(|won| (won.key, won.rev)));
    assert_error(client.proclaim(proclaim).await, Code::Unknown, "election: not leader");
    let without = client.resign(ResignRequest::default()).await;
    assert_error(without, Code::Unknown, "\"leader\" field must be provided");
}
