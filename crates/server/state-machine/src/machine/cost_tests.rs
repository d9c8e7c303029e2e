//! How many rows the usual commands read and write, once the cluster forgets a request for each new one.
//!
//! A changed count is no fault, but must be a decision. `tests/costs.rs` counts allocations.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use bytes::Bytes;
use prost::Message as _;
use uuid::Uuid;

use crate::{
    COMMAND_VERSION, Machine, MachineConfig, View,
    testing::{MapStore, range},
};
use quorate_proto::{
    command::v1::{Command, Origin, command::Op, outcome},
    event::v1::{AppendRequest, Event},
    kafka::v1::{CreateTopicRequest, ProduceRequest},
    kv::v1::PutRequest,
    lock::v1::{AcquireRequest, ReleaseRequest},
};
use quorate_raft::{Entry, Payload};
use quorate_store::{Batch, Reader, Rows, Store, StoreError};
use quorate_types::{LogTime, Term};

/// The number of calls that are counted together.
const CALLS: u64 = 64;
const REMEMBERED_REQUESTS: u64 = 4 * CALLS;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 256]);

/// Counts lookups and scans, also those that find nothing, and stored or deleted rows.
#[derive(Debug, Default)]
struct CountingStore {
    rows: MapStore,
    reads: AtomicUsize,
    writes: AtomicUsize,
}

impl Reader for CountingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.rows.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.rows.scan(start, end)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.rows.scan_back(start, end)
    }
}

impl Store for CountingStore {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        self.writes.fetch_add(batch.rows.len(), Ordering::Relaxed);
        self.rows.commit(batch)
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.rows.snapshot()
    }

    fn persist(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

#[derive(Debug, PartialEq)]
struct Cost {
    reads: usize,
    writes: usize,
}

struct Node {
    machine: Machine,
    store: Arc<CountingStore>,
}

impl Node {
    fn new() -> Self {
        let store = Arc::new(CountingStore::default());
        let config =
            MachineConfig { remembered_requests: REMEMBERED_REQUESTS, ..MachineConfig::default() };
        Self { machine: Machine::open(store.clone(), config).unwrap(), store }
    }

    /// Applies `count` commands as one run. `op` gets the command's place in it, and a new request id.
    fn run(&mut self, count: u64, op: impl Fn(u64, String) -> Op) -> Vec<outcome::Result> {
        let entries = Vec::from_iter((0..count).map(|at| {
            let index = self.machine.head().index.forward(at + 1);
            let command = Command {
                version: COMMAND_VERSION,
                origin: Some(Origin { node_id: 1, boot: 1, sequence: index.value() }),
                op: Some(op(at, Uuid::from_u128(index.value().into()).to_string())),
                ..Command::default()
            };
            let payload = Payload::Command(command.encode_to_vec().into());
            Entry { index, term: Term::new(1), time: LogTime::from_millis(1_000), payload }
        }));
        let outcomes = self.machine.apply(&entries).unwrap().outcomes;
        let results = Vec::from_iter(outcomes.into_iter().map(|(_, own)| own.result.unwrap()));
        assert_eq!(results.len() as u64, count);
        let refusal = results.iter().find(|result| matches!(result, outcome::Result::Refusal(_)));
        assert_eq!(refusal, None);
        results
    }

    /// The cost of `calls`, after they have filled the window of remembered requests.
    fn steady_cost(&mut self, calls: impl Fn(&mut Self)) -> Cost {
        for _ in 0..2 * REMEMBERED_REQUESTS / CALLS {
            calls(self);
        }
        self.store.reads.store(0, Ordering::Relaxed);
        self.store.writes.store(0, Ordering::Relaxed);
        calls(self);
        Cost {
            reads: self.store.reads.load(Ordering::Relaxed),
            writes: self.store.writes.load(Ordering::Relaxed),
        }
    }

    fn put(&mut self) {
        self.run(CALLS, |at, request_id| {
            let key = format!("key/{at}").into();
            Op::Put(PutRequest { key, value: VALUE, request_id, ..Default::default() })
        });
    }
}

fn event() -> Event {
    Event { r#type: "Made".into(), data: Some(VALUE), ..Event::default() }
}

#[test]
fn a_run_of_puts_touches_few_rows() {
    assert_eq!(Node::new().steady_cost(Node::put), Cost { reads: 69, writes: 135 });
}

#[test]
fn a_run_of_appends_touches_few_rows() {
    let append = |at, request_id| {
        let (stream, events) = (format!("stream-{at}"), vec![event()]);
        Op::Append(AppendRequest { stream, events, request_id, ..Default::default() })
    };
    let cost = Node::new().steady_cost(|node| drop(node.run(CALLS, append)));
    assert_eq!(cost, Cost { reads: 75, writes: 265 });
}

#[test]
fn reads_touch_few_rows() {
    let mut node = Node::new();
    node.put();
    let cost = node.steady_cost(|node| {
        let view = View::new(node.store.clone());
        for at in 0..CALLS {
            assert_eq!(view.range(&range(&format!("key/{at}"), "", 0)).unwrap().kvs.len(), 1);
        }
    });
    assert_eq!(cost, Cost { reads: 192, writes: 0 });
}

#[test]
fn free_locks_and_their_releases_touch_few_rows() {
    let acquire = |_, request_id| {
        let ttl = Some(prost_types::Duration { seconds: 600, nanos: 0 });
        Op::Acquire(AcquireRequest { name: "lock".into(), ttl, request_id, ..Default::default() })
    };
    let cost = Node::new().steady_cost(|node| {
        for _ in 0..CALLS {
            let [outcome::Result::Acquire(grant)] = &node.run(1, acquire)[..] else {
                panic!("the lock is not granted")
            };
            node.run(1, |_, request_id| {
                let (name, fencing_token) = (grant.name.clone(), grant.fencing_token);
                Op::Release(ReleaseRequest {
                    name,
                    fencing_token,
                    request_id,
                    ..Default::default()
                })
            });
        }
    });
    assert_eq!(cost, Cost { reads: 1292, writes: 966 });
}

#[test]
fn a_batch_of_kafka_records_touches_few_rows() {
    let mut node = Node::new();
    let topic = CreateTopicRequest { name: "t".into(), partitions: 1, ..Default::default() };
    node.run(1, |_, _| Op::CreateTopic(topic.clone()));
    let events = vec![Event { data: Some(VALUE), ..Event::default() }; CALLS as usize];
    let batch = ProduceRequest { topic: "t".into(), events, ..Default::default() };
    let cost = node.steady_cost(|node| drop(node.run(1, |_, _| Op::Produce(batch.clone()))));
    assert_eq!(cost, Cost { reads: 5, writes: 11 });
}
