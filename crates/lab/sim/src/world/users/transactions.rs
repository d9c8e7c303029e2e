//! Connects the application to the nodes, and checks after the faults that nothing stays in doubt.

use core::mem;

use crate::world::{World, WorldEvent, state::Phase};
use crate::{
    invariants::{Broken, Ledger},
    world::actors::transactions::{
        application::{Application, CALL_LIMIT},
        environment::{Environment, LATE_MS_MAX},
        messages::{Caller, Due, Pending, Query, Reply, Request},
    },
};
use quorate_proto::{
    command::v1::{Outcome, Refusal},
    kv::v1::RangeRequest,
};
use quorate_replica::calls::{CallKind, Reply as NodeReply};
use quorate_state_machine::{View, catch_refusal};
use quorate_types::{Duration, LogIndex, Planted, Rng, planted};

const READABLE: &str = "memory is readable";
/// The interval of renewals.
const TICK: Duration = Duration::from_millis(350);
/// How often a read checks whether its node has applied the read index.
const POLL: Duration = Duration::from_millis(5);
/// The time with a leader in which all must be resolved, even if a sync takes as long as an election.
const RESOLVES: Duration = Duration::from_secs(60);

impl World {
    pub(in crate::world) fn begin_transactions(&mut self, rng: Rng) {
        self.checks.ledger = Some(Box::new(Ledger::new(self.plan.settings.machine())));
        self.application = Some(Box::new(Application::new(rng)));
        self.schedule(Duration::ZERO, Due::Tick);
    }

    fn schedule(&mut self, delay: Duration, due: Due) {
        self.after(delay, WorldEvent::Application(Box::new(due)));
    }

    /// Runs a function on the application, unless that has ended, and schedules what follows.
    fn with_application<T>(
        &mut self,
        run: impl FnOnce(&mut Self, &mut Application) -> T,
    ) -> Option<T> {
        let mut application = self.application.take()?;
        let environment = &mut application.environment;
        environment.now = self.now;
        environment.has_faults = self.phase == Phase::Faults;
        let result = run(self, &mut application);
        for (delay, due) in mem::take(&mut application.environment.scheduled) {
            self.schedule(delay, due);
        }
        self.application = Some(application);
        Some(result)
    }

    fn ledger(&mut self) -> &mut Ledger {
        self.checks.ledger.as_deref_mut().expect("a plan with transactions has one")
    }

    pub(in crate::world) fn application_due(&mut self, due: Due) -> Result<(), Broken> {
        let mut has_ended = false;
        let result = self.with_application(|world, application| match due {
            Due::Wake { program, turn } => application.wake(program, turn, world.ledger()),
            Due::Arrives(caller, request @ (Request::Command(_) | Request::Read(_))) => {
                world.call_node(application, caller, request);
                Ok(())
            }
            Due::Arrives(caller, request) => application.serve(caller, request, world.ledger()),
            Due::Returns(caller, reply) => application.deliver(caller, reply, world.ledger()),
            Due::Serves { node, index, pending } => {
                world.serve_query(application, node, index, pending)
            }
            Due::Tick => world.tick(application).map(|is_over| has_ended = is_over),
        });
        if has_ended {
            self.application = None;
        }
        result.unwrap_or(Ok(()))
    }

    /// A node that runs; usually one that knows a leader.
    fn some_node(&self, environment: &mut Environment) -> Option<usize> {
        let is_any = environment.one_in(8);
        let fits = |node: &usize| {
            let process = self.nodes[*node].process.as_deref();
            process.is_some_and(|process| is_any || process.replica.status().leader.is_some())
        };
        let nodes: Vec<usize> = (0..self.nodes.len()).filter(fits).collect();
        (!nodes.is_empty()).then(|| environment.one_of(&nodes))
    }

    fn call_node(&mut self, application: &mut Application, from: Option<Caller>, request: Request) {
        let Some(node) = self.some_node(&mut application.environment) else {
            if let Some(caller) = from {
                application.reply(caller, Reply::Refused("NoQuorum".to_owned()), TICK);
            }
            return;
        };
        let (sequence, query) = match request {
            Request::Command(op) => (self.propose(node, *op), None),
            Request::Read(query) => (self.ask(node, |_| CallKind::Read), Some(query)),
            Request::Statement(..) | Request::Call(..) => unreachable!("no node serves it"),
        };
        let Some((sequence, caller)) = sequence.zip(from) else { return };
        let process = self.nodes[node].process.as_deref_mut().expect("it has taken the call");
        process.of_tenants.insert(sequence);
        let committed = self.checks.last_committed().0;
        let since = self.now;
        let pending = Pending { caller, query, committed, since };
        application.pending.insert((node, process.boot, sequence), pending);
    }

