//! Routes calls to the leader: proposes them here, or forwards them once.

use prost::Message as _;

use crate::{
    calls::{
        Call, CallKind, Reply, is_internal,
        stamps::{Sent, SlotId},
    },
    replica::{
        Jobs, Replica,
        levels::Admission,
        state::{Outage, Route, RoutedCommand},
    },
};
use quorate_proto::{
    command::v1::{Command, Origin, Reason, Refusal, command},
    raft::v1::{
        ForwardRequest, ForwardResponse,
        forward_request::{Propose, ReadIndex, Renew},
        forward_response::{Accepted, Answer, answer},
    },
    refusal,
};
use quorate_raft::{Input, ProposeOutcome, ReadOutcome, RoleKind, Ticket, TransferOutcome};
use quorate_state_machine::session_not_found;
use quorate_types::{
    Duration, Instant, LogIndex, LogTime, NodeId, SessionId, Term, plant, planted_helper,
};

/// Calls that could not be forwarded are tried again after this time.
const FORWARD_RETRY_DELAY: Duration = Duration::from_millis(20);
/// The most bytes of calls in one message to the leader; a larger call is sent alone. Well below
/// the largest message that a node accepts.
const FORWARD_BYTES_MAX: usize = 1 << 20;

/// The most renewals that may wait for the state. More are rejected, although their sessions stay
/// alive.
const CONFIRMED_RENEWALS_MAX: usize = 65_536;

impl Replica {
    /// A ticket that refers to `route` until the core answers it.
    pub(super) fn ticket(&mut self, route: Route) -> Ticket {
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        self.routes.insert(ticket, route);
        ticket
    }

    /// Sends every queued call to the leader, if there is one.
    pub(super) fn route_calls(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        if self.retry_at <= now {
            self.retry_at = Instant::FAR;
        }
        if !self.calls.any_queued() || self.retry_at != Instant::FAR {
            return;
        }
        match self.status.leader {
            Some(_) if self.status.role == RoleKind::Leader => {
                self.handle_as_leader(now, time, jobs)
            }
            // The calls would be lost and wait until their deadlines. In the queue they end soon.
            Some(_) if self.service.outage == Some(Outage::Unheard) => {}
            Some(leader) if leader != self.config.raft.id => self.forward_to_leader(leader, jobs),
            _ => {}
        }
    }

    fn handle_as_leader(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        let own_id = self.config.raft.id;
        let term = self.status.term;
        let mut inputs = Vec::new();
        let mut renewals = Vec::new();
        for (sequence, level) in self.admitted(own_id, jobs) {
            let Some(call) = self.calls.call(sequence) else { continue };
            let kind = call.kind.clone();
            let sent = Sent { slot: call.slot, leader: own_id, kind: kind.sent() };
            jobs.sent.push(sent);
            self.calls.sent(sequence, own_id, term);
            let route = Route::Local { sequence };
            match kind {
                CallKind::Propose { command, .. } => {
                    self.collect(now, time, RoutedCommand { route, term, command, level }, jobs)
                }
                CallKind::Read => inputs.push(Input::Read { ticket: self.ticket(route) }),
                CallKind::Renew { session } => renewals.push((session, route)),
                CallKind::TimeLeft { session } => {
                    let ticket =
                        self.ticket(Route::TimeLeft { session, origin_route: Box::new(route) });
                    inputs.push(Input::Read { ticket });
                }
                CallKind::Transfer { target } => {
                    inputs.push(Input::Transfer { ticket: self.ticket(route), target });
                }
            }
        }
        for input in inputs {
            self.step(now, input, jobs);
        }
        for (session, origin_route) in renewals {
            self.renew_as_leader(now, session, origin_route, jobs);
        }
    }

