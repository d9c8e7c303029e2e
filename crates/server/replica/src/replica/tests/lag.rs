//! State machines that fall behind, and snapshots that arrive while calls are open.

use std::collections::BTreeSet;

use super::world::{World, acquire, put};
use crate::{
    calls::{CallKind, Reply},
    replica::Event,
};
use quorate_proto::{
    command::v1::{Reason, command, outcome},
    kv::v1::DeleteRangeRequest,
    lock::v1::{AcquireRequest, ReleaseRequest},
};
use quorate_state_machine::View;
use quorate_types::{Duration, NodeId};

fn holder(world: &World, node: NodeId) -> Option<u64> {
    world.lock(node).holder.map(|holder| holder.fencing_token)
}

#[test]
fn a_session_that_is_renewed_in_time_outlives_a_stalled_state_machine() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let [follower, _] = world.others(leader);
    let session = world.session(follower);
    world.pass_for(Duration::from_millis(500));
    world.paused_appliers.insert(leader);
    let write = world.propose(follower, put("a", "1"));
    world.outcome(follower, write);
    let mut renewals = Vec::new();
    for on in [follower, leader, follower, leader] {
        renewals.push((on, world.call(on, CallKind::Renew { session })));
        world.pass_for(Duration::from_secs(1));
    }
    assert_eq!(world.leader(), Some(leader));
    let reply =
        |world: &World, (on, call): &(NodeId, u64)| world.nodes[on].replies.get(call).cloned();
    assert_eq!(reply(&world, &renewals[0]), None, "the state does not tell whether it lives");
    world.paused_appliers.clear();
    world.until("all are answered", |world| {
        renewals.iter().all(|renewal| matches!(reply(world, renewal), Some(Reply::Renewed(_))))
    });
    let view = View::new(world.nodes[&follower].machine.store().snapshot());
    assert!(view.session(session).expect("the store works").is_some());
}

#[test]
fn a_leader_whose_state_machine_is_stalled_hands_over() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    world.paused_appliers.insert(leader);
    let write = world.propose(leader, put("a", "1"));
    world.until("another leads", |world| world.leader().is_some_and(|now| now != leader));
    world.paused_appliers.clear();
    assert!(matches!(world.outcome(leader, write), outcome::Result::Put(_)));
}

#[test]
fn a_leader_stays_if_all_state_machines_are_stalled() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let term = world.nodes[&leader].replica.status().term;
    world.paused_appliers.extend(world.nodes.keys().copied());
    world.propose(leader, put("a", "1"));
    world.pass_for(Duration::from_secs(12));
    assert_eq!(world.leader(), Some(leader));
    assert_eq!(world.nodes[&leader].replica.status().term, term);
}

#[test]
fn a_leader_that_is_too_far_behind_refuses_what_grows_and_nothing_else() {
    let mut world = World::with(|config| config.raft.unapplied_bytes_max = 2_000);
    let leader = world.wait_for_leader();
    let [follower, _] = world.others(leader);
    let session = world.session(follower);
    world.paused_appliers.insert(leader);
    let mut refused = None;
    for _ in 0..100 {
        let call = world.propose(follower, put("a", "1"));
        world.until("it is answered", |world| {
            let node = &world.nodes[&follower];
            node.replies.contains_key(&call) || node.outcomes.contains_key(&call)
        });
        refused = world.nodes[&follower].replies.get(&call).cloned();
        if refused.is_some() {
            break;
        }
    }
    let Some(Reply::Refused(refusal)) = refused else { panic!("all writes were taken") };
    assert_eq!(refusal.reason(), Reason::Overloaded);
    let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    let delete = world.propose(follower, command::Op::DeleteRange(delete));
    assert!(matches!(world.outcome(follower, delete), outcome::Result::DeleteRange(_)));
    let renewal = world.call(follower, CallKind::Renew { session });
    world.paused_appliers.clear();
    world.pass_for(Duration::from_millis(200));
    let write = world.propose(follower, put("a", "2"));
    assert!(matches!(world.outcome(follower, write), outcome::Result::Put(_)));
    assert!(matches!(world.nodes[&follower].replies[&renewal], Reply::Renewed(_)));
}

#[test]
fn waits_that_end_together_end_without_a_pause() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    world.granted(leader);
    let wait = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let waiting = AcquireRequest { name: "l".into(), wait, ..AcquireRequest::default() };
    let calls: BTreeSet<u64> =
        (0..300).map(|_| world.propose(leader, command::Op::Acquire(waiting.clone()))).collect();
    let ended = |world: &World| {
        let outcomes = &world.nodes[&leader].outcomes;
        calls.iter().filter(|call| outcomes.contains_key(call)).count()
    };
    world.until("the first wait ends", |world| ended(world) > 0);
    world.pass_for(Duration::from_millis(150));
    assert_eq!(ended(&world), calls.len());
}

#[test]
fn a_grant_that_was_delivered_outlasts_an_install() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let [follower, _] = world.others(leader);
    world.pass_for(Duration::from_millis(500));
    // The snapshot holds the state before the grant.
    let term = world.nodes[&leader].replica.status().term;
    let installed = Event::Installed(world.nodes[&follower].installed(leader, term));
    let call = world.propose(follower, acquire("l"));
    world.until("it is granted", |world| world.nodes[&follower].outcomes.contains_key(&call));
    // The replica hears of the install before it hears that the entries behind it are applied.
    world.nodes.get_mut(&follower).expect("three nodes").inbox.push_front(installed);
    world.pass_for(Duration::from_secs(1));
    assert!(holder(&world, leader).is_some(), "the client believes that it holds the lock");
    assert!(!world.nodes[&follower].replies.contains_key(&call), "it was answered once");
}

#[test]
fn a_waiter_keeps_its_position_over_an_install() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let [follower, other] = world.others(leader);
    let fencing_token = world.granted(leader);
    let first = world.propose(follower, acquire("l"));
    world.pass_for(Duration::from_millis(500));
    let second = world.propose(other, acquire("l"));
    world.pass_for(Duration::from_millis(500));
    let term = world.nodes[&leader].replica.status().term;
    let installed = Event::Installed(world.nodes[&follower].installed(leader, term));
    world.nodes.get_mut(&follower).expect("three nodes").inbox.push_front(installed);
    world.pass_for(Duration::from_millis(500));
    let release = ReleaseRequest { name: "l".into(), fencing_token, ..ReleaseRequest::default() };
    let release = world.propose(leader, command::Op::Release(release));
    world.outcome(leader, release);
    let outcome::Result::Acquire(grant) = world.outcome(follower, first) else {
        panic!("not granted");
    };
    assert_eq!(holder(&world, follower), Some(grant.fencing_token));
    assert!(!world.nodes[&other].outcomes.contains_key(&second), "it waits behind");
}
