//! Links on which heartbeats arrive, and entries arrive late or never.

use quorate_raft::RoleKind;

use crate::network::{Network, ms};

#[test]
fn a_leader_whose_entries_do_not_arrive_steps_down_after_ten_seconds() {
    let mut network = Network::new(3);
    network.elect(1);
    network.append_delay = ms(3_600_000);
    network.propose(1, "a");
    network.run(ms(9_500));
    assert_eq!(network.role(1), RoleKind::Leader);
    network.run(ms(3_000));
    assert!(network.leader().is_some_and(|leader| leader != 1));
}

#[test]
fn a_cluster_whose_links_are_all_slow_keeps_a_leader_in_the_end() {
    let mut network = Network::new(3);
    network.elect(1);
    network.append_delay = ms(12_000);
    network.propose(1, "a");
    network.run(ms(120_000));
    let leader = network.await_leader();
    let term = network.term(leader);
    network.propose(leader, "b");
    network.run(ms(30_000));
    assert_eq!(network.term(leader), term);
    assert_eq!(network.applied(leader).last().map(String::as_str), Some("b"));
}
