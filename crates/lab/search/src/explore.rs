//! Makes a log from a seed, while it applies the log: each command is generated for the state before it.
//!
//! Each seed prefers other commands, names, limits and paces of time (swarm testing; Groce et al., 2012).
//! Besides the clients, it plays what nodes propose, from the same reads of the state as they do.

use std::collections::BTreeMap;

use prost::Message as _;
use uuid::Uuid;

use crate::{
    check::Checker,
    freeing::{Freed, rare_commands},
    log::{Log, START_MS, Step},
    member::Failure,
    observe::{observe, observe_queries},
    requests::{
        CLUSTER_ID, COMMAND, Generator, NAMES, OPERATIONS, Operation, PERSONAL_STREAM, Schema,
        TENANTS, chance, operation_of, pick, token_hash,
    },
    subjects,
    tables::Coverage,
    views,
};
use quorate_proto::{
    ELECTION_PREFIX,
    auth::v1::{
        CreateNamespaceRequest, CreateTokenRequest, CreateUserRequest, InitRequest, Mode, Quotas,
        Secret, UpdateNamespaceRequest,
    },
    cluster::v1::MemberState,
    command::v1::{
        Actor, AssignQueries, Command, CommitQuery, CreateDefinition, FoundCluster, Origin,
        QueryStreams, RegisterMember, command::Op, outcome,
    },
    discovery::v1::RegisterRequest,
    election::v1::ProclaimRequest,
    event::v1::{
        AppendRequest, DeleteStreamRequest, EraseStreamRequest, Event, SetStreamLimitsRequest,
        StreamLimits,
    },
    kv::v1::PutRequest,
    lock::v1::{AcquireRequest, ReleaseRequest},
    session::v1::OpenSessionRequest,
    shard::v1::{
        DefineRequest, DescribeRequest, FailedLoad, Grant, JoinRequest, ReportRequest, ShardSet,
    },
    sql::v1::{Definition, ObjectKind},
};
use quorate_state_machine::{
    Applied, COMMAND_VERSION, FEATURE_LEVEL, FIRST_LEVEL, Requirement, Requires as _, catch_refusal,
};
use quorate_types::Rng;

/// The pauses of a jump of time, in milliseconds: beyond each kind of timer.
const JUMPS_MS: &[u64] = &[200, 1_000, 3_000, 61_000, 700_000, 4_000_000, 90_000_000, 700_000_000];

/// How many consecutive commands a seed prefers together.
const NEIGHBOURS: usize = 10;

/// So many entries of an idle cluster are enough to erase any stream of a log.
const ERASURE_STEPS_MAX: usize = 10_000;

/// For each command, how many were applied and how many of those were not refused.
#[derive(Clone, Debug, Default)]
pub struct Counts(pub BTreeMap<&'static str, (u64, u64)>);

impl Counts {
    /// Adds those of another log.
    pub fn add(&mut self, other: &Self) {
        for (name, (applied, accepted)) in &other.0 {
            let sum = self.0.entry(name).or_default();
            *sum = (sum.0 + applied, sum.1 + accepted);
        }
    }

    /// The numbers of all applied and of all accepted commands.
    #[must_use]
    pub fn total(&self) -> (u64, u64) {
        self.0.values().fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1))
    }

    /// The commands that were always refused, or never applied.
    #[must_use]
    pub fn never_accepted(&self) -> Vec<&'static str> {
        self.0.iter().filter(|(_, (_, accepted))| *accepted == 0).map(|(name, _)| *name).collect()
    }
}

/// The result of one seed.
#[derive(Debug)]
pub struct Exploration {
    /// The log, up to the failure if there is one.
    pub log: Log,
    /// The counts of all commands up to the level, including those that the log lacks.
    pub counts: Counts,
    /// After how many erasures the state was searched for the erased name.
    pub erasures_checked: u64,
    /// The tables that restores of its states have changed.
    pub tables: Coverage,
    /// The commands that free something, and how often they have done so above all quotas.
    pub freed: Freed,
    /// The first violated invariant.
    pub result: Result<(), Failure>,
}

