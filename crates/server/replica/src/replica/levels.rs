//! Raises the feature level, and keeps commands above it out of the log (decision 26).
//!
//! The leader checks every command, also those that peers forward: an unknown one would stop all
//! nodes. A follower's own level may lag, so it refuses only for a leader that is too old to check.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    calls::{CallKind, Reply, is_internal},
    replica::{Jobs, Replica},
};
use quorate_proto::{
    cluster::v1::MemberState,
    command::v1::{RaiseStateFormat, Reason, Refusal, command::Op},
    refusal,
};
use quorate_state_machine::{FIRST_LEVEL, required_level};
use quorate_types::{Duration, Instant, LogTime, NodeId, plant};

/// A raise is proposed again after this time, in case it was lost.
const RAISE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a command may be proposed or forwarded.
pub(super) enum Admission {
    /// The command needs this feature level.
    Now {
        level: u32,
    },
    /// The level is not known yet or is being raised, earlier proposals must be sent first, or this
    /// node cannot apply entries.
    Later,
    Refused(Refusal),
}

impl Replica {
    /// The nodes that must be able to follow a level: also those that have only just joined.
    fn level_participants(&self) -> BTreeSet<NodeId> {
        let roster = self.members.roster.members();
        let joined = roster.filter(|member| member.state() != MemberState::Reserved);
        joined
            .map(|member| NodeId::new(member.node_id))
            .chain(self.status.membership.members())
            .collect()
    }

    /// Proposes the highest level that all members allow, as the leader.
    pub(super) fn raise_level(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        let is_newest = self.levels.applied >= self.config.support.supported;
        if is_newest || !self.founded || now < self.raise_at {
            return;
        }
        let state_format = self.levels.allowed_by(&self.level_participants());
        // A member that cannot apply entries may need the previous program.
        let has_stopped =
            |peer: &quorate_raft::Peer| !peer.intact && self.levels.of(peer.id).is_some();
        if state_format > self.levels.applied && !self.raft.peers().iter().any(has_stopped) {
            self.raise_at = now.after(RAISE_RETRY_INTERVAL);
            let op = Op::RaiseStateFormat(RaiseStateFormat { state_format });
            self.propose_own(now, time, op, jobs);
        }
    }

    /// The queued calls that may be sent to `leader` now, each with the feature level that it needs.
    /// Refused calls are completed.
    pub(super) fn admitted(&mut self, leader: NodeId, jobs: &mut Jobs) -> Vec<(u64, u32)> {
        let queued = self.calls.queued();
        let mut admitted = Vec::with_capacity(queued.len());
        // Until an entry of this term is applied, a new proposal would overtake those that the
        // previous leader has lost.
        let would_overtake = self.calls.has_older(self.status.term);
        for sequence in queued {
            let kind = self.calls.call(sequence).map(|call| &call.kind);
            let Some(CallKind::Propose { command, .. }) = kind else {
                admitted.push((sequence, FIRST_LEVEL));
                continue;
            };
            let admission = if self.is_far_behind && !is_internal(sequence) {
                let message = "this node is far behind and is catching up; use another node";
                Admission::Refused(match self.service.outage {
                    Some(outage) => self.outage_refusal(outage),
                    None => refusal(Reason::NotLeader, message).with("leader_id", leader),
                })
            } else if would_overtake && !is_internal(sequence) {
                Admission::Later
            } else {
                self.admit(&command.clone(), leader)
            };
            match admission {
                Admission::Now { level } => admitted.push((sequence, level)),
                Admission::Later => {}
                Admission::Refused(refusal) => self.reply(sequence, Reply::Refused(refusal), jobs),
            }
        }
        admitted
    }

    /// Decides on a command for `leader`, which may be this node.
    pub(super) fn admit(&mut self, command: &Bytes, leader: NodeId) -> Admission {
        if self.has_failed() {
            return Admission::Later;
        }
        let invalid = |message| Admission::Refused(refusal(Reason::InvalidArgument, message));
        let own_id = self.config.raft.id;
        let need = match required_level(command) {
            Ok(need) if need.sets_level => {
                return invalid("only the leader sets the feature level".to_owned());
            }
            Ok(need) => need,
            Err(part) => {
                return invalid(format!("the request has {part}, unknown to node {own_id}"));
            }
        };
        let admitted = Admission::Now { level: need.level };
        let is_usable = need.level <= self.levels.current();
        plant!(CommandAboveLevelProposed => let is_usable = true);
        let knows_level = if leader == own_id {
            if is_usable {
                return self.refuse_growth(command).map_or(admitted, Admission::Refused);
            }
            self.founded && self.lessor.leading()
        } else {
            let leader = self.levels.of(leader);
            if is_usable || leader.is_some_and(|leader| leader.supported >= need.level) {
                return admitted;
            }
            leader.is_some()
        };
        if !knows_level {
            return Admission::Later;
        }
        let refusal = self.levels.refuse(need, &self.level_participants());
        refusal.map_or(Admission::Later, Admission::Refused)
    }
}
