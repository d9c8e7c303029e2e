//! When followers learn of a commit.

use super::world::{World, n, put};
use crate::replica::Event;
use quorate_raft::Message;

#[test]
fn each_follower_applies_a_write_without_waiting_for_a_heartbeat() {
    let mut world = World::new();
    // Node 3 leads, so that its messages wait in the inboxes between two passes.
    world.wait_until_led_by(n(3));
    world.propose(n(3), put("a", "1"));
    // Enough passes for a few round trips, and far too few for an election.
    for _ in 0..10 {
        for node in world.nodes.values_mut() {
            node.inbox.retain(|event| {
                !matches!(event, Event::Message { message: Message::Heartbeat(_), .. })
            });
        }
        world.pass();
    }
    assert_eq!([1, 2, 3].map(|id| world.value(n(id), "a").is_some()), [true; 3]);
}