/// The program that a search tests.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Its highest feature level. A log may begin at a lower one.
    pub level: u32,
    /// Whether it panics if the output of a query is refused. The generator does not know that.
    pub has_old_bug: bool,
    /// Whether commands that free something are also tried above all quotas, which takes time.
    pub tries_freeing: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { level: FEATURE_LEVEL, has_old_bug: false, tries_freeing: true }
    }
}

/// Makes and checks the log of a seed.
#[must_use]
pub fn explore(seed: u64, Options { level, has_old_bug, tries_freeing }: Options) -> Exploration {
    let mut rng = Rng::new(seed);
    let log = Log { scale: pick(&mut rng, &[0, 0, 1, 2, 8]), has_old_bug, ..Log::default() };
    let operations = || OPERATIONS.iter().filter(|operation| operation.level <= level);
    let mut weights = Vec::from_iter(operations().map(|_| pick(&mut rng, &[0, 1, 1, 1, 2, 4])));
    // The commands of a feature are neighbours in the proto, so this makes a few features meet often.
    for _ in 0..rng.below(5) {
        let first = (rng.below(weights.len() as u64 + NEIGHBOURS as u64) as usize)
            .saturating_sub(NEIGHBOURS);
        weights
            .iter_mut()
            .skip(first)
            .take(NEIGHBOURS)
            .for_each(|weight| *weight = 10 * (*weight).min(2));
    }
    let weighted =
        operations().zip(weights).flat_map(|(op, weight)| core::iter::repeat_n(op, weight));
    let weighted = weighted.collect();
    let mut explorer = Explorer {
        checker: Checker::new(&log, tries_freeing),
        generator: Generator::new(Schema::native(), rng.stream("requests")),
        counts: Counts(operations().map(|operation| (&*operation.name, (0, 0))).collect()),
        pace: pick(&mut rng, &[2, 10, 10, 40]),
        log,
        rng,
        level,
        weighted,
        actors: Vec::new(),
        offers: BTreeMap::new(),
        foundings: 0,
    };
    let result = explorer.run();
    let Explorer { log, counts, checker, .. } = explorer;
    Exploration {
        log,
        counts,
        erasures_checked: checker.erasures_checked,
        tables: checker.tables,
        freed: checker.freed.unwrap_or_default(),
        result,
    }
}

struct Explorer {
    log: Log,
    checker: Checker,
    generator: Generator,
    rng: Rng,
    counts: Counts,
    level: u32,
    /// Each operation as often as its weight.
    weighted: Vec<&'static Operation>,
    /// Before how many entries time passes, in percent.
    pace: u64,
    /// The administrator and the user of each tenant, if the cluster started with users.
    actors: Vec<Actor>,
    /// The session with which each node runs queries.
    offers: BTreeMap<u64, u64>,
    foundings: u128,
}

impl Explorer {
    fn run(&mut self) -> Result<(), Failure> {
        self.found(Step { elapsed_ms: START_MS, ..Step::default() })?;
        if chance(&mut self.rng, 50) {
            self.create_tenants()?;
            if chance(&mut self.rng, 3) {
                self.fill_history()?;
            }
        }
        if chance(&mut self.rng, 50) {
            let names = NAMES.into_iter().chain([PERSONAL_STREAM]);
            self.append(names.flat_map(|name| vec![name.to_owned(); 20]))?;
        }
        if chance(&mut self.rng, 5) {
            // These are more streams than one step of a pass visits.
            for numbers in [0..100, 100..200] {
                self.append(numbers.map(|number| format!("{}{number}", NAMES[0])))?;
            }
        }
        if chance(&mut self.rng, 30) {
            self.create_shards()?;
        }
        if chance(&mut self.rng.stream("restore"), 10) {
            self.restore_with_holder_and_old_events()?;
        }
        if chance(&mut self.rng.stream("query"), 20) {
            self.erase_output_of_query()?;
        }
        let mut view_rng = self.rng.stream("views");
        let view_percent = pick(&mut view_rng, &[0, 0, 5, 30]);
        for _ in 0..pick(&mut self.rng, &[300, 600, 1_500]) {
            if chance(&mut view_rng, view_percent) {
                let op = self.checker.require("state-is-readable", |checker| {
                    views::next(&checker.leader.view(), &self.offers, &mut view_rng)
                })?;
                self.propose_own(op)?;
            }
            let step = self.next_step();
            match self.rng.below(1_000) {
                0 => self.restore(step)?,
                1 | 2 => self.erase_personal_stream()?,
                3..15 => self.change_membership(step)?,
                15..30 => self.repeat(step)?,
                30..50 => drop(self.follow(step)?),
                _ => {
                    let command = self.generate();
                    self.propose(step, command)?;
                }
            }
        }
        self.elect()?;
        for op in rare_commands(self.checker.leader.machine.head(), self.cluster_id()) {
            self.propose_own(op)?;
        }
        self.erase_personal_stream()?;
        let reports = |checker: &mut Checker| subjects::reports(&checker.leader.view());
        for op in self.checker.require("state-is-readable", reports)? {
            self.propose_own(op)?;
        }
        self.checker.finish()
    }

