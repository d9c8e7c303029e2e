//! Followers that defer commits, and what still reaches them without a heartbeat (rules 37 and 38).

use super::world::{World, acquire, n, put};
use crate::{calls::CallKind, replica::Event};
use quorate_proto::{command::v1::command::Op, lock::v1::ReleaseRequest};
use quorate_raft::Message;
use quorate_types::Duration;

/// Node 3 leads, so that its messages wait in the inboxes between two passes.
fn deferring() -> World {
    let mut world = World::new();
    world.wait_until_led_by(n(3));
    (1..=3).for_each(|id| world.input(n(id), Event::Awaited(false)));
    world.pass_for(Duration::from_millis(200));
    // The leader learns that its followers defer from their next responses to an append.
    world.propose(n(3), put("first", ""));
    world.pass_for(Duration::from_millis(200));
    world
}

/// Enough passes for a few round trips, and far too few for an election.
fn pass_without_heartbeats(world: &mut World) {
    for _ in 0..10 {
        for node in world.nodes.values_mut() {
            node.inbox.retain(|event| {
                !matches!(event, Event::Message { message: Message::Heartbeat(_), .. })
            });
        }
        world.pass();
    }
}

/// Whether each node has applied a put of this key.
fn applied(world: &World, key: &'static str) -> [bool; 3] {
    [1, 2, 3].map(|id| world.value(n(id), key).is_some())
}

#[test]
fn rule_38_a_read_or_a_new_waiter_brings_a_deferred_commit() {
    let mut world = deferring();
    world.propose(n(3), put("a", "1"));
    pass_without_heartbeats(&mut world);
    assert_eq!(applied(&world, "a"), [false, false, true]);
    world.call(n(1), CallKind::Read);
    pass_without_heartbeats(&mut world);
    assert_eq!(applied(&world, "a"), [true, false, true]);
    world.input(n(2), Event::Awaited(true));
    pass_without_heartbeats(&mut world);
    assert_eq!(applied(&world, "a"), [true, true, true]);
}

#[test]
fn rule_37_only_the_follower_that_forwarded_a_write_learns_of_its_commit_at_once() {
    let mut world = deferring();
    world.propose(n(2), put("a", "1"));
    pass_without_heartbeats(&mut world);
    assert_eq!(applied(&world, "a"), [false, true, true]);
}

#[test]
fn rule_37_a_follower_with_a_parked_call_does_not_defer() {
    let mut world = deferring();
    let fencing_token = world.granted(n(3));
    let waiter = world.propose(n(1), acquire("l"));
    world.pass_for(Duration::from_millis(500));
    assert_eq!(world.lock(n(1)).waiter_count, 1);
    let release = ReleaseRequest { name: "l".into(), fencing_token, ..Default::default() };
    world.propose(n(3), Op::Release(release));
    pass_without_heartbeats(&mut world);
    assert!(world.nodes[&n(1)].outcomes.contains_key(&waiter));
}
