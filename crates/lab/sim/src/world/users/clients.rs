//! Simulated clients: each executes its intents one after the other, retries at another node with
//! the same request id if a node refuses or does not respond, and records its observations.
//!
//! They use the client library's rule, so the checkers test it: after an attempt with an unknown
//! outcome, only a final refusal is recorded as one.

use crate::{
    answers, checker,
    history::{Answer, Call, Outcome},
    invariants::Broken,
    world::{
        World, WorldEvent,
        actors::clients::{Attempt, Due, Open},
        node::place,
        state::Phase,
    },
};
use quorate_proto::{
    command::v1::{Command, Origin, Outcome as Applied, Reason, Refusal, command, outcome},
    refusal,
    status::{Finality, finality, is_final, reason_name},
};
use quorate_raft::RoleKind;
use quorate_replica::{
    calls::{Call as NodeCall, CallKind, Reply, stamps::SlotId},
    replica::Event,
};
use quorate_state_machine::{View, cancellation};
use quorate_types::{Duration, LogIndex, SessionId, Term};

/// The time limit of a call, excluding the time in a lock's queue.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
/// The time limit of an attempt.
pub(in crate::world) const ATTEMPT: Duration = Duration::from_millis(2_500);
/// The maximum delay of a late retry, in milliseconds, if few requests are remembered.
const LATE_MS_MAX: u64 = 3_000;
/// After a call with an unknown outcome, a client continues with a number that is this much higher.
const NEW_NUMBER: u64 = 1_000;
/// The numbers of clients for events in a second stream begin here; each is used once.
const SECOND_NUMBER: u64 = 1 << 40;

impl World {
    pub(in crate::world) fn begin_clients(&mut self) {
        for client in 0..self.clients.clients.len() {
            self.think(client);
        }
    }

    /// Schedules the next intent of a client after its pause.
    pub(in crate::world) fn think(&mut self, client: usize) {
        if let Some(next) = self.clients.clients[client].intents.front() {
            let span = Duration::from_millis(next.think_ms);
            self.after(span, WorldEvent::Client { client, due: Due::Next });
        }
    }

    pub(in crate::world) fn client_due(&mut self, client: usize, due: Due) -> Result<(), Broken> {
        match due {
            Due::Next => self.next_intent(client),
            Due::Retry { call } => {
                if self.is_open(client, call) {
                    self.attempt(client);
                }
            }
            Due::Timeout { call, attempt } => self.attempt_timed_out(client, call, attempt),
            Due::Resource { call } => self.resource_reached(client, call),
        }
        Ok(())
    }

    fn is_open(&self, client: usize, call: u64) -> bool {
        self.clients.clients[client].open.as_ref().is_some_and(|open| open.id == call)
    }

    fn next_intent(&mut self, client: usize) {
        let actor = &mut self.clients.clients[client];
        if actor.open.is_some() {
            return;
        }
        let Some(planned) = actor.intents.pop_front() else { return };
        if self.plan.settings.near_leader
            && self.phase == Phase::Faults
            && let Some(process) = self.nodes[actor.node].process.as_deref()
            && let Some(leader) = process.replica.status().leader
        {
            actor.node = place(leader);
        }
        // A client with nothing to release reads instead, so that every intent leads to a call.
        let idle = || Call::Get { key: "k0".into(), stale: false };
        let call = actor.client.call(&planned.intent).unwrap_or_else(idle);
        let time = self.now.as_nanos();
        let node = Some(actor.node as u64 + 1);
        let place = Some((actor.node, self.nodes[actor.node].boots));
        if answers::is_stale(&call) && actor.answered_at != place {
            // The state of another node or process may be older than earlier reads.
            actor.number += NEW_NUMBER;
        }
        let id = self.recorder.call(time, actor.number, node, call.clone());
        // In the history, an append to two streams is two calls.
        let second = answers::second(&call)
            .map(|call| self.recorder.call(time, SECOND_NUMBER + id, node, call));
        let wait = match &call {
            Call::Acquire { wait_ms, .. } => Duration::from_millis(*wait_ms),
            _ => Duration::ZERO,
        };
        let request_id = self.draw_request_id(client);
        let until = self.now.after(CALL_TIMEOUT + wait);
        self.trace_line(|| {
            format!("c{}: call {id}: {}", client + 1, checker::describe_call(&call))
        });
        let guarded = matches!(call, Call::GuardedWrite { .. });
        self.clients.clients[client].open = Some(Open {
            id,
            second,
            call,
            request_id,
            until,
            asked: self.now,
            committed: (LogIndex::ZERO, Term::ZERO),
            attempt: 0,
            at: None,
            renewing: false,
            doubtful: false,
            confirming: None,
        });
        if guarded {
            // Sometimes this takes so long that the lock is lost in the meantime.
            let rng = &mut self.clients.clients[client].rng;
            let most = if rng.below(5) == 0 { 5_000 } else { 100 };
            let span = Duration::from_millis(rng.below(most));
            self.after(span, WorldEvent::Client { client, due: Due::Resource { call: id } });
        } else {
            self.attempt(client);
        }
    }

