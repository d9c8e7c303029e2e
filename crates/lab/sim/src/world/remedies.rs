//! What a member does that cannot start because of damage (decision 60): it copies the state of another
//! member, or becomes its own successor.

use std::{fmt::Display, sync::Arc};

use crate::{invariants::Broken, store::SimStore};
use quorate_proto::{
    command::v1::command::Op,
    raft::v1::{Identity, JoinRequest, ReplaceSelfRequest},
};
use quorate_replica::{start::Remedy, succession};
use quorate_state_machine::{SnapshotLoader, SnapshotWriter};
use quorate_storage::{LOST_MEMBER, Wal};
use quorate_store::Store as _;
use quorate_types::{Duration, LogIndex, NodeId};

use super::{
    World, WorldEvent,
    node::{place, uuid},
};

/// The longest pause between two requests for help.
const ASK_AGAIN: Duration = Duration::from_millis(500);

impl World {
    /// Handles a start that has failed because of damage.
    pub(super) fn take_remedy(
        &mut self,
        node: usize,
        remedy: Remedy,
        error: &dyn Display,
    ) -> Result<(), Broken> {
        let me = &mut self.nodes[node];
        if !(me.damaged || (remedy == Remedy::CopyState && me.store.was_damaged())) {
            let message = format!("node {} cannot start from an intact disk: {error}", node + 1);
            return Err(Broken::new("disk-opens", message));
        }
        if remedy == Remedy::CopyState {
            match Wal::open(me.files.clone(), me.wal_options(&self.plan.settings)) {
                Err(error) if error.is_damage() => {}
                opened => {
                    self.copy_state(node, opened.ok().map(|(_, log)| log.purged_index));
                    return Ok(());
                }
            }
        }
        if !error.to_string().contains(LOST_MEMBER) {
            let message = format!("node {} stops without a remedy: {error}", node + 1);
            return Err(Broken::new("damage-names-remedy", message));
        }
        me.durable.lost();
        if self.plan.settings.successors {
            me.successor_disk = Some(uuid(&mut me.repair_rng));
            self.after(Duration::ZERO, WorldEvent::SuccessorDue { node });
        }
        self.note(Some(node), "does not start: its disk is damaged");
        self.counts.count("damage found");
        self.lose(node);
        Ok(())
    }

    /// Replaces a state by one that reaches the start of the log, if that is known, and starts again.
    fn copy_state(&mut self, node: usize, log_start: Option<LogIndex>) {
        let copy = |(other, start): (usize, LogIndex)| {
            let process = self.nodes[other].process.as_deref()?;
            let answers = self.nodes[other].paused_until.is_none() && !self.net.is_cut(other, node);
            (answers && process.machine.head().index >= start).then_some(())?;
            let store = SimStore::default();
            let mut loader = SnapshotLoader::new(&store);
            for chunk in SnapshotWriter::new(process.store.snapshot()) {
                loader.feed(&chunk.ok()?).expect("the chunks are intact");
            }
            loader.finish().expect("the chunks are complete");
            Some(store)
        };
        let copied = log_start.and_then(|start| match start {
            LogIndex::ZERO => Some(SimStore::default()),
            _ => (0..self.nodes.len()).map(|other| (other, start)).find_map(copy),
        });
        if let Some(store) = copied {
            store.persist().expect("its disk is new");
            let me = &mut self.nodes[node];
            me.store = Arc::new(store);
            me.evicted = LogIndex::ZERO;
            self.counts.count("lost states replaced");
            self.note(Some(node), "replaces its lost state");
        }
        let pause = self.nodes[node].repair_rng.between(Duration::ZERO, ASK_AGAIN);
        self.after(pause, WorldEvent::Start { node });
    }

    /// A member with a damaged log asks the leader for a successor, until that has taken over.
    pub(super) fn successor_due(&mut self, node: usize) -> Result<(), Broken> {
        let pause = self.nodes[node].repair_rng.between(Duration::from_millis(1), ASK_AGAIN);
        let me = &self.nodes[node];
        let Some(disk) = me.successor_disk else { return Ok(()) };
        let old = node as u64 + 1;
        let cluster = me.cluster;
        let incarnation = me.incarnation.to_string();
        self.after(pause, WorldEvent::SuccessorDue { node });
        // It stands in for the read barrier.
        let committed = self.checks.last_committed().0;
        let Some(leader) = self.leader() else { return Ok(()) };
        let process = self.nodes[leader].process.as_deref().expect("it leads");
        if process.machine.head().index < committed || process.repairs.hold.is_on() {
            return Ok(());
        }
        let roster = process.directory.roster();
        let replaced = Vec::from_iter(roster.members().map(|member| member.replaces));
        if replaced.iter().filter(|id| **id != 0).count() > 1 {
            let message = format!("several members are being replaced: {replaced:?}");
            return Err(Broken::new("one-successor-at-a-time", message));
        }
        let joined = roster.members().find(|member| member.incarnation == disk.to_string());
        if let Some(id) = joined.map(|member| NodeId::new(member.node_id)) {
            if succession::has_taken_over(&roster, id) && roster.is_removed(NodeId::new(old)) {
                self.nodes[node].successor_disk = None;
                self.counts.count("successors");
            }
            let new = &mut self.nodes[place(id)];
            if new.cluster.is_none() {
                new.lost = false;
                new.cluster = cluster;
                new.incarnation = disk;
                self.note(Some(place(id)), &format!("succeeds n{old}"));
                self.start(place(id))?;
            }
            return Ok(());
        }
        let address = format!("n{old}:1");
        let request = ReplaceSelfRequest {
            identity: Some(Identity { from_node: old, incarnation, ..Identity::default() }),
            join: Some(JoinRequest {
                node_id: 0,
                incarnation: disk.to_string(),
                peer_address: address.clone(),
                client_address: address,
                feature_level: u32::MAX,
            }),
            only_if_reserved: false,
        };
        match succession::decide(&roster, &request) {
            // The join follows with the next request, as if the response had been lost.
            Ok(plan) => {
                _ = self
                    .propose(leader, plan.replace.map_or(Op::Join(plan.join), Op::ReplaceMember))
            }
            Err(succession::Objection::Busy(_)) => self.counts.count("successors that wait"),
            Err(objection) => self.trace_line(|| format!("n{old} gets no successor: {objection}")),
        }
        Ok(())
    }

    /// Whether the other voters have a quorum without a node's log, even after a power loss.
    pub(super) fn can_spare_log(&self, node: usize) -> bool {
        let (index, membership) = self.checks.newest_membership();
        let is_well = |id: &&NodeId| {
            let other = &self.nodes[place(**id)];
            let knows_voters = other.disks.accepted && other.durable.hard.commit >= index;
            place(**id) != node && !other.lost && !other.damaged && knows_voters
        };
        let is_registered = self.nodes[node]
            .process
            .as_ref()
            .is_some_and(|process| process.directory.is_registered());
        is_registered
            && !membership.is_joint()
            && membership.is_voter(NodeId::new(node as u64 + 1))
            && 2 * membership.voters.iter().filter(is_well).count() > membership.voters.len()
    }
}
