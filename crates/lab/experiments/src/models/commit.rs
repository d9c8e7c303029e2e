//! One transaction over two databases, a coordinator that dies, and a buyer who needs a locked row.

use serde::Deserialize;

use super::{
    parameters::{millis, within},
    service::{Answer, IN_MEMORY, QUORATE, Service, view},
};
use crate::recorder::{Ended, Finding, Recorder};
use quorate_proto::{
    command::v1::{FoundCluster, command::Op},
    session::v1::OpenSessionRequest,
    transaction::v1::{
        Branch, CommitRequest, DescribeRequest, RegisterResourceRequest, Resource, State,
    },
};
use quorate_state_machine::{FEATURE_LEVEL, catch_refusal};
use quorate_timeline::Event;
use quorate_types::Duration;

const CLUSTER: &str = "00000000000040008000000000000000";
const COORDINATOR: u64 = 2;
const RESOLVER: u64 = 3;
/// The ids and names of the databases' cards.
const DATABASES: [(u64, &str); 2] = [(4, "orders"), (5, "stock")];
/// The coordinator takes one step in this many milliseconds.
const TURN_MS: u64 = 100;
const SCAN_EVERY_MS: u64 = 500;
/// Longer than the longest outage and TTL together.
const RUN_MS_MAX: u64 = 70_000;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Commit {
    dies_after: Step,
    #[serde(deserialize_with = "millis")]
    down_ms: u64,
    #[serde(deserialize_with = "within::<_, 1_000, 30_000>")]
    ttl_ms: u64,
    /// Whether the decisions are available while the coordinator's machine is down.
    replicated: bool,
    /// Unless 0, a database rolls back a branch that has been prepared for this long.
    #[serde(default, deserialize_with = "millis")]
    guess_after_ms: u64,
    /// The check: how long the buyer may wait.
    #[serde(deserialize_with = "millis")]
    wait_ms_max: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Step {
    Prepare,
    Decision,
    FirstCommit,
}

/// The state of a branch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Prepared,
    Committed,
    RolledBack,
}

impl Phase {
    const fn word(self) -> &'static str {
        match self {
            Self::Prepared => "prepared",
            Self::Committed => "committed",
            Self::RolledBack => "rolled back",
        }
    }
}

struct Run<'a> {
    model: &'a Commit,
    scene: Recorder,
    service: Service,
    transaction_id: String,
    branches: [Phase; 2],
    /// When the coordinator's machine runs again, once it has died.
    back_at: Option<u64>,
}

impl Commit {
    pub(super) fn run(&self) -> Vec<Event> {
        let mut run = Run::new(self);
        let order = run.scene.begin("the coordinator", "place an order");
        for (id, _) in DATABASES {
            run.scene.message(COORDINATOR, id, "request", "prepare");
        }
        run.draw();
        run.scene
            .step("Both databases prepare: they promise to commit, and keep their rows locked.");
        let buyer = run.scene.begin("another buyer", "update the same row of stock");
        let mut steps = [Step::Prepare, Step::Decision, Step::FirstCommit].into_iter();
        let mut waited = None;
        while run.branches.contains(&Phase::Prepared) && run.scene.now < RUN_MS_MAX {
            run.scene.now += TURN_MS;
            if run.back_at.is_none() {
                run.coordinate(steps.next().expect("it dies after one of them"), order);
            } else {
                run.recover();
            }
            if waited.is_none() && run.branches[1] != Phase::Prepared {
                waited = Some(run.scene.now);
                run.scene.end(buyer, Ended::Ok, "done");
            }
            run.draw();
        }
        let waited = waited.unwrap_or(RUN_MS_MAX);
        let [orders, stock] = run.branches.map(Phase::word);
        let finding = if orders != stock {
            Finding::Broken(vec![order], format!("is {orders} in orders, but {stock} in stock"))
        } else if waited > self.wait_ms_max {
            Finding::Broken(vec![buyer, order], format!("waited {waited} ms for a prepared branch"))
        } else {
            Finding::Held(format!("both branches are {orders}, and the buyer waited {waited} ms"))
        };
        run.scene.conclude("branches-finish-alike", finding)
    }
}

impl<'a> Run<'a> {
    fn new(model: &'a Commit) -> Self {
        let mut service = Service::new();
        let cluster_id = CLUSTER.to_owned();
        let state_format = FEATURE_LEVEL;
        let founding = FoundCluster { cluster_id, state_format, ..Default::default() };
        service.call(0, Op::FoundCluster(founding));
        for Branch { resource, .. } in branches() {
            service.call(0, Op::RegisterResource(RegisterResourceRequest { resource }));
        }
        let ttl = Duration::from_millis(model.ttl_ms).try_into().ok();
        let request = OpenSessionRequest { ttl, ..Default::default() };
        let Answer::OpenSession(opened) = service.call(0, Op::OpenSession(request)) else {
            unreachable!("the TTL is valid")
        };
        Self {
            model,
            scene: Recorder::default(),
            service,
            transaction_id: format!("{CLUSTER}-{:x}-1", opened.session_id),
            branches: [Phase::Prepared; 2],
            back_at: None,
        }
    }