    fn next_step(&mut self) -> Step {
        let rng = &mut self.rng;
        let elapsed_ms = if !chance(rng, self.pace) {
            0
        } else if chance(rng, 15) {
            pick(rng, JUMPS_MS)
        } else {
            pick(rng, &[1, 5, 10, 10])
        };
        let starts_term = chance(rng, 1);
        let sends_snapshot = chance(rng, 2);
        Step { elapsed_ms, starts_term, sends_snapshot, ..Step::default() }
    }

    fn cluster_id(&self) -> Uuid {
        Uuid::from_u128(CLUSTER_ID.as_u128() + self.foundings)
    }

    fn found(&mut self, step: Step) -> Result<(), Failure> {
        self.foundings += 1;
        self.follow(Step { voters: vec![1, 2, 3], ..step })?;
        let member = |node_id: u64| RegisterMember {
            node_id,
            incarnation: Uuid::from_u128(node_id.into()).to_string(),
            peer_address: format!("127.0.0.1:{node_id}"),
            client_address: format!("127.0.0.1:{node_id}"),
            etcd_url: String::new(),
        };
        let state_format =
            (self.rng.below(u64::from(self.level) + 3) as u32).clamp(FIRST_LEVEL, self.level);
        self.propose_own(Op::FoundCluster(FoundCluster {
            cluster_id: self.cluster_id().to_string(),
            members: (1..=3).map(member).collect(),
            state_format,
        }))
    }

    fn restore(&mut self, mut step: Step) -> Result<(), Failure> {
        step.lock_wait_ms = pick(&mut self.rng, &[None, Some(0), Some(50), Some(2_000)]);
        self.found(Step { restores: true, ..step })
    }

    /// Random logs seldom have both when they are restored, and a waiter soon afterwards.
    fn restore_with_holder_and_old_events(&mut self) -> Result<(), Failure> {
        let name = NAMES[0].to_owned();
        let second = quorate_types::Duration::from_secs(1);
        let acquire = Op::Acquire(AcquireRequest { name: name.clone(), ..Default::default() });
        self.propose_own(acquire.clone())?;
        let fencing_token = self.checker.leader.machine.head().revision.value();
        let limits = Some(StreamLimits { max_age: second.try_into().ok(), ..Default::default() });
        let set = SetStreamLimitsRequest { stream: name.clone(), limits, ..Default::default() };
        self.propose_own(Op::SetStreamLimits(set))?;
        self.append([name.clone()].into_iter())?;
        self.restore(Step::default())?;
        self.propose_own(acquire)?;
        self.propose_own(Op::Release(ReleaseRequest {
            name,
            fencing_token,
            ..Default::default()
        }))?;
        self.follow(Step { elapsed_ms: 1_500, ..Step::default() }).map(drop)
    }

    fn propose_own(&mut self, op: Op) -> Result<(), Failure> {
        self.propose(Step::default(), Command { op: Some(op), ..Command::default() })
    }

