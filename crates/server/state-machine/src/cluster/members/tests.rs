//! The life of a member in the roster, and the changes that are refused.

use super::*;
use crate::{cluster::roster::REMOVED_MAX, testing::Harness};
use MemberState::{CatchingUp, Learner, Leaving, Reserved, Voter};
use quorate_proto::command::v1::{FoundCluster, RegisterMember, command::Op, outcome};
use quorate_raft::{Membership, Payload};

fn disk(number: u64) -> String {
    format!("6f1d7b1e-0000-4000-8000-{number:012}")
}

fn registration(node_id: u64) -> RegisterMember {
    let (incarnation, peer_address) = (disk(node_id), format!("host:{node_id}"));
    RegisterMember { node_id, incarnation, peer_address, ..Default::default() }
}

fn set_voters(h: &mut Harness, voters: &[u64], outgoing: &[u64]) {
    let [voters, outgoing] =
        [voters, outgoing].map(|ids| ids.iter().copied().map(NodeId::new).collect());
    h.apply_payload(Payload::Membership(Membership { voters, outgoing, ..Default::default() }));
}

fn founded(voters: &[u64]) -> Harness {
    let mut h = Harness::new();
    set_voters(&mut h, voters, &[]);
    let members = voters.iter().copied().map(registration).collect();
    h.apply(Op::FoundCluster(FoundCluster {
        cluster_id: disk(0),
        members,
        state_format: crate::FEATURE_LEVEL,
    }));
    h
}

fn states(h: &Harness) -> Vec<(u64, MemberState)> {
    h.view().roster().unwrap().members().map(|member| (member.node_id, member.state())).collect()
}

fn join_request(node_id: u64, port: u64, number: u64) -> JoinRequest {
    JoinRequest {
        node_id,
        incarnation: disk(number),
        peer_address: format!("host:{port}"),
        client_address: "host:80".into(),
        feature_level: u32::MAX,
    }
}

fn join(h: &mut Harness, node_id: u64, port: u64, disk: u64) -> Result<u64, String> {
    match h.outcome(Op::Join(join_request(node_id, port, disk))).result.unwrap() {
        outcome::Result::Join(joined) => Ok(joined.node_id),
        other => Err(format!("{other:?}")),
    }
}

fn add(node_id: u64, port: u64, learner: bool) -> Op {
    let peer_address = format!("host:{port}");
    Op::AddMember(AddMemberRequest { node_id, peer_address, learner, ..Default::default() })
}

fn remove(node_id: u64) -> Op {
    Op::RemoveMember(RemoveMemberRequest { node_id, ..Default::default() })
}

fn replace(node_id: u64) -> Op {
    Op::ReplaceMember(ReplaceMemberRequest { node_id, ..Default::default() })
}

fn promote(node_id: u64) -> Op {
    Op::PromoteMember(PromoteMemberRequest { node_id, ..Default::default() })
}

fn retire(node_id: u64) -> Op {
    Op::RetireMembers(RetireMembers { node_ids: vec![node_id] })
}

#[test]
fn a_node_joins_once_under_the_id_that_is_reserved_for_its_address() {
    let mut h = founded(&[1]);
    h.apply(add(7, 70, true));
    assert_eq!(states(&h), [(1, Voter), (7, Reserved)]);
    assert!(join(&mut h, 0, 71, 7).unwrap_err().contains("--id 7"));
    assert!(h.refused(replace(1)).message.contains("another peer address"));
    for address in ["0.0.0.0:1", "a,b:1", "$(id):1"] {
        assert!(check_peer_address(address).is_err(), "{address}");
    }
    for _attempt in 0..2 {
        assert_eq!(join(&mut h, 0, 70, 7), Ok(7));
        assert_eq!(join(&mut h, 0, 20, 2), Ok(2));
    }
    assert_eq!(states(&h), [(1, Voter), (2, CatchingUp), (7, Learner)]);
    h.apply(promote(7));
    assert_eq!(states(&h)[2], (7, CatchingUp));
    let old = Op::Join(JoinRequest { feature_level: 0, ..join_request(0, 30, 3) });
    assert!(h.refused(old).message.contains("newer version"));
}

#[test]
fn an_empty_disk_gets_a_new_id_and_only_after_a_replacement() {
    let mut h = founded(&[1, 2, 3]);
    for (id, port) in [(3, 3), (0, 3), (3, 30), (9, 3)] {
        assert!(join(&mut h, id, port, 99).unwrap_err().contains("quorate cluster replace 3"));
    }
    assert_eq!(h.outcome(replace(3)), h.outcome(replace(3)));
    assert!(join(&mut h, 3, 3, 99).unwrap_err().contains("successor has the id 4"));
    assert_eq!(join(&mut h, 0, 3, 99), Ok(4));
    assert_eq!(states(&h)[2..], [(3, Voter), (4, CatchingUp)]);
    // The new disk fails too.
    h.apply(replace(4));
    assert_eq!(join(&mut h, 0, 3, 100), Ok(5));
    set_voters(&mut h, &[1, 2, 5], &[1, 2, 3]);
    assert_eq!(states(&h)[2..], [(3, Leaving), (4, Leaving), (5, Voter)]);
}

#[test]
fn rule_32_a_member_is_retired_only_after_it_has_lost_its_vote() {
    let mut h = founded(&[1, 2]);
    h.apply(remove(2));
    assert_eq!(h.refused(remove(1)).reason(), Reason::MembershipConflict);
    set_voters(&mut h, &[1], &[1, 2]);
    h.apply(retire(2));
    assert_eq!(states(&h), [(1, Voter), (2, Leaving)]);
    set_voters(&mut h, &[1], &[]);
    h.apply(retire(2));
    h.apply(Op::RegisterMember(registration(2)));
    assert_eq!(states(&h), [(1, Voter)]);
    assert_eq!(h.view().members().unwrap(), [registration(1)]);
    assert_eq!(h.refused(add(2, 2, false)).reason(), Reason::MemberExists);
    assert_eq!(h.refused(remove(3)).reason(), Reason::MemberNotFound);
}

#[test]
fn the_roster_is_bounded_and_no_id_returns() {
    let mut h = founded(&[1]);
    for id in 2..REMOVED_MAX as u64 + 9 {
        for op in [add(0, 2, false), remove(id), retire(id)] {
            h.apply(op);
        }
    }
    assert_eq!(states(&h), [(1, Voter)]);
    assert!(!h.view().roster().unwrap().is_removed(NodeId::new(1)));
    assert_eq!(h.refused(add(2, 2, false)).reason(), Reason::MemberExists);
    (2..=9).for_each(|port| drop(h.apply(add(0, port, false))));
    assert!(h.refused(add(0, 10, false)).message.contains("9 voters"));
    (10..=32).for_each(|port| drop(h.apply(add(0, port, true))));
    assert!(h.refused(add(0, 33, true)).message.contains("32 members"));
    assert!(h.refused(promote(states(&h)[31].0)).message.contains("9 voters"));
}