    /// Simulates the external resource, which rejects tokens below the largest one that it has
    /// seen.
    fn resource_reached(&mut self, client: usize, call: u64) {
        if !self.is_open(client, call) {
            return;
        }
        let open = self.clients.clients[client].open.as_ref().expect("it is open");
        let Call::GuardedWrite { lock, fencing_token, .. } = &open.call else { return };
        let largest = self.clients.resources.entry(lock.clone()).or_default();
        let accepted = *fencing_token >= *largest;
        *largest = (*largest).max(*fencing_token);
        if !accepted {
            self.counts.count("stale write fenced off");
        }
        self.finish(client, Outcome::Ok(Answer::Guarded { accepted }));
    }

    /// Sends the call of a client to its current node.
    fn attempt(&mut self, client: usize) {
        let actor = &mut self.clients.clients[client];
        let node = actor.node;
        let open = actor.open.as_mut().expect("a call is tried while it is open");
        if self.now >= open.until {
            let reason = "the call's deadline expired".to_owned();
            let outcome = if open.doubtful {
                Outcome::Unknown { reason }
            } else {
                Outcome::Refused { reason: "UNAVAILABLE".into(), actual: None }
            };
            return self.finish(client, outcome);
        }
        open.attempt += 1;
        let call = open.call.clone();
        let id = open.id;
        let attempt = open.attempt;
        let request_id = open.request_id.clone();
        let stands = self.nodes[node].process.is_none() || self.nodes[node].paused_until.is_some();
        if stands && answers::is_stale(&call) {
            let outcome = Outcome::Refused { reason: "UNAVAILABLE".into(), actual: None };
            self.clients.clients[client].node = (node + 1) % self.nodes.len();
            return self.finish(client, outcome);
        }
        if self.nodes[node].process.is_none() {
            return self.elsewhere(client);
        }
        let at = Attempt { client, call: id, attempt };
        if answers::is_stale(&call) {
            let process = self.nodes[node].process.as_deref().expect("as just seen");
            let view = View::new(process.store.served());
            let answer = answers::read(&view, &call);
            let open = self.clients.clients[client].open.as_mut().expect("as above");
            open.at = Some((node, self.nodes[node].boots, 0));
            return self.finish(client, Outcome::Ok(answer));
        }
        let op = answers::op(&call, &request_id);
        if let Some(progress) = &mut self.progress
            && matches!(op, Some(command::Op::Put(_)))
        {
            self.found = self.found.take().or(progress.put_sent(self.now).err());
        }
        let sequence = self.open_call(node, at, op.as_ref(), &call);
        let open = self.clients.clients[client].open.as_mut().expect("as above");
        let boot = self.nodes[node].boots;
        open.at = Some((node, boot, sequence));
        let timeout = match &call {
            Call::Acquire { wait_ms, .. } => ATTEMPT + Duration::from_millis(*wait_ms),
            _ => ATTEMPT,
        };
        self.after(timeout, WorldEvent::Client { client, due: Due::Timeout { call: id, attempt } });
    }

