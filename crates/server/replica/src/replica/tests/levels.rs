//! When the feature level rises, and which commands stay out of the log.

use super::*;
use crate::Support;
use quorate_proto::{
    command::v1::TestCommand,
    raft::v1::{ForwardRequest, forward_request::Propose},
};
use quorate_state_machine::{FIRST_LEVEL, TEST_LEVEL};

const HELD: Support = Support { supported: TEST_LEVEL, allowed: FIRST_LEVEL };
const NEW: Support = Support { supported: TEST_LEVEL, allowed: TEST_LEVEL };

/// A cluster at the first level, its leader and its followers.
fn held() -> (World, NodeId, [NodeId; 2]) {
    let mut world = World::with(|config| config.support = HELD);
    let leader = world.wait_for_leader();
    let others = world.others(leader);
    (world, leader, others)
}

fn announce(world: &mut World, node: NodeId, support: Support) {
    (1..=3).for_each(|to| world.input(n(to), Event::Announced { node, support }));
    for to in world.others(node) {
        world.input(to, Event::Connected { peer: node });
    }
}

fn of_test_level() -> command::Op {
    command::Op::TestCommand(TestCommand {})
}

fn refusal_at(world: &mut World, node: NodeId) -> String {
    let sequence = world.propose(node, of_test_level());
    world.until("it is refused", |world| world.nodes[&node].replies.contains_key(&sequence));
    assert_eq!(refused(world, node, sequence).reason(), Reason::FeatureLevelTooLow);
    refused(world, node, sequence).message.clone()
}

#[test]
fn the_level_rises_only_when_no_member_is_old_held_or_silent() {
    let (mut world, leader, [one, other]) = held();
    announce(&mut world, leader, NEW);
    announce(&mut world, one, NEW);
    announce(&mut world, other, Support::new(FIRST_LEVEL, 0));
    assert!(
        refusal_at(&mut world, one)
            .ends_with(&format!("level {FIRST_LEVEL}: upgrade node {other}"))
    );
    announce(&mut world, other, HELD);
    assert!(refusal_at(&mut world, leader).ends_with(&format!("_max on node {other}")));
    announce(&mut world, other, NEW);
    world.input(leader, Event::Disconnected { peer: other });
    world.pass_for(Duration::from_secs(2));
    assert!(refusal_at(&mut world, one).contains(&format!("{FIRST_LEVEL}: start node {other}")));

    // A command that arrives during the raise waits for it.
    world.input(leader, Event::Connected { peer: other });
    let sequence = world.propose(leader, of_test_level());
    world.outcome(leader, sequence);
    assert_eq!(world.nodes[&leader].machine.feature_level(), TEST_LEVEL);
}

#[test]
fn a_follower_refuses_for_an_old_leader_but_not_because_it_lags() {
    let (mut world, leader, [follower, _]) = held();
    announce(&mut world, leader, Support::new(FIRST_LEVEL, 0));
    world.swallow = true;
    assert!(refusal_at(&mut world, follower).contains(&format!("upgrade node {leader}")));
    world.swallow = false;

    world.paused_appliers.insert(follower);
    (1..=3).for_each(|id| announce(&mut world, n(id), NEW));
    world.until("the raise", |world| world.nodes[&leader].machine.feature_level() > FIRST_LEVEL);
    announce(&mut world, follower, HELD);
    let sequence = world.propose(follower, of_test_level());
    world.pass_for(Duration::from_millis(200));
    world.paused_appliers.clear();
    world.outcome(follower, sequence);
}

#[test]
fn a_broken_peer_gets_nothing_into_the_log_that_would_stop_a_node() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    world.pass_for(Duration::from_secs(3));
    let status = world.nodes[&leader].replica.status().clone();
    let commands: [&[u8]; 5] = [
        b"\x08\x01\xfa\x7f\x00",
        b"\x08\x01\x52\x06\x0a\x01k\xf8\x7f\x01",
        b"\x08\x01\xca\x02\x02\x08\x63",
        b"\x08\x02",
        // Only this put is valid.
        b"\x08\x01\x52\x03\x0a\x01k",
    ];
    let expected_term = status.term.value();
    let proposals =
        commands.map(|data| Propose { sequence: 0, command: data.into(), expected_term });
    let request = ForwardRequest { proposals: proposals.into(), ..ForwardRequest::default() };
    world.input(leader, Event::Forwarded { from: world.others(leader)[0], request });
    world.until("the put", |world| world.value(leader, "k").is_some());
    assert_eq!(world.nodes[&leader].replica.status().last, status.last.next());
}
