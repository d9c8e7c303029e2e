//! A member whose state machine falls behind, and one whose connection is reported late.

use quorate_raft::{Config, Input, Membership, ProposeOutcome, Restored, RoleKind};
use quorate_types::NodeId;

use crate::network::{Network, i, ms, n};

#[test]
fn a_follower_whose_state_machine_stands_holds_a_bounded_backlog_and_delays_no_commit() {
    let voters = Membership::of((1..=3).map(n));
    let restored = Restored { membership: voters, ..Restored::default() };
    let small = |config: &mut Config| {
        config.append_bytes_max = 100;
        config.inflight_bytes_max = 300;
        config.unapplied_bytes_max = 500;
    };
    let mut network = Network::of(3, &restored, small);
    network.elect(1);
    network.state_stands.insert(n(3));
    let command = "x".repeat(18);
    for _ in 0..100 {
        let ticket = network.propose(1, &command);
        network.settle();
        let outcome = network.proposal(1, ticket);
        assert!(matches!(outcome, Some(ProposeOutcome::Accepted { .. })), "{outcome:?}");
    }
    network.run(ms(5_000));
    assert_eq!(network.applied(2).len(), 100, "a majority commits without it");
    let held = network.raft(3).entries().count();
    assert!((10..=20).contains(&held), "an entry counts 50 bytes: {held}");
    let peer = |network: &Network, id: NodeId| {
        let peers = network.raft(1).peers();
        peers.into_iter().find(|peer| peer.id == id).expect("a member")
    };
    let lagging = peer(&network, n(3));
    assert!(lagging.recent, "it is not taken for lost");
    assert_eq!(lagging.state, "replicate", "and needs no snapshot");
    network.state_stands.clear();
    network.run(ms(5_000));
    assert_eq!(network.applied(3).len(), 100);
    assert_eq!(peer(&network, n(3)).matched, network.commit(1));
}

#[test]
fn rule_22_a_member_that_is_heard_long_after_its_connection_broke_is_not_lost() {
    let mut network = Network::new(3);
    network.elect(1);
    // The report of the next connection never comes.
    network.step(2, Input::Disconnected { peer: n(1) });
    network.run(ms(2_000));
    for _ in 0..300 {
        network.run(ms(10));
        assert_eq!(network.role(2), RoleKind::Follower, "it hears its leader");
    }
}

#[test]
fn a_new_leader_commits_a_tail_that_is_larger_than_the_backlog_may_be() {
    let small = |config: &mut Config| config.unapplied_bytes_max = 500;
    let mut network = Network::with_logs_and(&[&[1; 40], &[], &[]], small);
    network.elect(1);
    network.run(ms(5_000));
    assert_eq!(network.commit(1), i(41));
}