    fn is_down(&self) -> bool {
        self.back_at.is_some_and(|back_at| self.scene.now < back_at)
    }

    /// The transaction's state in the state machine, if that is available.
    fn state(&self) -> Option<State> {
        if self.is_down() && !self.model.replicated {
            return None;
        }
        let request = DescribeRequest { transaction_id: self.transaction_id.clone(), stale: false };
        let found = catch_refusal(view(&self.service.machine).transaction_description(&request))
            .expect(IN_MEMORY);
        Some(found.ok()?.transaction?.state())
    }

    fn coordinate(&mut self, step: Step, order: u64) {
        match step {
            Step::Prepare => {}
            Step::Decision => {
                let transaction_id = self.transaction_id.clone();
                let branches = branches();
                let request = CommitRequest { transaction_id, branches, ..Default::default() };
                self.service.call(self.scene.now, Op::CommitTransaction(request));
                self.scene.message(COORDINATOR, QUORATE, "request", "commit");
                self.scene.step("The coordinator stores its decision: commit.");
            }
            Step::FirstCommit => {
                self.branches[0] = Phase::Committed;
                self.scene.message(COORDINATOR, DATABASES[0].0, "request", "commit");
                self.scene.step("It commits the branch in orders.");
            }
        }
        if step == self.model.dies_after {
            let down_ms = self.model.down_ms;
            let lost: &[u64] =
                if self.model.replicated { &[COORDINATOR] } else { &[COORDINATOR, QUORATE] };
            let text = format!("The coordinator's machine is down for {down_ms} ms");
            self.scene.inject("kill", lost, down_ms, &text);
            self.scene.end(order, Ended::Unknown, "the coordinator has died");
            self.back_at = Some(self.scene.now + down_ms);
        }
    }

    /// What the others do after the coordinator's death.
    fn recover(&mut self) {
        let now = self.scene.now;
        if self.state().is_some() && self.service.expire(now).is_some() {
            self.scene.step("The coordinator's session expires. That aborts what is undecided.");
        }
        if (1..=now).contains(&self.model.guess_after_ms) {
            self.finish(Phase::RolledBack, "Without a decision, a timeout ends the branch");
        }
        if !now.is_multiple_of(SCAN_EVERY_MS) {
            return;
        }
        self.scene.message(RESOLVER, QUORATE, "request", "what was decided?");
        match self.state() {
            None => self.scene.first(
                "unavailable",
                "The resolver finds prepared branches, but cannot read the decision. It must wait.",
            ),
            Some(State::Committed) => self.finish(Phase::Committed, "The resolver ends the branch"),
            Some(State::Aborted) => self.finish(Phase::RolledBack, "The resolver ends the branch"),
            Some(_) => self.scene.first(
                "undecided",
                "The resolver reads that nothing is decided. The coordinator may only be slow.",
            ),
        }
    }

    fn finish(&mut self, end: Phase, how: &str) {
        for (branch, (_, name)) in self.branches.iter_mut().zip(DATABASES) {
            if *branch == Phase::Prepared {
                *branch = end;
                self.scene.step(format!("{how} in {name}: it is {}.", end.word()));
            }
        }
    }

    fn draw(&mut self) {
        let state = self.state().map(|state| format!("{state:?}").to_lowercase());
        let name = if self.model.replicated { "Quorate" } else { "coordinator's disk" };
        let role = if state.is_some() { "running" } else { "down" };
        let state = state.unwrap_or_else(|| "unavailable".to_owned());
        self.scene.card(QUORATE, name, role, &[("transaction", &state)]);
        let role = if self.is_down() { "down" } else { "running" };
        self.scene.card(COORDINATOR, "coordinator", role, &[]);
        self.scene.card(RESOLVER, "resolver", "running", &[]);
        for (branch, (id, name)) in self.branches.into_iter().zip(DATABASES) {
            self.scene.card(id, name, "database", &[("branch", &branch.word())]);
        }
        let prepared = self.branches.iter().filter(|branch| **branch == Phase::Prepared).count();
        self.scene.chart("Branches in doubt", "", &[("prepared", prepared as u64)]);
    }
}

/// One branch in each database.
fn branches() -> Vec<Branch> {
    let branch = |(id, name): (u64, &str)| {
        let resource_id = format!("00000000-0000-4000-8000-{id:012}");
        let resource = Some(Resource { name: name.to_owned(), resource_id });
        Branch { resource, number: id as u32, finished: false }
    };
    DATABASES.map(branch).into()
}