    /// Opens a call at a node, like its handle. Returns its number there.
    pub(in crate::world) fn open_call(
        &mut self,
        node: usize,
        at: Attempt,
        op: Option<&command::Op>,
        call: &Call,
    ) -> u64 {
        let open = self.clients.clients[at.client].open.as_mut().expect("a call is tried");
        open.asked = self.now;
        open.committed = self.checks.last_committed();
        let renewing = open.renewing;
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        process.sequence += 1;
        let sequence = process.sequence;
        process.pending.insert(sequence, at);
        let kind = match (op, call) {
            (Some(op), _) => {
                let origin = Origin { node_id: node as u64 + 1, boot: process.name, sequence };
                let command = Command {
                    version: 1,
                    origin: Some(origin),
                    op: Some(op.clone()),
                    ..Default::default()
                };
                let command = prost::Message::encode_to_vec(&command).into();
                let cancellation = cancellation(op, origin).map(Box::new);
                CallKind::Propose { command, cancellation }
            }
            (None, Call::RenewSession { session }) => {
                CallKind::Renew { session: SessionId::new(*session) }
            }
            (None, Call::RenewLock { session, .. }) if renewing => {
                CallKind::Renew { session: SessionId::new(*session) }
            }
            (None, _) => CallKind::Read,
        };
        let shown = self.nodes[node].clock.monotonic(self.now);
        let deadline = shown.after(ATTEMPT);
        let call = NodeCall { sequence, deadline, slot: SlotId::NONE, kind };
        self.give(node, Event::Call(call));
        sequence
    }

    /// Switches to another node for the next attempt: a call with a request id, or without an
    /// effect, can be retried even if the outcome of the previous attempt is unknown.
    pub(in crate::world) fn elsewhere(&mut self, client: usize) {
        self.leave_unconfirmed(client);
        let nodes = self.nodes.len();
        let actor = &mut self.clients.clients[client];
        // An auditor only uses its own node.
        if !self.phase.is_audit() {
            actor.node = (actor.node + 1) % nodes;
        }
        let open = actor.open.as_mut().expect("it is open");
        open.at = None;
        open.renewing = false;
        let call = open.id;
        let mut span = Duration::from_millis(20 + actor.rng.below(100));
        if self.plan.settings.remembered_requests > 0 && open.doubtful && actor.rng.below(2) == 0 {
            span += Duration::from_millis(actor.rng.below(LATE_MS_MAX));
            // Timeouts of the previous attempt no longer apply.
            open.attempt += 1;
        }
        self.after(span, WorldEvent::Client { client, due: Due::Retry { call } });
    }

    fn attempt_timed_out(&mut self, client: usize, call: u64, attempt: u64) {
        if !self.is_open(client, call) {
            return;
        }
        let open = self.clients.clients[client].open.as_mut().expect("it is open");
        if open.attempt != attempt {
            return;
        }
        let op = answers::op(&open.call, &open.request_id);
        open.doubtful = true;
        if let Some((node, boot, sequence)) = open.at
            && let Some(process) = self.nodes[node].running(boot)
        {
            process.pending.remove(&sequence);
            process.reads.retain(|(_, at)| (at.client, at.call) != (client, call));
            let origin = Origin { node_id: node as u64 + 1, boot: process.name, sequence };
            let cancellation = op.and_then(|op| cancellation(&op, origin)).map(Box::new);
            self.give(node, Event::Abandoned { sequence, cancellation });
        }
        self.elsewhere(client);
    }

    /// Handles the end of the process with an attempt.
    pub(in crate::world) fn connection_to_client_broke(&mut self, at: Attempt) {
        if let Some(open) = self.clients.current(at) {
            open.doubtful = true;
            self.elsewhere(at.client);
        }
    }

