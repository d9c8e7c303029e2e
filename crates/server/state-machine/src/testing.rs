//! A store and a harness for the machine's own tests.

mod erased;
mod recount;
#[cfg(test)]
mod restored;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use prost::Message as _;

use crate::{
    Applied, ApplyError, COMMAND_VERSION, ChangeFilter, ChangeList, ChangePosition, Keyspace,
    Machine, MachineConfig, View,
};
use quorate_proto::{
    command::v1::{Command, Origin, Outcome, Refusal, ViewChange, ViewChunk, command::Op, outcome},
    kv::v1::{DeleteRangeRequest, PutRequest, RangeRequest},
};
use quorate_raft::{Entry, Payload};
use quorate_store::{Batch, Reader, Row, Rows, Store, StoreError};
use quorate_types::{KeyRange, LogIndex, LogTime, Revision, Term, lock};

/// The rows of a store.
pub type Map = BTreeMap<Bytes, Bytes>;

/// A store in a map that counts reads.
#[derive(Debug, Default)]
pub struct MapStore(Mutex<Arc<Map>>, Mutex<ReadSoFar>, Mutex<Vec<Bytes>>);

/// The amount of data read from a store.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadSoFar {
    /// How many rows.
    pub rows: usize,
    /// How many bytes of values.
    pub bytes: usize,
}

impl MapStore {
    /// What was read so far, without reads from snapshots.
    pub fn read(&self) -> ReadSoFar {
        *lock(&self.1)
    }

    /// The start keys of the scans since the last call.
    pub fn scans(&self) -> Vec<Bytes> {
        core::mem::take(&mut lock(&self.2))
    }

    fn count(&self, value: &Bytes) {
        let mut read = lock(&self.1);
        read.rows += 1;
        read.bytes += value.len();
    }

    /// The current rows.
    pub fn rows(&self) -> Arc<Map> {
        Arc::clone(&lock(&self.0))
    }
}

#[derive(Debug)]
struct MapReader(Arc<Map>);

fn rows(map: &Map, start: &[u8], end: Option<&[u8]>) -> Vec<Row> {
    map.range::<[u8], _>((core::ops::Bound::Included(start), core::ops::Bound::Unbounded))
        .take_while(|(key, _)| end.is_none_or(|end| key.as_ref() < end))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

impl Reader for MapReader {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        Box::new(rows(&self.0, start, end).into_iter().map(Ok))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        Box::new(rows(&self.0, start, end).into_iter().rev().map(Ok))
    }
}

impl Reader for MapStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.rows().get(key).cloned();
        value.iter().for_each(|value| self.count(value));
        Ok(value)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        let mut scans = lock(&self.2);
        scans.push(Bytes::copy_from_slice(start));
        let rows = rows(&self.rows(), start, end).into_iter();
        Box::new(rows.inspect(|(_, value)| self.count(value)).map(Ok))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        Box::new(rows(&self.rows(), start, end).into_iter().rev().map(Ok))
    }
}

