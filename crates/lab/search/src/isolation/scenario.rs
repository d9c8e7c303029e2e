//! Makes a log with an attack from a seed.
//!
//! The hostile tenants know all ids of their victims. They send random commands, and repeat those that
//! succeed with new names until a limit stops them. Some attacks take commands that agree in several
//! values, so those are written out.

use std::collections::BTreeMap;

use prost::Message as _;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::{HOSTILE, VICTIM, cluster::Cluster, contains, oracle};
use crate::{
    log::{Attack, Log},
    member::{Error, Failure},
    observe::observe,
    requests::{
        CLUSTER_ID, COMMAND, Generator, OPERATIONS, Operation, Schema, TENANTS, Value, chance,
        operation_of, pick, token_hash,
    },
};
use quorate_proto::{
    auth::v1::{Access, CreateRoleRequest, CreateTokenRequest, CreateUserRequest, Grant, Kind},
    command::v1::{
        Actor, AssignQueries, Command, CommitQuery, CreateDefinition, Outcome, PutBatch,
        QueryStreams, StateChange, command::Op,
    },
    event::v1::{
        AppendRequest, DeleteStreamRequest, EraseStreamRequest, Event, SetPrefixLimitsRequest,
        StreamLimits,
    },
    kafka::v1::{CreateTopicRequest, InitProducerRequest, ProduceRequest, ProducerSequence},
    kv::v1::StreamedPut,
    session::v1::OpenSessionRequest,
    sql::v1::{Definition, ObjectKind, Progress},
    transaction::v1::{AbortRequest, CommitRequest},
};
use quorate_state_machine::{Requirement, Requires as _, validate};
use quorate_types::Rng;

/// How many random commands the victim sends before the attack, and after it.
const VICTIM_COMMANDS: usize = 150;
/// The victim stays inside its shares, because at most so many of each of its commands succeed.
const ACCEPTED_MAX: u32 = 2;
/// How many random commands the hostile tenants send, without their repetitions.
const HOSTILE_COMMANDS: usize = 200;
/// How often they repeat commands at most: usually, and at times beyond the limits on objects.
const REPETITIONS: [u64; 2] = [20, 1_100];
/// A repetition ends after so many rounds in which everything was refused.
const REFUSED_MAX: u32 = 4;
/// The numbers of the transactions that the victims commit after the attack.
const OPEN_TRANSACTIONS: core::ops::Range<u64> = 1..4;

/// Makes the log of a seed, and checks it.
pub fn attack(seed: u64) -> (Log, Result<(), Failure>) {
    let mut scenario = Scenario {
        cluster: Cluster::new(),
        rng: Rng::new(seed),
        users: Vec::new(),
        repetitions: 0,
    };
    let made = scenario.run();
    let mut log = scenario.cluster.log;
    let attack = *made.as_ref().unwrap_or(&Attack { setup: 0, first: u64::MAX, end: u64::MAX });
    log.attack = Some(attack);
    let result = match made {
        Ok(_) => oracle::check(&log, attack),
        Err(error) => Err(Failure::new("entry-applies", error, log.steps.len())),
    };
    (log, result)
}

/// The administrator of a namespace.
struct User {
    tenant: &'static str,
    actor: Actor,
    generator: Generator,
}

struct Scenario {
    cluster: Cluster,
    rng: Rng,
    /// The victim, and then the hostile tenants.
    users: Vec<User>,
    /// Makes the names and ids of repetitions unique.
    repetitions: u64,
}