    /// Handles a renewal on this node. A read confirms that the node still leads (rule 29).
    fn renew_as_leader(
        &mut self,
        now: Instant,
        session: SessionId,
        origin_route: Route,
        jobs: &mut Jobs,
    ) {
        self.lessor.renewal_arrived(session);
        plant!(RenewalWithoutQuorum if self.lessor.leading() => return self.renew_alone(now, session, origin_route, jobs));
        let ticket = self.ticket(Route::Renewal { session, origin_route: Box::new(origin_route) });
        self.step(now, Input::Read { ticket }, jobs);
    }

    planted_helper! {
        fn renew_alone(&mut self, now: Instant, session: SessionId, origin_route: Route, jobs: &mut Jobs) {
            self.confirmed_renewals.push_front((self.applied, origin_route, session));
            self.renew_confirmed(now, jobs);
        }
    }

    fn forward_to_leader(&mut self, leader: NodeId, jobs: &mut Jobs) {
        let term = self.status.term;
        let mut batch = ForwardRequest::default();
        let mut bytes = 0;
        for (sequence, _) in self.admitted(leader, jobs) {
            let Some(call) = self.calls.call(sequence) else { continue };
            bytes += call.bytes();
            if bytes > FORWARD_BYTES_MAX {
                jobs.forwards.push((leader, core::mem::take(&mut batch)));
                bytes = call.bytes();
            }
            jobs.sent.push(Sent { slot: call.slot, leader, kind: call.kind.sent() });
            match &call.kind {
                CallKind::Propose { command, .. } => batch.proposals.push(Propose {
                    sequence,
                    command: command.clone(),
                    expected_term: term.value(),
                }),
                CallKind::Read => batch.reads.push(ReadIndex { sequence, term: term.value() }),
                CallKind::Renew { session } | CallKind::TimeLeft { session } => {
                    let only_asks = matches!(call.kind, CallKind::TimeLeft { .. });
                    batch.renewals.push(Renew { sequence, session_id: session.value(), only_asks });
                }
                CallKind::Transfer { target } => {
                    if batch.transfer_sequence != 0 {
                        continue; // A message holds one transfer, so this one stays queued.
                    }
                    batch.transfer_sequence = sequence;
                    batch.transfer_target = target.map_or(0, NodeId::value);
                }
            }
            self.calls.sent(sequence, leader, term);
        }
        if batch != ForwardRequest::default() {
            jobs.forwards.push((leader, batch));
        }
    }

    /// Handles requests that a follower forwarded.
    pub(super) fn on_forwarded(
        &mut self,
        now: Instant,
        time: LogTime,
        from: NodeId,
        request: ForwardRequest,
        jobs: &mut Jobs,
    ) {
        if request.accepts_clock_jump && self.status.role == RoleKind::Leader {
            self.accept_clock_jump(now, jobs);
        }
        if let Some(space) = &request.space {
            self.on_space_report(now, from, space);
        }
        for Propose { sequence, command, expected_term } in request.proposals {
            let term = Term::new(expected_term);
            let route = Route::Remote { from, sequence, term };
            // If this node does not lead in this term, the core rejects the request below.
            let leads = self.status.role == RoleKind::Leader && self.status.term == term;
            let level = match leads.then(|| self.admit(&command, self.config.raft.id)) {
                None => 0,
                Some(Admission::Now { level }) => level,
                Some(Admission::Later) => {
                    self.reroute_after_leader_loss(now, route, jobs);
                    continue;
                }
                Some(Admission::Refused(refusal)) => {
                    self.refuse(route, refusal, jobs);
                    continue;
                }
            };
            self.collect(now, time, RoutedCommand { route, term, command, level }, jobs);
        }
        let term = Term::ZERO;
        for ReadIndex { sequence, term: theirs } in request.reads {
            let ticket = self.ticket(Route::Remote { from, sequence, term });
            self.step(now, Input::ForwardedRead { ticket, from, term: Term::new(theirs) }, jobs);
        }
        for Renew { sequence, session_id, only_asks } in request.renewals {
            let session = SessionId::new(session_id);
            let origin_route = Route::Remote { from, sequence, term };
            if only_asks {
                let ticket =
                    self.ticket(Route::TimeLeft { session, origin_route: Box::new(origin_route) });
                self.step(now, Input::Read { ticket }, jobs);
            } else {
                self.renew_as_leader(now, session, origin_route, jobs);
            }
        }
        if request.transfer_sequence != 0 {
            let sequence = request.transfer_sequence;
            let ticket = self.ticket(Route::Remote { from, sequence, term });
            let target = Some(NodeId::new(request.transfer_target)).filter(|node| !node.is_zero());
            self.step(now, Input::Transfer { ticket, target }, jobs);
        }
    }

