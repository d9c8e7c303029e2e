//! The shares of namespaces in what the whole cluster limits (decision 57).
//!
//! A row that tenants cannot delete counts for the namespace of its caller, which only ever drops its
//! own. The empty name stands for all other callers. Of objects
//! that tenants can delete, each namespace has a guaranteed part, and shares the rest.

use std::collections::BTreeMap;

use prost::Message;

use crate::core::{
    access::names::namespace_of,
    error::Error,
    rows::{
        pending::Pending,
        tables::{Key, Table, miscounted},
        write_buffer::{WriteBuffer, load},
    },
    tenant::{rows::NamespaceRow, usage::quota_exceeded},
};
use quorate_proto::auth::v1::Kind;
use quorate_store::{Reader, StoreError};

/// The pending deletions that a namespace can have, however many others have.
const DELETIONS_GUARANTEED: usize = 4;

/// What a namespace has a share of. The numbers are stored.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(crate) enum Shared {
    /// A queue of finished decisions.
    Decisions = 0,
    /// The number of unfinished branches.
    Branches = 1,
    /// The number of sessions with dropped decisions.
    DecisionHistories = 2,
    /// A queue of the ids of all erasures.
    Erasures = 3,
    /// A queue of the ids of the erasures that still have to remove rows.
    Removals = 4,
    /// The number of erasures that are not done.
    RunningErasures = 5,
    /// When the namespace may cause the next purge.
    Purges = 6,
    /// A queue of the numbers of older notices.
    Notices = 7,
    /// The last notice that was dropped.
    DroppedNotice = 8,
}

impl Shared {
    pub(crate) fn key(self, namespace: &str) -> Key {
        Key::of(Table::Share).u8(self as u8).raw(namespace.as_bytes())
    }

    /// The rows of a namespace's queue.
    pub(crate) fn items(self, namespace: &str) -> Key {
        Key::of(Table::ShareQueue).u8(self as u8).name(namespace.as_bytes())
    }

    pub(crate) fn count(self, reader: &dyn Reader, namespace: &str) -> Result<u64, StoreError> {
        Ok(load(reader, &self.key(namespace))?.unwrap_or_default())
    }

    /// Changes the count of a namespace. Other callers have none.
    pub(crate) fn add(
        self,
        buffer: &mut WriteBuffer<'_>,
        namespace: &str,
        change: i64,
    ) -> Result<(), StoreError> {
        if !namespace.is_empty() && change != 0 {
            match self.count(buffer, namespace)?.saturating_add_signed(change) {
                0 => buffer.delete(self.key(namespace)),
                count => buffer.save(self.key(namespace), &count),
            }
        }
        Ok(())
    }
}

/// Items of one namespace, oldest first. An empty queue has no rows.
pub(crate) struct Queue<'a> {
    what: Shared,
    namespace: &'a str,
    extent: Extent,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Extent {
    /// The number of the oldest item.
    #[prost(uint64, tag = "1")]
    first: u64,
    /// The number for the next item.
    #[prost(uint64, tag = "2")]
    next: u64,
    /// The size of the rows that the items stand for, in bytes.
    #[prost(uint64, tag = "3")]
    bytes: u64,
}

impl<'a> Queue<'a> {
    pub(crate) fn load(
        reader: &dyn Reader,
        what: Shared,
        namespace: &'a str,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            what,
            namespace,
            extent: load(reader, &what.key(namespace))?.unwrap_or_default(),
        })
    }

    pub(crate) const fn count(&self) -> u64 {
        self.extent.next - self.extent.first
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.extent.bytes
    }

    pub(crate) fn oldest<M: Message + Default>(
        &self,
        reader: &dyn Reader,
    ) -> Result<Option<M>, StoreError> {
        if self.count() == 0 {
            return Ok(None);
        }
        load(reader, &self.key(self.extent.first))?.map(Some).ok_or_else(|| miscounted("shares"))
    }

    pub(crate) fn push(&mut self, buffer: &mut WriteBuffer<'_>, item: &impl Message, bytes: u64) {
        buffer.save(self.key(self.extent.next), item);
        self.extent.next += 1;
        self.extent.bytes += bytes;
        buffer.save(self.what.key(self.namespace), &self.extent);
    }

    /// Removes the oldest item, which was pushed with these bytes.
    pub(crate) fn pop(&mut self, buffer: &mut WriteBuffer<'_>, bytes: u64) {
        buffer.delete(self.key(self.extent.first));
        if self.count() <= 1 {
            self.extent = Extent::default();
            return buffer.delete(self.what.key(self.namespace));
        }
        self.extent.first += 1;
        self.extent.bytes = self.extent.bytes.saturating_sub(bytes);
        buffer.save(self.what.key(self.namespace), &self.extent);
    }

    fn key(&self, number: u64) -> Key {
        self.what.items(self.namespace).u64(number)
    }
}

/// The namespace of a name, if it exists.
pub(crate) fn existing_namespace<'a>(
    reader: &dyn Reader,
    name: &'a str,
) -> Result<Option<&'a str>, StoreError> {
    Ok(NamespaceRow::containing(reader, name)?.map(|(namespace, _)| namespace))
}

