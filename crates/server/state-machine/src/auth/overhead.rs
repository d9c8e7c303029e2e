//! Counts the overhead of rows as their tables declare it (decision 56).
//!
//! The write buffer reports each change here, and `counting.rs` measures older rows with the same
//! function. So an area calls nothing, and no path that changes a row can miss the count.

use bytes::Bytes;

use crate::{
    core::{
        Fields, Table, WriteBuffer,
        access::names::namespace_of,
        decode,
        rows::{
            keyspace::Current,
            sizes::{Overhead, ROW_BYTES, Size},
            tables::{Declaration, Owner, Quota},
            write_buffer::load,
        },
        tenant::{
            payers,
            rows::{UserRow, user_name_key},
        },
    },
    event::stream::StreamRow,
    group,
    session::{self, SessionRow},
    shard,
};
use quorate_proto::auth::v1::Kind;
use quorate_store::{Reader, StoreError};
use quorate_types::{SessionId, plant};

/// This many bytes of a replaced row count as one unit of [`WriteBuffer::removal_work`].
const BYTES_PER_WORK: usize = 512;

/// The rows and timers of a version of a document that repeat its name.
const DOCUMENT_ROWS: u64 = 4;

/// How the rows of a table, or of a part of the keyspace, count against the bytes of a namespace.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counted {
    pub(super) table: Table,
    pub(super) size: Size,
    /// The kind of the name with which a key starts.
    pub(super) kind: Kind,
    /// Whether a part is data.
    has_data: bool,
    pub(super) is_by_id: bool,
}

impl Counted {
    pub(super) const fn of(table: Table, declaration: Declaration) -> Option<Self> {
        let (Quota::Bytes(size) | Quota::Overhead(size) | Quota::ById(size)) = declaration.quota
        else {
            return None;
        };
        let kind = match declaration.owner {
            Owner::Raw(kind) | Owner::Listed(kind) | Owner::Escaped(kind) => kind,
            _ => Kind::Cluster,
        };
        let has_data = matches!(declaration.quota, Quota::Bytes(_));
        Some(Self {
            table,
            size,
            kind,
            has_data,
            is_by_id: matches!(declaration.quota, Quota::ById(_)),
        })
    }

    /// Whether another row's size includes this one.
    pub(super) fn skips(self, key: &[u8]) -> bool {
        self.size == Size::GroupDetail && group::quota::is_index(key)
    }

    /// The data and the overhead of a row.
    pub(super) fn measure(self, key: &[u8], value: &[u8]) -> Result<(u64, Overhead), StoreError> {
        let row = (key.len() + value.len()) as u64;
        let keyed = key.len() as u64 + ROW_BYTES;
        let own_data = if self.has_data { row } else { 0 };
        let (data, overhead) = match self.size {
            Size::Rows(count) => {
                (own_data, value.len() as u64 + u64::from(count) * keyed - own_data)
            }
            Size::AtLeast(bytes) => (own_data, row.max(bytes.into()) - own_data),
            Size::Value => (value.len() as u64, keyed),
            Size::DocumentVersion => (Fields::of_value(value).u64()?, DOCUMENT_ROWS * keyed),
            Size::Indexed => {
                let current = Current::decode(value)?;
                return Ok((current.bytes.into(), current.overhead(&key[2..])));
            }
            Size::Stream => {
                let stream: StreamRow = decode(value)?;
                return Ok((stream.usage(&key[1..]), stream.overhead(&key[1..])));
            }
            Size::Group => (0, group::quota::group_bytes(value)?),
            Size::GroupDetail => (0, group::quota::detail_bytes(key, value)?),
            Size::Shards => (0, shard::reserved_bytes(&key[1..], value)?),
            Size::User => (0, 2 * (row + ROW_BYTES)),
        };
        Ok(match self.table {
            Table::User | Table::Role => {
                (data, Overhead { permissions: overhead, ..Overhead::NONE })
            }
            _ => (data, Overhead::of_rows(overhead)),
        })
    }
}

/// The namespace of a row whose key starts with an id.
pub(super) fn payer(
    reader: &dyn Reader,
    table: Table,
    key: &[u8],
) -> Result<Option<Bytes>, StoreError> {
    let id = Fields::of_key(key).u64()?;
    if table == Table::Sequence
        && let Some(session) = load::<SessionRow>(reader, &session::key(SessionId::new(id)))?
    {
        return Ok(Some(session.namespace.into()));
    }
    payers::find(reader, table, id)
}

/// Counts the change of a row that is about to get this value.
pub(crate) fn count_change(
    buffer: &mut WriteBuffer<'_>,
    table: Table,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(), StoreError> {
    let counted = Counted::of(table, table.declaration());
    let Some(counted) = counted.filter(|counted| !counted.skips(key)) else { return Ok(()) };
    plant!(DeletedRowStaysCounted if value.is_none() => return Ok(()));
    // A user is counted at the row of its name, because that is where a count of its namespace finds it.
    let mut by_name = None;
    if counted.size == Size::User {
        let Some(user) = value.map(Bytes::copy_from_slice).or(buffer.get(key)?) else {
            return Ok(());
        };
        by_name = Some(user_name_key(&decode::<UserRow>(user)?.name));
    }
    let position = by_name.as_deref().unwrap_or(key);
    let recorded = if counted.is_by_id { payer(buffer, table, key)? } else { None };
    let namespace = if counted.is_by_id {
        recorded.as_deref()
    } else {
        namespace_of(counted.kind, &position[1..])
    };
    if namespace.is_none_or(<[u8]>::is_empty) {
        return Ok(());
    }
    let old = buffer.get(key)?;
    buffer.removal_work += (old.as_ref().map_or(0, Bytes::len) / BYTES_PER_WORK) as u64;
    let overhead = |value: Option<&[u8]>| match value {
        Some(value) => counted.measure(key, value).map(|(_, overhead)| overhead),
        None => Ok(Overhead::NONE),
    };
    buffer.account_overhead(namespace, position, overhead(old.as_deref())?, overhead(value)?)
}

/// Checks for each counted table that its rows, with all that are declared to serve them, take at most
/// five times the bytes that they count.
pub(crate) fn compare_sizes(
    recount: &crate::core::rows::recount::Recount<'_>,
) -> Result<(), StoreError> {
    use crate::core::{Key, Keyspace};

    let mut sums = std::collections::BTreeMap::<Table, (u64, u64)>::new();
    for table in Table::all() {
        for (key, value) in recount.rows(Key::of(table))? {
            let own = match table {
                Table::Current => Keyspace::from_byte(key[1])?.declaration(),
                _ => table.declaration(),
            };
            let mut served = table;
            let mut last = own;
            while let Quota::With(table) = last.quota {
                served = table;
                last = table.declaration();
            }
            if Counted::of(served, last).is_none() {
                continue;
            }
            let (stored, counted) = sums.entry(served).or_default();
            *stored += (key.len() + value.len()) as u64;
            if let Some(own) = Counted::of(table, own).filter(|own| !own.skips(&key)) {
                let (data, Overhead { rows, permissions, unswept, .. }) =
                    own.measure(&key, &value)?;
                *counted += data + rows + permissions + unswept;
            }
        }
    }
    match sums.into_iter().find(|(_, (stored, counted))| *stored > 5 * counted + 4_096) {
        Some((table, (stored, counted))) => Err(StoreError::Corrupt(format!(
            "the rows of {table:?} take {stored} bytes, but count only {counted}"
        ))),
        None => Ok(()),
    }
}