    /// Handles the leader's responses to forwarded requests.
    pub(super) fn on_forward_response(
        &mut self,
        now: Instant,
        from: NodeId,
        response: ForwardResponse,
        jobs: &mut Jobs,
    ) {
        for Answer { sequence, result, expected_term, .. } in response.answers {
            if !self.calls.awaits(sequence, from, Term::new(expected_term)) {
                continue; // The response belongs to an abandoned attempt.
            }
            let reply = match result {
                Some(answer::Result::Accepted(_)) => {
                    self.calls.accepted(sequence);
                    continue;
                }
                None => continue,
                Some(answer::Result::ReadIndex(index)) => Reply::ReadIndex(LogIndex::new(index)),
                Some(answer::Result::RenewedTtlMs(ttl)) => {
                    Reply::Renewed(Duration::from_millis(ttl))
                }
                Some(answer::Result::TransferredTo(leader)) => {
                    Reply::Transferred(NodeId::new(leader))
                }
                Some(answer::Result::Refusal(bytes)) => match Refusal::decode(bytes) {
                    Ok(refusal) if refusal.reason() == Reason::NotLeader => {
                        self.calls.requeue(now, sequence);
                        self.retry_at = self.retry_at.min(now.after(FORWARD_RETRY_DELAY));
                        continue;
                    }
                    Ok(refusal) => Reply::Refused(refusal),
                    Err(_) => continue,
                },
            };
            self.reply(sequence, reply, jobs);
        }
    }

    /// Forwarded requests did not leave this node.
    pub(super) fn on_not_forwarded(&mut self, now: Instant, request: &ForwardRequest) {
        let proposals = request.proposals.iter().map(|propose| propose.sequence);
        let reads = request.reads.iter().map(|read| read.sequence);
        let renewals = request.renewals.iter().map(|renew| renew.sequence);
        for sequence in proposals.chain(reads).chain(renewals).chain([request.transfer_sequence]) {
            self.calls.queue_again(sequence);
        }
        self.retry_at = now.after(FORWARD_RETRY_DELAY);
    }

    pub(super) fn on_proposed(
        &mut self,
        now: Instant,
        ticket: Ticket,
        outcome: ProposeOutcome,
        jobs: &mut Jobs,
    ) {
        let Some(route) = self.routes.remove(&ticket) else { return };
        match outcome {
            ProposeOutcome::Accepted { index, term } => {
                if let Route::Remote { term: expected, .. } = route {
                    assert_eq!(term, expected, "a proposal is accepted only in its expected term");
                    let accepted = Accepted { index: index.value(), term: term.value() };
                    respond_to(jobs, &route, answer::Result::Accepted(accepted));
                }
            }
            ProposeOutcome::NotLeader { .. } | ProposeOutcome::Transferring { .. } => {
                self.reroute_after_leader_loss(now, route, jobs);
            }
            ProposeOutcome::Overloaded => {
                let message = "too much data is waiting to be replicated: try again later";
                self.refuse(route, refusal(Reason::Overloaded, message), jobs);
            }
        }
    }

