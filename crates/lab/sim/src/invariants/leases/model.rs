//! A naive model of keys, written from `kv.proto`: a map, and a list of all changes.
//!
//! It never compacts, and counts no work: the commands of the workload stay within all limits.

use core::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;

use quorate_proto::{
    command::v1::{Reason, command::Op, outcome::Result as Done},
    kv::v1::{
        Compare, DeleteRangeRequest, DeleteRangeResponse, KeyValue, KvEvent, PutRequest,
        PutResponse, RangeRequest, RangeResponse, ResponseOp, TxnRequest, TxnResponse, WholeRange,
        compare::{Operator, Target},
        kv_event::Kind,
        request_op::Request,
        response_op::Response,
        whole_range::SortBy,
    },
};

/// The prefix of the keys in the model. No client uses it.
pub(crate) const PREFIX: &str = "x/";

type Keys = BTreeMap<Bytes, KeyValue>;

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) keys: Keys,
    /// All changes, each with the version before it.
    pub(super) history: Vec<KvEvent>,
    /// The open sessions of the workload, each with its lease id or 0.
    pub(super) sessions: BTreeMap<u64, i64>,
}

/// The key after a change.
pub(super) fn changed(event: &KvEvent) -> &KeyValue {
    event.kv.as_ref().expect("a change has a key")
}

pub(super) fn deletion(old: &KeyValue, mod_revision: u64) -> KvEvent {
    let kv = KeyValue { key: old.key.clone(), mod_revision, ..KeyValue::default() };
    KvEvent { kind: Kind::Delete.into(), kv: Some(kv), prev_kv: Some(old.clone()) }
}

fn change(keys: &mut Keys, event: &KvEvent) {
    let kv = changed(event);
    match event.kind() {
        Kind::Put => keys.insert(kv.key.clone(), kv.clone()),
        _ => keys.remove(&kv.key),
    };
}

fn select(keys: &Keys, key: &Bytes, end: &Bytes) -> Vec<KeyValue> {
    let is_inside = |kv: &&KeyValue| kv.key == *key || (*key < kv.key && kv.key < *end);
    keys.values().filter(is_inside).cloned().collect()
}

impl Model {
    pub(super) fn record(&mut self, event: KvEvent) {
        change(&mut self.keys, &event);
        self.history.push(event);
    }

    /// The session of a lease.
    pub(super) fn lease(&self, lease_id: i64) -> Option<u64> {
        self.sessions.iter().find(|(_, id)| **id == lease_id).map(|(session, _)| *session)
    }

    pub(super) fn bound_to(&self, session: u64) -> impl Iterator<Item = &KeyValue> {
        self.keys.values().filter(move |kv| kv.session_id == session)
    }

    /// The keys at a revision.
    pub(super) fn at(&self, revision: u64) -> Keys {
        let mut keys = Keys::new();
        let past = self.history.iter().take_while(|event| changed(event).mod_revision <= revision);
        past.for_each(|event| change(&mut keys, event));
        keys
    }

    /// The result and the changes of a put, a deletion or a transaction after `revision`.
    pub(super) fn predict(
        &self,
        op: &Op,
        revision: u64,
        compacted: u64,
    ) -> Result<(Done, Vec<KvEvent>), Reason> {
        let keys = self.keys.clone();
        let mut run = Run { model: self, keys, before: revision, compacted, events: Vec::new() };
        let done = match op {
            Op::Put(put) => Done::Put(run.put(put)?),
            Op::DeleteRange(delete) => Done::DeleteRange(run.delete(delete)?),
            Op::Txn(txn) => Done::Txn(run.txn(txn)?),
            _ => unreachable!("only these commands change keys"),
        };
        Ok((done, run.events))
    }

    fn passes(&self, compare: &Compare) -> bool {
        let mut found = select(&self.keys, &compare.key, &compare.range_end);
        if found.is_empty() && matches!(compare.target, Some(Target::Value(_))) {
            return false;
        }
        if found.is_empty() {
            found.push(KeyValue::default());
        }
        found.iter().all(|kv| {
            let order = match compare.target.as_ref().expect("the command is valid") {
                Target::Version(version) => kv.version.cmp(version),
                Target::CreateRevision(revision) => kv.create_revision.cmp(revision),
                Target::ModRevision(revision) => kv.mod_revision.cmp(revision),
                Target::Value(value) => kv.value.cmp(value),
                Target::SessionId(id) => kv.session_id.cmp(id),
                Target::LeaseId(id) => kv.lease_id.cmp(id),
                Target::HeldLock(_) => unreachable!("the workload has no locks"),
            };
            match compare.operator() {
                Operator::Equal => order.is_eq(),
                Operator::Greater => order.is_gt(),
                Operator::Less => order.is_lt(),
                _ => order.is_ne(),
            }
        })
    }
}

