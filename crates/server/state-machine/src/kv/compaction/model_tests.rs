//! The two revision counters against a model that forgets nothing.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use proptest::prelude::*;

use crate::{
    Change, ChangeFilter, ChangeKind, ChangePosition, Keyspace, Machine, MachineConfig,
    RestoreOptions, View,
    core::Table,
    restore_with,
    testing::{Decided as _, Harness, MapStore, delete, put, range},
};
use quorate_proto::{
    command::v1::{FoundCluster, Reason, RegisterMember, command::Op},
    kv::v1::{
        CompactRequest, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest,
        request_op::Request,
    },
    lock::v1::{AcquireRequest, BreakRequest},
    session::v1::{CloseSessionRequest, CloseSessionResponse, OpenSessionRequest},
};
use quorate_raft::Payload;
use quorate_store::{Batch, Reader, Rows, Store, StoreError};
use quorate_types::{KeyRange, Revision, Rng};

const KEYS: [&str; 5] = ["a", "a\0", "ab", "b", "c"];
const PARTS: [Keyspace; 2] = [Keyspace::User, Keyspace::Locks];

fn compact(revision: u64, coordination: bool) -> Op {
    Op::Compact(CompactRequest { revision, coordination, ..Default::default() })
}

fn acquire(name: &str, session_id: u64) -> Op {
    Op::Acquire(AcquireRequest { name: name.into(), session_id, ..Default::default() })
}

fn bound(key: &'static str, session_id: u64) -> PutRequest {
    PutRequest { key: key.into(), session_id, ..Default::default() }
}

fn close(session_id: u64) -> Op {
    Op::CloseSession(CloseSessionRequest { session_id, ..Default::default() })
}

fn open(h: &mut Harness) -> u64 {
    h.apply(Op::OpenSession(OpenSessionRequest::default()));
    h.index().value()
}

fn count(h: &Harness, table: Table) -> usize {
    h.store.rows().keys().filter(|key| key[0] == table as u8).count()
}

fn revisions(h: &Harness) -> [u64; 2] {
    PARTS.map(|part| h.machine.head().revision_of(part).value())
}

fn founded() -> Harness {
    let mut h = Harness::new();
    h.apply(Op::FoundCluster(FoundCluster {
        cluster_id: "6f1d7b1e-0000-4000-8000-000000000001".into(),
        members: vec![RegisterMember { node_id: 1, ..Default::default() }],
        state_format: crate::FEATURE_LEVEL,
    }));
    h
}

/// Fails if a row of history is deleted that does not exist.
#[derive(Debug)]
struct Strict(Arc<MapStore>);

impl Reader for Strict {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.0.scan(start, end)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.0.scan_back(start, end)
    }
}

