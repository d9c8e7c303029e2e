//! An operator who changes the members during the faults, through any node and without waiting for
//! earlier changes, and the nodes that join and leave as a result.

use std::{collections::BTreeSet, sync::Arc};

use crate::invariants::Broken;
use crate::world::{
    World, WorldEvent,
    node::{place, uuid},
    state::{Operator, Phase},
};
use quorate_proto::{
    cluster::v1::{
        AddMemberRequest, MemberState, PromoteMemberRequest, RemoveMemberRequest,
        ReplaceMemberRequest, SetPriorityRequest,
    },
    command::v1::command::Op,
    raft::v1::JoinRequest,
};
use quorate_state_machine::Roster;
use quorate_types::{Duration, NodeId, Rng};

/// With slower syncs, leadership cannot be handed over in time, so priorities are not set.
const FAST_SYNC_US: u64 = 100_000;

impl World {
    pub(in crate::world) fn begin_operator(&mut self, rng: Rng) {
        if self.plan.settings.founders > 0 {
            let (invited, dismissed) = Default::default();
            let operator = Operator { rng, invited, dismissed, broken: None };
            self.after(Duration::ZERO, WorldEvent::OperatorDue(Box::new(operator)));
        }
    }

    pub(in crate::world) fn operator_due(
        &mut self,
        mut operator: Box<Operator>,
    ) -> Result<(), Broken> {
        let roster = self.newest_roster();
        self.start_and_stop(&roster, &mut operator)?;
        let running = (0..self.nodes.len()).filter(|&node| self.nodes[node].process.is_some());
        if let Some(node) = pick(running, &mut operator.rng)
            && self.phase == Phase::Faults
            && let Some(op) = self.draw_change(&roster, &mut operator)
        {
            self.trace_line(|| format!("the operator asks n{} for {op:?}", node + 1));
            self.propose(node, op);
        }
        let longest = Duration::from_millis(if operator.rng.below(2) == 0 { 30 } else { 1_000 });
        let pause = operator.rng.between(Duration::from_millis(1), longest);
        self.after(pause, WorldEvent::OperatorDue(operator));
        Ok(())
    }

    pub(in crate::world) fn newest_roster(&self) -> Arc<Roster> {
        let running = self.nodes.iter().filter_map(|node| node.process.as_deref());
        let newest = running.max_by_key(|process| process.machine.head().index);
        newest.map(|process| process.directory.roster()).unwrap_or_default()
    }

    /// Starts the nodes that were admitted, and stops removed ones as soon as any node knows of it,
    /// or much later.
    fn start_and_stop(&mut self, roster: &Roster, operator: &mut Operator) -> Result<(), Broken> {
        let cluster = self.nodes.iter().find_map(|node| node.cluster);
        operator.broken.take_if(|node| roster.is_removed(*node));
        for id in (1..=self.plan.settings.nodes).map(NodeId::new) {
            let node = place(id);
            let me = &mut self.nodes[node];
            let admitted = roster.get(id).is_some_and(|member| !member.incarnation.is_empty());
            let lingers = self.phase == Phase::Faults && node.is_multiple_of(3);
            if admitted && me.lost && me.cluster.is_none() {
                me.lost = false;
                me.cluster = cluster;
                self.counts.count("members joined");
                self.start(node)?;
            } else if roster.is_removed(id) && !me.lost && !lingers {
                me.lost = true;
                self.counts.count("members removed");
                self.die(node, "stops: it was removed");
            }
        }
        Ok(())
    }