impl Scenario {
    fn run(&mut self) -> Result<Attack, Error> {
        let [admin, actors @ ..] = self.cluster.found()?;
        for (tenant, actor) in [VICTIM].into_iter().chain(HOSTILE).zip(actors) {
            let generator = Generator::new(Schema::native(), self.rng.stream(tenant));
            self.users.push(User { tenant, actor, generator });
        }
        self.cluster.require(None, AssignQueries { node_id: 1, ..Default::default() })?;
        let setup = self.cluster.len();
        self.administer(admin)?;
        let victims = [(admin, "solo"), (actors[0], "bank/own")];
        let mut sessions = Vec::new();
        for (actor, name) in victims {
            sessions.push(self.prepare(actor, name)?);
        }
        self.work()?;
        self.cluster.rest(61_000)?;
        let first = self.cluster.len();
        // The quota of the second hostile tenant refuses this state.
        self.cluster.require(Some(actors[2]), create_query(&format!("{}/large", HOSTILE[1])))?;
        self.cluster.require(None, commit_query(self.cluster.len(), 0, 40_000))?;
        self.harass()?;
        for user in 1..self.users.len() {
            self.exhaust(user, &sessions)?;
        }
        self.cluster.rest(0)?;
        let end = self.cluster.len();
        let mut later = Vec::new();
        for ((actor, name), session) in victims.into_iter().zip(sessions) {
            let commits = OPEN_TRANSACTIONS.map(|number| commit(session, number));
            let new = format!("{name}-new");
            let others = [
                erase(name),
                produce(&format!("{name}-topic"), session + 1, 1),
                put_batch(name, 2),
                create_user(&new),
                create_query(&new),
            ];
            later.extend(commits.chain(others).map(|op| (Some(actor), op)));
            later.push((None, commit_query(session + 2, 1, 100)));
        }
        later.extend((0..VICTIM_COMMANDS).map(|_| (Some(actors[0]), self.generate(0))));
        for (actor, op) in later {
            let step = self.cluster.step(actor, op);
            self.cluster.log.steps.push(step);
        }
        Ok(Attack { setup, first, end })
    }

    /// Leaves audit events of the administrator that have names of the hostile tenants.
    fn administer(&mut self, admin: Actor) -> Result<(), Error> {
        for prefix in HOSTILE.into_iter().flat_map(administered) {
            let grants = vec![
                Grant::on_prefix(Access::Read, Kind::Stream, &prefix),
                Grant::exact(Access::Read, Kind::Stream, &prefix),
            ];
            let name = format!("auditors-{}", self.cluster.len());
            self.cluster
                .require(Some(admin), CreateRoleRequest { name, grants, ..Default::default() })?;
            let limits = Some(StreamLimits { max_count: Some(1_000), ..StreamLimits::default() });
            let rule = SetPrefixLimitsRequest { prefix, limits, ..Default::default() };
            self.cluster.require(Some(admin), rule)?;
        }
        Ok(())
    }

    /// Gives a victim a session with a decision, a producer, a running query, a put stream, a notice and
    /// a finished erasure. Returns the session; the producer and the query have the next ids.
    fn prepare(&mut self, actor: Actor, name: &str) -> Result<u64, Error> {
        self.cluster.require(Some(actor), OpenSessionRequest::default())?;
        let session = self.cluster.len();
        let topic = format!("{name}-topic");
        let own = [
            InitProducerRequest {}.into(),
            create_query(&format!("{name}-query")),
            commit(session, 0),
            create_topic(&topic),
            produce(&topic, session + 1, 0),
            append(name),
            put_batch(name, 1),
        ];
        for op in own.into_iter().chain(create_and_erase(&format!("{name}-erased"))) {
            self.cluster.require(Some(actor), op)?;
        }
        self.cluster.require(None, commit_query(session + 2, 0, 100))?;
        self.cluster.rest(0)?;
        Ok(session)
    }

    /// The victim's random commands before the attack.
    fn work(&mut self) -> Result<(), Error> {
        let mut accepted = BTreeMap::<&str, u32>::new();
        for _ in 0..VICTIM_COMMANDS {
            let op = self.generate(0);
            let count = accepted.entry(&operation_of(&op).name).or_default();
            if *count < ACCEPTED_MAX && self.send(0, op)? {
                *count += 1;
            }
        }
        Ok(())
    }

    /// The random commands of the hostile tenants.
    fn harass(&mut self) -> Result<(), Error> {
        let mut accepted = Vec::new();
        for _ in 0..HOSTILE_COMMANDS {
            let user = pick(&mut self.rng, &[1, 1, 2]);
            let op = self.generate(user);
            if !self.send(user, op.clone())? {
                continue;
            }
            accepted.push((user, op));
            if chance(&mut self.rng, 30) {
                let own = accepted.iter().rev().filter(|(of, _)| *of == user);
                let last = own.take(pick(&mut self.rng, &[1, 1, 2, 3])).map(|(_, op)| op.clone());
                let mut last = Vec::from_iter(last);
                last.reverse();
                let count = REPETITIONS[usize::from(chance(&mut self.rng, 2))];
                self.repeat(user, &last, count / last.len() as u64)?;
                self.cluster.rest(0)?;
            }
        }
        Ok(())
    }

