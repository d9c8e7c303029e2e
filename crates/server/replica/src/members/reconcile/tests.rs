//! The steps that a leader takes, and those that it waits with.

use super::*;
use quorate_proto::{
    cluster::v1::{RemoveMemberRequest, ReplaceMemberRequest},
    command::v1::{FoundCluster, RetireMembers, command::Op},
    raft::v1::JoinRequest,
};
use quorate_raft::{Membership, Payload};
use quorate_state_machine::testing::Harness;

const UUID: &str = "6f1d7b1e-0000-4000-8000-000000000001";

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId::new).collect()
}

fn change(voters: &[u64], learners: &[u64]) -> Option<MembershipStep> {
    Some(MembershipStep::Change { voters: nodes(voters), learners: nodes(learners) })
}

/// Node 1, which leads three voters.
struct Leader {
    state: Harness,
    reconciler: Reconciler,
    now: Instant,
}

impl Leader {
    fn after(ops: impl IntoIterator<Item = Op>) -> Self {
        let mut state = Harness::new();
        state.apply_payload(Payload::Membership(Membership::of(nodes(&[1, 2, 3]))));
        let state_format = quorate_state_machine::FEATURE_LEVEL;
        state.apply(Op::FoundCluster(FoundCluster {
            cluster_id: UUID.into(),
            state_format,
            ..Default::default()
        }));
        ops.into_iter().for_each(|op| drop(state.apply(op)));
        Self { state, reconciler: Reconciler::default(), now: Instant::ZERO }
    }

    /// Takes the next step, while all members answer and these have the log.
    fn step(&mut self, caught_up: &[u64]) -> Option<MembershipStep> {
        let roster = self.state.view().roster().unwrap();
        let peers = roster.membership().members().into_iter().skip(1).map(|id| {
            let matched = LogIndex::new(if caught_up.contains(&id.value()) { 9 } else { 8 });
            Peer {
                id,
                matched,
                next: matched.next(),
                state: "replicate",
                recent: true,
                intact: true,
            }
        });
        self.reconciler.observe(self.now, LogIndex::new(9), Duration::ZERO);
        let step =
            self.reconciler.step(self.now, NodeId::new(1), &roster, &peers.collect::<Vec<_>>())?;
        match &step {
            MembershipStep::Change { voters, learners } => {
                let next =
                    Membership { learners: learners.clone(), ..Membership::of(voters.clone()) };
                self.state.apply_payload(Payload::Membership(next));
            }
            MembershipStep::Retire(ids) => {
                self.state.apply(Op::RetireMembers(RetireMembers { node_ids: ids.clone() }));
            }
            MembershipStep::HandOver(_) => {}
        }
        Some(step)
    }
}

fn remove(node_id: u64) -> Op {
    Op::RemoveMember(RemoveMemberRequest { node_id, ..Default::default() })
}

#[test]
fn a_successor_takes_the_vote_only_once_it_has_caught_up() {
    let request =
        ReplaceMemberRequest { node_id: 3, peer_address: "new:1".into(), ..Default::default() };
    let mut leader = Leader::after([Op::ReplaceMember(request)]);
    assert_eq!(leader.step(&[2]), None, "no node has joined");
    leader.state.apply(Op::Join(JoinRequest {
        node_id: 4,
        incarnation: UUID.into(),
        peer_address: "new:1".into(),
        client_address: "new:2".into(),
        feature_level: u32::MAX,
    }));
    assert_eq!(leader.step(&[2]), change(&[1, 2, 3], &[4]));
    assert_eq!(leader.step(&[2]), None);
    assert_eq!(leader.step(&[2, 4]), change(&[1, 2, 4], &[3]));
    assert_eq!(leader.step(&[2, 4]), Some(MembershipStep::Retire(vec![3])));
    assert_eq!(leader.step(&[2, 4]), None, "node 3 finishes its calls");
    leader.now = leader.now.after(REMOVAL_GRACE_PERIOD);
    assert_eq!(leader.step(&[2, 4]), change(&[1, 2, 4], &[]));
}

#[test]
fn a_removal_waits_until_the_others_have_a_healthy_majority() {
    let mut leader = Leader::after([remove(2)]);
    assert_eq!(leader.step(&[2]), None);
    assert_eq!(leader.step(&[2, 3]), change(&[1, 3], &[2]));
}

#[test]
fn a_leader_that_is_removed_first_hands_over_to_a_voter_that_has_caught_up() {
    let mut leader = Leader::after([remove(1)]);
    assert_eq!(leader.step(&[]), None);
    assert_eq!(leader.step(&[2]), Some(MembershipStep::HandOver(NodeId::new(2))));
}
