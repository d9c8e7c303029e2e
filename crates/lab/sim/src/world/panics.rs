//! Plants a panic in an entry, and checks the members that have stopped at it (decision 49).
//!
//! Any other panic of the state machine is a violation.

use std::{panic::resume_unwind, sync::Arc};

use crate::{invariants::Broken, plan::Fault};
use quorate_raft::{Entry, Payload, RoleKind};
use quorate_replica::{
    calls::Reply,
    replica::{Event, Jobs, WalJob},
};
use quorate_state_machine::{ApplyFailure, Machine, PlantedPanic};
use quorate_types::Duration;

use super::{World, node::Node};

/// Without other faults, a leader that has stopped hands over within this time.
const HAND_OVER_MAX: Duration = Duration::from_secs(8);

impl World {
    /// Gives a node the bug that others have, or one in an entry that is not committed yet.
    pub(super) fn plant_panic(&mut self, node: usize) -> bool {
        if self.nodes[node].panics_at.is_some() {
            return false;
        }
        // Not the next entry, so that it is often in the middle of a run.
        let soon = self.checks.last_committed().0.forward(3);
        let index = self.nodes.iter().find_map(|other| other.panics_at).unwrap_or(soon);
        self.nodes[node].panics_at = Some(index);
        let config = self.nodes[node].machine(&self.plan.settings);
        if let Some(process) = self.nodes[node].process.as_deref_mut() {
            let store = Arc::clone(process.machine.store());
            let Ok(machine) = Machine::open(store, config) else {
                // The row of its head is damaged.
                self.nodes[node].panics_at = None;
                return false;
            };
            process.machine = machine;
        }
        self.note(Some(node), &format!("will panic in {index:?}"));
        true
    }

    /// Restarts a node that has the bug with a program that does not.
    pub(super) fn correct_program(&mut self, node: usize) {
        if self.nodes[node].panics_at.take().is_some() {
            let ran = self.kill(node);
            self.start_again(node, 0, ran, "stops for a corrected program");
        }
    }

    /// The entries of a run before the one in which the node panics, and the rest.
    pub(super) fn split_at_panic<'e>(
        &self,
        node: usize,
        run: &'e [Entry],
    ) -> (&'e [Entry], &'e [Entry]) {
        let me = &self.nodes[node];
        let head = me.process.as_ref().expect("it runs").machine.head().index;
        let fatal = me.panics_at.filter(|index| *index > head);
        run.split_at(run.partition_point(|entry| fatal.is_none_or(|index| entry.index < index)))
    }

    /// Handles a failure like the applier's thread. `rest` begins with the entry that has the bug.
    pub(super) fn stop_applying(&mut self, node: usize, failure: ApplyFailure, rest: &[Entry]) {
        let is_expected = rest.first().is_some_and(|entry| entry.index == failure.index);
        if !is_expected || !failure.panic_message.starts_with(PlantedPanic::MESSAGE) {
            resume_unwind(Box::new(failure.panic_message));
        }
        self.nodes[node].process.as_deref_mut().expect("it runs").held = rest.to_vec();
        self.counts.count("stopped at an entry");
        self.note(Some(node), &format!("cannot apply {:?}", failure.index));
        self.give(node, Event::ApplyFailed(failure.index));
    }

    /// After a turn: checks that a member that has stopped acknowledges and proposes nothing, keeps
    /// no call open, and does not stay the leader.
    pub(super) fn check_stopped(&mut self, node: usize, jobs: &Jobs) -> Result<(), Broken> {
        let process = self.nodes[node].process.as_deref_mut().expect("it took a turn");
        if process.held.is_empty() || !process.inbox.is_empty() {
            return Ok(());
        }
        let Some(since) = process.stopped_since else {
            process.stopped_since = Some(self.now);
            return Ok(());
        };
        let broken = |rule, what: &str| {
            Err(Broken::new(rule, format!("n{} has stopped, and {what}", node + 1)))
        };
        let status = process.replica.status();
        let leads = status.role == RoleKind::Leader;
        let is_own = |entry: &Entry| {
            entry.term == status.term && matches!(entry.payload, Payload::Command(_))
        };
        let appends = |job: &WalJob| matches!(job, WalJob::Append(append) if append.entries.iter().any(is_own));
        if (leads && jobs.wal.iter().any(appends))
            || jobs.forwards.iter().any(|(_, request)| !request.proposals.is_empty())
        {
            return broken("stopped-member-refuses", "proposes a command");
        }
        if jobs
            .replies
            .iter()
            .any(|(_, reply)| matches!(reply, Reply::ReadIndex(_) | Reply::Renewed(_)))
        {
            return broken("stopped-member-refuses", "acknowledges a call");
        }
        let is_answered = |call: &u64| jobs.replies.iter().any(|(answered, _)| answered == call);
        if !process.pending.keys().all(is_answered) {
            return broken("stopped-member-refuses", "keeps a call open");
        }
        let voters = status.membership.voters.clone();
        let can_lead = |other: &Node| {
            let Some(process) = &other.process else { return false };
            other.panics_at.is_none() && voters.contains(&process.directory.node_id)
        };
        let is_only_fault =
            matches!(&self.plan.faults[..], [only] if matches!(only.fault, Fault::Panic { .. }));
        if leads
            && self.now.since(since) > HAND_OVER_MAX
            && is_only_fault
            && self.nodes.iter().any(can_lead)
        {
            return broken("stopped-leader-hands-over", "keeps leading");
        }
        Ok(())
    }
}
