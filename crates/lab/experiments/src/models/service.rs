//! A healthy cluster as one participant: the shipped state machine behind a log that commits at
//! once. Only the leader's timers of sessions are modelled here.

use std::{collections::BTreeMap, sync::Arc};

use prost::Message as _;

use quorate_proto::{
    command::v1::{Command, ExpireSessions, ExpiredSession, Origin, command::Op, outcome},
    event::v1::{AppendRequest, Event},
    kv::v1::{DeleteRangeRequest, PutRequest, RangeRequest},
};
use quorate_raft::{Entry, Payload};
use quorate_state_machine::{COMMAND_VERSION, Machine, MachineConfig, SessionEffect, View};
use quorate_store::MemoryStore;
use quorate_types::{LogTime, Term};

pub(super) type Answer = outcome::Result;

/// Why the store cannot fail.
pub(super) const IN_MEMORY: &str = "the store is in memory";
/// The stream of [`append`].
pub(super) const STREAM: &str = "orders";
/// The id of the service's card.
pub(super) const QUORATE: u64 = 1;

struct Session {
    ttl: u64,
    renewed: u64,
    epoch: u64,
}

pub(super) struct Service {
    pub(super) machine: Machine,
    pub(super) log: Vec<Entry>,
    sessions: BTreeMap<u64, Session>,
    answers: BTreeMap<u64, Answer>,
}

impl Service {
    pub(super) fn new() -> Self {
        Self {
            machine: empty_machine(),
            log: Vec::new(),
            sessions: BTreeMap::new(),
            answers: BTreeMap::new(),
        }
    }

    /// Applies a command. Returns the number under which its answer appears, now or later.
    pub(super) fn submit(&mut self, now: u64, op: Op) -> u64 {
        let index = self.machine.head().index.next();
        let payload = Payload::Command(encode(1, index.value(), op).into());
        let entry = Entry { index, term: Term::new(1), time: LogTime::from_millis(now), payload };
        let applied = self.machine.apply(core::slice::from_ref(&entry)).expect(IN_MEMORY);
        self.log.push(entry);
        for (origin, outcome) in applied.outcomes {
            self.answers.extend(outcome.result.map(|answer| (origin.sequence, answer)));
        }
        for effect in applied.sessions {
            match effect {
                SessionEffect::Started { session, ttl, epoch, .. } => {
                    let ttl = ttl.as_millis() as u64;
                    self.sessions.insert(session.value(), Session { ttl, renewed: now, epoch })
                }
                SessionEffect::Closed { session } => self.sessions.remove(&session.value()),
            };
        }
        index.value()
    }

    pub(super) fn answer(&mut self, call: u64) -> Option<Answer> {
        self.answers.remove(&call)
    }

    /// Applies a command that does not wait.
    pub(super) fn call(&mut self, now: u64, op: Op) -> Answer {
        let call = self.submit(now, op);
        self.answer(call).expect("the command does not wait")
    }

    /// Restarts the TTL of a session; `false` if it has ended.
    pub(super) fn renew(&mut self, now: u64, session: u64) -> bool {
        let Some(session) = self.sessions.get_mut(&session) else { return false };
        session.renewed = now;
        true
    }

    /// Ends a session whose TTL has passed, and returns it.
    pub(super) fn expire(&mut self, now: u64) -> Option<u64> {
        let (&session_id, due) = self.sessions.iter().find(|(_, s)| s.renewed + s.ttl <= now)?;
        let sessions = vec![ExpiredSession { session_id, epoch: due.epoch }];
        self.call(now, Op::ExpireSessions(ExpireSessions { term: 1, sessions }));
        Some(session_id)
    }
}

pub(super) fn empty_machine() -> Machine {
    Machine::open(Arc::new(MemoryStore::new()), MachineConfig::default()).expect(IN_MEMORY)
}

pub(super) fn view(machine: &Machine) -> View {
    View::new(machine.store().snapshot())
}

/// All keys with their values.
pub(super) fn keys(machine: &Machine) -> BTreeMap<String, String> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let found = view(machine).range(&all).expect("the newest revision exists");
    found.kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

/// The first digits of the hash of the whole state.
pub(super) fn hash(machine: &Machine) -> String {
    match view(machine).state_hash(machine.head().kv_revision()) {
        Ok(found) => found.full_hash.chars().take(8).collect(),
        _ => "unreadable".into(),
    }
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into()
}

/// A command as it is in the log.
pub(super) fn encode(node_id: u64, sequence: u64, op: Op) -> Vec<u8> {
    let origin = Some(Origin { node_id, boot: 1, sequence });
    Command { version: COMMAND_VERSION, origin, op: Some(op), ..Default::default() }.encode_to_vec()
}

/// Puts a key, or deletes it if there is no value.
pub(super) fn write(key: &str, value: Option<String>) -> Op {
    let key = key.to_owned().into();
    match value {
        Some(value) => Op::Put(PutRequest { key, value: value.into(), ..Default::default() }),
        None => Op::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
    }
}

/// Appends an event whose type is its name.
pub(super) fn append(name: &str, bytes: u64, request_id: String) -> Op {
    let data = Some(vec![b'x'; bytes as usize].into());
    let events = vec![Event { r#type: name.into(), data, ..Default::default() }];
    Op::Append(AppendRequest { stream: STREAM.into(), events, request_id, ..Default::default() })
}
