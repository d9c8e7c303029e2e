//! Reports which objects a command reads and writes, so that the simulator can compare them with
//! what the command requires.
//!
//! The command runs alone on a view: without its caller, timers or sweeps. Nothing is stored.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use crate::{
    core::{
        command,
        effect::Keyspace,
        error::catch_refusal,
        request_id::Requests,
        rows::{
            block::Block,
            head,
            keyspace::ChangeRow,
            tables::{Fields, Table, last_number},
            view::View,
            write_buffer::WriteBuffer,
        },
        settings::MachineConfig,
    },
    machine::reports::Areas,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Origin, command::Op},
};
use quorate_raft::Entry;
use quorate_store::{Batch, Reader, Rows, StoreError};

/// What a row belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Object {
    /// A name that grants apply to.
    Named(Kind, Bytes),
    /// A session.
    Session(u64),
    /// Users, roles or members.
    Cluster,
}

/// How a command uses a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// It looks the row up.
    Get,
    /// A scan returns the row.
    Scan,
    /// It loads the value of a key.
    Value,
    /// It writes or deletes the row.
    Write,
}

type Used = (Bytes, Option<Bytes>, Use);

struct Recording<'a> {
    reader: &'a dyn Reader,
    rows: Mutex<Vec<Used>>,
}

impl Recording<'_> {
    fn record(&self, row: Used) {
        self.rows.lock().unwrap_or_else(PoisonError::into_inner).push(row);
    }

    fn scanned<'a>(&'a self, rows: Rows<'a>) -> Rows<'a> {
        Box::new(rows.inspect(|row| {
            if let Ok((key, value)) = row {
                self.record((key.clone(), Some(value.clone()), Use::Scan));
            }
        }))
    }
}

impl Reader for Recording<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.reader.get(key)?;
        self.record((Bytes::copy_from_slice(key), value.clone(), Use::Get));
        Ok(value)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.scanned(self.reader.scan(start, end))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.scanned(self.reader.scan_back(start, end))
    }
}

impl View {
    /// The objects that a valid command would use as the next entry, for any caller.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn trace(
        &self,
        config: &MachineConfig,
        entry: &Entry,
        (call, op): (&Origin, &Op),
    ) -> Result<Vec<(Object, Use)>, StoreError> {
        let (head, counters) = head::load(self.reader().as_ref())?;
        let reader = Recording { reader: self.reader().as_ref(), rows: Mutex::default() };
        let mut buffer =
            WriteBuffer::new(&reader, config, &Areas, (head, counters), Requests::default());
        buffer.enter(entry);
        buffer.begin();
        if catch_refusal(command::of(op).apply(&mut buffer, call))?.is_err() {
            buffer.rollback();
        }
        buffer.growth.clear();
        let written = Batch::from(buffer.finish().batch).rows;
        let read = reader.rows.into_inner().unwrap_or_else(PoisonError::into_inner);
        let written = written.into_iter().map(|(key, value)| (key, value, Use::Write));
        read.into_iter().chain(written).filter_map(|row| object(row).transpose()).collect()
    }
}

/// How the rows of a table name their object.
#[derive(Clone, Copy)]
enum Layout {
    /// The key is the name.
    Raw(Kind),
    /// The same; a scan serves a limit or a sweep of the whole cluster.
    Listed(Kind),
    /// The key starts with the escaped name.
    Escaped(Kind),
    /// After so many bytes, the key has a keyspace and a key in it.
    Keyspace(usize),
    /// The row is a change of the keyspace.
    Change,
    /// The row is an event. Filters pass over those of other streams, so only writes count.
    Event,
    /// The key starts with a session.
    Session,
    Cluster,
    /// Counters, indexes and queues, and rows that only an object's own row leads to.
    Internal,
}

/// A new table does not compile until it is listed.
macro_rules! layouts {
    ($($($table:ident)|+ => $layout:expr,)*) => {
        fn layout(byte: u8) -> Layout {
            const _: fn(Table) = |($($(Table::$table)|+)|*)| {};
            $(if [$(Table::$table as u8),+].contains(&byte) {
                return $layout;
            })*
            unreachable!("each row is in a table")
        }
    };
}

