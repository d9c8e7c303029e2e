//! The namespace against which the rows under an id count.
//!
//! The rows of a group, a query or a session are deleted after the object itself, a few at a time. They
//! count until then, so a payer is recorded before the first of them and forgotten after the last.

use bytes::Bytes;

use crate::core::rows::{
    tables::{Key, Table},
    write_buffer::WriteBuffer,
};
use quorate_store::{Reader, StoreError};

fn key(table: Table, id: u64) -> Key {
    // All tables of one query share one payer.
    let table = match table {
        Table::QueryOutput | Table::ViewData | Table::ViewOverlay | Table::ViewLog => {
            Table::QueryState
        }
        _ => table,
    };
    Key::of(Table::Payer).u8(table as u8).u64(id)
}

/// Records the namespace of an object, if its name has one. That may be created later.
pub(crate) fn record(buffer: &mut WriteBuffer<'_>, table: Table, id: u64, namespace: Option<&str>) {
    if let Some(namespace) = namespace.filter(|name| !name.is_empty()) {
        buffer.put_copy(key(table, id), namespace.as_bytes());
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
    if find(buffer, table, id)?.is_some() {
        buffer.delete(key(table, id));
    }
    Ok(())
}
