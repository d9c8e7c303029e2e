//! Who gets which shards, and the steps of a move.

use quorate::{
    client::{Client, Reason},
    pb::{
        discovery::v1::InstanceState,
        lock::v1::{BreakRequest, DescribeRequest},
        shard::v1::{DeleteRequest, Shard, ShardSet, member, shard::State, shard_event::Change},
    },
    testing::Cluster,
};
use tokio::time::timeout;

use super::set::{Set, settings};
use crate::{LIMIT, PROGRAM, eventually, raw_grpc::span, settled};

fn changed_owners(before: &[Shard], after: &[Shard]) -> usize {
    before.iter().zip(after).filter(|(old, new)| old.owner != new.owner).count()
}

async fn assert_fenced(set: &Set, shard: &Shard) {
    let refused = set.write("k", shard).await.expect_err("the token is old");
    assert_eq!(refused.reason(), Some(Reason::WrongFencingToken), "{refused}");
}

#[tokio::test]
async fn the_assignment_follows_instances_and_operators() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let client = cluster.client();
    tokio::join!(
        weights_pins_and_draining_move_only_what_they_must(&client),
        other_zones_get_shards_only_while_the_preferred_one_cannot(&client),
        a_silent_owner_and_a_broken_lock_lose_their_tokens(&client),
        shards_wait_for_their_member_during_the_grace(&client),
    );
}

async fn weights_pins_and_draining_move_only_what_they_must(client: &Client) {
    let set = Set::define(client, settings("weights", 12)).await;
    set.join("a", "", 1).await;
    set.join("b", "", 2).await;
    let two = set.settle(&[("a", 4), ("b", 8)]).await;
    set.join("c", "", 1).await;
    let three = set.settle(&[("a", 3), ("b", 6), ("c", 3)]).await;
    assert_eq!(changed_owners(&two, &three), 3);

    set.set_state("b", InstanceState::Draining).await;
    let drained = set.settle(&[("a", 6), ("c", 6)]).await;
    assert_eq!(changed_owners(&three, &drained), 6);

    // Pinned shards count towards no share.
    let pinned: Vec<_> = drained.iter().filter(|shard| shard.owner == "a").take(2).collect();
    for shard in &pinned {
        set.pin(shard.number, "c").await.expect("pinned");
    }
    let shards = set.settle(&[("a", 5), ("c", 7)]).await;
    for shard in pinned {
        let now = &shards[shard.number as usize];
        assert_eq!((now.owner.as_str(), now.pin.as_str()), ("c", "c"));
        set.pin(shard.number, "").await.expect("unpinned");
    }
    set.settle(&[("a", 6), ("c", 6)]).await;
}

async fn other_zones_get_shards_only_while_the_preferred_one_cannot(client: &Client) {
    let zones = vec!["east".to_owned()];
    let set = Set::define(client, ShardSet { zones, ..settings("zones", 4) }).await;
    set.join("a", "east", 1).await;
    set.join("b", "west", 1).await;
    eventually("a member on standby", async || {
        let members = set.describe().await.ok()?.members;
        (members[1].state() == member::State::Standby).then_some(())
    })
    .await;
    set.settle(&[("a", 4)]).await;
    set.set_state("a", InstanceState::Maintenance).await;
    set.settle(&[("b", 4)]).await;
    set.set_state("a", InstanceState::Serving).await;
    set.settle(&[("a", 4)]).await;
}

async fn a_silent_owner_and_a_broken_lock_lose_their_tokens(client: &Client) {
    let short_hand_over = ShardSet { hand_over_timeout: span(1, 0), ..settings("silent", 1) };
    let set = Set::define(client, short_hand_over).await;
    set.join("a", "", 1).await;
    let first = set.one(State::Owned).await;
    let name = set.lock(&first).name;
    let request = BreakRequest { name, reason: "a test".to_owned(), ..Default::default() };
    client.locks().break_lock(request).await.expect("broken");
    assert_fenced(&set, &first).await;
    let second = set.one(State::Owned).await;
    assert!(second.fencing_token > first.fencing_token, "{second:?}");

    // Neither member reports, so both steps time out.
    set.join("b", "", 1).await;
    set.set_state("a", InstanceState::Draining).await;
    let third =
        eventually("b", async || set.shards().await.pop().filter(|shard| shard.owner == "b")).await;
    assert_fenced(&set, &second).await;
    set.write("k", &third).await.expect("the new owner writes");
}

