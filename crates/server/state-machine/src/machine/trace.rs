//! Reports which objects a command reads and writes, so that the simulator can compare them with
//! what the command requires.
//!
//! The command runs alone on a view: without its caller, timers or sweeps. Nothing is stored.

use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use crate::{
    core::{
        Fields, Keyspace, Table, View, WriteBuffer, catch_refusal, command,
        rows::{
            block::Block,
            keyspace::ChangeRow,
            tables::{Owner, last_number},
            write_buffer::RunStart,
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
use quorate_types::lock;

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
pub enum RowAccess {
    /// The command looks the row up.
    Get,
    /// A scan returns the row.
    Scan,
    /// The command loads the value of a key.
    Value,
    /// The command writes or deletes the row.
    Write,
}

/// A row that the command has read or written.
struct UsedRow {
    key: Bytes,
    /// `None` if the row is missing or deleted.
    value: Option<Bytes>,
    access: RowAccess,
}

struct Recording<'a> {
    reader: &'a dyn Reader,
    rows: Mutex<Vec<UsedRow>>,
}

impl Recording<'_> {
    fn record(&self, key: Bytes, value: Option<Bytes>, access: RowAccess) {
        lock(&self.rows).push(UsedRow { key, value, access });
    }

    fn scanned<'a>(&'a self, rows: Rows<'a>) -> Rows<'a> {
        Box::new(rows.inspect(|row| {
            if let Ok((key, value)) = row {
                self.record(key.clone(), Some(value.clone()), RowAccess::Scan);
            }
        }))
    }
}

impl Reader for Recording<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.reader.get(key)?;
        self.record(Bytes::copy_from_slice(key), value.clone(), RowAccess::Get);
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
    pub fn trace(
        &self,
        config: &MachineConfig,
        entry: &Entry,
        call: &Origin,
        op: &Op,
    ) -> Result<Vec<(Object, RowAccess)>, StoreError> {
        let start = RunStart::without_requests(self.reader().as_ref())?;
        let reader = Recording { reader: self.reader().as_ref(), rows: Mutex::default() };
        let mut buffer = WriteBuffer::new(&reader, config, &Areas, start);
        buffer.enter(entry);
        buffer.begin();
        if catch_refusal(command::of(op).apply(&mut buffer, call))?.is_err() {
            buffer.rollback();
        }
        buffer.growth.clear();
        let written = Batch::from(buffer.finish().batch).rows;
        let read = reader.rows.into_inner().unwrap_or_else(PoisonError::into_inner);
        let written = written.into_iter().map(|(key, value)| UsedRow {
            key,
            value,
            access: RowAccess::Write,
        });
        read.into_iter().chain(written).filter_map(|row| object(row).transpose()).collect()
    }
}

fn object(row: UsedRow) -> Result<Option<(Object, RowAccess)>, StoreError> {
    let UsedRow { key, value, mut access } = row;
    // A key begins with its table's byte. In that of a bound row, 8 bytes of a session follow.
    let object = match (Table::from_byte(key[0])?.declaration().owner, value) {
        (Owner::Listed(_), _) if access == RowAccess::Scan => return Ok(None),
        (Owner::Raw(kind) | Owner::Listed(kind), _) => named(kind, &key[1..]),
        (Owner::Escaped(kind), _) => named(kind, &Fields::of_key(&key).name()?),
        (Owner::Part, _) => in_part(Keyspace::from_byte(key[1])?, &key[2..]),
        (Owner::BoundPart, _) => in_part(Keyspace::from_byte(key[9])?, &key[10..]),
        (Owner::Change, Some(row)) => {
            let change = ChangeRow::decode(&key, row)?;
            if change.keyspace == Keyspace::User && access != RowAccess::Write {
                access = RowAccess::Value;
            }
            in_part(change.keyspace, &change.kv()?.key)
        }
        // Filters pass over the events of other streams, so only writes count.
        (Owner::Event, Some(row)) if access == RowAccess::Write => {
            named(Kind::Stream, Block::parse(last_number(&key)?, &row)?.stream().as_bytes())
        }
        (Owner::Session, _) => Object::Session(Fields::of_key(&key).u64()?),
        (Owner::Cluster, _) => Object::Cluster,
        (Owner::Change | Owner::Event | Owner::Internal, _) => return Ok(None),
    };
    Ok(Some((object, access)))
}

fn in_part(keyspace: Keyspace, key: &[u8]) -> Object {
    match keyspace.declaration().owner {
        Owner::Raw(kind) => named(kind, key),
        _ => Object::Cluster,
    }
}

/// Only keys have zero bytes; in other rows, one separates the name from a token or an id.
fn named(kind: Kind, key: &[u8]) -> Object {
    let end = key.iter().position(|&byte| byte == 0 && kind != Kind::Key);
    Object::Named(kind, Bytes::copy_from_slice(&key[..end.unwrap_or(key.len())]))
}