    fn draw_change(&mut self, roster: &Roster, operator: &mut Operator) -> Option<Op> {
        let Operator { rng, invited, dismissed, broken } = operator;
        let node_id = pick(roster.members(), rng)?.node_id;
        let member = NodeId::new(node_id);
        let settings = &self.plan.settings;
        let mut spares = (settings.founding_nodes() + 1..=settings.nodes).map(NodeId::new);
        let spare = spares.find(|&spare| roster.get(spare).is_none() && !roster.is_removed(spare));
        // With two of these, every membership has a majority without the destroyed disk.
        let mut others = &roster.membership().voters - &*dismissed;
        others.retain(|&voter| voter != member && Some(voter) != *broken);
        let request_id = String::new();
        match (rng.below(24), *broken) {
            (0, _) => {
                let node_id = spare?.value();
                let learner = rng.below(2) == 0;
                invited.extend(spare);
                let peer_address = address(node_id);
                Some(Op::AddMember(AddMemberRequest {
                    node_id,
                    peer_address,
                    learner,
                    priority: 0,
                    request_id,
                }))
            }
            (1, _) => {
                invited.extend(spare);
                None
            }
            (2, _) if broken.is_none() || others.len() >= 2 => {
                dismissed.insert(member);
                Some(Op::RemoveMember(RemoveMemberRequest { node_id, request_id }))
            }
            (3, None) | (3..=6, Some(_)) => {
                let old = broken.unwrap_or(member);
                let new_node_id = spare?.value();
                dismissed.insert(old);
                if roster.successor(old).is_none() {
                    invited.extend(spare);
                }
                let node_id = old.value();
                let peer_address = address(new_node_id);
                Some(Op::ReplaceMember(ReplaceMemberRequest {
                    node_id,
                    peer_address,
                    new_node_id,
                    request_id,
                }))
            }
            (4..=6, None) if self.can_spare(member, &others, roster) => {
                *broken = Some(member);
                self.die(place(member), "loses its disk");
                self.lose(place(member));
                None
            }
            (7, Some(old)) => Some(join(old, &uuid(rng))),
            (8, _) => Some(Op::PromoteMember(PromoteMemberRequest { node_id, request_id })),
            (9, _) if settings.sync_us.1 < FAST_SYNC_US => {
                let priority = rng.below(3) as u32;
                Some(Op::SetPriority(SetPriorityRequest { node_id, priority, request_id }))
            }
            _ => {
                let waits = |id: &&NodeId| {
                    self.nodes[place(**id)].cluster.is_none() && !roster.is_removed(**id)
                };
                let id = *pick(invited.iter().filter(waits), rng)?;
                Some(join(id, &self.nodes[place(id)].incarnation))
            }
        }
    }

    /// Whether the `others` can continue without a member's disk, even after a power loss.
    fn can_spare(&self, member: NodeId, others: &BTreeSet<NodeId>, roster: &Roster) -> bool {
        let (index, membership) = self.checks.newest_membership();
        let knows = |&id: &NodeId| {
            let node = &self.nodes[place(id)];
            let votes = node.process.as_ref().is_some_and(|process| process.directory.may_vote());
            votes && node.durable.hard.commit >= index
        };
        let is_current = membership == roster.membership() && !membership.is_joint();
        is_current
            && membership.is_voter(member)
            && others.len() >= 2
            && membership.voters.iter().all(knows)
    }

    /// Whether every requested change is complete, and no intact voter is preferred to the leader.
    pub(in crate::world) fn members_are_settled(&self) -> bool {
        if self.plan.settings.founders == 0 {
            return true;
        }
        let roster = self.newest_roster();
        let leader = self.leader().and_then(|node| roster.get(NodeId::new(node as u64 + 1)));
        let Some(leader) = leader else { return false };
        self.nodes.iter().zip((1..).map(NodeId::new)).all(|(node, id)| match roster.get(id) {
            None => node.lost && !roster.membership().contains(id),
            Some(member) => match member.state() {
                MemberState::Reserved => true,
                MemberState::Learner => {
                    node.process.as_ref().is_some_and(|process| process.directory.is_registered())
                }
                MemberState::Voter => node.lost || member.priority <= leader.priority,
                // Its disk is destroyed, and its successor was removed while it took over the vote.
                MemberState::CatchingUp => node.lost && node.cluster.is_some(),
                _ => false,
            },
        })
    }
}

fn address(node_id: u64) -> String {
    format!("n{node_id}:1")
}

fn join(node: NodeId, disk: &uuid::Uuid) -> Op {
    Op::Join(JoinRequest {
        node_id: node.value(),
        incarnation: disk.to_string(),
        peer_address: address(node.value()),
        client_address: address(node.value()),
        feature_level: u32::MAX,
    })
}

fn pick<T>(items: impl Iterator<Item = T>, rng: &mut Rng) -> Option<T> {
    let items: Vec<T> = items.collect();
    let at = rng.below(items.len().max(1) as u64) as usize;
    items.into_iter().nth(at)
}