async fn shards_wait_for_their_member_during_the_grace(client: &Client) {
    let long_grace = ShardSet { restart_grace: span(600, 0), ..settings("grace", 4) };
    let set = Set::define(client, long_grace.clone()).await;
    let session = set.join("a", "", 1).await;
    set.join("b", "", 1).await;
    let before = set.settle(&[("a", 2), ("b", 2)]).await;
    set.close(session).await;
    assert_eq!(set.one(State::Unowned).await.next, "a");
    let session = set.join("a", "", 1).await;
    let after = set.settle(&[("a", 2), ("b", 2)]).await;
    for (old, new) in before.iter().zip(&after) {
        assert_eq!(old.owner, new.owner);
        assert_eq!(new.fencing_token > old.fencing_token, old.owner == "a", "{old:?} {new:?}");
    }
    Set::define(client, ShardSet { restart_grace: span(0, 0), ..long_grace }).await;
    set.close(session).await;
    set.settle(&[("b", 4)]).await;
}

#[tokio::test]
async fn a_move_continues_under_a_new_leader_and_a_watch_reports_its_result() {
    let mut cluster = settled().await;
    let client = cluster.client().with_timeout(LIMIT);
    let set = Set::define(&client, ShardSet { moves_max: 1, ..settings("set", 4) }).await;
    let a = set.join("a", "", 1).await;
    set.settle(&[("a", 4)]).await;
    let mut watch = client.shards().watch("set");
    let mut wait_for = async |expected: Change| loop {
        let next = timeout(LIMIT, watch.next()).await.expect("a change comes in time");
        let events = next.expect("the stream resumes").events;
        if events.iter().any(|event| event.change.as_ref() == Some(&expected)) {
            break;
        }
    };
    let b = set.join("b", "", 1).await;
    let preparing = set.one(State::Preparing).await;
    wait_for(Change::Shard(preparing.clone())).await;
    assert_eq!((preparing.session_id, preparing.next_session_id), (a, b));
    let impostor = Shard { next_session_id: a, ..preparing.clone() };
    assert!(!set.step(&impostor).await.unwrap(), "only the next owner can be ready");
    assert!(set.step(&preparing).await.unwrap());

    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader).await;
    let mut moving = set.shards().await;
    moving.retain(|shard| shard.state() != State::Owned);
    let [releasing] = &moving[..] else { panic!("one move at a time: {moving:?}") };
    assert_eq!((releasing.number, releasing.state()), (preparing.number, State::Releasing));
    set.write("k", releasing).await.expect("the owner can still flush");
    assert!(set.step(releasing).await.unwrap());
    assert!(!set.step(releasing).await.unwrap(), "a repeated report has no effect");

    let moved = set.shards().await.remove(releasing.number as usize);
    assert!(moved.session_id == b && moved.fencing_token > releasing.fencing_token, "{moved:?}");
    assert_fenced(&set, releasing).await;
    let request = DescribeRequest { name: set.lock(&moved).name, ..Default::default() };
    let holder = client.locks().describe(request).await.unwrap().lock.unwrap().holder.unwrap();
    assert_eq!((holder.session_id, holder.fencing_token), (b, moved.fencing_token));
    wait_for(Change::Shard(moved)).await;
    set.settle(&[("a", 2), ("b", 2)]).await;

    set.close(a).await;
    set.close(b).await;
    let request = DeleteRequest { name: "set".to_owned(), ..Default::default() };
    eventually("the deletion", async || client.shards().delete(request.clone()).await.ok()).await;
    wait_for(Change::Deleted(true)).await;
}
