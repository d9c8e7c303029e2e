//! Mixed versions: nodes are upgraded, hold the feature level, and go back, sometimes too late.
//! Meanwhile they receive commands of the new level, and a broken peer forwards unknown ones.
//!
//! A new node is the shipped code with the level for tests. No handshake refuses an old one here, so
//! that it meets entries and snapshots that it does not know.

use prost::Message as _;

use super::{World, WorldEvent, node::place, state::Phase};
use crate::invariants::{Broken, recorded::command_of};
use quorate_proto::{
    command::v1::{Command, RaiseStateFormat, TestCommand, command::Op},
    raft::v1::{ForwardRequest, forward_request::Propose},
};
use quorate_raft::{Payload, RoleKind};
use quorate_replica::{
    Support,
    replica::{Event, Jobs, WalJob},
};
use quorate_state_machine::{FEATURE_LEVEL, FIRST_LEVEL, TEST_LEVEL, required_level};
use quorate_types::{Duration, NodeId, Rng};

const OLD: Support = Support { supported: FEATURE_LEVEL, allowed: FEATURE_LEVEL };
const HELD: Support = Support { supported: TEST_LEVEL, allowed: FEATURE_LEVEL };
const NEW: Support = Support { supported: TEST_LEVEL, allowed: TEST_LEVEL };

impl World {
    pub(super) fn begin_upgrades(&mut self, mut rng: Rng) {
        for node in &mut self.nodes {
            node.support = [OLD, OLD, HELD, NEW][rng.below(4) as usize];
        }
        self.after(Duration::from_secs(2), WorldEvent::UpgradeDue(rng));
    }

    pub(super) fn upgrade_due(&mut self, mut rng: Rng) {
        if self.phase != Phase::Faults {
            return;
        }
        let node = rng.below(self.nodes.len() as u64) as usize;
        let pause = rng.between(Duration::ZERO, Duration::from_secs(1));
        match (rng.below(16), self.nodes[node].support) {
            (0, _) => self.change_program(node, OLD, pause),
            (1 | 2, OLD) => self.change_program(node, HELD, pause),
            (1..8, _) => self.change_program(node, NEW, pause),
            (8 | 9, _) => self.forward_unknown(&mut rng),
            (_, OLD) => {}
            _ => drop(self.propose(node, Op::TestCommand(TestCommand {}))),
        }
        let pause = rng.between(Duration::ZERO, Duration::from_millis(800));
        self.after(pause, WorldEvent::UpgradeDue(rng));
    }

    pub(super) fn complete_upgrades(&mut self) {
        // In other plans, a restart of all nodes would hide a member that is stuck.
        if self.plan.settings.upgrades {
            (0..self.nodes.len()).for_each(|node| self.change_program(node, NEW, Duration::ZERO));
        }
    }

    fn change_program(&mut self, node: usize, support: Support, pause: Duration) {
        if self.nodes[node].support != support {
            self.die(node, &format!("stops for a program with {support:?}"));
            self.counts.count("programs changed");
            self.nodes[node].support = support;
            self.after(pause, WorldEvent::Start { node });
        }
    }

    fn forward_unknown(&mut self, rng: &mut Rng) {
        let Some(leader) = self.leader() else { return };
        if self.nodes.len() <= 1 {
            return;
        }
        let op = Some(Op::RaiseStateFormat(RaiseStateFormat { state_format: TEST_LEVEL + 1 }));
        let command = match rng.below(2) {
            0 => Command { version: 1, op, ..Default::default() }.encode_to_vec(),
            _ => b"\x08\x01\xfa\x7f\x00".to_vec(),
        };
        let process = self.nodes[leader].process.as_deref().expect("it leads");
        let expected_term = process.replica.status().term.value();
        let proposals = vec![Propose { sequence: 0, command: command.into(), expected_term }];
        let request = ForwardRequest { proposals, ..ForwardRequest::default() };
        let from = NodeId::new(((leader + 1) % self.nodes.len()) as u64 + 1);
        self.give(leader, Event::Forwarded { from, request });
    }

    /// The part of a handshake in which `from` announces its levels.
    pub(super) fn announce(&mut self, from: usize, to: usize) {
        let node = NodeId::new(from as u64 + 1);
        let support = self.nodes[from].support;
        self.nodes[from].has_allowed = self.nodes[from].has_allowed.max(support.allowed);
        let process = self.nodes[to].process.as_deref_mut().expect("it has connected");
        process.inbox.push_back(Event::Announced { node, support });
    }

    /// A node cannot follow the cluster, and stays down until it is upgraded.
    pub(super) fn too_old(&mut self, node: usize, why: &str) -> Result<(), Broken> {
        if self.nodes[node].support != OLD {
            return Err(Broken::new("only-old-nodes-stop", format!("n{}: {why}", node + 1)));
        }
        self.counts.count("too old for the level");
        self.die(node, why);
        Ok(())
    }

    /// Checks the commands that a leader has appended in a turn. In half of the plans, another node
    /// goes back at the moment of a raise.
    pub(super) fn check_levels(&mut self, node: usize, jobs: &Jobs) -> Result<(), Broken> {
        let process = self.nodes[node].process.as_deref().expect("it took a turn");
        let status = process.replica.status();
        if !self.plan.settings.upgrades || status.role != RoleKind::Leader {
            return Ok(());
        }
        let level = process.machine.feature_level().max(FEATURE_LEVEL);
        let mut raises = false;
        for job in &jobs.wal {
            let WalJob::Append(append) = job else { continue };
            for entry in append.entries.iter().filter(|entry| entry.term == status.term) {
                let Payload::Command(data) = &entry.payload else { continue };
                let Command { level: recorded, op, .. } = command_of(entry);
                let recorded = recorded.max(FIRST_LEVEL);
                let need = required_level(data);
                if !need.is_ok_and(|need| need.level <= level && need.level == recorded) {
                    let index = entry.index;
                    let message =
                        format!("{index:?} needs {need:?} at {level}, and records {recorded}");
                    return Err(Broken::new("command-within-level", message));
                }
                let Some(Op::RaiseStateFormat(RaiseStateFormat { state_format })) = op else {
                    continue;
                };
                raises = true;
                let allowed = |at: usize| match &self.nodes[at] {
                    leader if at == node => leader.support.allowed,
                    member => member.has_allowed,
                };
                let mut members = status.membership.members().into_iter();
                if let Some(member) = members.find(|id| allowed(place(*id)) < state_format) {
                    let message = format!("n{member} never allowed level {state_format}");
                    return Err(Broken::new("level-allowed-by-all", message));
                }
            }
        }
        let other = (node + 1) % self.nodes.len();
        if raises
            && other != node
            && self.phase == Phase::Faults
            && self.plan.settings.seed % 2 == 1
        {
            self.change_program(other, OLD, Duration::ZERO);
        }
        Ok(())
    }

    /// In the end all nodes are new, so only a lost member may hold the level back.
    pub(super) fn check_final_level(&self) -> Result<(), Broken> {
        let mut running = self.nodes.iter().filter_map(|node| node.process.as_deref());
        let is_raised = running.any(|process| process.machine.feature_level() == TEST_LEVEL);
        if is_raised || !self.plan.settings.upgrades || self.nodes.iter().any(|node| node.lost) {
            return Ok(());
        }
        Err(Broken::new("level-is-raised", "all members allow a higher level"))
    }
}