layouts! {
    Current => Layout::Keyspace(0),
    Bound => Layout::Keyspace(8),
    Change | KvChange => Layout::Change,
    Waypoint => Layout::Escaped(Kind::Key),
    Session | SessionDetail | HoldSession | Sequence | LowWater => Layout::Session,
    Lock | LockDetail | LockSharing => Layout::Raw(Kind::Lock),
    Waiter | HoldRequest => Layout::Escaped(Kind::Lock),
    Maintenance => Layout::Raw(Kind::Service),
    Event => Layout::Event,
    Stream => Layout::Raw(Kind::Stream),
    StreamSweep | PrefixRule | PrefixPass => Layout::Listed(Kind::Stream),
    GroupRemoval => Layout::Escaped(Kind::Stream),
    Group => Layout::Listed(Kind::Group),
    Document | DocumentSummary | DocumentBytes => Layout::Escaped(Kind::Document),
    DocumentDeleted => Layout::Raw(Kind::Document),
    Definition => Layout::Listed(Kind::Sql),
    Cluster | User | UserName | Credential | Role | RoleMember => Layout::Cluster,
    Namespace | NamespaceCount => Layout::Cluster,
    Head | Timer | Request | RequestWindow | PutStream => Layout::Internal,
    EndedSession | UserSession | WaiterRequest | WaiterOrigin | EventLabel => Layout::Internal,
    StreamEvent | EventId | LatestOfKey | Superseded | Tombstone | Notice => Layout::Internal,
    Erasures | Erasure | ErasedName | Removals => Layout::Internal,
    Lease | LeaseSize => Layout::Internal,
    GroupDetail | GroupSweep | GroupInput => Layout::Internal,
    Query | QueryRoster | QueryTrimmed | QueryState | QueryOutput => Layout::Internal,
    QueryInput | QueryPrefixes => Layout::Internal,
    Decision | FinishedDecision | DecisionHistory => Layout::Internal,
    Resource => Layout::Listed(Kind::Resource),
    ResourceReport => Layout::Raw(Kind::Resource),
    UnfinishedBranch => Layout::Escaped(Kind::Resource),
    ShardSet => Layout::Listed(Kind::Shards),
    ShardService | ShardTurn => Layout::Internal,
    KafkaGroup => Layout::Raw(Kind::Group),
    KafkaTopic | KafkaOffsets | KafkaGroupTopic => Layout::Internal,
    KafkaProducer | KafkaProducerQueue | KafkaProducerTotals => Layout::Internal,
}

fn object((key, value, mut how): Used) -> Result<Option<(Object, Use)>, StoreError> {
    let object = match (layout(key[0]), value) {
        (Layout::Listed(_), _) if how == Use::Scan => return Ok(None),
        (Layout::Raw(kind) | Layout::Listed(kind), _) => named(kind, &key[1..]),
        (Layout::Escaped(kind), _) => named(kind, &Fields::of_key(&key).name()?),
        (Layout::Keyspace(at), _) => in_part(Keyspace::from_byte(key[1 + at])?, &key[2 + at..]),
        (Layout::Change, Some(row)) => {
            let change = ChangeRow::decode((&key, row))?;
            if change.keyspace == Keyspace::User && how != Use::Write {
                how = Use::Value;
            }
            in_part(change.keyspace, &change.kv()?.key)
        }
        (Layout::Event, Some(row)) if how == Use::Write => {
            named(Kind::Stream, Block::parse(last_number(&key)?, &row)?.stream().as_bytes())
        }
        (Layout::Session, _) => Object::Session(Fields::of_key(&key).u64()?),
        (Layout::Cluster, _) => Object::Cluster,
        (Layout::Change | Layout::Event | Layout::Internal, _) => return Ok(None),
    };
    Ok(Some((object, how)))
}

fn in_part(keyspace: Keyspace, key: &[u8]) -> Object {
    match keyspace {
        Keyspace::User => named(Kind::Key, key),
        Keyspace::Locks => named(Kind::Lock, key),
        Keyspace::Instances => named(Kind::Service, key),
        Keyspace::Configs => named(Kind::Document, key),
        Keyspace::Shards => named(Kind::Shards, key),
        Keyspace::Members => Object::Cluster,
    }
}

/// Only keys have zero bytes; in other rows, one separates the name from a token or an id.
fn named(kind: Kind, key: &[u8]) -> Object {
    let end = key.iter().position(|&byte| byte == 0 && kind != Kind::Key);
    Object::Named(kind, Bytes::copy_from_slice(&key[..end.unwrap_or(key.len())]))
}
