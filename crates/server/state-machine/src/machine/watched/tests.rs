//! Damage at any read of a run changes no outcome and no row.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::Relaxed},
};

use bytes::Bytes;
use prost::Message as _;
use uuid::Uuid;

use crate::{ApplyError, Machine, MachineConfig, testing::MapStore};
use quorate_proto::{
    auth::v1::{CreateUserRequest, InitRequest, Secret},
    command::v1::{Command, Origin, Outcome, command::Op},
    kv::v1::{CompactRequest, PutRequest},
    lock::v1::AcquireRequest,
};
use quorate_raft::{Entry, Payload};
use quorate_store::{Batch, Damage, Reader, Rows, Store, StoreError};
use quorate_types::{KeyRange, LogIndex, LogTime, Term};

/// The limit of users with the role `admin`.
const ADMINISTRATORS_MAX: usize = 256;

/// A store in which one read fails.
#[derive(Debug, Default)]
struct Failing {
    rows: MapStore,
    /// The number of reads before that one.
    intact_reads: AtomicI64,
}

impl Failing {
    fn read(&self) -> Result<(), StoreError> {
        let damage = Damage { range: KeyRange::prefix(b"\x01"), reason: "a checksum".into() };
        if self.intact_reads.fetch_sub(1, Relaxed) == 0 { Err(damage.into()) } else { Ok(()) }
    }

    fn scanned<'a>(&self, rows: Rows<'a>) -> Rows<'a> {
        self.read().map_or_else(|error| Box::new([Err(error)].into_iter()) as _, |()| rows)
    }
}

impl Reader for Failing {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.read().and_then(|()| self.rows.get(key))
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.scanned(self.rows.scan(start, end))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.scanned(self.rows.scan_back(start, end))
    }
}

impl Store for Failing {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        self.rows.commit(batch)
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.rows.snapshot()
    }

    fn persist(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

fn entries() -> Vec<Entry> {
    let put = |id| {
        let request_id = Uuid::from_u128(id).to_string();
        Op::Put(PutRequest { key: "a".into(), request_id, ..PutRequest::default() })
    };
    let ttl = Some(prost_types::Duration { seconds: 2, nanos: 0 });
    let lock = Op::Acquire(AcquireRequest { name: "l".into(), ttl, ..Default::default() });
    let compact = Op::Compact(CompactRequest { revision: 3, ..Default::default() });
    // The limit of administrators counts a scan, which would count its error as one row.
    let admin = |number| {
        let (name, roles) = (format!("admin-{number}"), vec!["admin".to_owned()]);
        Op::CreateUser(CreateUserRequest { name, roles, ..Default::default() })
    };
    let secret = Some(Secret { sha256: vec![1; 32].into(), scram: None });
    let first = Op::InitAuth(InitRequest { secret, ..Default::default() });
    let admins = [first].into_iter().chain((0..ADMINISTRATORS_MAX).map(admin));
    let ops = admins.chain([put(1), put(1), lock.clone(), put(2), put(3), compact, lock, put(2)]);
    let entry = |(op, index): (Op, u64)| {
        let origin = Some(Origin { node_id: 1, boot: 1, sequence: index });
        let command = Command { version: 1, origin, op: Some(op), ..Default::default() };
        let (term, time) = (Term::new(1), LogTime::from_millis(1_000 * index));
        let payload = Payload::Command(command.encode_to_vec().into());
        Entry { index: LogIndex::new(index), term, time, payload }
    };
    ops.zip(1..).map(entry).collect()
}

/// Applies the last entries to a copy of a state. Returns the outcomes, and the store.
fn apply(before: &MapStore, entries: &[Entry], intact_reads: i64) -> (Vec<Outcome>, Arc<Failing>) {
    let store = Arc::new(Failing { intact_reads: (intact_reads + 1).into(), ..Failing::default() });
    let rows = before.scan(&[], None).map(Result::unwrap).map(|(key, value)| (key, Some(value)));
    store.commit(Batch { rows: rows.collect() }).unwrap();
    let mut machine = Machine::open(Arc::clone(&store) as _, MachineConfig::default()).unwrap();
    let mut outcomes = Vec::new();
    while machine.head().index.value() < entries.len() as u64 {
        match machine.apply(entries) {
            Ok(applied) => {
                outcomes.extend(applied.outcomes.into_iter().map(|(_, outcome)| outcome))
            }
            Err(error) => assert!(matches!(error, ApplyError::Store(StoreError::Damaged(_)))),
        }
    }
    (outcomes, store)
}

#[test]
fn an_entry_that_meets_damage_leaves_nothing_and_is_applied_again_with_the_same_outcome() {
    let (entries, before) = (entries(), Arc::new(MapStore::default()));
    let mut machine = Machine::open(Arc::clone(&before) as _, MachineConfig::default()).unwrap();
    machine.apply(&entries[..ADMINISTRATORS_MAX]).unwrap();
    let (expected, sound) = apply(&before, &entries, 1 << 20);
    assert!(format!("{:?}", expected[0]).contains("the list of users"), "{:?}", expected[0]);
    for intact_reads in 0..(1 << 20) - sound.intact_reads.load(Relaxed) {
        let (outcomes, store) = apply(&before, &entries, intact_reads);
        assert_eq!(outcomes, expected, "read {intact_reads}");
        assert!(store.rows.rows() == sound.rows.rows(), "read {intact_reads}");
    }
}