    fn create_tenants(&mut self) -> Result<(), Failure> {
        let secret = |number| Some(Secret { sha256: token_hash(number).into(), scram: None });
        let mode = pick(&mut self.rng, &[Mode::Enforce, Mode::Enforce, Mode::Observe]).into();
        let init = InitRequest { secret: secret(0), mode, ..Default::default() };
        self.propose_own(Op::InitAuth(init))?;
        for (number, tenant) in (1..).zip(TENANTS) {
            let bytes = pick(&mut self.rng, &[None, None, Some(2_000), Some(20_000)]);
            self.propose_own(Op::CreateNamespace(CreateNamespaceRequest {
                name: tenant.to_owned(),
                quotas: Some(Quotas { bytes, ..Quotas::default() }),
                ..Default::default()
            }))?;
            let user = format!("{tenant}/app");
            let roles = vec![format!("{tenant}/admin")];
            let creation = CreateUserRequest { name: user.clone(), roles, ..Default::default() };
            self.propose_own(Op::CreateUser(creation))?;
            let token = CreateTokenRequest { user, secret: secret(number), ..Default::default() };
            self.propose_own(Op::CreateToken(token))?;
        }
        subjects::setup().into_iter().try_for_each(|op| self.propose_own(op))?;
        self.actors = self.checker.require("state-is-readable", |checker| {
            let view = checker.leader.view();
            (0..3).map(|number| Ok(view.rights_of_token(&token_hash(number))?.actor())).collect()
        })?;
        Ok(())
    }

    /// Replaces so many bytes of a tenant that its history has to be compacted. No random log has as many.
    fn fill_history(&mut self) -> Result<(), Failure> {
        self.propose_own(Op::UpdateNamespace(UpdateNamespaceRequest {
            name: TENANTS[0].to_owned(),
            quotas: Some(Quotas { bytes: Some(1 << 20), ..Quotas::default() }),
            ..Default::default()
        }))?;
        let put = PutRequest { key: NAMES[0].into(), ..PutRequest::default() };
        self.propose_own(Op::Put(PutRequest { value: vec![0; 128 << 10].into(), ..put.clone() }))?;
        let again = Op::Put(PutRequest { keep_value: true, ..put });
        (0..260).try_for_each(|_| self.propose_own(again.clone()))
    }

    /// Starts a shard set with members, which takes three commands that agree in four values.
    fn create_shards(&mut self) -> Result<(), Failure> {
        let name = pick(&mut self.rng, &NAMES).to_owned();
        let set = ShardSet {
            name: name.clone(),
            service: name.clone(),
            shard_count: 4,
            ..Default::default()
        };
        self.propose_own(Op::DefineShards(DefineRequest { set: Some(set), ..Default::default() }))?;
        for instance_id in ["a", "b", "c"].map(str::to_owned) {
            self.propose_own(Op::OpenSession(OpenSessionRequest::default()))?;
            let session_id = self.log.steps.len() as u64;
            self.propose_own(Op::Register(RegisterRequest {
                service: name.clone(),
                instance_id: instance_id.clone(),
                address: "127.0.0.1:1".to_owned(),
                session_id,
                ..Default::default()
            }))?;
            let join =
                JoinRequest { name: name.clone(), instance_id, session_id, ..Default::default() };
            self.propose_own(Op::JoinShards(join))?;
            self.follow(Step { elapsed_ms: 1_000, ..Step::default() })?;
        }
        self.report_shards(&name)
    }

    /// Reports a step of one move and the failure of one load. Random reports seldom name a grant.
    fn report_shards(&mut self, name: &str) -> Result<(), Failure> {
        let request = DescribeRequest { name: name.to_owned(), ..Default::default() };
        let shards = self.checker.require("state-is-readable", |checker| {
            let described = catch_refusal(checker.leader.view().describe_shards(&request))?;
            Ok(described.unwrap_or_default().shards)
        })?;
        let report =
            |session_id| ReportRequest { name: name.into(), session_id, ..Default::default() };
        if let Some(moving) = shards.iter().find(|shard| shard.next_session_id > 0) {
            let ready = vec![Grant { shard: moving.number, fencing_token: moving.fencing_token }];
            self.propose_own(Op::ReportShards(ReportRequest {
                ready,
                ..report(moving.next_session_id)
            }))?;
        }
        if let Some(last) = shards.last() {
            let shard = last.number;
            let fencing_token = last.fencing_token;
            let failed = vec![FailedLoad { shard, fencing_token, error: "no disk".to_owned() }];
            self.propose_own(Op::ReportShards(ReportRequest {
                failed,
                ..report(last.session_id)
            }))?;
        }
        Ok(())
    }

