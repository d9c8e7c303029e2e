//! Commands as the etcd front end sends them, to any node: leases whose ids are used again, nested
//! transactions over a few keys, whole ranges, and changes of the retention.
//!
//! No lease is renewed, so the short ones expire.

use bytes::Bytes;
use uuid::Uuid;

use crate::{
    answers::span,
    invariants::{Leases, OWNER, PREFIX},
    world::{
        World, WorldEvent,
        actors::groups::one_of,
        state::{LeaseCalls, Phase},
    },
};
use quorate_proto::{
    command::v1::command::Op,
    kv::v1::{
        CompactRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
        Retention, SetRetentionRequest, SkipRevisionsRequest, TxnRequest, WholeRange,
        compare::Target, request_op::Request, retention::Limit,
    },
    session::v1::{CloseSessionRequest, OpenSessionRequest},
};
use quorate_state_machine::validate;
use quorate_types::{Duration, Rng};

const LEASE_IDS: [i64; 5] = [1, 2, -7, i64::MAX, i64::MIN];
const TTLS_MS: [u64; 4] = [1_000, 1_000, 2_500, 9_000_000_000_000];
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The keys that one command binds to a lease: more than an entry releases of a session.
const LARGE_KEYS: u64 = 20;
const DEPTH_MAX: u64 = 3;

impl World {
    pub(in crate::world) fn leases_due(&mut self, mut calls: Box<LeaseCalls>) {
        if self.phase != Phase::Faults {
            return;
        }
        let Some(model) = self.checks.leases.as_ref() else { return };
        let LeaseCalls { rng, sent } = &mut *calls;
        let op = match rng.below(12) {
            0 if !sent.is_empty() => one_of(&sent[sent.len().saturating_sub(12)..], rng),
            _ => Draw { model, rng }.command(sent.len() as u128 + 1),
        };
        sent.push(op.clone());
        self.propose(rng.below(self.plan.settings.nodes) as usize, op);
        let pause = rng.between(Duration::ZERO, Duration::from_millis(70));
        self.after(pause, WorldEvent::LeasesDue(calls));
    }
}

fn key(name: &str) -> Bytes {
    format!("{PREFIX}{name}").into()
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

struct Draw<'a> {
    model: &'a Leases,
    rng: &'a mut Rng,
}