    pub(super) fn on_read(
        &mut self,
        now: Instant,
        ticket: Ticket,
        outcome: ReadOutcome,
        jobs: &mut Jobs,
    ) {
        let Some(route) = self.routes.remove(&ticket) else { return };
        match (outcome, route) {
            (ReadOutcome::NotLeader { .. }, route) => {
                self.reroute_after_leader_loss(now, route, jobs)
            }
            (ReadOutcome::Ready { index }, Route::Local { sequence }) => {
                self.reply(sequence, Reply::ReadIndex(index), jobs);
            }
            (ReadOutcome::Ready { index }, route @ Route::Remote { .. }) => {
                respond_to(jobs, &route, answer::Result::ReadIndex(index.value()));
            }
            (ReadOutcome::Ready { index }, Route::Renewal { session, origin_route }) => {
                self.lessor.confirmed(now, session);
                if self.confirmed_renewals.len() >= CONFIRMED_RENEWALS_MAX {
                    self.lessor.renewal_completed(session);
                    let message = "the leader's state is too far behind to answer: the session stays \
                                 open, renew it again";
                    return self.refuse(*origin_route, refusal(Reason::Overloaded, message), jobs);
                }
                self.confirmed_renewals.push_back((index, *origin_route, session));
                self.renew_confirmed(now, jobs);
            }
            (ReadOutcome::Ready { index }, route @ Route::TimeLeft { session, .. }) => {
                if self.confirmed_renewals.len() >= CONFIRMED_RENEWALS_MAX {
                    let message = "the leader's state is too far behind to answer: try again";
                    return self.refuse(route, refusal(Reason::Overloaded, message), jobs);
                }
                self.confirmed_renewals.push_back((index, route, session));
                self.renew_confirmed(now, jobs);
            }
            (ReadOutcome::Ready { .. }, Route::Own) => {}
        }
    }

    /// Completes the renewals that a quorum has confirmed once the state is recent enough to show
    /// whether their sessions exist. Their indexes only grow, so the ones that are ready come
    /// first.
    pub(super) fn renew_confirmed(&mut self, now: Instant, jobs: &mut Jobs) {
        if self.has_failed() {
            // The next leader handles these renewals.
            for (_, route, _) in core::mem::take(&mut self.confirmed_renewals) {
                self.reroute_after_leader_loss(now, route, jobs);
            }
        }
        let applied = self.applied;
        let ready = |(index, ..): &(LogIndex, Route, SessionId)| *index <= applied;
        while self.lessor.leading()
            && self.confirmed_renewals.front().is_some_and(ready)
            && let Some((_, origin_route, session)) = self.confirmed_renewals.pop_front()
        {
            let response = match origin_route {
                Route::TimeLeft { origin_route, .. } => {
                    (self.lessor.time_left(now, session), *origin_route)
                }
                origin_route => {
                    let renewed = self.lessor.renew(now, session);
                    self.lessor.renewal_completed(session);
                    (renewed, origin_route)
                }
            };
            match response {
                (Some(ttl), Route::Local { sequence }) => {
                    self.reply(sequence, Reply::Renewed(ttl), jobs);
                }
                (Some(ttl), route @ Route::Remote { .. }) => {
                    let ttl = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
                    respond_to(jobs, &route, answer::Result::RenewedTtlMs(ttl));
                }
                (Some(_), _) => {}
                (None, origin_route) => {
                    self.refuse(origin_route, session_not_found(session), jobs);
                }
            }
        }
    }