impl Store for MapStore {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let mut map = lock(&self.0);
        let map = Arc::make_mut(&mut map);
        for (key, value) in batch.rows {
            match value {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        Ok(())
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        Arc::new(MapReader(self.rows()))
    }

    fn persist(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// A state machine on a map, which gets one command at a time.
#[derive(Debug)]
pub struct Harness {
    /// The machine.
    pub machine: Machine,
    /// Its store.
    pub store: Arc<MapStore>,
    /// The log time of the next entry, in milliseconds.
    pub now_ms: u64,
    /// The term of the next entry.
    pub term: u64,
    /// The caller of the next commands; `None` is a node.
    pub actor: Option<quorate_proto::command::v1::Actor>,
}

impl Harness {
    /// An empty state with the default settings.
    #[expect(clippy::new_without_default, reason = "a harness is never a part of something")]
    pub fn new() -> Self {
        Self::with(MachineConfig::default())
    }

    /// An empty state with these settings.
    pub fn with(config: MachineConfig) -> Self {
        let store = Arc::new(MapStore::default());
        let machine =
            Machine::open(Arc::clone(&store) as Arc<dyn Store>, config).expect("it opens");
        Self { machine, store, now_ms: 1_000, term: 1, actor: None }
    }

    /// The call that waits for the next entry: its sequence is the entry's index.
    pub fn next_origin(&self) -> Origin {
        Origin { node_id: 1, boot: 7, sequence: self.machine.head().index.next().value() }
    }

    /// Applies one command with the origin of [`Harness::next_origin`].
    pub fn apply(&mut self, op: Op) -> Applied {
        let command = Command {
            version: COMMAND_VERSION,
            actor: self.actor,
            origin: Some(self.next_origin()),
            op: Some(op),
            ..Default::default()
        };
        self.apply_payload(Payload::Command(command.encode_to_vec().into()))
    }

    /// Applies one payload as the next entry.
    pub fn apply_payload(&mut self, payload: Payload) -> Applied {
        self.try_apply(payload).expect("the entry can be applied")
    }

    /// The same, with a state that may be damaged.
    pub fn try_apply(&mut self, payload: Payload) -> Result<Applied, ApplyError> {
        let entry = Entry {
            index: self.machine.head().index.next(),
            term: Term::new(self.term),
            time: LogTime::from_millis(self.now_ms),
            payload,
        };
        self.machine.apply(&[entry])
    }

    /// Applies one command and returns its outcome; panics if the call was parked.
    pub fn outcome(&mut self, op: Op) -> Outcome {
        let origin = self.next_origin();
        let applied = self.apply(op);
        let own = applied.outcomes.into_iter().find(|(to, _)| *to == origin);
        own.expect("the command has an outcome at once").1
    }

    /// Applies one command that must be rejected. One with an unknown enum value never reaches a
    /// log, so it is only validated, as by the node that receives it.
    pub fn refused(&mut self, op: Op) -> Refusal {
        let command =
            Command { version: COMMAND_VERSION, op: Some(op.clone()), ..Default::default() };
        if crate::required_level(&command.encode_to_vec()).is_err() {
            return crate::validate(&op).expect_err("an unknown value is invalid");
        }
        match self.outcome(op).result {
            Some(outcome::Result::Refusal(refusal)) => refusal,
            other => panic!("not refused: {other:?}"),
        }
    }

    /// All rows except the head, which changes with every entry.
    pub fn state(&self) -> Map {
        let mut rows = Map::clone(&self.store.rows());
        rows.remove(&crate::core::rows::head::key());
        rows
    }

    /// Puts a key and returns its revision.
    pub fn put(&mut self, key: &str, value: &str) -> u64 {
        match self.outcome(put(key, value)).result {
            Some(outcome::Result::Put(response)) => response.revision,
            other => panic!("not put: {other:?}"),
        }
    }

    /// Lowers the limits of a write to so many keys and 4 MiB.
    #[cfg(test)]
    pub(crate) fn limit_writes(&mut self, keys: u64) {
        let request = quorate_proto::kv::v1::SetWriteLimitsRequest {
            keys,
            bytes: 4 << 20,
            ..Default::default()
        };
        self.apply(Op::SetWriteLimits(request));
    }

    /// A view of the state.
    pub fn view(&self) -> View {
        View::new(self.store.snapshot())
    }

    /// The index of the last entry.
    pub fn index(&self) -> LogIndex {
        self.machine.head().index
    }
}

/// A plain put.
pub fn put(key: &str, value: &str) -> Op {
    Op::Put(PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        ..PutRequest::default()
    })
}

/// A plain deletion; an empty `end` deletes one key.
pub fn delete(key: &str, end: &str) -> Op {
    Op::DeleteRange(DeleteRangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: Bytes::copy_from_slice(end.as_bytes()),
        ..DeleteRangeRequest::default()
    })
}

/// A plain range at a revision; 0 is the newest.
pub fn range(key: &str, end: &str, revision: u64) -> RangeRequest {
    RangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: Bytes::copy_from_slice(end.as_bytes()),
        revision,
        ..RangeRequest::default()
    }
}

/// All changes of users' keys from a revision on, with the versions before them.
pub fn changes(view: &View, from: u64, bytes_max: usize) -> Result<ChangeList, Refusal> {
    let all = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b""));
    let after = ChangePosition::after(Revision::new(from).previous());
    view.changes(&ChangeFilter { with_prev: true, ..all }, after, bytes_max).decided()
}

/// Bytes as lines of hexadecimal, for golden files.
pub fn hex_lines(bytes: &[u8]) -> String {
    let line = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    bytes.chunks(32).map(|bytes| line(bytes) + "\n").collect()
}

/// For tests, in which the store does not fail.
pub trait Decided<T> {
    /// The response or the refusal.
    ///
    /// # Errors
    /// The refusal.
    fn decided(self) -> Result<T, Refusal>;
}

impl<T> Decided<T> for Result<T, crate::Error> {
    fn decided(self) -> Result<T, Refusal> {
        crate::catch_refusal(self).expect("the store works")
    }
}

/// The changelog of a commit that has only these changes: one uncompressed chunk, or none.
#[must_use]
pub fn changelog(changes: &[ViewChange]) -> Vec<ViewChunk> {
    let chunk = ViewChunk { changes: changes.to_vec(), ..ViewChunk::default() };
    if changes.is_empty() { Vec::new() } else { vec![chunk] }
}
