//! Connects the members to the nodes, and checks after the faults that all shards settle and are
//! served (rules S5 and S9).

use core::mem;

use crate::world::{World, WorldEvent, state::Phase};
use crate::{
    invariants::{Broken, SHARD_SET, ShardModel, Shards},
    world::actors::shards::{
        environment::{Answer, Call, Defects, Environment, LATE_MS_MAX, Request},
        fleet::Fleet,
        member::{Member, Order},
    },
};
use quorate_proto::command::v1::{Outcome, outcome::Result as Done};
use quorate_raft::Entry;
use quorate_replica::calls::{CallKind, Reply};
use quorate_shard::Assignment;
use quorate_state_machine::{
    ChangeFilter, ChangePosition, Keyspace, View, catch_refusal, shard_event, shard_rows,
};
use quorate_types::{Duration, Rng, SessionId};

const READABLE: &str = "memory is readable";
/// The interval of the members' steps.
const TICK: Duration = Duration::from_millis(10);
/// The time with a leader in which the set must settle, even if a sync takes as long as an election.
const SETTLES: Duration = Duration::from_secs(120);
/// The time for that after the back-off of a failed load, which can end later than [`SETTLES`].
const SETTLES_AFTER_BACKOFF: Duration = Duration::from_secs(30);
/// How long nothing may move then.
const STAYS: Duration = Duration::from_secs(1);

impl World {
    pub(in crate::world) fn begin_shards(&mut self, rng: Rng) {
        let fastest = self.plan.settings.drift_ppm.iter().copied().max().unwrap_or(0);
        self.checks.shards = Some(Box::new(Shards::new(self.plan.settings.machine())));
        let fastest = u64::try_from(fastest).unwrap_or(0);
        self.fleet = Some(Box::new(Fleet::new(rng, fastest, self.plan.settings.failing_loads)));
        self.after(Duration::from_secs(1), WorldEvent::FleetDue);
    }

    fn shard_model(&mut self) -> &mut ShardModel {
        &mut self.checks.shards.as_deref_mut().expect("a plan with shards has one").model
    }

    /// Checks the entries that a node is about to apply, and traces their changes.
    pub(in crate::world) fn follow_shards(&mut self, entries: &[Entry]) -> Result<(), Broken> {
        let Some(shards) = &mut self.checks.shards else { return Ok(()) };
        let result = shards.follow(entries);
        for line in mem::take(&mut shards.lines) {
            self.trace_line(|| line);
        }
        result
    }

    /// Lets the operator and each member that is not frozen take a step.
    pub(in crate::world) fn fleet_due(&mut self) -> Result<(), Broken> {
        let Some(mut fleet) = self.fleet.take() else { return Ok(()) };
        let has_faults = self.phase == Phase::Faults;
        fleet.environment.now = self.now;
        fleet.environment.has_faults = has_faults;
        fleet.operate(self.shard_model().exists());
        let Fleet { members, environment, .. } = &mut *fleet;
        for member in members {
            if member.frozen_until <= self.now && member.order != Order::Ended {
                member.serve(environment, self.shard_model())?;
                self.watch_shards(member, environment);
                member.act(environment, self.shard_model())?;
            }
        }
        for (delay, call) in mem::take(&mut environment.sent) {
            self.after(delay, WorldEvent::FleetCalls(Box::new(call)));
        }
        if has_faults || self.leader().is_none() || !self.has_settled(&mut fleet)? {
            self.fleet = Some(fleet);
            self.after(TICK, WorldEvent::FleetDue);
        }
        Ok(())
    }

    fn has_settled(&mut self, fleet: &mut Fleet) -> Result<bool, Broken> {
        let model = self.shard_model();
        let is_loaded = |(shard, token): (u32, u64)| {
            fleet.members.iter().any(|member| member.loaded.get(&shard) == Some(&token))
        };
        // While some loads keep failing, there is no balance, but each other shard is served.
        let defects = fleet.environment.defects;
        let (rule, is_at_rest) = match defects {
            Defects::Unreported | Defects::Mended => ("shard-balance", model.is_settled()),
            Defects::Lasting | Defects::Poisoned(_) => ("shard-loads-served", model.exists()),
        };
        let is_loadable = |(shard, _): &(u32, u64)| defects != Defects::Poisoned(*shard);
        let is_settled = is_at_rest && model.grants().filter(is_loadable).all(is_loaded);
        if fleet.healed_for.is_zero() && defects != Defects::Unreported {
            model.counts.count(match defects {
                Defects::Poisoned(_) => "shard sets with a poisoned shard",
                Defects::Lasting => "shard sets with lasting defects",
                Defects::Mended | Defects::Unreported => "shard sets with mended defects",
            });
        }
        fleet.healed_for += TICK;
        fleet.settled_for = if is_settled { fleet.settled_for + TICK } else { Duration::ZERO };
        // Only the first back-off at each session counts, so a shard that moves in circles is late.
        for (shard, session, backoff) in model.backoffs() {
            if defects != Defects::Poisoned(shard) {
                fleet.backoff_ends.entry((shard, session)).or_insert(fleet.healed_for + backoff);
            }
        }
        let ends = fleet.backoff_ends.values().map(|end| *end + SETTLES_AFTER_BACKOFF);
        model.require(fleet.healed_for <= ends.fold(SETTLES, Duration::max), rule, || {
            let loaded: Vec<_> = fleet
                .members
                .iter()
                .map(|member| (&member.id, member.order, &member.loaded))
                .collect();
            format!("the set has not settled after the faults; the members have loaded {loaded:?}")
        })?;
        // Late requests may still arrive.
        Ok(fleet.settled_for >= STAYS && fleet.healed_for > Duration::from_millis(LATE_MS_MAX))
    }

