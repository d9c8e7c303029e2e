//! Cases in which nodes die or stop applying.

use futures_util::future::join_all;
use quorate::{
    pb::lab::v1::{Direction, LinkFault},
    testing::Cluster,
};
use tokio_util::sync::CancellationToken;
use tonic::Code;

use super::client::{Etcd, assert_error, key, kv_of, next, put, watch};
use crate::{LIMIT, operations::upgrades::program_with};

pub(super) async fn writes_across_the_death_of_the_leader_are_applied_once(cluster: &mut Cluster) {
    let leader = cluster.wait_for_leader().await;
    let (etcd, stop) = (Etcd::at(cluster, leader % 3 + 1), CancellationToken::new());
    let mut watches = etcd.watches().await;
    watches.create(watch("once")).await.expect("it is created");
    let write = async || {
        let mut acknowledged = Vec::new();
        while !stop.is_cancelled() {
            acknowledged.push(etcd.put(put("once", "")).await);
        }
        acknowledged
    };
    let mut seen = Vec::new();
    let kill = async {
        while seen.len() < 50 {
            seen.extend(watches.next().await.events);
        }
        cluster.kill(leader).await;
        etcd.put(put("after the failover", "")).await;
        stop.cancel();
    };
    let (acknowledged, ()) = tokio::join!(join_all((0..16).map(|_| write())), kill);
    let mut acknowledged = acknowledged.concat();
    acknowledged.sort_unstable();
    seen.extend(watches.until_progress().await.0.into_iter().map(|(_, event)| event));
    assert_eq!(Vec::from_iter(seen.iter().map(|event| kv_of(event).mod_revision)), acknowledged);
}

pub(super) async fn a_watch_without_hasleader_outlasts_a_cut_and_has_no_gap(cluster: &mut Cluster) {
    let leader = cluster.wait_for_leader().await;
    let victim = leader % 3 + 1;
    let (healthy, etcd) = (Etcd::at(cluster, leader), Etcd::at(cluster, victim));
    let mut tolerant = etcd.watches().await;
    tolerant.create(watch("cut")).await.expect("it is created");
    let mut demanding = etcd.with("hasleader", "true").watches().await;
    for peer_id in cluster.ids().into_iter().filter(|id| *id != victim) {
        for direction in [Direction::FromPeer, Direction::ToPeer].map(i32::from) {
            let fault = LinkFault { peer_id, direction, drop: 1.0, ..LinkFault::default() };
            cluster.break_link(victim, fault, 10 * LIMIT).await.expect("it has a lab");
        }
    }
    assert_error(next(&mut demanding.responses).await, Code::Unavailable, "etcdserver: no leader");
    let during = healthy.put(put("cut", "")).await;
    assert_eq!(tolerant.create(watch("other")).await, Ok(1), "the stream is still open");
    cluster.heal_links().await;
    assert_eq!(kv_of(&tolerant.next().await.events[0]).mod_revision, during);
}

pub(super) async fn streams_end_without_a_leader_and_only_hasleader_gets_that_text(
    cluster: &mut Cluster,
) {
    let survivor = cluster.wait_for_leader().await;
    let tolerant = Etcd::at(cluster, survivor);
    let demanding = tolerant.with("hasleader", "true");
    // A stream without a watch ends too, after `etcd_leaderless_timeout`.
    let (mut empty, mut watching) = (tolerant.watches().await, demanding.watches().await);
    watching.create(watch("leaderless")).await.expect("it is created");
    for id in cluster.ids().into_iter().filter(|id| *id != survivor) {
        cluster.kill(id).await;
    }
    assert_error(next(&mut watching.responses).await, Code::Unavailable, "etcdserver: no leader");
    let ended = next(&mut empty.responses).await.expect_err("it ends");
    assert!(ended.code() == Code::Unavailable && !ended.message().contains("no leader"), "{ended}");
    assert_error(demanding.kv().range(key("a")).await, Code::Unavailable, "etcdserver: no leader");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_that_cannot_apply_an_entry_ends_its_calls_and_serves_only_serializable_reads() {
    let (_dir, faulty) = program_with("QUORATE_TEST_PANIC=put:fatal");
    let cluster = Cluster::builder(1).program(faulty).etcd().start().await;
    let etcd = Etcd::at(&cluster, 1);
    etcd.put(put("a", "1")).await;
    let mut watches = etcd.watches().await;
    watches.create(watch("a")).await.expect("it is created");
    let unknown = etcd.kv().put(put("fatal", "")).await.expect_err("it is never applied");
    assert!(unknown.message().contains("timed out"), "{unknown}");
    assert_eq!(next(&mut watches.responses).await.expect_err("it ends").code(), Code::Unavailable);
    let elsewhere = "this member cannot reach a leader; use another";
    let not_sent = "there is no connection available";
    assert_error(etcd.kv().put(put("a", "2")).await, Code::Unavailable, not_sent);
    assert_error(etcd.kv().range(key("a")).await, Code::Unavailable, elsewhere);
    let mut serializable = key("a");
    serializable.serializable = true;
    assert_eq!(etcd.range(serializable).await.kvs[0].value, "1");
}
