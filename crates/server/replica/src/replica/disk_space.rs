//! What a replica does about disks that are nearly full (decision 7).
//!
//! A follower reports such a disk to its leader every second. The leader proposes a command while a
//! quorum has space for it, so no minority stops the cluster. Rejected commands were not proposed.
//! The same holds for the earlier limits on events (`limits/event_space.rs`) and on deletions of keys.
//!
//! A short member protects its own disk: once its allowance is used up, it stores no entry that
//! needs space, and sends its clients away.

use bytes::Bytes;
use prost::Message as _;

use crate::{
    limits::{
        disk_space::{Shortage, SpaceReport, adds_data},
        event_space::EventLimit,
    },
    replica::{Jobs, Replica},
};
use quorate_proto::{
    command::v1::{Command, Reason, Refusal},
    raft::v1::{ForwardRequest, forward_request::Space},
    refusal,
};
use quorate_raft::{LogMark, Message, RoleKind};
use quorate_state_machine::policy;
use quorate_types::{Instant, NodeId};

impl Replica {
    fn votes(&self) -> bool {
        self.status.membership.is_voter(self.config.raft.id)
    }

    /// Whether this follower stores no more data until it has disk space. No quorum needs a learner,
    /// so that one keeps its whole reserve.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.shortages.own.shortage.is_some()
            && self.status.role != RoleKind::Leader
            && (self.shortages.allowance.is_used_up() || !self.votes())
    }

    /// Whether a message is passed to the core. Entries for which there is no space are removed.
    pub(super) fn has_space_for(&mut self, message: &mut Message) -> bool {
        let Message::AppendRequest(append) = message else { return true };
        if self.shortages.own.shortage.is_none() || append.term < self.status.term {
            return true;
        }
        let last = self.raft.last_index();
        let position = LogMark { leader_term: append.term, index: last };
        if append.prev_index > last {
            // A rejection would make the leader send the entry again at once. Without one, its
            // window for this node stays full.
            return !self.waits_for_space() || self.shortages.stopped_at != Some(position);
        }
        let votes = self.votes();
        for (count, entry) in append.entries.iter().enumerate() {
            let needs_space = entry.index > last && adds_data(entry);
            if needs_space && !(votes && self.shortages.allowance.take(entry)) {
                let index = entry.index.previous();
                self.shortages.stopped_at = Some(LogMark { index, ..position });
                append.entries.truncate(count);
                break;
            }
        }
        true
    }

    /// The refusal for a command that needs space while no quorum has any, or this leader's
    /// state machine is too far behind. The command is not proposed.
    pub(super) fn refuse_growth(&mut self, command: &Bytes) -> Option<Refusal> {
        if let Some(refusal) = self.shortages.refuse(command, &self.raft) {
            return Some(refusal);
        }
        let behind = self.raft.is_behind()
            && Command::decode(command.clone())
                .ok()?
                .op
                .is_some_and(|op| policy(&op).needs_space());
        behind.then(|| {
            let message = "the leader's state machine is too far behind: try again later";
            refusal(Reason::Overloaded, message).with("node_id", self.config.raft.id)
        })
    }

    /// The disk guard has checked this node's disk.
    pub(super) fn on_disk_space(&mut self, own: Option<Shortage>, jobs: &mut Jobs) {
        self.shortages.own.shortage = own;
        self.shortages.allowance.renew(own);
        if let Some(shortage) = own
            && self.holds_up_commit()
        {
            self.shortages.allowance.release_reserve(shortage);
        }
        self.report_space(jobs);
    }

    /// Whether this member has refused the leader's next entry, and the others have not committed it.
    fn holds_up_commit(&self) -> bool {
        let last = self.raft.last_index();
        let position = LogMark { leader_term: self.status.term, index: last };
        self.shortages.stopped_at == Some(position) && self.raft.known_commit() <= last
    }

    /// The disk guard has checked what events may take of this node's disk.
    pub(super) fn on_event_limit(&mut self, now: Instant, limit: Option<EventLimit>) {
        let last = self.raft.last_index();
        self.shortages.events.report(self.config.raft.id, now, limit, self.applied, last);
    }

    /// Removes the reports that were not repeated in time.
    pub(super) fn expire_space_reports(&mut self, now: Instant) {
        self.shortages.expire_reports(now);
        if !self.shortages.events.is_empty() {
            let peers = self.raft.peers();
            let responds = |node| peers.iter().any(|peer| peer.id == node && peer.recent);
            self.shortages.events.expire(now, self.config.raft.id, responds);
        }
    }

    /// Reports the last check of this node's disk to the leader.
    pub(super) fn report_space(&self, jobs: &mut Jobs) {
        let Some(leader) = self.status.leader else { return };
        if self.status.role == RoleKind::Leader {
            return;
        }
        let own = self.shortages.own;
        let mut space =
            Space { deletion_bytes_max: own.deletion_limit.unwrap_or(0), ..Space::default() };
        if let Some(shortage) = own.shortage {
            space.free_bytes = shortage.free;
            space.reusable_bytes = shortage.reusable;
            space.needed_bytes = shortage.needed;
        }
        if let Some(limit) = self.shortages.events.of(self.config.raft.id) {
            space.event_needed_bytes = limit.needed;
            space.event_spare_bytes = limit.spare;
        }
        let request = ForwardRequest { space: Some(space), ..ForwardRequest::default() };
        jobs.forwards.push((leader, request));
    }

    /// A follower reports its free disk space.
    pub(super) fn on_space_report(&mut self, now: Instant, node: NodeId, space: &Space) {
        let limit = EventLimit { needed: space.event_needed_bytes, spare: space.event_spare_bytes };
        let limit = (limit.needed > 0).then_some(limit);
        let last = self.raft.last_index();
        let peer = self.raft.peers().into_iter().find(|peer| peer.id == node);
        let stored = peer.map_or(last, |peer| peer.matched);
        self.shortages.events.report(node, now, limit, stored, last);

        let free = space.free_bytes;
        let needed = space.needed_bytes;
        let shortage = Shortage { node, free, reusable: space.reusable_bytes, needed };
        let report = SpaceReport {
            shortage: (needed > 0).then_some(shortage),
            deletion_limit: (space.deletion_bytes_max > 0).then_some(space.deletion_bytes_max),
        };
        let peer = node.value();
        match (self.shortages.of(node).shortage, report.shortage) {
            (None, Some(_)) => tracing::warn!(peer, free, needed, "node has too little disk space"),
            (Some(_), None) => tracing::info!(peer, "node has enough disk space again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        self.shortages.report(node, now, report);
    }
}
