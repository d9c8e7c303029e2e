//! Detects that this node cannot serve, and ends the calls that would wait for it.
//!
//! Such a node still answers pings, so its clients cannot notice the problem themselves. Calls that
//! were never proposed are refused; those that may be in the log get an unknown outcome. The driver
//! publishes the outage, which ends the streams (`outages.rs`).

use core::fmt;

use crate::{
    calls::{CallKind, CallStage, Reply, is_internal},
    replica::{Jobs, Replica, routing::no_quorum, state::Outage},
};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_raft::{Membership, RoleKind};
use quorate_state_machine::ApplyFailure;
use quorate_types::{Duration, Instant, plant};

/// A node waits for a leader for this many of the longest election timeouts, and at least as long
/// as a call does.
const ELECTION_TIMEOUTS: u32 = 3;

/// A follower that lacks committed entries must apply one within this time.
const APPLY_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A leader with uncommitted entries must commit one within this time.
const COMMIT_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Describes the outage; the text follows the node's name.
impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader => f.write_str("has known no leader for several election timeouts"),
            Self::Stalled => f.write_str("lacks committed entries and does not catch up"),
            Self::FarBehind => f.write_str("is far behind the leader"),
            Self::Unheard => f.write_str("hears its leader, and cannot reach it"),
            Self::CannotCommit => f.write_str(
                "leads, and cannot commit: too few members are up to date and store entries",
            ),
            Self::Repairing => f.write_str("applies no entries until its state is repaired"),
            Self::ApplyFailed(index) => write!(f, "{}{}", ApplyFailure::PREFIX, index.value()),
        }
    }
}

impl Replica {
    /// Why this node cannot serve; `None` if it can.
    pub fn outage(&self) -> Option<Outage> {
        plant!(StreamsOutliveLeader => return None);
        self.service.outage
    }

    /// The refusal of a stream, or of a call that was not proposed, during an outage.
    pub(crate) fn outage_refusal(&self, outage: Outage) -> Refusal {
        let own_id = self.config.raft.id;
        let lost = &self.repair.status().lost;
        let refused = match self.status.leader {
            _ if outage == Outage::Repairing && !lost.is_empty() => {
                let message = format!(
                    "node {own_id} cannot apply entries, because no member has an intact copy of {}: \
                     see `quorate status`",
                    quorate_state_machine::describe_without_names(&lost[0])
                );
                refusal(Reason::NoQuorum, message).with("outage", "data_lost")
            }
            // The leader may have stopped too, so it is not recommended.
            _ if matches!(
                outage,
                Outage::ApplyFailed(_) | Outage::Repairing | Outage::CannotCommit
            ) =>
            {
                let message =
                    format!("node {own_id} {outage}: use another node, and see `quorate status`");
                let refused = refusal(Reason::NoQuorum, message);
                match outage {
                    Outage::ApplyFailed(_) => refused.with("outage", "apply_failed"),
                    _ => refused,
                }
            }
            Some(leader) => {
                let message = format!("node {own_id} {outage}: use another node");
                refusal(Reason::NotLeader, message).with("leader_id", leader)
            }
            None => no_quorum(),
        };
        refused.with("node_id", own_id).with("term", self.status.term)
    }

    /// Decides whether this node can serve, and ends its open calls when an outage begins.
    pub(super) fn update_outage(&mut self, now: Instant, jobs: &mut Jobs) {
        let limit = self.config.raft.election_timeout_max.saturating_mul(ELECTION_TIMEOUTS);
        let limit = limit.max(self.config.leader_timeout);
        let cannot_commit = self.check_commits(now, limit, jobs);
        let outage = self.detect_outage(now, limit, cannot_commit);
        if core::mem::replace(&mut self.service.outage, outage) != outage
            // The entries of a leader may still commit, and no other node would be faster.
            && let Some(outage) = outage.filter(|outage| *outage != Outage::CannotCommit)
        {
            plant!(WaitersOutliveLeader => return);
            self.end_calls(now, outage, jobs);
        }
    }

