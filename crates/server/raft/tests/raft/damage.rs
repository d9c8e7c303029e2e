//! Members whose disk has lost acknowledged entries, or has failed a checksum, and members that
//! cannot apply an entry (rules 33 to 36).

use quorate_raft::{Input, RoleKind};

use crate::{
    disk::Disk,
    network::{Network, ms, n},
};

/// Node 1 leads, and only it and node 2 have the command "kept". Returns node 2's disk from before.
fn with_a_member_behind() -> (Network, Disk) {
    let mut network = Network::new(3);
    network.elect(1);
    network.run(ms(100));
    network.distrusts_restarts = true;
    let older = network.node(2).disk.clone();
    network.crash(3);
    network.propose(1, "kept");
    network.settle();
    assert_eq!(network.applied(1), ["kept"]);
    (network, older)
}

fn restart_with(network: &mut Network, id: u64, disk: Disk) {
    network.crash(id);
    network.nodes.get_mut(&n(id)).expect("it exists").disk = disk;
    network.restart(id);
}

#[test]
fn rule_33_a_member_that_has_lost_acknowledged_entries_gets_them_again_in_the_same_term() {
    let (mut network, older) = with_a_member_behind();
    let term = network.term(1);
    restart_with(&mut network, 2, older);
    network.run(ms(500));
    network.propose(1, "next");
    network.run(ms(100));
    assert_eq!(network.applied(2), ["kept", "next"]);
    assert_eq!((network.role(1), network.term(1)), (RoleKind::Leader, term));
}

#[test]
fn rule_34_a_restarted_majority_elects_the_member_that_has_the_entries() {
    for late_ms in [0, 700, 1_500] {
        let (mut network, older) = with_a_member_behind();
        network.crash(1);
        restart_with(&mut network, 2, older);
        network.restart(3);
        network.run(ms(late_ms));
        network.restart(1);
        assert_eq!(network.await_leader(), 1);
        network.run(ms(100));
        assert!((1..=3).all(|id| network.applied(id) == ["kept"]), "{late_ms} ms");
    }
}

#[test]
fn rule_34_a_restarted_majority_does_not_wait_indefinitely_for_an_absent_voter() {
    let (mut network, _) = with_a_member_behind();
    network.crash(1);
    network.crash(2);
    network.restart(2);
    network.restart(3);
    network.run(ms(3_500));
    assert_eq!(network.leader(), Some(2));
}

#[test]
fn rule_34_a_verified_member_does_not_delay_a_failover() {
    let (mut network, _) = with_a_member_behind();
    network.restart(3);
    network.run(ms(200));
    network.crash(1);
    network.run(ms(250));
    assert!(network.leader().is_some());
}

#[test]
fn rule_34_an_unverified_member_does_not_take_over_on_the_leaders_word() {
    let (mut network, older) = with_a_member_behind();
    restart_with(&mut network, 2, older);
    network.restart(3);
    // The leader still believes that node 2 has its whole log. The checks of each step do the rest.
    network.packets.clear();
    network.step(2, Input::Tick);
    network.transfer(1, Some(2));
    network.run(ms(1_000));
    assert_eq!(network.leader(), Some(2));
    assert_eq!(network.applied(2), ["kept"]);
}

#[test]
fn rule_35_a_damaged_leader_hands_over_to_an_intact_voter_only() {
    let mut network = Network::new(3);
    network.elect(1);
    let term = network.term(1);
    for id in [2, 3] {
        network.step(id, Input::Damaged(true));
    }
    network.run(ms(200));
    network.step(1, Input::Damaged(true));
    network.run(ms(10_000));
    assert_eq!((network.leader(), network.term(1)), (Some(1), term));
    network.step(3, Input::Damaged(false));
    network.run(ms(10_000));
    assert_eq!((network.leader(), network.term(1)), (Some(3), term.next()));
}

#[test]
fn rule_36_a_member_that_cannot_apply_leads_only_while_no_other_can() {
    let mut network = Network::new(3);
    network.elect(1);
    let term = network.term(1);
    for id in [1, 2, 3] {
        network.step(id, Input::ApplyFailed(true));
    }
    network.run(ms(10_000));
    assert!(network.leader().is_some() && network.term(1) <= term.next());
    assert!([1, 2, 3].iter().all(|&id| !network.raft(id).is_fit_to_lead()));
    network.step(3, Input::ApplyFailed(false));
    network.run(ms(10_000));
    assert_eq!(network.leader(), Some(3));
}