/// A command in progress.
struct Run<'a> {
    /// The state before the command.
    model: &'a Model,
    keys: Keys,
    before: u64,
    compacted: u64,
    events: Vec<KvEvent>,
}

impl Run<'_> {
    fn revision(&self) -> u64 {
        self.before + u64::from(!self.events.is_empty())
    }

    fn write(&mut self, event: KvEvent) -> Result<(), Reason> {
        if self.events.iter().any(|earlier| changed(earlier).key == changed(&event).key) {
            return Err(Reason::InvalidArgument);
        }
        change(&mut self.keys, &event);
        self.events.push(event);
        Ok(())
    }

    fn put(&mut self, put: &PutRequest) -> Result<PutResponse, Reason> {
        let old = self.keys.get(&put.key).cloned();
        let revision = self.before + 1;
        let session_id = match (put.session_id, put.lease_id) {
            (0, 0) => Some(0),
            (0, lease_id) => self.model.lease(lease_id),
            (session, _) => (self.model.sessions.get(&session) == Some(&0)).then_some(session),
        };
        let mut kv = KeyValue {
            key: put.key.clone(),
            value: put.value.clone(),
            create_revision: old.as_ref().map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: old.as_ref().map_or(1, |old| old.version + 1),
            session_id: session_id.ok_or(Reason::SessionNotFound)?,
            lease_id: put.lease_id,
        };
        if put.keep_value {
            kv.value = old.as_ref().ok_or(Reason::KeyNotFound)?.value.clone();
        }
        if put.keep_session {
            let old = old.as_ref().ok_or(Reason::KeyNotFound)?;
            kv.session_id = old.session_id;
            kv.lease_id = old.lease_id;
        }
        self.write(KvEvent { kind: Kind::Put.into(), kv: Some(kv), prev_kv: old.clone() })?;
        let prev_kv = if put.prev_kv { old } else { None };
        Ok(PutResponse { revision, prev_kv })
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Reason> {
        let found = select(&self.keys, &delete.key, &delete.range_end);
        for old in &found {
            self.write(deletion(old, self.before + 1))?;
        }
        Ok(DeleteRangeResponse {
            revision: self.revision(),
            deleted: found.len() as u64,
            prev_kvs: if delete.prev_kv { found } else { Vec::new() },
        })
    }

    fn txn(&mut self, txn: &TxnRequest) -> Result<TxnResponse, Reason> {
        let succeeded = txn.compare.iter().all(|compare| self.model.passes(compare));
        let mut responses = Vec::new();
        for op in if succeeded { &txn.success } else { &txn.failure } {
            let response = match op.request.as_ref().expect("the command is valid") {
                Request::Range(range) => Response::Range(self.range(range)?),
                Request::Put(put) => Response::Put(self.put(put)?),
                Request::DeleteRange(delete) => Response::DeleteRange(self.delete(delete)?),
                Request::Txn(txn) => Response::Txn(self.txn(txn)?),
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        Ok(TxnResponse { succeeded, responses, revision: self.revision() })
    }

    /// All ranges of the workload are whole.
    fn range(&self, range: &RangeRequest) -> Result<RangeResponse, Reason> {
        let mut kvs = match range.revision {
            0 => select(&self.keys, &range.key, &range.range_end),
            at if at > self.before => return Err(Reason::FutureRevision),
            at if at < self.compacted => return Err(Reason::Compacted),
            at => select(&self.model.at(at), &range.key, &range.range_end),
        };
        let whole = range.whole.unwrap_or_default();
        let count = kvs.len() as u64;
        kvs.retain(|kv| !range.count_only && is_selected(&whole, kv));
        // The sort is stable, so keys with equal fields stay in ascending order.
        kvs.sort_by(|a, b| order(&whole, a, b));
        let more = range.limit > 0 && kvs.len() as u64 > range.limit;
        if more {
            kvs.truncate(range.limit as usize);
        }
        if range.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        Ok(RangeResponse { kvs, count, more, revision: self.revision(), next_key: Bytes::new() })
    }
}

fn is_selected(whole: &WholeRange, kv: &KeyValue) -> bool {
    let within = |at, min, max: Option<u64>| (min..=max.unwrap_or(u64::MAX)).contains(&at);
    within(kv.mod_revision, whole.min_mod_revision, whole.max_mod_revision)
        && within(kv.create_revision, whole.min_create_revision, whole.max_create_revision)
}

fn order(whole: &WholeRange, a: &KeyValue, b: &KeyValue) -> Ordering {
    let ascending = match whole.sort_by() {
        SortBy::Unspecified => a.key.cmp(&b.key),
        SortBy::Version => a.version.cmp(&b.version),
        SortBy::CreateRevision => a.create_revision.cmp(&b.create_revision),
        SortBy::ModRevision => a.mod_revision.cmp(&b.mod_revision),
        SortBy::Value => a.value.cmp(&b.value),
    };
    if whole.descending { ascending.reverse() } else { ascending }
}