    /// Attacks the victims' transactions, the rows that no tenant can delete, and the limits of objects.
    fn exhaust(&mut self, user: usize, sessions: &[u64]) -> Result<(), Error> {
        let User { tenant, actor, .. } = self.users[user];
        let prefix = format!("{tenant}/");
        let resource = format!("{tenant}/none");
        for number in OPEN_TRANSACTIONS {
            for session in sessions {
                let resource = pick(&mut self.rng, &[&*resource, &*resource, ""]);
                self.send(user, abort(*session, number, resource))?;
            }
        }
        self.send(user, OpenSessionRequest::default().into())?;
        let session = self.cluster.len();
        self.send(user, InitProducerRequest {}.into())?;
        for op in administered(tenant).iter().flat_map(|name| create_and_erase(name)) {
            self.cluster.propose(Some(actor), op)?;
        }
        self.cluster.rest(0)?;
        let topic = format!("{prefix}topic");
        self.repeat(user, &[create_topic(&topic), produce(&topic, session + 1, 0)], 20)?;
        let decision =
            if chance(&mut self.rng, 50) { abort(session, 0, "") } else { commit(session, 0) };
        self.repeat(user, &[decision], 40)?;
        self.repeat(user, &[put_batch(&topic, 1)], 20)?;
        // All rests together are shorter than the time for which requests are remembered.
        for _ in 0..3 {
            self.repeat(user, &create_and_erase(&prefix), 6)?;
            self.cluster.rest(61_000)?;
        }
        self.repeat(user, &create_and_erase(&prefix), 6)?;
        self.repeat(user, &[create_user(&topic), create_query(&topic)], 100)
    }

    /// Sends commands again and again, each time with new names and ids.
    fn repeat(&mut self, user: usize, ops: &[Op], count: u64) -> Result<(), Error> {
        let User { tenant, actor, .. } = self.users[user];
        let keeps_names = ops.len() == 1 && chance(&mut self.rng, 20);
        let mut refused = 0;
        for _ in 0..count {
            self.repetitions += 1;
            refused += 1;
            for op in ops {
                let op = vary(op, (!keeps_names).then_some(tenant), self.repetitions);
                if validate(&op).is_ok() && self.cluster.propose(Some(actor), op)?.is_some() {
                    refused = 0;
                }
            }
            if refused == REFUSED_MAX {
                break;
            }
        }
        Ok(())
    }

    /// A valid command of a tenant. A hostile one sometimes keeps the names of its victim.
    fn generate(&mut self, user: usize) -> Op {
        let User { tenant, generator, .. } = &mut self.users[user];
        generator.set_cluster(CLUSTER_ID, self.cluster.now_ms());
        loop {
            let operation: &Operation =
                &OPERATIONS[self.rng.below(OPERATIONS.len() as u64) as usize];
            if operation.decode(&[]).is_some_and(|(op, _)| is_reserved(&op)) {
                continue;
            }
            let mut message =
                generator.generate(&operation.message, |encoded| operation.is_valid(encoded));
            let keeps_victim = chance(&mut self.rng, 15);
            for other in TENANTS.into_iter().filter(|other| *other != VICTIM || !keeps_victim) {
                for at in 0..message.len() {
                    if message[at..].starts_with(other.as_bytes()) {
                        message[at..at + other.len()].copy_from_slice(tenant.as_bytes());
                    }
                }
            }
            // A tenant that changes its own user or role could do nothing more.
            let locks_out = contains(&message, "/app") || contains(&message, "/admin");
            let Some((mut op, _)) = operation.decode(&message) else { continue };
            // No tenant can guess the token of another.
            if let Op::CreateToken(CreateTokenRequest { secret: Some(secret), .. }) = &mut op {
                secret.sha256 = token_hash(20 * user as u8 + self.rng.below(12) as u8).into();
            }
            if !locks_out && validate(&op).is_ok() {
                return op;
            }
        }
    }

    /// Applies a command, and returns whether it has succeeded. All tenants learn from the victim's.
    fn send(&mut self, user: usize, op: Op) -> Result<bool, Error> {
        let Some(result) = self.cluster.propose(Some(self.users[user].actor), op)? else {
            return Ok(false);
        };
        let request = &self.cluster.log.steps.last().expect("it was applied").command;
        let response = Outcome { result: Some(result) }.encode_to_vec();
        let learners = if user == 0 { 0..self.users.len() } else { user..user + 1 };
        for User { generator, .. } in &mut self.users[learners] {
            generator.learn((COMMAND, request), ("quorate.command.v1.Outcome", &response));
        }
        observe(&self.cluster.member.view(), &mut self.users[user].generator, &mut self.rng)?;
        Ok(true)
    }
}

