//! Who votes and who leads in the consensus core. `tests/scenarios/members/` has more.

use quorate_raft::{Config, Entry, HardState, Membership, Payload, Restored};

use crate::{
    disk::entry,
    network::{Network, i, ms, n, t},
};

#[test]
fn rule_31_a_promoted_learner_with_the_longest_log_learns_that_it_votes() {
    let old = Membership { learners: [n(4)].into(), ..Membership::of([1, 2, 3].map(n)) };
    let joint = Membership { outgoing: old.voters.clone(), ..Membership::of([1, 2, 3, 4].map(n)) };
    let change = Entry { payload: Payload::Membership(joint), ..entry(1, 1) };
    let mut network = Network::restored((1..=4).map(|id| {
        let mut entries = vec![change.clone()];
        entries.extend((id == 4).then(|| entry(2, 1)));
        let hard = HardState { term: t(1), vote: None, commit: i(u64::from(id != 4)) };
        let restored = Restored { hard, entries, membership: old.clone(), ..Restored::default() };
        (Config::new(n(id)), restored)
    }));
    network.crash(1);
    assert_eq!(network.await_leader(), 4);
}

#[test]
fn a_leader_with_a_slow_disk_hands_over_unless_the_others_are_as_slow() {
    for (slow, stays) in [(1..=1, false), (1..=3, true)] {
        let mut network = Network::new(3);
        network.elect(1);
        for _ in 0..3 {
            assert_eq!(network.leader(), Some(1));
            network.disk_stands.extend(slow.clone().map(n));
            network.propose(1, "x");
            network.run(ms(900));
            // The leader's disk is always the last.
            network.disk_stands.retain(|&id| id == n(1));
            network.settle();
            network.disk_stands.clear();
            network.settle();
        }
        assert_eq!(network.leader() == Some(1), stays);
    }
}
