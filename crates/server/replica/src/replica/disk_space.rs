//! The nodes whose disk is nearly full, as far as this replica knows, and the commands that are
//! rejected because of it.
//!
//! A follower with too little disk space reports it to its leader every second. While any node has
//! too little, the leader proposes no command that needs space. The report of a node that stops
//! responding expires: such a node stores nothing either, and reports again when it returns. Rejected
//! commands were not proposed. Well before that, nodes report in the same way how much space
//! deletions of keys may take, and the leader adds the lowest limit to each of them. Events
//! are limited too, also by a voter that lags (`limits/event_space.rs`).
//!
//! A learner, or a member that is catching up, does not stop the cluster. It protects its disk by
//! accepting no entries until it has space. A voter first uses three quarters of its reserve, because
//! a quorum may need it, and the entries may free space (decision 25).

use bytes::Bytes;
use prost::Message as _;

use crate::{
    limits::{
        disk_space::Shortage,
        event_space::{EventLimit, SPACE_FACTOR},
    },
    replica::{Jobs, Replica},
};
use quorate_proto::{
    command::v1::{Command, Reason, Refusal},
    raft::v1::{ForwardRequest, forward_request::Space},
    refusal,
};
use quorate_raft::{Message, RoleKind};
use quorate_state_machine::policy;
use quorate_types::{Instant, NodeId};

/// How many bytes of entries a voter accepts while it lacks disk space and lags, so that it rejoins
/// after a restart in a cluster whose disks are all nearly full.
const SHORT_CATCH_UP_BYTES: usize = 1 << 20;

impl Replica {
    fn votes(&self) -> bool {
        self.status.membership.is_voter(self.config.raft.id)
    }

    /// Whether this node lacks committed entries, has no vote, or still lacks disk space after
    /// catching up.
    pub(crate) fn is_catching_up(&self) -> bool {
        let is_caught_up = self.shortages.is_caught_up && !self.shortages.uses_reserve;
        self.status.role != RoleKind::Leader && !(is_caught_up && self.votes())
    }

    /// Whether a message is passed to the core. Entries for which there is no space are removed.
    pub(super) fn has_space_for(&mut self, message: &mut Message) -> bool {
        let Message::AppendRequest(append) = message else { return true };
        if append.term < self.status.term {
            return true;
        }
        let last = self.raft.last_index();
        let follows = append.prev_index <= last;
        let reaches = match append.entries.last() {
            Some(entry) if follows => entry.index,
            _ => last,
        };
        self.shortages.is_caught_up = reaches.max(last) >= append.commit;
        if self.shortages.own.is_none() || !self.is_catching_up() {
            self.shortages.caught_up_bytes = 0;
            return true;
        }
        let new = append.entries.iter().filter(|entry| follows && entry.index > last);
        let bytes: usize = new.map(|entry| entry.payload.len()).sum();
        if self.votes() && self.shortages.caught_up_bytes < SHORT_CATCH_UP_BYTES {
            self.shortages.caught_up_bytes += bytes;
            return true;
        }
        let left = self.shortages.reserve_bytes.checked_sub(bytes as u64 * SPACE_FACTOR);
        if let Some(left) = left.filter(|left| *left > 0 && self.votes()) {
            self.shortages.reserve_bytes = left;
            self.shortages.uses_reserve = true;
            return true;
        }
        // A rejection would make the leader send the entries again at once. Without one, its window
        // for this node stays full.
        append.entries.clear();
        follows
    }

    /// The refusal for a command that needs space while a disk is nearly full or this leader's
    /// state machine is too far behind. The command is not proposed.
    pub(super) fn refuse_growth(&mut self, command: &Bytes) -> Option<Refusal> {
        if let Some(refusal) = self.shortages.refuse(command) {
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
        self.shortages.own = own;
        self.shortages.uses_reserve &= own.is_some();
        self.shortages.reserve_bytes = own.map_or(0, |own| own.free.saturating_sub(own.needed / 4));
        self.report_space(jobs);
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
        let own = self.shortages.own;
        let Some(leader) = self.status.leader else { return };
        if self.status.role == RoleKind::Leader {
            return;
        }
        let mut space = Space::default();
        if !self.is_catching_up() {
            space.deletion_bytes_max = self.shortages.own_deletion_limit.unwrap_or(0);
            if let Some(own) = own {
                space.free_bytes = own.free;
                space.reusable_bytes = own.reusable;
                space.needed_bytes = own.needed;
            }
        }
        // A member that waits for space must not stop the cluster.
        if let Some(limit) = self.shortages.events.of(self.config.raft.id)
            && (own.is_none() || !self.is_catching_up())
        {
            space.event_needed_bytes = limit.needed;
            space.event_spare_bytes = limit.spare;
        }
        let request = ForwardRequest { space: Some(space), ..ForwardRequest::default() };
        jobs.forwards.push((leader, request));
    }

    /// A follower reports its free disk space.
    pub(super) fn on_space_report(&mut self, now: Instant, node: NodeId, space: &Space) {
        // A member does not know that it needs a snapshot, because it receives no appends.
        let counts = self.status.membership.is_voter(node) && !self.raft.needs_snapshot(node);
        let limit = EventLimit { needed: space.event_needed_bytes, spare: space.event_spare_bytes };
        let limit = (counts && limit.needed > 0).then_some(limit);
        let last = self.raft.last_index();
        let peer = self.raft.peers().into_iter().find(|peer| peer.id == node);
        let stored = peer.map_or(last, |peer| peer.matched);
        self.shortages.events.report(node, now, limit, stored, last);
        if counts && space.deletion_bytes_max > 0 {
            self.shortages.deletion_limits.insert(node, (space.deletion_bytes_max, now));
        } else {
            self.shortages.deletion_limits.remove(&node);
        }
        if space.needed_bytes == 0 {
            if self.shortages.reports.remove(&node).is_some() {
                tracing::info!(peer = node.value(), "node has enough disk space again");
            }
            return;
        }
        if !counts {
            self.shortages.reports.remove(&node);
            return;
        }
        let shortage = Shortage {
            node,
            free: space.free_bytes,
            reusable: space.reusable_bytes,
            needed: space.needed_bytes,
        };
        if self.shortages.reports.insert(node, (shortage, now)).is_none() {
            let free = shortage.free;
            let needed = shortage.needed;
            tracing::warn!(peer = node.value(), free, needed, "node has too little disk space");
        }
    }
}