    /// The nodes that run and know a leader.
    pub(in crate::world) fn led_nodes(&self) -> Vec<usize> {
        let is_led = |node: &usize| {
            let process = self.nodes[*node].process.as_deref();
            process.is_some_and(|process| process.replica.status().leader.is_some())
        };
        (0..self.nodes.len()).filter(is_led).collect()
    }

    /// Delivers the changes of the set, or a snapshot from another node, which may be behind.
    fn watch_shards(&self, member: &mut Member, environment: &mut Environment) {
        if environment.fails(2) {
            return;
        }
        // A stream ends a while after its node has lost the leader, and sometimes without a reason.
        if member.watch.is_none() || environment.one_in(30) {
            let nodes = self.led_nodes();
            let is_open = member.watch.is_some_and(|(node, _)| nodes.contains(&node));
            if !nodes.is_empty() && (!is_open || environment.fails(8)) {
                self.list_shards(member, environment.one_of(&nodes));
            }
            return;
        }
        let Some((node, seen)) = member.watch else { return };
        let process = self.nodes[node].process.as_deref();
        let Some(process) = process.filter(|process| process.machine.head().revision > seen) else {
            return;
        };
        let view = View::new(process.store.readable());
        match catch_refusal(view.changes(&filter(), ChangePosition::after(seen), usize::MAX))
            .expect(READABLE)
        {
            Ok(list) => {
                assert!(!list.more, "the changes of a set fit into memory");
                list.changes
                    .iter()
                    .filter_map(shard_event)
                    .for_each(|event| member.assignment.apply(event));
                member.watch = Some((node, process.machine.head().revision));
            }
            Err(_) => self.list_shards(member, node),
        }
    }

    fn list_shards(&self, member: &mut Member, node: usize) {
        let process = self.nodes[node].process.as_deref().expect("the node runs");
        let view = View::new(process.store.readable());
        let revision = process.machine.head().revision;
        let list =
            view.rows(&filter(), SHARD_SET.as_bytes(), revision, usize::MAX).expect(READABLE);
        member.assignment = Assignment::default();
        list.rows.iter().filter_map(shard_event).for_each(|event| member.assignment.apply(event));
        member.watch = Some((node, revision));
    }

    /// Passes a request to a node.
    pub(in crate::world) fn fleet_calls(&mut self, Call { request, caller }: Call) {
        let nodes = self.led_nodes();
        if nodes.is_empty() {
            return;
        }
        let Some(fleet) = self.fleet.as_mut() else { return };
        let node = fleet.environment.one_of(&nodes);
        let sequence = match request {
            Request::Command(op) => self.propose(node, *op),
            Request::Renew(session) => self.ask(node, |_| CallKind::Renew { session }),
        };
        let process = self.nodes[node].process.as_deref_mut();
        if let (Some(fleet), Some(process), Some(sequence), Some(caller)) =
            (&mut self.fleet, process, sequence, caller)
        {
            process.of_tenants.insert(sequence);
            fleet.pending.insert((node, process.boot, sequence), caller);
        }
    }

    /// Handles the outcome of a command that is not a client's.
    pub(in crate::world) fn fleet_settled(&mut self, node: usize, sequence: u64, result: &Outcome) {
        let answer = match &result.result {
            Some(Done::Refusal(refusal)) => Answer::Refused(refusal.reason()),
            Some(Done::OpenSession(opened)) => Answer::Opened(SessionId::new(opened.session_id)),
            _ => Answer::Done,
        };
        self.answer_member(node, sequence, answer);
    }

    /// Handles a node's response to a call that is not a client's.
    pub(in crate::world) fn fleet_replied(&mut self, node: usize, sequence: u64, reply: &Reply) {
        match reply {
            Reply::Refused(refusal) => {
                self.answer_member(node, sequence, Answer::Refused(refusal.reason()))
            }
            Reply::Renewed(_) => self.answer_member(node, sequence, Answer::Done),
            Reply::ReadIndex(_) | Reply::Transferred(_) => {}
        }
    }

    fn answer_member(&mut self, node: usize, sequence: u64, answer: Answer) {
        let (Some(fleet), Some(process)) = (&mut self.fleet, &self.nodes[node].process) else {
            return;
        };
        if let Some((number, purpose)) = fleet.pending.remove(&(node, process.boot, sequence))
            && !fleet.environment.fails(80)
            && let Some(member) = fleet.members.iter_mut().find(|member| member.number == number)
        {
            member.inbox.push((purpose, answer));
        }
    }
}

fn filter() -> ChangeFilter {
    ChangeFilter::new(Keyspace::Shards, shard_rows(SHARD_SET))
}
