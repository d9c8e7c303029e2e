//! Who gets a successor, and when.

use super::*;
use quorate_proto::{
    cluster::v1::RemoveMemberRequest,
    command::v1::{FoundCluster, RegisterMember, RetireMembers, command::Op},
};
use quorate_raft::{Membership, Payload};
use quorate_state_machine::testing::Harness;

fn disk(number: u64) -> String {
    format!("6f1d7b1e-0000-4000-8000-{number:012}")
}

fn set_voters(state: &mut Harness, ids: &[u64]) {
    state.apply_payload(Payload::Membership(Membership::of(ids.iter().copied().map(NodeId::new))));
}

/// Five voters.
fn cluster() -> Harness {
    let mut state = Harness::new();
    set_voters(&mut state, &[1, 2, 3, 4, 5]);
    let members = (1..=5).map(|node_id| RegisterMember {
        node_id,
        incarnation: disk(node_id),
        peer_address: format!("host{node_id}:1"),
        client_address: format!("host{node_id}:2"),
        etcd_url: String::new(),
    });
    let (cluster_id, members) = (disk(99), members.collect());
    state.apply(Op::FoundCluster(FoundCluster {
        cluster_id,
        members,
        state_format: quorate_state_machine::FEATURE_LEVEL,
    }));
    state
}

fn request(from_node: u64) -> ReplaceSelfRequest {
    let join = JoinRequest {
        node_id: 0,
        incarnation: disk(10 + from_node),
        peer_address: format!("host{from_node}:1"),
        client_address: format!("host{from_node}:2"),
        feature_level: u32::MAX,
    };
    let identity = Identity { from_node, incarnation: disk(from_node), ..Identity::default() };
    ReplaceSelfRequest { identity: Some(identity), join: Some(join), only_if_reserved: false }
}

fn roster(state: &Harness) -> Roster {
    state.view().roster().unwrap()
}

#[test]
fn of_two_members_that_ask_at_once_the_second_waits_until_the_first_is_replaced() {
    let mut state = cluster();
    let [first, second] = [4, 5].map(|id| decide(&roster(&state), &request(id)).unwrap());
    state.apply(Op::ReplaceMember(first.replace.unwrap()));
    state.apply(Op::ReplaceMember(second.replace.unwrap()));
    assert_eq!(roster(&state).successor(NodeId::new(5)), None);
    assert_eq!(decide(&roster(&state), &request(5)), Err(Objection::Busy(4)));

    let repeated = Ok(Plan { replace: None, join: first.join.clone() });
    assert_eq!(decide(&roster(&state), &request(4)), repeated);
    state.apply(Op::Join(first.join));
    assert!(!has_taken_over(&roster(&state), NodeId::new(6)));
    set_voters(&mut state, &[1, 2, 3, 5, 6]);
    state.apply(Op::RetireMembers(RetireMembers { node_ids: vec![4] }));
    assert!(has_taken_over(&roster(&state), NodeId::new(6)));
    assert_eq!(decide(&roster(&state), &request(4)), repeated);
    assert_eq!(decide(&roster(&state), &request(5)).unwrap().join.node_id, 7);
}

#[test]
fn only_the_registered_disk_of_a_member_gets_a_successor() {
    let mut state = cluster();
    for incarnation in [String::new(), disk(3)] {
        let identity = Some(Identity { from_node: 4, incarnation, ..Identity::default() });
        let forged = ReplaceSelfRequest { identity, ..request(4) };
        assert_eq!(decide(&roster(&state), &forged), Err(Objection::Stranger(NodeId::new(4))));
    }
    state.apply(Op::RemoveMember(RemoveMemberRequest { node_id: 4, ..Default::default() }));
    set_voters(&mut state, &[1, 2, 3, 5]);
    state.apply(Op::RetireMembers(RetireMembers { node_ids: vec![4] }));
    assert_eq!(decide(&roster(&state), &request(4)), Err(Objection::Removed(NodeId::new(4))));
}

#[test]
fn within_its_interval_a_directory_takes_only_the_id_that_an_operator_has_reserved() {
    let (day, at) = (Duration::from_secs(86_400), LogTime::from_millis(1 << 40));
    assert_eq!(delay(LogTime::ZERO, LogTime::from_millis(1), day), Duration::ZERO);
    assert_eq!(delay(at, at.after(day / 4), day), day * 3 / 4);
    assert_eq!(delay(at, at.after(day), day), Duration::ZERO);
    assert_eq!(delay(at, at.before(day), day), Duration::ZERO);

    let (mut state, early) =
        (cluster(), ReplaceSelfRequest { only_if_reserved: true, ..request(4) });
    assert_eq!(decide(&roster(&state), &early), Err(Objection::NotReserved));
    state.apply(Op::ReplaceMember(ReplaceMemberRequest { node_id: 4, ..Default::default() }));
    assert_eq!(decide(&roster(&state), &early).unwrap().replace, None);
}
