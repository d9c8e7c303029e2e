//! When a follower learns of a commit, and how many messages that takes (rules 37 and 38).
//!
//! Time passes in these tests only where they advance it, so no other heartbeat carries a commit.

use quorate_raft::{Config, Input, Membership, Raft, Restored};

use crate::network::{Network, i, ms, n, t};

/// Three members, of which 1 leads and has committed entry 1. The named followers defer commits.
fn cluster(deferring: &[u64]) -> Network {
    let mut network = Network::new(3);
    for &id in deferring {
        network.step(id, Input::DeferCommits(true));
    }
    network.elect(1);
    network
}

/// Lets everything happen that needs no time, and returns the number of messages.
fn count_messages(network: &mut Network) -> usize {
    let waiting = network.packets.len();
    network.trace = Some(Vec::new());
    network.settle();
    let lines = network.trace.take().expect("it was set");
    waiting + lines.iter().filter(|line| line.contains(" -> ")).count()
}

fn leader(network: &mut Network) -> &mut Raft {
    &mut network.nodes.get_mut(&n(1)).expect("a member").raft
}

fn commits(network: &Network) -> [u64; 3] {
    [1, 2, 3].map(|id| network.commit(id).value())
}

#[test]
fn rule_37_a_lone_write_takes_four_messages_and_two_more_for_each_follower_that_waits() {
    for (deferring, messages, committed) in
        [(&[2, 3][..], 4, [2, 1, 1]), (&[2], 6, [2, 1, 2]), (&[], 8, [2, 2, 2])]
    {
        let mut network = cluster(deferring);
        network.propose(1, "a");
        assert_eq!(count_messages(&mut network), messages, "{deferring:?} defer");
        assert_eq!(commits(&network), committed, "{deferring:?} defer");
    }
}

#[test]
fn rule_37_the_next_append_or_heartbeat_carries_a_deferred_commit() {
    let mut network = cluster(&[2, 3]);
    for command in ["a", "b"] {
        network.propose(1, command);
        assert_eq!(count_messages(&mut network), 4);
    }
    assert_eq!(commits(&network), [3, 2, 2]);
    network.run(Config::default().heartbeat_interval);
    assert_eq!(commits(&network), [3, 3, 3]);
}

#[test]
fn rule_37_a_follower_asks_once_for_a_deferred_commit_when_a_wait_begins() {
    let mut network = cluster(&[2, 3]);
    network.step(2, Input::DeferCommits(false));
    assert_eq!(count_messages(&mut network), 0, "it has deferred nothing");
    network.propose(1, "a");
    network.settle();
    assert_eq!(commits(&network), [2, 2, 1]);
    assert!(network.raft(3).has_deferred_commit());
    network.step(3, Input::DeferCommits(false));
    network.step(3, Input::Tick);
    assert_eq!(count_messages(&mut network), 3);
    assert_eq!(commits(&network), [2, 2, 2]);
}

#[test]
fn rule_37_a_response_that_waited_for_the_disk_does_not_undo_a_later_request() {
    let mut network = cluster(&[2, 3]);
    network.disk_stands.extend([n(2), n(3)]);
    network.propose(1, "a");
    network.settle();
    network.step(3, Input::DeferCommits(false));
    network.settle();
    network.disk_stands.remove(&n(3));
    network.settle();
    assert_eq!(commits(&network), [2, 1, 2]);
}

#[test]
fn rule_37_a_follower_that_waits_learns_of_a_commit_before_its_own_sync() {
    for is_forwarded in [false, true] {
        let mut network = cluster(if is_forwarded { &[2, 3] } else { &[2] });
        network.disk_stands.insert(n(3));
        network.propose(1, "a");
        if is_forwarded {
            leader(&mut network).announce_commit_to(n(3), i(2));
        }
        network.settle();
        assert_eq!(commits(&network), [2, 1, 2]);
        network.disk_stands.clear();
        network.settle();
        network.propose(1, "b");
        assert_eq!(count_messages(&mut network), if is_forwarded { 4 } else { 6 });
    }
}

#[test]
fn rule_37_a_new_term_a_membership_and_what_the_driver_announces_are_never_deferred() {
    let mut network = cluster(&[1, 2, 3]);
    assert_eq!(commits(&network), [1, 1, 1]);
    network.propose(1, "a");
    network.settle();
    leader(&mut network).announce_commit(i(2));
    network.step(1, Input::Tick);
    network.settle();
    assert_eq!(commits(&network), [2, 2, 2]);

    network.step(1, Input::ChangeMembers { voters: [n(1), n(2)].into(), learners: [n(3)].into() });
    network.settle();
    assert_eq!(commits(&network), [4, 4, 4]);
    network.propose(1, "b");
    network.settle();
    assert_eq!(commits(&network), [5, 4, 4], "a learner defers too");

    network.elect(2);
    assert_eq!(commits(&network), [6, 6, 6]);
}

#[test]
fn rule_37_a_follower_that_withholds_acknowledgements_does_not_defer() {
    let restored = Restored { membership: Membership::of((1..=3).map(n)), ..Restored::default() };
    let mut network = Network::of(3, &restored, |config| {
        (config.inflight_bytes_max, config.unapplied_bytes_max) = (300, 500);
    });
    network.step(3, Input::DeferCommits(true));
    network.elect(1);
    let matched = |network: &Network| network.raft(1).peers()[1].matched;
    network.state_stands.insert(n(3));
    for _ in 0..30 {
        network.propose(1, &"x".repeat(18));
        network.settle();
    }
    let withheld = matched(&network);
    assert!(withheld < i(20), "its window is full");
    network.state_stands.clear();
    network.settle();
    network.propose(1, "last");
    network.settle();
    assert!(matched(&network) > withheld, "the next commit opens it, without a timer");
}

#[test]
fn rule_38_a_read_index_commits_without_a_message_even_if_its_entries_arrive_later() {
    let mut network = cluster(&[2, 3]);
    network.propose(1, "a");
    let late = network.packets.pop_back().expect("the append for 3");
    network.settle();
    for id in [2, 3] {
        network.step(id, Input::ReadIndex { term: t(1), index: i(2) });
    }
    assert_eq!(count_messages(&mut network), 0);
    assert_eq!(commits(&network), [2, 2, 1]);
    network.deliver(late);
    assert_eq!(network.commit(3), i(2));
}

#[test]
fn rule_38_a_read_index_commits_nothing_that_is_not_known_to_match_its_leader() {
    let mut network = cluster(&[1, 2, 3]);
    network.isolate(1);
    network.propose(1, "lost");
    network.run(ms(2_000));
    let successor = network.leader().expect("2 or 3");
    assert_eq!((network.terms(1), network.commit(successor)), (vec![1, 1], i(2)));
    for term in [t(0), network.term(successor)] {
        network.step(1, Input::ReadIndex { term, index: i(2) });
        assert_eq!(network.commit(1), i(1));
    }
}