/// The part of a name before its first slash, whether or not that namespace exists. Not for locks.
pub(crate) fn prefix_namespace(name: &str) -> Option<&str> {
    namespace_of(Kind::Cluster, name.as_bytes()).map(|namespace| &name[..namespace.len()])
}

/// Whether a further deletion may be pending. It counts for the namespace of its first key.
pub(crate) fn admits_deletion(
    reader: &dyn Reader,
    pending: &Pending,
    start: &[u8],
) -> Result<bool, StoreError> {
    fn owner<'a>(reader: &dyn Reader, key: &'a [u8]) -> Result<Option<&'a [u8]>, StoreError> {
        let Some(name) = namespace_of(Kind::Key, key) else { return Ok(None) };
        Ok(NamespaceRow::load(reader, name)?.map(|_| name))
    }
    if !pending.is_full() {
        return Ok(true);
    }
    let own = owner(reader, start)?;
    let mut count = 0;
    for deletion in &pending.0 {
        count += usize::from(owner(reader, &deletion.start)? == own);
        if count == DELETIONS_GUARANTEED {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Checks that a new object leaves other namespaces their share of a cluster-wide limit. Beyond its
/// guaranteed part, a namespace may use at most as much as then remains free, and nothing that is
/// guaranteed to others. `sizes` has all objects with their names, the new one too.
pub(crate) fn check_share<'a>(
    buffer: &WriteBuffer<'_>,
    name: &str,
    what: &str,
    limit: usize,
    sizes: impl Iterator<Item = (&'a str, usize)>,
) -> Result<(), Error> {
    let Some(namespace) = existing_namespace(buffer, name)? else { return Ok(()) };
    let mut used = BTreeMap::<&str, usize>::new();
    for (other, size) in sizes {
        *used.entry(prefix_namespace(other).unwrap_or_default()).or_default() += size;
    }
    let all: usize = used.values().sum();
    let own = used.remove(namespace).unwrap_or_default();
    // Half of the limit is guaranteed, in equal parts: one for each namespace, and one for the
    // names outside of all. So the other parts are as many as the namespaces.
    let others = buffer.counters.namespaces as usize;
    let guaranteed = limit / 2 / (others + 1);
    let mut reserved = others * guaranteed;
    // What others use of their parts is both in `all` and in `reserved`. Correcting that reads
    // their rows, so it is only done if it can change the result.
    if own > guaranteed && all + reserved > limit {
        let mut outside = 0;
        for (other, size) in used {
            match NamespaceRow::load(buffer, other.as_bytes())? {
                Some(_) => reserved = reserved.saturating_sub(size.min(guaranteed)),
                None => outside += size,
            }
        }
        reserved = reserved.saturating_sub(outside.min(guaranteed));
    }
    if (guaranteed > 0 && own <= guaranteed) || all + own.max(reserved) <= limit {
        return Ok(());
    }
    let message = format!(
        "namespace {namespace:?} has used its share of the cluster's {limit} {what}: delete some"
    );
    Err(quota_exceeded(namespace, what, limit as u64, message).into())
}

/// Like [`check_share`], for a limit of one object, such as a service, that other namespaces were
/// granted too. The check does not apply to the object's own namespace.
pub(crate) fn check_share_of<'a>(
    buffer: &WriteBuffer<'_>,
    object: &str,
    name: &str,
    what: &str,
    limit: usize,
    names: impl Iterator<Item = &'a str>,
) -> Result<(), Error> {
    if prefix_namespace(object) == prefix_namespace(name) {
        return Ok(());
    }
    check_share(buffer, name, what, limit, names.map(|name| (name, 1)))
}

/// Compares each queue with its rows, and each count with the namespaces of the rows in `counted`.
pub(crate) fn recount(
    recount: &crate::core::rows::recount::Recount<'_>,
    queues: &[Shared],
    counted: Vec<(Shared, Vec<String>)>,
) -> Result<(), StoreError> {
    use crate::core::rows::write_buffer::text;

    for &what in queues {
        let mut count = 0;
        for (key, _) in recount.rows(what.key(""))? {
            count += Queue::load(recount.reader, what, &text(&key[2..])?)?.count();
        }
        recount.equal_rows(
            &format!("{what:?}"),
            count,
            Key::of(Table::ShareQueue).u8(what as u8),
        )?;
    }
    for (what, mut namespaces) in counted {
        namespaces.retain(|namespace| !namespace.is_empty());
        for (key, _) in recount.rows(what.key(""))? {
            let name = text(&key[2..])?;
            let rows = namespaces.extract_if(.., |namespace| *namespace == name).count() as u64;
            recount.equal(
                &format!("{what:?} of {name:?}"),
                what.count(recount.reader, &name)?,
                rows,
            )?;
        }
        recount.equal(&format!("{what:?} of other namespaces"), 0, namespaces.len() as u64)?;
    }
    Ok(())
}
