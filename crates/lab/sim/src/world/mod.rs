//! The simulated world: nodes, links, disks, clocks and clients, and a queue of scheduled events.
//!
//! Events happen one at a time, ordered by time and then by scheduling. All random numbers come
//! from named streams of the plan's seed. The invariants are checked after each turn of a replica.

pub(crate) mod actors;
mod applier;
mod boot;
mod camera;
mod damage;
mod disk;
mod end;
mod faults;
mod links;
mod net;
mod node;
mod panics;
mod progress;
mod remedies;
mod repair;
mod service;
mod state;
mod turn;
mod upgrades;
pub(crate) mod users;

use std::collections::BTreeMap;

use crate::{
    Counts,
    history::{Line, Recorder},
    invariants::{Broken, Checks, Leases, Speeds, Tenants},
    plan::Plan,
};
use quorate_types::{Duration, Instant, Rng};

pub(crate) use self::state::World;
use self::{
    links::Net,
    node::Node,
    progress::Progress,
    state::{LeaseCalls, Phase, TenantCalls, WorldEvent},
};
use actors::{clients::Clients, owners::Analyst, promises::Promises, streams::Readers};

/// The maximum number of events at the same time, to detect a driver that never sleeps.
const AT_ONCE_MAX: u64 = 100_000;

impl World {
    pub(crate) fn new(plan: Plan, traced: bool) -> Self {
        let rng = Rng::new(plan.settings.seed).stream("world");
        let nodes =
            (1..=plan.settings.nodes).map(|id| Node::new(id, &plan.settings, &rng)).collect();
        let mut world = Self {
            now: Instant::ZERO.after(Duration::from_millis(1)),
            queue: BTreeMap::new(),
            order: 0,
            nodes,
            net: Net::new(plan.settings.nodes, plan.settings.latency_us, &rng),
            clients: Clients::new(&plan),
            readers: Readers::new(&plan.settings, &rng),
            recorder: Recorder::new(format!("simulation of seed {}", plan.settings.seed))
                .compacting(),
            checks: Checks::new(plan.settings.founding_nodes()),
            progress: plan.settings.disk_troubles.then(Progress::default),
            speeds: Speeds::of(&plan.settings.drift_ppm),
            promises: Promises::new(&plan.settings),
            analyst: plan.settings.queries.then(|| Analyst {
                rng: rng.stream("queries"),
                kills_left: plan.settings.owner_kills,
                events_at_kill: 0,
                last_commits: Default::default(),
            }),
            application: None,
            fleet: None,
            cast: None,
            found: None,
            counts: Counts::default(),
            at_once: 0,
            phase: Phase::Faults,
            unserved: None,
            trace: traced.then(Vec::new),
            film: None,
            has_damage: plan.has_damage(),
            needs_repairs: plan.has_damage(),
            plan,
        };
        for node in 0..world.nodes.len() {
            let after = world.nodes[node].rng.between(Duration::ZERO, Duration::from_millis(300));
            world.after(after, WorldEvent::Start { node });
        }
        for at in 0..world.plan.faults.len() {
            let at_ms = world.plan.faults[at].at_ms.min(world.plan.settings.faults_until_ms);
            world.at(Instant::ZERO.after(Duration::from_millis(at_ms)), WorldEvent::Fault(at));
        }
        world.plan_copies();
        if world.plan.settings.upgrades {
            world.begin_upgrades(rng.stream("upgrades"));
        }
        if world.plan.settings.probes {
            world.instance_due(rng.stream("probes"));
        }
        if world.plan.settings.groups {
            world.groups_due(rng.stream("groups"));
        }
        if world.plan.settings.tenants {
            world.checks.tenants = Some(Box::new(Tenants::new(world.plan.settings.machine())));
            world.tenants_due(Box::new(TenantCalls {
                rng: rng.stream("tenants"),
                sent: Vec::new(),
            }));
        }
        if world.plan.settings.leases {
            world.checks.leases = Some(Box::new(Leases::new(world.plan.settings.machine())));
            world.leases_due(Box::new(LeaseCalls { rng: rng.stream("leases"), sent: Vec::new() }));
        }
        if world.plan.settings.transactions {
            world.begin_transactions(rng.stream("transactions"));
        }
        if world.plan.settings.shards {
            world.begin_shards(rng.stream("shards"));
        }
        if world.plan.settings.topics {
            world.begin_topics(rng.stream("topics"));
        }
        if world.analyst.is_some() {
            world.after(Duration::ZERO, WorldEvent::QueriesDue);
        }
        world.begin_operator(rng.stream("operator"));
        world.begin_clients();
        world.begin_readers();
        world.at(world.faults_end(), WorldEvent::Phase);
        world
    }