    /// Handles a node's response, except for proposals. Returns `false` if no client waits for it.
    pub(in crate::world) fn replied(&mut self, node: usize, sequence: u64, reply: Reply) -> bool {
        let Some(process) = self.nodes[node].process.as_deref_mut() else { return false };
        if let Some(reader) = process.asking.remove(&sequence) {
            let index = if let Reply::ReadIndex(index) = reply { Some(index) } else { None };
            self.live_end_found(reader, sequence, index);
            return true;
        }
        let Some(at) = process.pending.remove(&sequence) else {
            self.fleet_replied(node, sequence, &reply);
            self.application_replied(node, sequence, reply);
            return false;
        };
        match reply {
            Reply::Refused(refusal) => self.refused(at, &refusal),
            Reply::ReadIndex(index) => {
                process.reads.push((index, at));
                self.check_read_index(node, at, index);
                self.serve_reads(node);
            }
            Reply::Renewed(_) => {
                if process.replica.status().role == RoleKind::Leader {
                    let open = self.clients.clients[at.client].open.as_ref();
                    let since = open.map_or(Term::ZERO, |open| open.committed.1);
                    self.check_renewal(node, since);
                }
                if !self.grant_renewed(at) {
                    self.answered(at, Outcome::Ok(Answer::Renewed));
                }
            }
            Reply::Transferred(_) => self.answered(at, Outcome::Ok(Answer::Renewed)),
        }
        true
    }

    /// Checks that a read sees everything that was committed before it was requested (thesis 6.4).
    fn check_read_index(&mut self, node: usize, at: Attempt, index: LogIndex) {
        let open = self.clients.current(at);
        if let Some(open) = open.filter(|open| index < open.committed.0) {
            let message = format!(
                "n{} is to answer call {} as of {index:?}; {:?} was committed when it was asked",
                node + 1,
                open.id,
                open.committed.0
            );
            self.found =
                Some(Broken { op: Some(open.id), ..Broken::new("read-index-is-current", message) });
        }
    }

    /// Serves the reads for which the state is recent enough.
    pub(in crate::world) fn serve_reads(&mut self, node: usize) {
        let process = self.nodes[node].process.as_deref_mut().expect("it runs");
        let applied = process.feed.head().index;
        let ready: Vec<_> = process.reads.extract_if(.., |(index, _)| *index <= applied).collect();
        for (_, at) in ready {
            let Some(open) = self.clients.current(at) else { continue };
            let call = open.call.clone();
            let grant = open.confirming.as_ref().map(|held| held.grant.clone());
            let process = self.nodes[node].process.as_deref().expect("it runs");
            let view = View::new(process.store.served());
            if let Some(grant) = grant {
                self.look_for_grant(node, at, &grant, &view);
            } else if let Call::RenewLock { lock, fencing_token, .. } = &call {
                self.renew_lock(node, at, &view, lock, *fencing_token);
            } else {
                let answer = answers::read(&view, &call);
                self.answered(at, Outcome::Ok(answer));
            }
        }
    }

    /// Renews a lock like the service: it was held after the call began, and its session is
    /// renewed after that.
    fn renew_lock(&mut self, node: usize, at: Attempt, view: &View, lock: &str, token: u64) {
        let session = view.lock_session(lock, token).expect("memory is readable");
        if session.is_none() {
            return self.refused(at, &refusal(Reason::WrongFencingToken, "the lock is not held"));
        }
        let open = self.clients.clients[at.client].open.as_mut().expect("it is open");
        open.renewing = true;
        let call = open.call.clone();
        self.ask_for(node, at, &call);
    }