    /// Runs a function if the application waits for a call of a running node.
    fn with_pending(
        &mut self,
        node: usize,
        sequence: u64,
        run: impl FnOnce(&mut Application, Pending),
    ) {
        self.with_application(|world, application| {
            let boot = world.nodes[node].process.as_deref().map_or(0, |process| process.boot);
            if let Some(pending) = application.pending.remove(&(node, boot, sequence)) {
                run(application, pending);
            }
        });
    }

    /// Handles the outcome of a command that is not a client's.
    pub(in crate::world) fn application_settled(
        &mut self,
        node: usize,
        sequence: u64,
        outcome: Outcome,
    ) {
        self.with_pending(node, sequence, |application, pending| {
            let reply = outcome.result.map_or(Reply::Lost, Reply::from);
            application.reply(pending.caller, reply, Duration::ZERO);
        });
    }

    /// Handles a node's response to a call that is not a client's.
    pub(in crate::world) fn application_replied(
        &mut self,
        node: usize,
        sequence: u64,
        reply: NodeReply,
    ) {
        self.with_pending(node, sequence, |application, pending| match reply {
            NodeReply::ReadIndex(index) => {
                let serves = Due::Serves { node, index, pending };
                application.environment.scheduled.push((Duration::ZERO, serves));
            }
            NodeReply::Refused(refusal) => {
                application.reply(pending.caller, refused(refusal), Duration::ZERO)
            }
            NodeReply::Renewed(_) | NodeReply::Transferred(_) => {}
        });
    }

    fn serve_query(
        &mut self,
        application: &mut Application,
        node: usize,
        index: LogIndex,
        pending: Pending,
    ) -> Result<(), Broken> {
        let Some(mut process) = self.nodes[node].process.as_deref() else { return Ok(()) };
        if process.feed.head().index < index || self.nodes[node].paused_until.is_some() {
            if self.now.since(pending.since) < CALL_LIMIT {
                self.schedule(POLL, Due::Serves { node, index, pending });
            }
            return Ok(());
        }
        let query = pending.query.expect("only a read gets a read index");
        if matches!(query, Query::Resolve(_))
            && const { Planted::StaleResolve.is_compiled() }
            && planted(Planted::StaleResolve)
        {
            let running = self.nodes.iter().filter_map(|node| node.process.as_deref());
            process = running.min_by_key(|process| process.feed.head().index).unwrap_or(process);
        }
        let view = View::new(process.store.readable());
        let reply = match query {
            Query::List(request) => {
                catch_refusal(view.transaction_list(&request)).expect(READABLE).map(Reply::Listed)
            }
            Query::Resolve(request) => {
                let response = catch_refusal(view.transaction_verdicts(&request)).expect(READABLE);
                if let Ok(response) = &response {
                    self.ledger().model.check_verdicts(&request, response, pending.committed)?;
                }
                response.map(Reply::Resolved)
            }
            Query::Key(key) => {
                let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
                let found = catch_refusal(view.range(&request)).expect(READABLE);
                found.map(|found| Reply::Key(found.kvs.into_iter().next()))
            }
        };
        application.reply(pending.caller, reply.unwrap_or_else(refused), Duration::ZERO);
        Ok(())
    }

    /// Renews the sessions. Returns whether the faults have stopped and all is resolved.
    fn tick(&mut self, application: &mut Application) -> Result<bool, Broken> {
        for session in application.sessions() {
            if let Some(node) = self.some_node(&mut application.environment) {
                self.ask(node, |_| CallKind::Renew { session });
            }
        }
        self.schedule(TICK, Due::Tick);
        if self.phase == Phase::Faults || self.leader().is_none() {
            return Ok(false);
        }
        if application.healed_for.is_zero() {
            // A restart shows the branches that MariaDB has hidden.
            for database in
                application.environment.databases.iter_mut().filter(|database| database.is_mariadb)
            {
                database.kill(self.now);
            }
        }
        application.healed_for += TICK;
        // Late messages may still arrive.
        if application.healed_for <= TICK + Duration::from_millis(LATE_MS_MAX) {
            return Ok(false);
        }
        match self.ledger().check_resolved() {
            Ok(()) => self.ledger().check_restore().map(|()| true),
            Err(broken) if application.healed_for > RESOLVES => Err(broken),
            Err(_) => Ok(false),
        }
    }
}

fn refused(refusal: Refusal) -> Reply {
    Reply::Refused(refusal.message)
}
