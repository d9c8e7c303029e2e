//! Members that cannot reach others, and leaders that cannot commit.

use super::{
    refused,
    world::{World, put},
};
use crate::{
    calls::CallKind,
    replica::{Event, Outage},
};
use quorate_proto::command::v1::{Reason, outcome};
use quorate_types::{Duration, NodeId};

fn led(mut world: World) -> (World, NodeId, [NodeId; 2]) {
    let leader = world.wait_for_leader();
    world.wait_until_led_by(leader);
    let others = world.others(leader);
    (world, leader, others)
}

fn set_reachable(world: &mut World, node: NodeId, peers: &[NodeId], is_reachable: bool) {
    for &peer in peers {
        world.input(node, Event::Reachable { peer, is_reachable });
    }
    world.pass_for(Duration::from_millis(200));
}

fn outage(world: &World, node: NodeId) -> Option<Outage> {
    world.nodes[&node].replica.outage()
}

#[test]
fn a_follower_that_hears_its_leader_and_cannot_reach_it_reports_it() {
    let (mut world, leader, [node, other]) = led(World::new());
    set_reachable(&mut world, node, &[other], false);
    assert!(!world.nodes[&node].replica.status().leader_unreachable);
    set_reachable(&mut world, node, &[leader], false);
    assert!(world.nodes[&node].replica.status().leader_unreachable);
    world.until("it cannot serve", |world| outage(world, node) == Some(Outage::Unheard));
    set_reachable(&mut world, node, &[leader], true);
    assert_eq!(outage(&world, node), None);
}

#[test]
fn a_leader_does_not_hand_over_to_a_member_that_reaches_no_quorum() {
    let (mut world, leader, [node, other]) = led(World::new());
    set_reachable(&mut world, node, &[leader, other], false);
    let call = world.call(leader, CallKind::Transfer { target: Some(node) });
    world.until("it is answered", |world| world.nodes[&leader].replies.contains_key(&call));
    assert_eq!(refused(&world, leader, call).reason(), Reason::TransferAborted);
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn a_leader_prefers_a_successor_whose_quorum_does_not_need_it() {
    for limited in [0, 1] {
        let (mut world, leader, others) = led(World::new());
        set_reachable(&mut world, others[limited], &[others[1 - limited]], false);
        world.call(leader, CallKind::Transfer { target: None });
        world.until("another leads", |world| world.leader().is_some_and(|id| id != leader));
        assert_eq!(world.leader(), Some(others[1 - limited]));
    }
}

#[test]
fn a_leader_that_cannot_commit_reports_it_and_an_idle_or_slow_one_does_not() {
    let (mut world, leader, _) = led(World::new());
    let serves_for = |world: &mut World, seconds| {
        for _ in 0..seconds {
            world.pass_for(Duration::from_secs(1));
            assert_eq!(outage(world, leader), None);
        }
    };
    world.loses_appends = true;
    serves_for(&mut world, 8);
    for _ in 0..3 {
        world.loses_appends = true;
        let call = world.propose(leader, put("a", "slow"));
        serves_for(&mut world, 4);
        world.loses_appends = false;
        world.outcome(leader, call);
    }
    world.loses_appends = true;
    let call = world.propose(leader, put("a", "late"));
    world.until("it reports it", |world| outage(world, leader) == Some(Outage::CannotCommit));
    assert_eq!(world.awaited.len(), 3, "any snapshot may be the one that ends this");
    world.loses_appends = false;
    assert!(matches!(world.outcome(leader, call), outcome::Result::Put(_)), "its calls continue");
    serves_for(&mut world, 1);
}

#[test]
fn a_snapshot_is_awaited_from_the_moment_at_which_the_quorum_needs_its_receiver() {
    let (mut world, leader, [behind, other]) = led(World::keeping(1_000));
    world.crash(behind);
    for _ in 0..200 {
        let call = world.propose(leader, put("a", "more than the log keeps"));
        world.outcome(leader, call);
    }
    world.stalls = true;
    world.restart(behind, false);
    world.until("it is sent", |world| world.nodes[&leader].replica.raft().needs_snapshot(behind));
    world.pass_for(Duration::from_secs(6));
    assert_eq!((world.awaited.len(), outage(&world, leader)), (0, None));
    world.crash(other);
    world.until("it reports it", |world| outage(world, leader) == Some(Outage::CannotCommit));
    assert!(world.awaited.contains(&behind));
    world.restart(other, false);
    world.until("it serves", |world| world.awaited.is_empty() && outage(world, leader).is_none());
}