    /// Tracks since when each symptom has lasted, and returns the first that has lasted too long.
    fn detect_outage(
        &mut self,
        now: Instant,
        limit: Duration,
        cannot_commit: bool,
    ) -> Option<Outage> {
        let waits_for_space = self.waits_for_space();
        let raft = &self.config.raft;
        let service = &mut self.service;
        service.leaderless_since =
            self.status.leader.is_none().then(|| service.leaderless_since.unwrap_or(now));
        let is_unheard = self.raft.is_unheard() || self.raft.is_leader_unreachable();
        service.unheard_since = is_unheard.then(|| service.unheard_since.unwrap_or(now));
        let lacks = self.applied < self.raft.known_commit();
        let unmoved = service.behind.filter(|&(_, applied)| applied == self.applied);
        service.behind = lacks.then(|| unmoved.unwrap_or((now, self.applied)));
        let is_lasting = |since| now.since(since) >= limit.max(APPLY_STALL_TIMEOUT);
        // A leader whose state machine has stalled hands over instead (`periodic.rs`).
        let is_stalled = self.status.leader != Some(raft.id)
            && service.behind.is_some_and(|(since, _)| is_lasting(since));
        // A member that waits for space knows at once that it will not catch up.
        let is_left_behind = waits_for_space && self.raft.last_index() < self.raft.known_commit();
        let outage = if service.leaderless_since.is_some_and(|since| now.since(since) >= limit) {
            Some(Outage::NoLeader)
        } else if service.unheard_since.is_some_and(is_lasting) {
            Some(Outage::Unheard)
        } else if cannot_commit {
            Some(Outage::CannotCommit)
        } else if is_stalled || is_left_behind {
            Some(Outage::Stalled)
        } else if service.far_behind_since.is_some_and(is_lasting) {
            Some(Outage::FarBehind)
        } else {
            None
        };
        service.failure().or(outage)
    }

    /// Reports the snapshots that the quorum waits for. Returns whether this node leads and has been
    /// unable to commit for too long; an idle leader has nothing to commit.
    fn check_commits(&mut self, now: Instant, limit: Duration, jobs: &mut Jobs) -> bool {
        let raft = &self.raft;
        let service = &mut self.service;
        let commit = raft.hard_state().commit;
        let waits = self.status.role == RoleKind::Leader && commit < raft.last_index();
        let unmoved = service.uncommitted.filter(|&(_, before)| before == commit);
        service.uncommitted = waits.then(|| unmoved.unwrap_or((now, commit)));
        let stalled = service.uncommitted.map_or(Duration::ZERO, |(since, _)| now.since(since));
        let mut awaited = raft.voters_needing_snapshots();
        let needs_one = !awaited.is_empty() && !raft.has_quorum_without_snapshots();
        service.needs_snapshot_since =
            needs_one.then(|| service.needs_snapshot_since.unwrap_or(now));
        if stalled >= limit {
            // A member that responds may still store nothing, as when it waits for a repair's snapshot.
            let Membership { voters, outgoing, .. } = &self.status.membership;
            awaited.extend(voters.union(outgoing));
        } else if !needs_one {
            awaited.clear();
        }
        if awaited != service.awaited {
            service.awaited.clone_from(&awaited);
            jobs.awaited_snapshots = Some(awaited);
        }
        stalled >= limit.max(COMMIT_STALL_TIMEOUT)
            || service.needs_snapshot_since.is_some_and(|since| now.since(since) >= limit)
    }

    /// Ends the open calls at the start of an outage.
    ///
    /// Later calls need no such step: they wait for a leader only briefly, and a node that has stalled
    /// or failed refuses commands.
    fn end_calls(&mut self, now: Instant, outage: Outage, jobs: &mut Jobs) {
        let ended = self.calls.take(|call, _| {
            let needs_state = matches!(call.kind, CallKind::Propose { .. });
            !is_internal(call.sequence) && (needs_state || !outage.is_of_state())
        });
        let mut unknown = Vec::new();
        for (call, stage) in ended {
            let changes = matches!(call.kind, CallKind::Propose { .. } | CallKind::Transfer { .. });
            if changes && stage != CallStage::Queued {
                unknown.push(call);
            } else {
                jobs.replies.push((call.sequence, Reply::Refused(self.outage_refusal(outage))));
            }
        }
        let message = format!(
            "node {} {outage}, so the outcome is unknown: retry at another node with the same request id",
            self.config.raft.id
        );
        self.end_as_unknown(now, unknown, &message, jobs);
    }
}