    /// Handles a proposal that was applied at the node that received it.
    pub(in crate::world) fn settled(&mut self, node: usize, sequence: u64, outcome: Applied) {
        let Some(process) = self.nodes[node].process.as_deref_mut() else { return };
        let Some(at) = process.pending.remove(&sequence) else {
            self.fleet_settled(node, sequence, &outcome);
            self.cast_settled(node, sequence, outcome.result.as_ref());
            return self.application_settled(node, sequence, outcome);
        };
        if self.confirms(node, at, &outcome) {
            return;
        }
        match outcome.result {
            Some(outcome::Result::Refusal(refusal)) => self.refused(at, &refusal),
            Some(_) if self.loses_answer(at) => {}
            Some(result) => {
                let Some(open) = self.clients.clients[at.client].open.as_ref() else { return };
                let answer = answers::answer(&open.call, &result);
                self.answered(at, Outcome::Ok(answer));
            }
            None => {}
        }
    }

    pub(in crate::world) fn refused(&mut self, at: Attempt, refusal: &Refusal) {
        let Some(open) = self.clients.current(at) else { return };
        if let Some(late) = &open.confirming
            && refusal.reason() == Reason::SessionNotFound
        {
            // As on a real node, the failed renewal of a late grant shows that it has ended.
            let ended = late.grant.ended();
            return self.refused(at, &ended);
        }
        let reason = reason_name(refusal.reason()).to_owned();
        match (refusal.reason(), finality(refusal.reason())) {
            (Reason::NoSpace, _) | (_, Finality::Transient) => self.elsewhere(at.client),
            (_, Finality::InDoubt) => {
                open.doubtful = true;
                self.elsewhere(at.client);
            }
            (Reason::RequestForgotten, _) if !open.doubtful => self.draw_again(at.client),
            _ if open.doubtful && !is_final(refusal.reason(), &refusal.metadata) => {
                self.finish(at.client, Outcome::Unknown { reason });
            }
            _ => {
                let actual = refusal.metadata.get("actual_version");
                let actual = actual.and_then(|actual| actual.parse().ok());
                self.finish(at.client, Outcome::Refused { reason, actual });
            }
        }
    }

    pub(in crate::world) fn answered(&mut self, at: Attempt, outcome: Outcome) {
        if self.clients.current(at).is_some() {
            self.finish(at.client, outcome);
        }
    }

    fn finish(&mut self, client: usize, outcome: Outcome) {
        let time = self.now.as_nanos();
        let actor = &mut self.clients.clients[client];
        let Some(open) = actor.open.take() else { return };
        actor.client.learn(&open.call, &outcome);
        if let (Outcome::Ok(_), Some((node, boot, _))) = (&outcome, open.at) {
            actor.answered_at = Some((node, boot));
        }
        if let Outcome::Ok(answer) = &outcome {
            let current = self.promises.reported(self.now, &open.call, answer);
            let broken = current.and(self.promises.answered(open.asked, &open.call, answer)).err();
            self.found = broken.or(self.found.take());
        }
        if self.phase.is_audit() && !matches!(outcome, Outcome::Ok(_)) {
            let message = format!("{:?} was answered {outcome:?} after all faults", open.call);
            self.unserved.get_or_insert(message);
        }
        match &outcome {
            Outcome::Ok(_) => self.counts.operation("answered"),
            Outcome::Refused { .. } => self.counts.operation("refused"),
            Outcome::Unknown { .. } => {
                actor.number += NEW_NUMBER;
                self.counts.operation("unknown");
            }
        }
        self.trace_line(|| format!("c{}: call {}: {}", client + 1, open.id, summary(&outcome)));
        if let Some(second) = open.second {
            let outcome = match &outcome {
                Outcome::Refused { .. } => outcome.clone(),
                _ => Outcome::Unknown { reason: "the version is not in the response".into() },
            };
            self.recorder.returned(time, second, outcome);
        }
        self.recorder.returned(time, open.id, outcome);
        self.think(client);
    }
}

fn summary(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Ok(answer) => checker::describe_answer(answer),
        Outcome::Refused { reason, .. } => format!("refused: {reason}"),
        Outcome::Unknown { reason } => format!("unknown: {reason}"),
    }
}