impl Store for Strict {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let history = Table::Change as u8..=Table::Waypoint as u8;
        for (key, value) in batch.rows.iter().filter(|(key, _)| history.contains(&key[0])) {
            assert!(value.is_some() || self.get(key)?.is_some(), "{key:?} does not exist");
        }
        self.0.commit(batch)
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.0.snapshot()
    }

    fn persist(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// A machine, and what it must answer. Arrays are in the order of [`PARTS`].
struct Model {
    h: Harness,
    retained: u64,
    newest: [u64; 2],
    compacted: [u64; 2],
    changes: Vec<Change>,
}

impl Model {
    fn reopen(&mut self) {
        let config = MachineConfig {
            retained_revisions: self.retained,
            retained_key_bytes: 0,
            ..Default::default()
        };
        self.h.machine =
            Machine::open(Arc::new(Strict(Arc::clone(&self.h.store))), config).unwrap();
    }

    fn apply(&mut self, op: Op) {
        let applied = self.h.apply(op.clone());
        for (at, part) in PARTS.into_iter().enumerate() {
            let counts = |of| of == part;
            let (newest, compacted) = (&mut self.newest[at], &mut self.compacted[at]);
            let own = || applied.changes.iter().filter(|change| counts(change.keyspace));
            *newest += u64::from(own().next().is_some());
            assert!(own().all(|change| change.kv.mod_revision == *newest));
            if let Op::Compact(op) = &op
                && counts(PARTS[usize::from(op.coordination)])
                && op.revision <= *newest
            {
                *compacted = op.revision.max(*compacted);
            }
            if *newest - *compacted > self.retained + self.retained / 10 {
                *compacted = *newest - self.retained;
            }
            assert_eq!(applied.head.compact_revision_of(part).value(), *compacted);
        }
        assert_eq!(revisions(&self.h), self.newest);
        for change in applied.changes {
            let same =
                |old: &&Change| (old.keyspace, &old.kv.key) == (change.keyspace, &change.kv.key);
            let last = self.changes.iter().rfind(same).filter(|old| old.kind == ChangeKind::Put);
            self.changes.push(Change { prev: last.map(|old| old.kv.clone()), ..change });
        }
    }

    fn keys_at(&self, revision: u64, range: &KeyRange) -> Vec<KeyValue> {
        let keys = self.changes.iter().filter(|change| change.keyspace == Keyspace::User);
        let kvs = keys.map(|change| &change.kv).filter(|kv| kv.mod_revision <= revision);
        let last: BTreeMap<_, _> = kvs.map(|kv| (&kv.key, kv)).collect();
        last.into_values().filter(|kv| kv.version > 0 && range.contains(&kv.key)).cloned().collect()
    }

    fn check_read(&self, rng: &mut Rng) {
        let revision =
            self.compacted[0].max(2) - 1 + rng.below(self.newest[0] - self.compacted[0] + 2);
        let (key, end) = [("\0", "\0"), ("a", ""), ("a\0", "c")][rng.below(3) as usize];
        let mut request = RangeRequest { limit: rng.below(3) as _, ..range(key, end, revision) };
        let expected = match revision {
            _ if revision < self.compacted[0] => Err(Reason::Compacted),
            _ if revision > self.newest[0] => Err(Reason::FutureRevision),
            _ => Ok(self.keys_at(revision, &KeyRange::from_wire(&request.key, &request.range_end))),
        };
        let mut found = Vec::new();
        while !request.key.is_empty() {
            match self.h.view().range(&request).decided() {
                Ok(page) => {
                    assert_eq!(page.revision, self.newest[0]);
                    found.extend(page.kvs);
                    request.key = page.next_key;
                }
                Err(refusal) => return assert_eq!(Err(refusal.reason()), expected),
            }
        }
        assert_eq!(Ok(found), expected, "at revision {revision}");
    }

    fn check_history(&self, at: usize, piece_bytes: usize) {
        let view = self.h.view();
        let filter =
            ChangeFilter { keyspace: PARTS[at], range: KeyRange::prefix(b""), with_prev: true };
        // A watch of keys may start at the compact revision.
        let start = self.compacted[at].saturating_sub(u64::from(at == 0));
        let mut place = ChangePosition::after(Revision::new(start));
        let mut found = Vec::new();
        while place.revision.value() < self.newest[at] {
            let list = view.changes(&filter, place, piece_bytes).unwrap();
            assert!(list.position > place);
            found.extend(list.changes);
            place = list.position;
        }
        let mut kept = Vec::new();
        for change in self.changes.iter().filter(|change| change.keyspace == PARTS[at]) {
            let is_kept = change.kv.mod_revision > self.compacted[at];
            let replaced = view.replaced(change).unwrap();
            assert!(replaced == change.prev || replaced.is_none() && !is_kept);
            let change = Change { prev: change.prev.clone().filter(|_| is_kept), ..change.clone() };
            kept.extend((change.kv.mod_revision > start).then_some(change));
        }
        assert_eq!(found, kept);
    }

    fn step(&mut self, rng: &mut Rng, session: &mut u64) {
        let key = KEYS[rng.below(5) as usize];
        let value = self.h.index().to_string();
        match rng.below(32) {
            0 => (0..rng.below(70)).for_each(|turn| self.apply(put(key, &turn.to_string()))),
            1 | 2 => self.apply(put(key, &value.repeat(2_000))),
            3..6 => self.apply(delete(key, ["", "", "\0"][rng.below(3) as usize])),
            6..10 => {
                // A session that does not exist undoes the first put.
                let puts = [bound(key, 0), bound("d", *session + rng.below(2))];
                let success = puts.map(|put| RequestOp { request: Some(Request::Put(put)) }).into();
                self.apply(Op::Txn(TxnRequest { success, ..Default::default() }));
            }
            10..16 => self.apply(acquire(&key[..1], *session)),
            16..19 => self.apply(Op::BreakLock(BreakRequest {
                name: key[..1].into(),
                reason: value,
                ..Default::default()
            })),
            19 | 20 => {
                self.apply(close(*session));
                *session = open(&mut self.h);
            }
            21 | 22 => {
                let at = rng.below(2) as usize;
                self.apply(compact(1 + rng.below(self.newest[at] + 1), at == 1));
            }
            23 => self.reopen(),
            _ => self.apply(put(key, &value)),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    #[ignore = "slow: .ci/slow runs it"]
    fn reads_watches_and_sweeps_follow_the_model(seed: u64) {
        run(&mut Rng::new(seed));
    }
}

fn run(rng: &mut Rng) {
    let retained = [20, 60, 1_000][rng.below(3) as usize];
    let mut model = Model {
        h: Harness::new(),
        retained,
        newest: [0; 2],
        compacted: [0; 2],
        changes: Vec::new(),
    };
    model.reopen();
    let mut session = open(&mut model.h);
    for step in 0..150 {
        model.step(rng, &mut session);
        model.check_read(rng);
        if step % 10 == 0 {
            model.check_history(rng.below(2) as usize, rng.below(3_000) as usize);
        }
    }
    for at in 0..2 {
        model.apply(compact(model.newest[at], at == 1));
    }
    let is_left = |change: &&Change| {
        (change.keyspace, change.kind, change.kv.mod_revision)
            == (PARTS[0], ChangeKind::Delete, model.newest[0])
    };
    let left = model.changes.iter().filter(is_left).count();
    let h = &mut model.h;
    let hash = |h: &Harness| h.view().state_hash(Revision::ZERO).unwrap().hash;
    let unswept = hash(h);
    while let Some(due) = h.machine.next_timer() {
        h.now_ms = due.as_millis();
        h.apply_payload(Payload::Noop);
    }
    assert_eq!(hash(h), unswept);
    assert_eq!(
        count(h, Table::Change) + count(h, Table::KvChange),
        count(h, Table::Current) + left
    );
    assert_eq!(count(h, Table::Waypoint), 0);
    assert_eq!(crate::core::rows::head::load(&*h.store).unwrap().1.deletion_bytes, 0);
}

#[test]
fn a_put_writes_two_rows() {
    let mut h = founded();
    let before = h.state();
    h.put("b", "1");
    assert_eq!(h.state().len(), before.len() + 2);
}

#[test]
fn an_old_version_is_found_in_a_few_small_rows() {
    let mut h = founded();
    let value = |turn| "x".repeat(if turn % 100 == 99 { 50_000 } else { 1 });
    let written: Vec<_> = (0..300).map(|turn| h.put("a", &value(turn))).collect();
    for revision in written {
        let before = h.store.read();
        let found = View::new(h.store.clone()).range(&range("a", "", revision)).unwrap();
        assert_eq!(found.kvs[0].mod_revision, revision);
        assert!(h.store.read().rows - before.rows < 40);
        assert!(h.store.read().bytes - before.bytes < found.kvs[0].value.len() + 2_000);
    }
}

#[test]
fn a_session_ends_in_one_revision_of_each_counter_and_names_that_of_keys() {
    let mut h = founded();
    assert_eq!(revisions(&h), [1, 1]);
    let session = open(&mut h);
    for name in ["a", "b"] {
        h.apply(acquire(name, session));
        h.apply(Op::Put(bound(name, session)));
        h.put("c", "");
    }
    assert_eq!(h.outcome(close(session)), CloseSessionResponse { revision: 6 }.into());
    assert_eq!(revisions(&h), [6, 4]);
}

#[test]
fn the_hash_covers_the_kept_versions_of_keys_and_no_locks() {
    let hash = |values: [&str; 4], lock| {
        let mut h = founded();
        h.apply(acquire(lock, 0));
        let written = values.map(|value| h.put("a", value));
        h.apply(compact(written[1], false));
        h.view().state_hash(Revision::new(written[2])).unwrap().hash
    };
    let plain = hash([""; 4], "l");
    assert_eq!(hash(["x", "", "", "x"], "m"), plain);
    assert_ne!(hash(["", "x", "", ""], "l"), plain);
    assert_ne!(hash(["", "", "x", ""], "l"), plain);
}

#[test]
fn both_counters_leap_after_a_restore() {
    let mut h = founded();
    h.put("a", "1");
    h.put("a", "2");
    restore_with(&*h.store, "digest", RestoreOptions::default()).unwrap();
    h.machine = Machine::open(h.store.clone(), MachineConfig::default()).unwrap();
    // The clock of keys starts in 2026, after the time of this test, so they leap without it.
    let (leap, locks) = (2 << 40, h.now_ms * 1_000);
    h.put("a", "3");
    assert_eq!(revisions(&h), [leap + 1, locks]);
    let at = |revision| h.view().range(&range("a", "", revision)).decided();
    assert_eq!(at(leap).unwrap().kvs[0].value, "2");
    assert_eq!(at(leap - 1).unwrap_err().reason(), Reason::Compacted);
    assert_eq!(count(&h, Table::KvChange), 2);
}