    /// Starts a query with an owner, and an erasure of its output, which seldom meet by chance.
    fn erase_output_of_query(&mut self) -> Result<(), Failure> {
        let name = NAMES[1].to_owned();
        let stream = NAMES[0].to_owned();
        let definition = Definition { name, kind: ObjectKind::Query.into(), ..Default::default() };
        self.propose_own(Op::CreateDefinition(CreateDefinition {
            definition: Some(definition),
            streams: Some(QueryStreams { output: stream.clone(), ..QueryStreams::default() }),
            ..Default::default()
        }))?;
        self.propose_own(Op::AssignQueries(AssignQueries { node_id: 1, ..Default::default() }))?;
        self.append([stream.clone()].into_iter())?;
        self.erase(stream)?;
        // The owner commits more often than time passes.
        let commit = operation_of(&Op::CommitQuery(CommitQuery::default()));
        let all = core::mem::replace(&mut self.weighted, vec![commit]);
        for _ in 0..12 {
            let command = self.generate();
            self.propose(Step::default(), command)?;
        }
        self.weighted = all;
        Ok(())
    }

    fn erase(&mut self, stream: String) -> Result<(), Failure> {
        let deletion = DeleteStreamRequest { stream: stream.clone(), ..Default::default() };
        self.propose_own(Op::DeleteStream(deletion))?;
        self.propose_own(Op::EraseStream(EraseStreamRequest { stream, ..Default::default() }))
    }

    /// Wins an election and proclaims a value. Random commands seldom have the right token for that.
    fn elect(&mut self) -> Result<(), Failure> {
        let name = NAMES[0].to_owned();
        let lock = format!("{ELECTION_PREFIX}{name}");
        self.propose_own(Op::Acquire(AcquireRequest { name: lock, ..Default::default() }))?;
        let fencing_token = self.checker.leader.machine.head().revision.value();
        self.propose_own(Op::Proclaim(ProclaimRequest {
            name,
            fencing_token,
            ..Default::default()
        }))
    }

