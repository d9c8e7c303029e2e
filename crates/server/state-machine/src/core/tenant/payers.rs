//! The namespace against which the rows under an id count, from level 2 on.
//!
//! The rows of a group, a query or a session are deleted after the object itself, a few at a time. They
//! count until then, so a payer is recorded before the first of them and forgotten after the last.

use bytes::Bytes;

use crate::core::{
    access::names::namespace_of,
    rows::{
        tables::{Key, Table},
        write_buffer::WriteBuffer,
    },
};
use quorate_proto::auth::v1::Kind;
use quorate_store::{Reader, StoreError};

fn key(table: Table, id: u64) -> Key {
    let table = if table == Table::QueryOutput { Table::QueryState } else { table };
    Key::of(Table::Payer).u8(table as u8).u64(id)
}

/// Records the payer of an object with this name. Its namespace may be created later.
pub(crate) fn record(buffer: &mut WriteBuffer<'_>, table: Table, id: u64, name: &str) {
    let namespace = namespace_of(Kind::Cluster, name.as_bytes());
    record_namespace(buffer, table, id, namespace.unwrap_or_default());
}

/// The same for a namespace; empty if there is none.
pub(crate) fn record_namespace(
    buffer: &mut WriteBuffer<'_>,
    table: Table,
    id: u64,
    namespace: &[u8],
) {
    if buffer.has_level(2) && !namespace.is_empty() {
        buffer.put_copy(key(table, id), namespace);
    }
}

pub(crate) fn find(
    reader: &dyn Reader,
    table: Table,
    id: u64,
) -> Result<Option<Bytes>, StoreError> {
    reader.get(&key(table, id))
}

pub(crate) fn forget(
    buffer: &mut WriteBuffer<'_>,
    table: Table,
    id: u64,
) -> Result<(), StoreError> {
    if buffer.has_level(2) && find(buffer, table, id)?.is_some() {
        buffer.delete(key(table, id));
    }
    Ok(())
}
