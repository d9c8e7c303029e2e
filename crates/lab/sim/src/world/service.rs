//! Simulates and checks what a node does if it cannot serve, or applies a grant late.
//!
//! Like the handle, it confirms a late grant before the client gets it. The checks measure the time
//! without a leader and the age of an ended grant themselves, and do not ask the replica.

use crate::{
    answers,
    history::{Call, Outcome},
    invariants::Broken,
};
use quorate_proto::command::v1::{Origin, Outcome as Applied};
use quorate_replica::{calls::grant::Grant, replica::Event};
use quorate_state_machine::View;
use quorate_types::{Duration, Instant};

use super::{
    World,
    actors::clients::{Attempt, Confirming},
};

/// A node may be without a leader for this many of the longest election timeouts.
const TIMEOUTS_MAX: u32 = 3;
/// A node may always be without a leader for as long as a call waits for one.
const LEADERLESS_MIN: Duration = Duration::from_secs(2);
/// The time until the next turn of the replica, and more.
const SLACK: Duration = Duration::from_millis(100);

impl World {
    /// After a turn: checks that a node that has long had no leader keeps no call from before.
    pub(super) fn check_leaderless(&mut self, node: usize, shown: Instant) -> Result<(), Broken> {
        let timeouts = Duration::from_millis(self.plan.settings.election_ms.1) * TIMEOUTS_MAX;
        let Some(process) = self.nodes[node].process.as_deref_mut() else { return Ok(()) };
        let since = process.leaderless_since.unwrap_or((self.now, shown));
        process.leaderless_since = process.replica.status().leader.is_none().then_some(since);
        // The limit runs on the node's own clock, but calls carry the simulation's time.
        let (since_real, since_shown) = since;
        process.must_refuse = process.leaderless_since.is_some()
            && shown.since(since_shown) > timeouts.max(LEADERLESS_MIN) + SLACK;
        // A call in the inbox has not reached the replica.
        if !process.must_refuse || !process.inbox.is_empty() {
            return Ok(());
        }
        for at in process.pending.values() {
            if let Some(open) = self.clients.current(*at)
                && open.asked < since_real
            {
                let message = format!(
                    "n{} has had no leader since {:?}, and keeps call {} open",
                    node + 1,
                    since_real,
                    open.id
                );
                return Err(Broken {
                    op: Some(open.id),
                    ..Broken::new("outage-ends-calls", message)
                });
            }
        }
        Ok(())
    }

    /// Ends or refuses the stream of a reader if its node cannot serve. Returns whether it did.
    pub(super) fn refuses_reader(&mut self, at: usize) -> Result<bool, Broken> {
        let reader = &mut self.readers.readers[at];
        let Some(process) = self.nodes[reader.node].process.as_deref() else { return Ok(true) };
        if process.replica.outage().is_some() {
            if reader.what.is_open() {
                self.counts.count("streams ended by an outage");
            }
            reader.what.hang_up();
            reader.stays = 0;
            return Ok(true);
        }
        if process.must_refuse {
            let message = format!(
                "n{} has long had no leader, and serves reader {}",
                reader.node + 1,
                at + 1
            );
            return Err(Broken::new("outage-ends-streams", message));
        }
        Ok(false)
    }

    /// Begins to confirm the grant in an outcome if it needs that. Returns whether it did.
    pub(super) fn confirms(&mut self, node: usize, at: Attempt, outcome: &Applied) -> bool {
        let Some(open) = self.clients.clients[at.client].open.as_mut() else { return false };
        let (Some((_, _, sequence)), Some(result)) = (open.at, &outcome.result) else {
            return false;
        };
        let service = if let Call::Register { service, .. } = &open.call { service } else { "" };
        let grant = Grant::to_confirm(outcome, service, self.now.since(open.asked));
        let Some(grant) = grant else { return false };
        if open.id != at.call || open.attempt != at.attempt {
            return false;
        }
        let answer = answers::answer(&open.call, result);
        open.confirming = Some(Confirming { grant, answer, sequence, since: self.now });
        // Whatever follows, the request has taken effect.
        open.doubtful = true;
        self.counts.count("late grants");
        // This read only obtains a current state for `look_for_grant`, so it names no lock.
        self.ask_for(node, at, &Call::Describe { lock: String::new() });
        true
    }

    /// Continues a confirmation with a current state.
    pub(super) fn look_for_grant(&mut self, node: usize, at: Attempt, grant: &Grant, view: &View) {
        if grant.is_in(view).expect("memory is readable") {
            self.ask_for(node, at, &Call::RenewSession { session: grant.session().value() });
        } else {
            self.counts.count("late grants that had ended");
            self.refused(at, &grant.ended());
        }
    }

    /// Completes a confirmation with the renewal. Returns whether the attempt has one.
    pub(super) fn grant_renewed(&mut self, at: Attempt) -> bool {
        let open = self.clients.current(at);
        let Some(confirming) = open.and_then(|open| open.confirming.as_ref()) else { return false };
        if confirming.grant.is_confirmed_in(self.now.since(confirming.since)) {
            let answer = confirming.answer.clone();
            self.answered(at, Outcome::Ok(answer));
        } else {
            self.elsewhere(at.client);
        }
        true
    }

    /// Leaves the grant of a client's attempt to its retry, if it was being confirmed.
    pub(super) fn leave_unconfirmed(&mut self, client: usize) {
        let open = self.clients.clients[client].open.as_mut().expect("it is open");
        if let (Some(Confirming { sequence, .. }), Some((node, boot, _))) =
            (open.confirming.take(), open.at)
            && let Some(process) = self.nodes[node].running(boot)
        {
            let origin = Origin { node_id: node as u64 + 1, boot: process.name, sequence };
            let op = answers::op(&open.call, &open.request_id);
            let cancellation = op.and_then(|op| quorate_state_machine::cancellation(&op, origin));
            self.give(
                node,
                Event::Unconfirmed { sequence, cancellation: cancellation.map(Box::new) },
            );
        }
    }

    /// Continues an attempt with a read or a renewal at the same node.
    pub(super) fn ask_for(&mut self, node: usize, at: Attempt, call: &Call) {
        let sequence = self.open_call(node, at, None, call);
        let boot = self.nodes[node].boots;
        let open = self.clients.clients[at.client].open.as_mut().expect("it is open");
        open.at = Some((node, boot, sequence));
    }
}
