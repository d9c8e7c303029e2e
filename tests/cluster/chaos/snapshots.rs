//! Tests that a node that is behind the retained log catches up with a snapshot, over links that
//! lose and delay its chunks and break in the meantime.

use std::time::Duration;

use quorate::{
    pb::{
        cluster::v1::StatusRequest,
        lab::v1::{Direction, LinkFault, MessageKind},
    },
    testing::Cluster,
};
use quorate_types::Rng;
use tokio::time::{Instant, sleep_until};

use super::{LIMIT, eventually, scenario};

/// The number of additional keys written while the node is down, outside the workload: far more
/// than the retained log, which is at most 4 MiB here.
const FILLERS: usize = 160;
const FILLER_BYTES: usize = 64 << 10;

/// The links are bad for at most this long, and for `BAD` once a chunk is in flight: how long a
/// node takes to start is unknown.
const LEASE: Duration = Duration::from_secs(120);
const BAD: Duration = Duration::from_secs(2);

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_that_missed_much() {
    scenario::run("snapshots", async |cluster, record, rng| {
        let leader = cluster.wait_for_leader().await;
        let lagging = cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes");
        record.note(Some(lagging), "killed for long");
        record.life_changes(lagging);
        cluster.kill(lagging).await;
        record.life_changes(lagging);
        fill(cluster, leader).await;
        let others: Vec<_> = cluster.ids().into_iter().filter(|id| *id != lagging).collect();
        spoil(cluster, &others, lagging, rng).await;
        record.note(Some(lagging), "started again");
        cluster.restart(lagging).await;
        eventually("chunks on their way", async || {
            (delayed_chunks(cluster, &others).await > 0).then_some(())
        })
        .await;
        let cut = LinkFault {
            peer_id: leader,
            direction: Direction::FromPeer.into(),
            cut: true,
            ..Default::default()
        };
        // It may still be starting; then it is not cut off this time.
        let _ = cluster.break_link(lagging, cut, Duration::from_millis(400)).await;
        sleep_until(Instant::now() + BAD).await;
        cluster.heal_links().await;
        let far = applied(cluster, leader).await.expect("it serves");
        eventually("the node to be as far as the others were", async || {
            applied(cluster, lagging).await.filter(|applied| *applied >= far)
        })
        .await;
        eventually("a leader to tell of its snapshot", async || {
            let reported = |id: &u64| cluster.log(*id).contains("snapshot installed by peer");
            others.iter().any(reported).then_some(())
        })
        .await;
    })
    .await;
}

/// Writes much data that is never read.
async fn fill(cluster: &Cluster, leader: u64) {
    let kv = cluster.client_at(leader).with_timeout(LIMIT).kv();
    for number in 0..FILLERS {
        let key = format!("zz{}", number % 4);
        // A leader that transfers leadership in the meantime names the next one.
        kv.set(key, vec![b'x'; FILLER_BYTES]).await.expect("two of three are there");
    }
}

/// Snapshots to the node lose some chunks, and all are delayed, also the responses. No response is
/// lost: without the first one, both sides would wait for 30 seconds before they start again.
async fn spoil(cluster: &Cluster, others: &[u64], lagging: u64, mut rng: Rng) {
    for id in others {
        for (direction, kind, drop) in [
            (Direction::ToPeer, MessageKind::Snapshot, 0.1),
            (Direction::FromPeer, MessageKind::SnapshotAnswer, 0.0),
        ] {
            let fault = LinkFault {
                peer_id: lagging,
                direction: direction.into(),
                kinds: vec![kind.into()],
                drop,
                delay: Duration::from_millis(5).try_into().ok(),
                jitter: Duration::from_millis(30).try_into().ok(),
                seed: rng.next_u64(),
                ..Default::default()
            };
            cluster.break_link(*id, fault, LEASE).await.expect("it runs");
        }
    }
}

async fn delayed_chunks(cluster: &Cluster, nodes: &[u64]) -> u64 {
    let mut chunks = 0;
    for id in nodes {
        let faults = cluster.link_faults(*id).await.expect("it runs");
        let of_chunks = faults.counts.iter().filter(|c| c.kind() == MessageKind::Snapshot);
        chunks += of_chunks.map(|count| count.delayed).sum::<u64>();
    }
    chunks
}

/// The applied index of a node.
async fn applied(cluster: &Cluster, id: u64) -> Option<u64> {
    let status = cluster.client_at(id).cluster().status(StatusRequest { local: true }).await;
    Some(status.ok()?.nodes.first()?.applied_index)
}