    pub(super) fn on_transferred(
        &mut self,
        now: Instant,
        ticket: Ticket,
        outcome: TransferOutcome,
        jobs: &mut Jobs,
    ) {
        let Some(route) = self.routes.remove(&ticket) else { return };
        match outcome {
            TransferOutcome::Done { leader } => match route {
                Route::Local { sequence } => {
                    self.reply(sequence, Reply::Transferred(leader), jobs);
                }
                Route::Remote { .. } => {
                    respond_to(jobs, &route, answer::Result::TransferredTo(leader.value()));
                }
                Route::Renewal { .. } | Route::TimeLeft { .. } | Route::Own => {}
            },
            TransferOutcome::NotLeader { .. } => self.reroute_after_leader_loss(now, route, jobs),
            TransferOutcome::NotAVoter => {
                let message = "the target is not a voter of this cluster, or there is no other: see \
                             `quorate status` for the nodes";
                self.refuse(route, refusal(Reason::NotAVoter, message), jobs);
            }
            TransferOutcome::TimedOut => {
                let message = "the target did not take over in time, so the old leader remains: \
                             check that the target runs and reaches a majority, and try again";
                self.refuse(route, refusal(Reason::TransferAborted, message), jobs);
            }
        }
    }

    /// This node does not lead: its own calls wait for a leader again, and those of others are sent
    /// back.
    pub(super) fn reroute_after_leader_loss(
        &mut self,
        now: Instant,
        route: Route,
        jobs: &mut Jobs,
    ) {
        match route {
            Route::Local { sequence } => {
                self.calls.requeue(now, sequence);
                // During a transfer, the core may still name this node as the leader; the delay
                // avoids a busy loop.
                self.retry_at = self.retry_at.min(now.after(FORWARD_RETRY_DELAY));
            }
            Route::Renewal { origin_route, session } => {
                self.lessor.renewal_completed(session);
                self.reroute_after_leader_loss(now, *origin_route, jobs);
            }
            Route::TimeLeft { origin_route, .. } => {
                self.reroute_after_leader_loss(now, *origin_route, jobs)
            }
            route => self.refuse(route, not_leader(self.status.leader), jobs),
        }
    }

    fn refuse(&mut self, route: Route, refusal: Refusal, jobs: &mut Jobs) {
        match route {
            Route::Local { sequence } => self.reply(sequence, Reply::Refused(refusal), jobs),
            Route::Remote { .. } => {
                let refusal = refusal.encode_to_vec().into();
                respond_to(jobs, &route, answer::Result::Refusal(refusal));
            }
            Route::Renewal { origin_route, .. } | Route::TimeLeft { origin_route, .. } => {
                self.refuse(*origin_route, refusal, jobs);
            }
            Route::Own => {}
        }
    }

    pub(super) fn reply(&mut self, sequence: u64, reply: Reply, jobs: &mut Jobs) {
        if self.calls.call(sequence).is_some_and(|call| matches!(call.kind, CallKind::Renew { .. }))
        {
            self.service.unrenewed_since = None;
        }
        if is_internal(sequence) && matches!(reply, Reply::Refused(_)) && self.is_proposal(sequence)
        {
            // The node's own commands are proposed until they are applied.
            self.calls.queue_again(sequence);
            self.retry_at = self.retry_at.min(self.woken_at.after(FORWARD_RETRY_DELAY));
        } else if self.calls.finish(sequence).is_some() && !is_internal(sequence) {
            jobs.replies.push((sequence, reply));
        }
    }

    /// Descriptions of the open calls of clients and of tickets without an outcome, for the check
    /// that every call ends.
    pub fn unfinished_calls(&self) -> Vec<String> {
        let calls = self.calls.open().map(|call| format!("open: {call:?}"));
        let routes = self.routes.values().filter(|route| !route.is_internal());
        calls.chain(routes.map(|route| format!("without an outcome: {route:?}"))).collect()
    }

    fn is_proposal(&self, sequence: u64) -> bool {
        let call = self.calls.call(sequence);
        call.is_some_and(|call| matches!(call.kind, CallKind::Propose { .. }))
    }

