//! Nodes that cannot serve: without a leader, with a stalled state, or unheard by the leader.

use super::{
    refused,
    world::{World, acquire, put},
};
use crate::{
    calls::CallKind,
    replica::{Event, Outage},
};
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome},
    lock::v1::{AcquireRequest, ReleaseRequest},
};
use quorate_types::{Duration, NodeId};

fn identified(id: u128) -> Op {
    let request_id = uuid::Uuid::from_u128(id).to_string();
    let ttl = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    Op::Acquire(AcquireRequest { name: "l".into(), ttl, request_id, ..Default::default() })
}

fn release(world: &mut World, on: NodeId) {
    let fencing_token = world.lock(on).holder.expect("it is held").fencing_token;
    let release = ReleaseRequest { name: "l".into(), fencing_token, ..Default::default() };
    let call = world.propose(on, Op::Release(release));
    assert!(matches!(world.outcome(on, call), outcome::Result::Release(_)));
}

fn reason(world: &mut World, on: NodeId, call: u64) -> Reason {
    world.until("it is answered", |world| world.nodes[&on].replies.contains_key(&call));
    refused(world, on, call).reason()
}

/// A leader, a follower at which request 1 waits for a held lock, that call, and the other follower.
fn waiting() -> (World, NodeId, NodeId, u64, NodeId) {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    world.wait_until_led_by(leader);
    let [node, other] = world.others(leader);
    let holder = world.propose(leader, identified(9));
    world.outcome(leader, holder);
    let call = world.propose(node, identified(1));
    world.pass_for(Duration::from_millis(100));
    (world, leader, node, call, other)
}

#[test]
fn without_a_leader_only_what_may_be_in_the_log_is_unknown() {
    let (mut world, leader, node, parked, other) = waiting();
    world.swallow = true;
    let (sent, read) = (world.propose(node, put("a", "1")), world.call(node, CallKind::Read));
    world.pass();
    world.cut.extend([(node, leader), (node, other)]);
    world.until("it has no leader", |world| world.nodes[&node].replica.status().leader.is_none());
    let unsent = world.propose(node, put("a", "2"));
    assert_eq!(world.nodes[&node].replica.outage(), None, "an election is no outage");
    let reasons = [parked, sent, read, unsent].map(|call| reason(&mut world, node, call));
    let (unknown, none) = (Reason::OutcomeUnknown, Reason::NoQuorum);
    assert_eq!(reasons, [unknown, unknown, none, none]);
    assert_eq!(world.nodes[&node].replica.outage(), Some(Outage::NoLeader));
    world.cut.clear();
    world.until("it serves again", |world| world.nodes[&node].replica.outage().is_none());
}

#[test]
fn a_change_of_leader_keeps_the_order_of_a_nodes_proposals() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    world.wait_until_led_by(leader);
    let [node, other] = world.others(leader);
    world.swallow = true;
    let lost = world.propose(node, put("a", "first"));
    world.pass();
    world.swallow = false;
    world.paused_appliers.insert(node);
    world.call(leader, CallKind::Transfer { target: Some(other) });
    world.until("it follows", |world| world.nodes[&node].replica.status().leader == Some(other));
    let later = world.propose(node, put("a", "second"));
    world.pass_for(Duration::from_millis(50));
    world.paused_appliers.clear();
    for call in [lost, later] {
        assert!(matches!(world.outcome(node, call), outcome::Result::Put(_)));
    }
    assert_eq!(world.value(node, "a").as_deref(), Some(&b"second"[..]));
}