/// Whether only nodes and administrators may send a command, whatever it contains.
fn is_reserved(op: &Op) -> bool {
    let mut is_reserved = false;
    op.requires(&mut |requirement| {
        is_reserved |= match requirement {
            Requirement::Grant(grant) => grant.kind == Kind::Cluster,
            other => other == Requirement::Node,
        };
    });
    is_reserved
}

/// A command with the ids of a repetition, and with its names if a tenant is given.
fn vary(op: &Op, tenant: Option<&str>, number: u64) -> Op {
    let command = Command { op: Some(op.clone()), ..Command::default() }.encode_to_vec();
    let varied = Schema::native().rewrite(COMMAND, &command, &mut |field, value| {
        let Value::Text(bytes) = &value else { return Some(value) };
        let text = String::from_utf8_lossy(bytes);
        let text = match (field, text.rsplit_once('-')) {
            ("request_id", _) => Uuid::from_u64_pair(number, xxh3_64(bytes)).to_string(),
            ("stream_id", _) => format!("{number:016}"),
            ("transaction_id", Some((session, _))) => format!("{session}-{number:x}"),
            _ if tenant.is_some_and(|tenant| text.starts_with(tenant)) => format!("{text}{number}"),
            _ => return Some(value.clone()),
        };
        Some(text.as_str().into())
    });
    let varied = Command::decode(&varied[..]).ok().and_then(|command| command.op);
    varied.expect("only texts have changed")
}

/// The names of a tenant that the administrator uses, as prefixes and as streams.
fn administered(tenant: &str) -> [String; 2] {
    ["", "orders"].map(|name| format!("{tenant}/{name}"))
}

fn transaction_id(session: u64, number: u64) -> String {
    format!("{}-{session:x}-{number:x}", CLUSTER_ID.simple())
}

fn commit(session: u64, number: u64) -> Op {
    CommitRequest { transaction_id: transaction_id(session, number), ..Default::default() }.into()
}

fn abort(session: u64, number: u64, resource: &str) -> Op {
    let transaction_id = transaction_id(session, number);
    let resource = resource.to_owned();
    AbortRequest { transaction_id, resource, ..Default::default() }.into()
}

fn event() -> Event {
    Event { r#type: "a".to_owned(), ..Event::default() }
}

fn append(stream: &str) -> Op {
    AppendRequest { stream: stream.to_owned(), events: vec![event()], ..Default::default() }.into()
}

fn erase(stream: &str) -> Op {
    EraseStreamRequest { stream: stream.to_owned(), ..Default::default() }.into()
}

fn create_and_erase(stream: &str) -> [Op; 3] {
    let deletion = DeleteStreamRequest { stream: stream.to_owned(), ..Default::default() };
    [append(stream), deletion.into(), erase(stream)]
}

fn create_topic(name: &str) -> Op {
    CreateTopicRequest { name: name.to_owned(), partitions: 1, ..Default::default() }.into()
}

fn produce(topic: &str, producer_id: u64, first_sequence: u32) -> Op {
    let sequence = Some(ProducerSequence { producer_id, epoch: 0, first_sequence });
    ProduceRequest {
        topic: topic.to_owned(),
        partition: 0,
        events: vec![event()],
        sequence,
        ..Default::default()
    }
    .into()
}

fn put_batch(key: &str, first_sequence: u64) -> Op {
    let puts = vec![StreamedPut { key: key.to_owned().into(), ..Default::default() }];
    PutBatch { stream_id: vec![9; 16].into(), first_sequence, puts }.into()
}

fn create_user(name: &str) -> Op {
    CreateUserRequest { name: name.to_owned(), ..Default::default() }.into()
}

fn create_query(name: &str) -> Op {
    let streams = Some(QueryStreams { output: format!("{name}-out"), ..Default::default() });
    let name = name.to_owned();
    let kind = ObjectKind::Query.into();
    let definition = Some(Definition { name, kind, ..Default::default() });
    CreateDefinition { definition, streams, ..Default::default() }.into()
}

/// The only node owns a query from the entry that creates it, so its epoch is its id.
fn commit_query(query_id: u64, sequence: u64, state_bytes: usize) -> Op {
    CommitQuery {
        query_id,
        epoch: query_id,
        sequence,
        state_changes: vec![StateChange {
            key: "k".into(),
            value: Some(vec![0; state_bytes].into()),
        }],
        events: vec![event()],
        progress: Some(Progress { rows: sequence + 1, ..Progress::default() }),
        ..CommitQuery::default()
    }
    .into()
}