    /// Completes calls with an unknown outcome. The node's own commands are repeated instead.
    pub(super) fn end_as_unknown(
        &mut self,
        now: Instant,
        calls: Vec<Call>,
        message: &str,
        jobs: &mut Jobs,
    ) {
        for call in calls {
            if is_internal(call.sequence) {
                self.calls.insert(now, call);
                continue;
            }
            let refusal = refusal(Reason::OutcomeUnknown, message);
            if let CallKind::Propose { command, cancellation: Some(cancellation) } = call.kind {
                self.reserve_if_identified(now, call.sequence, &command);
                jobs.refused_waiters.push((call.sequence, refusal, cancellation));
            } else {
                jobs.replies.push((call.sequence, Reply::Refused(refusal)));
            }
        }
    }

    /// Another node leads, so transfers requested from its predecessor have ended.
    pub(super) fn complete_transfers(&mut self, jobs: &mut Jobs) {
        let Some(leader) = self.status.leader else { return };
        for (sequence, target) in self.calls.transferred(self.status.term) {
            let reply = if target.is_none_or(|target| target == leader) {
                Reply::Transferred(leader)
            } else {
                let message = format!("node {leader} was elected instead: try again");
                Reply::Refused(refusal(Reason::TransferAborted, message))
            };
            self.reply(sequence, reply, jobs);
        }
    }

    /// Rejects calls whose deadline passed before they were proposed.
    pub(super) fn refuse_late(&mut self, now: Instant, jobs: &mut Jobs) {
        if !self.calls.any_queued() {
            return;
        }
        for call in self.calls.take_late(now) {
            if is_internal(call.sequence) {
                continue;
            }
            let message = "the deadline passed before the call was proposed: nothing was done";
            let refusal = refusal(Reason::DeadlineExceeded, message);
            jobs.replies.push((call.sequence, Reply::Refused(refusal)));
        }
    }

    /// Rejects calls that have waited too long for a leader.
    pub(super) fn refuse_expired(&mut self, now: Instant, jobs: &mut Jobs) {
        let elsewhere = self.status.leader.filter(|&leader| leader != self.config.raft.id);
        for call in self.calls.take_expired(now) {
            if is_internal(call.sequence) {
                continue;
            }
            let refusal = match elsewhere {
                Some(leader) => {
                    let message = format!(
                        "this node cannot reach the leader, which is node {leader}: ask that node"
                    );
                    refusal(Reason::NotLeader, message).with("leader_id", leader)
                }
                None => no_quorum(),
            };
            let refusal =
                refusal.with("node_id", self.config.raft.id).with("term", self.status.term);
            jobs.replies.push((call.sequence, Reply::Refused(refusal)));
        }
    }

    /// Proposes one of the node's own commands through any leader until it is applied.
    pub(super) fn call_own(&mut self, now: Instant, op: command::Op) {
        let sequence = self.calls.internal_sequence();
        let node_id = self.config.raft.id.value();
        let boot = self.config.boot;
        let origin = Some(Origin { node_id, boot, sequence });
        let command = Command { version: 1, origin, op: Some(op), ..Default::default() }
            .encode_to_vec()
            .into();
        let kind = CallKind::Propose { command, cancellation: None };
        let slot = SlotId::NONE;
        self.calls.insert(now, Call { sequence, deadline: Instant::FAR, slot, kind });
    }
}

pub(super) fn no_quorum() -> Refusal {
    let message = "no leader has a quorum: check that a majority of the nodes runs and that they \
                   reach each other";
    refusal(Reason::NoQuorum, message)
}

fn not_leader(leader: Option<NodeId>) -> Refusal {
    let refusal = refusal(Reason::NotLeader, "this node does not lead: ask the leader");
    match leader {
        Some(leader) => refusal.with("leader_id", leader),
        None => refusal,
    }
}

/// Answers a request that a follower forwarded.
fn respond_to(jobs: &mut Jobs, route: &Route, result: answer::Result) {
    let Route::Remote { from, sequence, term } = *route else { return };
    let response =
        Answer { sequence, result: Some(result), expected_term: term.value(), ..Answer::default() };
    jobs.answers.entry(from).or_default().answers.push(response);
}