    /// Appends an event to each of these streams.
    fn append(&mut self, streams: impl Iterator<Item = String>) -> Result<(), Failure> {
        let event = |stream| Event { stream, r#type: "a".to_owned(), ..Event::default() };
        let events = streams.map(event).collect();
        self.propose_own(Op::Append(AppendRequest { events, ..AppendRequest::default() }))
    }

    /// Moves the membership to the roster, as a leader does.
    fn change_membership(&mut self, mut step: Step) -> Result<(), Failure> {
        let roster = self
            .checker
            .require("state-is-readable", |checker| Ok(checker.leader.view().roster()?))?;
        for member in roster.members() {
            match member.state() {
                MemberState::Leaving | MemberState::Reserved => {}
                _ if member.learner || chance(&mut self.rng, 10) => {
                    step.learners.push(member.node_id)
                }
                _ => step.voters.push(member.node_id),
            }
        }
        self.follow(step).map(drop)
    }

    /// Proposes a recent command again, as a client does after a timeout.
    fn repeat(&mut self, step: Step) -> Result<(), Failure> {
        let earlier = self.log.steps.iter().rev().nth(self.rng.below(20) as usize);
        match earlier.map(Step::decode_command) {
            Some(command) if command.op.is_some() => self.propose(step, command),
            _ => Ok(()),
        }
    }

    /// A command that a leader would admit.
    fn generate(&mut self) -> Command {
        let time = self.checker.leader.machine.head();
        let now_ms = time.time.before(time.time_offset).as_millis();
        self.generator.set_cluster(self.cluster_id(), now_ms);
        let level = self.checker.leader.machine.feature_level().max(FIRST_LEVEL);
        loop {
            let operation = pick(&mut self.rng, &self.weighted);
            let message =
                self.generator.generate(&operation.message, |encoded| operation.is_valid(encoded));
            let Some((op, needed)) = operation.decode(&message) else { continue };
            let new_level = match &op {
                Op::FoundCluster(request) => request.state_format,
                Op::RaiseStateFormat(request) => request.state_format,
                // An owner writes only its query's streams, and only those are exceptions to an erasure.
                Op::CommitQuery(request)
                    if request.events.iter().any(|event| event.stream == PERSONAL_STREAM) =>
                {
                    continue;
                }
                _ => 0,
            };
            if needed <= level && new_level <= self.level {
                let actor = self.actor(&op);
                let tenant = self.actors.iter().skip(1).position(|tenant| Some(*tenant) == actor);
                let jwt = match tenant {
                    Some(tenant) if chance(&mut self.rng, 15) => {
                        subjects::identity(&self.checker.leader.view(), tenant)
                    }
                    _ => None,
                };
                return Command { actor, jwt, op: Some(op), ..Command::default() };
            }
        }
    }

    /// Mostly the tenant whose name the command has.
    fn actor(&mut self, op: &Op) -> Option<Actor> {
        let mut is_own = false;
        op.requires(&mut |requirement| is_own |= matches!(requirement, Requirement::Node));
        if self.actors.is_empty() || chance(&mut self.rng, if is_own { 98 } else { 20 }) {
            return None;
        }
        let tenant = TENANTS.iter().position(|tenant| self.generator.focus().starts_with(tenant));
        Some(match tenant {
            _ if chance(&mut self.rng, 8) => pick(&mut self.rng, &self.actors),
            Some(tenant) if chance(&mut self.rng, 70) => self.actors[1 + tenant],
            _ => self.actors[0],
        })
    }

    fn follow(&mut self, step: Step) -> Result<Applied, Failure> {
        self.log.steps.push(step.clone());
        self.checker.follow(&step)
    }

    /// Applies a command, counts it, and learns from what it has done.
    fn propose(&mut self, step: Step, command: Command) -> Result<(), Failure> {
        let sequence = self.log.steps.len() as u64 + 1;
        let origin = Origin { node_id: 1 + self.rng.below(3), boot: 1, sequence };
        let command = Command { version: COMMAND_VERSION, origin: Some(origin), ..command };
        let applied = self.follow(Step { command: command.encode_to_vec().into(), ..step })?;
        let op = command.op.expect("only commands with an operation are proposed");
        let own = applied.outcomes.iter().find(|(to, _)| *to == origin);
        let result = own.and_then(|(_, outcome)| outcome.result.as_ref());
        let is_accepted = !matches!(result, Some(outcome::Result::Refusal(_)));
        let count = self.counts.0.entry(&operation_of(&op).name).or_default();
        *count = (count.0 + 1, count.1 + u64::from(is_accepted));
        if !is_accepted {
            return Ok(());
        }
        if let (Op::AssignQueries(request), Some(outcome::Result::OpenSession(offer))) =
            (&op, result)
        {
            self.offers.insert(request.node_id, offer.session_id);
        }
        if let Op::Acquire(request) = &op {
            let [node_id, boot, sequence] = [origin.node_id, origin.boot, sequence].map(Into::into);
            let name = request.name.as_str().into();
            let call =
                [("name", name), ("node_id", node_id), ("boot", boot), ("sequence", sequence)];
            self.generator.note(call);
        }
        for (to, outcome) in &applied.outcomes {
            let request = &self.log.steps[to.sequence as usize - 1].command;
            let response = ("quorate.command.v1.Outcome", &outcome.encode_to_vec()[..]);
            self.generator.learn((COMMAND, request), response);
        }
        let generator = &mut self.generator;
        let offers = &self.offers;
        let rng = &mut self.rng;
        self.checker.require("state-is-readable", |checker| {
            let view = checker.leader.view();
            observe_queries(&view, offers, generator)?;
            observe(&view, generator, rng)
        })
    }

    /// Erases it as its guide says. Most random erasures meet a command that stores the name again.
    fn erase_personal_stream(&mut self) -> Result<(), Failure> {
        self.erase(PERSONAL_STREAM.to_owned())?;
        for _ in 0..ERASURE_STEPS_MAX {
            self.follow(Step { elapsed_ms: 10, ..Step::default() })?;
            if !self.checker.follows_erasure() {
                return Ok(());
            }
        }
        self.checker.require("erasure-ends", |_| Err("it is still removing rows".into()))
    }
}