impl Draw<'_> {
    fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    fn command(&mut self, number: u128) -> Op {
        let request_id = Uuid::from_u128(number).to_string();
        let lease_id = one_of(&LEASE_IDS, self.rng);
        match self.rng.below(400) {
            0..44 => {
                let ttl_ms = one_of(&TTLS_MS, self.rng);
                // Some are plain sessions, which leases must not be confused with.
                let lease_id = if ttl_ms == 2_500 && self.one_in(2) { 0 } else { lease_id };
                let ttl = span(ttl_ms);
                let owner = OWNER.to_owned();
                Op::OpenSession(OpenSessionRequest { ttl, owner, request_id, lease_id })
            }
            44..58 => Op::CloseSession(CloseSessionRequest { session_id: 0, request_id, lease_id }),
            58..70 => Op::Txn(TxnRequest { request_id, ..self.large_lease() }),
            70..75 => self.set_retention(),
            75..77 => {
                let revision = self.revision() + one_of(&[0, 20, 1_000], self.rng);
                Op::SkipRevisions(SkipRevisionsRequest { revision, request_id: String::new() })
            }
            77..83 => {
                Op::Compact(CompactRequest { revision: self.revision(), ..Default::default() })
            }
            83..110 => Op::DeleteRange(DeleteRangeRequest { request_id, ..self.delete() }),
            110..210 => Op::Put(PutRequest { request_id, ..self.put() }),
            _ => loop {
                // The model objects if one that writes a key twice passes.
                let op = Op::Txn(TxnRequest { request_id: request_id.clone(), ..self.txn(1) });
                if validate(&op).is_ok() {
                    break op;
                }
            },
        }
    }

    fn set_retention(&mut self) -> Op {
        let limit = match self.rng.below(5) {
            0 => None,
            1 | 2 => Some(Limit::Revisions(one_of(&[1, 5, 30], self.rng))),
            _ => span(one_of(&[1_000, 1_500], self.rng)).map(Limit::Age),
        };
        let retention = Some(Retention { limit });
        Op::SetRetention(SetRetentionRequest { retention, request_id: String::new() })
    }

    /// A recent revision, or one that does not exist yet.
    fn revision(&mut self) -> u64 {
        (self.model.head().kv.revision.value() + 1).saturating_sub(self.rng.below(12)).max(1)
    }

    /// Usually an open session and its lease id.
    fn session(&mut self) -> (u64, i64) {
        let open = self.model.sessions().iter().map(|(session, lease_id)| (*session, *lease_id));
        let open: Vec<_> = open.collect();
        if open.is_empty() || self.one_in(8) {
            return (0, one_of(&LEASE_IDS, self.rng));
        }
        one_of(&open, self.rng)
    }

    fn value(&mut self) -> Bytes {
        one_of(&["", "u", "v", "vv", "w"], self.rng).into()
    }

    /// One key, or a range that ends before the keys of large leases.
    fn range(&mut self) -> (Bytes, Bytes) {
        let first = key(one_of(&NAMES, self.rng));
        (first, if self.one_in(3) { key("f") } else { Bytes::new() })
    }

    fn put(&mut self) -> PutRequest {
        let mut put = PutRequest {
            key: key(one_of(&NAMES, self.rng)),
            prev_kv: self.one_in(2),
            keep_value: self.one_in(6),
            keep_session: self.one_in(6),
            ..PutRequest::default()
        };
        if !put.keep_value {
            put.value = self.value();
        }
        if !put.keep_session && self.one_in(2) {
            // The session of a lease must be refused.
            match self.session() {
                (session, lease_id) if lease_id == 0 || self.one_in(16) => put.session_id = session,
                (_, lease_id) => put.lease_id = lease_id,
            }
        }
        put
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.range();
        let prev_kv = self.one_in(2);
        DeleteRangeRequest { key, range_end, prev_kv, ..DeleteRangeRequest::default() }
    }

    fn read(&mut self) -> RangeRequest {
        let mut bound = || self.one_in(8).then(|| self.revision());
        let filters = WholeRange {
            min_mod_revision: bound().unwrap_or(0),
            max_mod_revision: bound(),
            min_create_revision: bound().unwrap_or(0),
            max_create_revision: bound(),
            ..WholeRange::default()
        };
        let sort_by = self.rng.below(5) as i32;
        let descending = self.one_in(2);
        RangeRequest {
            key: key(one_of(&["a", "a", "c"], self.rng)),
            range_end: one_of(&[key("f"), key("f"), key("z"), Bytes::new()], self.rng),
            limit: self.rng.below(4),
            revision: if self.one_in(6) { self.revision() } else { 0 },
            stale: false,
            keys_only: self.one_in(4),
            count_only: self.one_in(12),
            whole: Some(WholeRange { sort_by, descending, ..filters }),
        }
    }

    fn compare(&mut self) -> Compare {
        let target = Some(match self.rng.below(6) {
            0 => Target::Version(self.rng.below(3)),
            1 => Target::CreateRevision(self.revision()),
            2 => Target::ModRevision(self.revision()),
            3 => Target::Value(self.value()),
            4 => Target::SessionId(self.session().0),
            _ => Target::LeaseId(self.session().1),
        });
        let (key, range_end) = self.range();
        Compare { key, range_end, operator: 1 + self.rng.below(4) as i32, target }
    }

    /// Its comparison distinguishes it from the transactions of clients.
    fn txn(&mut self, depth: u64) -> TxnRequest {
        TxnRequest {
            compare: (0..1 + u64::from(self.one_in(4))).map(|_| self.compare()).collect(),
            success: self.branch(depth),
            failure: self.branch(depth),
            request_id: String::new(),
        }
    }

    fn branch(&mut self, depth: u64) -> Vec<RequestOp> {
        let mut requests = Vec::new();
        for _ in 0..1 + self.rng.below(2) {
            requests.push(match self.rng.below(5) {
                0 => Request::DeleteRange(self.delete()),
                1 | 2 => Request::Put(self.put()),
                _ => Request::Range(self.read()),
            });
        }
        // A nested transaction often comes after a write, which its comparisons must not see.
        if depth < DEPTH_MAX && self.one_in(1 + depth) {
            let place = requests.len() - usize::from(self.one_in(4));
            requests.insert(place, Request::Txn(self.txn(depth + 1)));
        }
        requests.into_iter().map(operation).collect()
    }

    fn large_lease(&mut self) -> TxnRequest {
        let lease_id = self.session().1;
        let first = self.rng.below(LARGE_KEYS);
        let put = |number| {
            let key = key(&format!("n{number}"));
            operation(Request::Put(PutRequest { key, lease_id, ..PutRequest::default() }))
        };
        let success: Vec<_> = (first..first + LARGE_KEYS).map(put).collect();
        let compare = vec![self.compare()];
        let failure = success.clone();
        TxnRequest { compare, success, failure, request_id: String::new() }
    }
}