#[test]
fn a_retry_keeps_its_position_whatever_ended_the_call() {
    let causes: [fn(&mut World, NodeId, NodeId, NodeId); 3] = [
        |world, leader, node, other| world.cut.extend([(node, leader), (node, other)]),
        |world, leader, node, _| world.deaf.extend([(node, leader)]),
        |world, _, node, _| world.paused_appliers.extend([node]),
    ];
    for cause in causes {
        let (mut world, leader, node, call, other) = waiting();
        cause(&mut world, leader, node, other);
        let later = world.propose(other, acquire("l"));
        assert_eq!(reason(&mut world, node, call), Reason::OutcomeUnknown);
        // The node returns before the retry arrives.
        world.cut.clear();
        world.deaf.clear();
        world.paused_appliers.clear();
        world.pass_for(Duration::from_secs(1));
        let retry = world.propose(other, identified(1));
        world.pass_for(Duration::from_secs(15));
        release(&mut world, leader);
        assert!(matches!(world.outcome(other, retry), outcome::Result::Acquire(_)));
        assert!(!world.nodes[&other].outcomes.contains_key(&later), "it came later");
    }
}

#[test]
fn a_grant_is_reserved_for_a_retry_and_taken_back_if_none_comes() {
    for retries in [false, true] {
        let (mut world, leader, node, call, other) = waiting();
        world.cut.extend([(node, leader), (node, other)]);
        assert_eq!(reason(&mut world, node, call), Reason::OutcomeUnknown);
        world.nodes.get_mut(&node).expect("three nodes").gone.insert(call);
        release(&mut world, leader);
        world.cut.clear();
        world.pass_for(Duration::from_secs(5));
        let granted = world.lock(leader).holder.expect("it is reserved");
        if retries {
            world.propose(other, identified(1));
        }
        world.pass_for(Duration::from_secs(10));
        assert_eq!(world.lock(leader).holder, retries.then_some(granted));
    }
}

#[test]
fn an_unconfirmed_grant_is_taken_back_after_the_time_for_a_retry() {
    let (mut world, leader, node, sequence, _) = waiting();
    release(&mut world, leader);
    world.outcome(node, sequence);
    let Event::Abandoned { cancellation, .. } = world.abandoned(node, sequence, "l") else {
        unreachable!("as its name says");
    };
    world.input(node, Event::Unconfirmed { sequence, cancellation });
    world.pass_for(Duration::from_secs(5));
    assert!(world.lock(leader).holder.is_some());
    world.until("it is free", |world| world.lock(leader).holder.is_none());
}

#[test]
fn a_follower_that_applies_nothing_refers_writers_to_the_leader() {
    let (mut world, leader, node, ..) = waiting();
    world.paused_appliers.insert(node);
    world.pass_for(Duration::from_secs(20));
    assert_eq!(world.nodes[&node].replica.outage(), None, "it lacks nothing");
    let sent = world.propose(node, put("a", "1"));
    assert_eq!(reason(&mut world, node, sent), Reason::OutcomeUnknown);
    assert_eq!(world.nodes[&node].replica.outage(), Some(Outage::Stalled));
    let later = world.propose(node, put("a", "2"));
    assert_eq!(reason(&mut world, node, later), Reason::NotLeader);
    assert_eq!(refused(&world, node, later).metadata["leader_id"], leader.to_string());
    world.paused_appliers.clear();
    world.until("it serves again", |world| !world.nodes[&node].replica.is_far_behind());
}

#[test]
fn a_follower_that_applies_too_slowly_cannot_serve_until_it_has_caught_up() {
    let (mut world, leader, node, ..) = waiting();
    world.paused_appliers.insert(node);
    for _ in 0..crate::LAG_ENTRIES_MAX + 100 {
        world.propose(leader, put("a", "1"));
        world.pass();
    }
    let mut held = Vec::new();
    for _second in 0..10 {
        let unapplied = &mut world.nodes.get_mut(&node).unwrap().unapplied;
        held.append(unapplied);
        unapplied.push(held.remove(0));
        world.paused_appliers.clear();
        world.pass();
        world.paused_appliers.insert(node);
        world.pass_for(Duration::from_secs(1));
    }
    assert_eq!(world.nodes[&node].replica.outage(), Some(Outage::FarBehind));
    world.nodes.get_mut(&node).unwrap().unapplied.splice(..0, held);
    world.paused_appliers.clear();
    world.until("it serves again", |world| world.nodes[&node].replica.outage().is_none());
}
