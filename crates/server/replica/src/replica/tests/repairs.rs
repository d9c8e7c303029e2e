//! Calls, sessions and the leadership while a repair holds an applier.

use super::{
    refused,
    world::{World, n, put},
};
use crate::{
    calls::{CallKind, Reply},
    repair::RepairEvent,
    replica::{Event, Outage},
};
use quorate_proto::raft::v1::{RepairRequest, repair_request::Condition};
use quorate_types::{Duration, LogIndex, NodeId};

fn led_by_one() -> World {
    let mut world = World::new();
    world.wait_until_led_by(n(1));
    world
}

fn stick(world: &mut World, node: NodeId) {
    world.paused_appliers.insert(node);
    world.input(node, Event::Repair(RepairEvent::Stuck));
}

fn resume(world: &mut World, node: NodeId) {
    for event in [RepairEvent::Held(LogIndex::ZERO), RepairEvent::Resumed { is_stuck: false }] {
        world.input(node, Event::Repair(event));
        world.pass();
    }
    world.paused_appliers.remove(&node);
}

#[test]
fn a_snapshot_of_committed_entries_for_a_repair_leaves_the_term_alone() {
    let mut world = led_by_one();
    world.pass_for(Duration::from_millis(500));
    let before = world.nodes[&n(2)].replica.raft().hard_state();
    let installed = world.nodes[&n(2)].installed(NodeId::ZERO, before.term.next());
    world.input(n(2), Event::Installed(installed));
    world.pass();
    assert_eq!(world.nodes[&n(2)].replica.raft().hard_state(), before);
}

#[test]
fn a_short_hold_costs_clients_only_a_delay() {
    let mut world = led_by_one();
    let (session, term) = (world.session(n(1)), world.nodes[&n(1)].replica.status().term);
    stick(&mut world, n(1));
    let write = world.propose(n(1), put("a", "1"));
    world.pass_for(Duration::from_millis(100));
    let renewal = world.call(n(2), CallKind::Renew { session });
    world.pass_for(Duration::from_millis(700));
    resume(&mut world, n(1));
    world.outcome(n(1), write);
    world.pass_for(Duration::from_secs(1));
    assert!(matches!(world.nodes[&n(2)].replies[&renewal], Reply::Renewed(_)));
    assert_eq!(world.nodes[&n(1)].replica.status().term, term);
}

#[test]
fn a_long_hold_is_an_outage_in_which_the_member_votes_and_stores_entries() {
    let mut world = led_by_one();
    stick(&mut world, n(1));
    world.until("it hands over", |world| world.leader().is_some_and(|leader| leader != n(1)));
    assert_eq!(world.nodes[&n(1)].replica.outage(), None, "that is earlier than the outage");
    world
        .until("an outage", |world| world.nodes[&n(1)].replica.outage() == Some(Outage::Repairing));
    let call = world.propose(n(1), put("a", "1"));
    world.pass();
    assert!(refused(&world, n(1), call).message.contains("until its state is repaired"));
    world.crash(world.leader().unwrap());
    let leader = world.wait_for_leader();
    world.pass_for(Duration::from_secs(5));
    let leader = world.leader().unwrap_or(leader);
    let write = world.propose(leader, put("a", "2"));
    world.outcome(leader, write);
    resume(&mut world, n(1));
    world.until("it serves", |world| world.nodes[&n(1)].replica.outage().is_none());
    world.until("it applies", |world| world.value(n(1), "a").is_some_and(|value| value == "2"));
}

#[test]
fn a_damaged_leader_does_not_hand_over_to_a_member_that_still_verifies_its_state() {
    let mut world = led_by_one();
    let term = world.nodes[&n(1)].replica.status().term;
    (2..=3).for_each(|id| world.input(n(id), Event::Repair(RepairEvent::Rewritten)));
    stick(&mut world, n(1));
    world.pass_for(Duration::from_secs(3));
    assert_eq!(world.nodes[&n(1)].replica.status().term, term);
    world.input(n(3), Event::Repair(RepairEvent::Verified(None)));
    world.until("it hands over", |world| world.leader() == Some(n(3)));
}

#[test]
fn a_stuck_leader_hands_over_only_to_a_member_that_is_better_off() {
    let mut world = led_by_one();
    let term = world.nodes[&n(1)].replica.status().term;
    (2..=3).for_each(|id| world.input(n(id), Event::Damaged(true)));
    world.pass_for(Duration::from_millis(200));
    stick(&mut world, n(1));
    world.propose(n(2), put("a", "1"));
    let report = |world: &mut World, from, stuck| {
        let condition =
            Condition { applied_index: 999, damaged: true, stuck, ..Default::default() };
        let message = RepairRequest { condition: Some(condition), ..Default::default() };
        world.input(n(1), Event::Repair(RepairEvent::Message { from: n(from), message }));
    };
    for _ in 0..4 {
        report(&mut world, 2, true);
        world.pass_for(Duration::from_secs(3));
    }
    assert_eq!(world.nodes[&n(1)].replica.status().term, term);
    report(&mut world, 3, false);
    world.until("it hands over", |world| world.leader() == Some(n(3)));
}

#[test]
fn a_stalled_leader_hands_over_early_if_renewals_wait_and_another_voter_is_ahead() {
    for is_ahead in [false, true] {
        let mut world = led_by_one();
        let session = world.session(n(2));
        world.paused_appliers.insert(n(1));
        let write = world.propose(n(2), put("a", "1"));
        world.outcome(n(2), write);
        let renewal = world.call(n(2), CallKind::Renew { session });
        world.pass_for(Duration::from_millis(2_200));
        let condition =
            Condition { applied_index: 999 * u64::from(is_ahead), ..Default::default() };
        let message = RepairRequest { condition: Some(condition), ..Default::default() };
        world.input(n(1), Event::Repair(RepairEvent::Message { from: n(3), message }));
        world.pass_for(Duration::from_secs(1));
        let is_renewed =
            matches!(world.nodes[&n(2)].replies.get(&renewal), Some(Reply::Renewed(_)));
        let expected = if is_ahead { n(3) } else { n(1) };
        assert_eq!((world.leader(), is_renewed), (Some(expected), is_ahead));
    }
}

#[test]
fn no_session_expires_because_all_appliers_were_held() {
    let mut world = led_by_one();
    let session = world.session(n(1));
    let write = world.propose(n(1), put("a", "1"));
    (1..=3).for_each(|id| stick(&mut world, n(id)));
    // Its client gets no answer, and its session lives for two seconds.
    world.pass_for(Duration::from_millis(100));
    world.call(n(1), CallKind::Renew { session });
    world.pass_for(Duration::from_secs(20));
    assert!(world.nodes[&n(1)].replies.contains_key(&write), "no call waits through an outage");
    (1..=3).for_each(|id| resume(&mut world, n(id)));
    world.pass_for(Duration::from_millis(100));
    let renewal = world.call(n(2), CallKind::Renew { session });
    world.until("an answer", |world| world.nodes[&n(2)].replies.contains_key(&renewal));
    assert!(matches!(world.nodes[&n(2)].replies[&renewal], Reply::Renewed(_)));
}