    /// Runs the simulation to its end.
    pub(crate) fn run(&mut self) -> Result<(), Broken> {
        self.film_nodes(None);
        while let Some(((at, _), what)) = self.queue.pop_first() {
            if at > self.now {
                self.now = at;
                self.at_once = 0;
            }
            self.at_once += 1;
            if self.at_once > AT_ONCE_MAX {
                let message = format!("{AT_ONCE_MAX} things happened at once: {what:?}");
                return Err(Broken::new("time-moves", message));
            }
            let turned = match what {
                WorldEvent::Turn { boot, .. } => Some(boot.node),
                _ => None,
            };
            let result = self.dispatch(what);
            self.film_nodes(turned);
            result?;
            if self.phase == Phase::Over {
                return Ok(());
            }
        }
        Err(Broken::new("ends", "nothing was left to happen before the end"))
    }

    fn dispatch(&mut self, what: WorldEvent) -> Result<(), Broken> {
        match what {
            WorldEvent::Fault(at) => self.inject(at),
            WorldEvent::FaultEnds(at) => self.fault_ends(at),
            WorldEvent::CopyFiles => self.copy_files(),
            WorldEvent::DiskCheck { node } => self.check_disk_space(node),
            WorldEvent::Start { node } => self.start(node)?,
            WorldEvent::Turn { boot, wake } => self.turn(boot, wake)?,
            WorldEvent::Synced { boot } => self.log_synced(boot)?,
            WorldEvent::Applied { boot } => self.applier_done(boot)?,
            WorldEvent::Persisted { boot, job } => self.state_persisted(boot, job),
            WorldEvent::Purged { boot, job } => self.state_purged(boot, job),
            WorldEvent::RepairJob { boot } => self.repair_job_done(boot),
            WorldEvent::LogRead { boot, read } => self.log_read(boot, read)?,
            WorldEvent::Arrives(packet) => self.arrives(*packet)?,
            WorldEvent::ForwardsLeave { from, to } => self.forwards_leave(from, to),
            WorldEvent::ConnectionBreaks { a, b, epoch } => self.connection_breaks(a, b, epoch),
            WorldEvent::Connects { a, b, epoch } => self.connects(a, b, epoch),
            WorldEvent::Client { client, due } => self.client_due(client, due)?,
            WorldEvent::UpgradeDue(rng) => self.upgrade_due(rng),
            WorldEvent::GroupsDue(rng) => self.groups_due(rng),
            WorldEvent::TenantsDue(calls) => self.tenants_due(calls),
            WorldEvent::LeasesDue(calls) => self.leases_due(calls),
            WorldEvent::Application(due) => self.application_due(*due)?,
            WorldEvent::FleetDue => self.fleet_due()?,
            WorldEvent::FleetCalls(call) => self.fleet_calls(*call),
            WorldEvent::CastDue => self.cast_due()?,
            WorldEvent::CastCalls(call) => self.cast_calls(*call),
            WorldEvent::InstanceDue(rng) => self.instance_due(rng),
            WorldEvent::OperatorDue(operator) => self.operator_due(operator)?,
            WorldEvent::QueriesDue => self.queries_due()?,
            WorldEvent::Proposes { node, op } => self.propose_late(node, *op),
            WorldEvent::GivesUp { boot, sequence } => self.gives_up(boot, sequence),
            WorldEvent::Reader { reader } => self.reader_looks(reader)?,
            WorldEvent::Phase => self.next_phase()?,
        }
        self.found.take().map_or(Ok(()), Err)
    }

    /// Schedules an event after a delay.
    fn after(&mut self, span: Duration, what: WorldEvent) {
        self.at(self.now.after(span), what);
    }

    /// Schedules an event at a time.
    fn at(&mut self, at: Instant, what: WorldEvent) {
        self.order += 1;
        self.queue.insert((at, self.order), what);
    }

    /// The clients' history, the counts and the trace.
    pub(crate) fn into_parts(mut self) -> (Recorder, Counts, Vec<String>) {
        if let Some(ledger) = &self.checks.ledger {
            self.counts.add(&ledger.counts);
        }
        if let Some(shards) = &self.checks.shards {
            self.counts.add(&shards.model.counts);
        }
        (self.recorder, self.counts, self.trace.unwrap_or_default())
    }

    /// The simulated time.
    pub(crate) const fn now(&self) -> Instant {
        self.now
    }

    /// Adds a line to the trace, if there is one.
    fn trace_line(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            let at = self.now.as_nanos() / 1_000;
            trace.push(format!("{:>9}.{:03}ms  {}", at / 1_000, at % 1_000, line()));
        }
    }

    /// Records an event in the cluster, in the trace and in the history.
    fn note(&mut self, node: Option<usize>, text: &str) {
        self.trace_line(|| match node {
            Some(node) => format!("n{}: {text}", node + 1),
            None => text.to_owned(),
        });
        let time = self.now.as_nanos();
        let node = node.map(|node| node as u64 + 1);
        self.recorder.line(Line::Note { time, node, text: text.to_owned() });
    }
}
