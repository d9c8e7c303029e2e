//! The extent of nested transactions, and what changes if they are wide (decision 65).
//!
//! A wide transaction has more elements than level 1 allows. Its entry does all their work, so each of
//! them delays the next large write.

use core::mem;
use std::collections::BTreeSet;

use bytes::Bytes;

use crate::core::{
    WriteBuffer,
    limits::{KEY_BYTES_MAX, check_bounds, check_key},
    rows::{effect::ChangeKind, pending::Pending},
    settings::Limits,
};
use quorate_proto::{
    command::v1::Refusal,
    kv::v1::{RequestOp, TxnRequest, compare::Target, request_op::Request},
};
use quorate_store::StoreError;
use quorate_types::KeyRange;

/// A transaction with more elements is wide.
const NARROW_ELEMENTS_MAX: usize = 1_024;

/// An element takes as long as visiting so many keys in the index.
const ELEMENT_WORK: u64 = 8;

/// Reading so many pending deletions counts as one key.
const PENDING_PER_KEY: u64 = 8;

/// What the entry of a wide transaction may delete itself; a key counts twice. Few of its many small
/// deletions could be pending.
const WIDE_DIRECT: Limits = Limits { keys: 400_000, bytes: 16 << 20, released: 0 };

/// The size of a transaction with all nested ones, in both branches.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    /// Its comparisons and operations.
    pub(super) elements: usize,
    pub(super) levels: usize,
}

impl Extent {
    pub(super) fn of(txn: &TxnRequest) -> Self {
        let elements = txn.compare.len() + txn.success.len() + txn.failure.len();
        nested(txn).map(Self::of).fold(Self { elements, levels: 1 }, |all, inner| Self {
            elements: all.elements + inner.elements,
            levels: all.levels.max(inner.levels + 1),
        })
    }

    /// The work of its elements if it is wide, in visits of the index of keys; otherwise 0.
    pub(super) const fn work(self) -> u64 {
        if self.elements > NARROW_ELEMENTS_MAX { self.elements as u64 * ELEMENT_WORK } else { 0 }
    }
}

fn nested(txn: &TxnRequest) -> impl Iterator<Item = &TxnRequest> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| match &op.request {
        Some(Request::Txn(nested)) => Some(nested),
        _ => None,
    })
}

/// Gives a wide transaction its budget. Returns `None` for any other.
pub(super) fn widen(
    buffer: &mut WriteBuffer<'_>,
    txn: &TxnRequest,
) -> Result<Option<DeletedKeys>, StoreError> {
    let elements = Extent::of(txn).elements;
    if elements <= NARROW_ELEMENTS_MAX || !buffer.budget.is_large() {
        return Ok(None);
    }
    let pending = Pending::load(buffer, &buffer.head)?.0.len();
    buffer.budget.widen(WIDE_DIRECT, elements as u64 / PENDING_PER_KEY);
    buffer.budget.spend_pending(pending as u64);
    Ok(Some(DeletedKeys { keys: BTreeSet::new(), changes: buffer.applied.changes.len() }))
}

/// The keys that a wide transaction has deleted in its own entry. Its later scans still pass their rows.
pub(super) struct DeletedKeys {
    keys: BTreeSet<Bytes>,
    /// How many changes of the run were looked at.
    changes: usize,
}

impl DeletedKeys {
    /// Counts those in the range of the next operation against the budget.
    pub(super) fn spend(&mut self, buffer: &mut WriteBuffer<'_>, op: &RequestOp) {
        let range = match &op.request {
            Some(Request::Range(read)) => KeyRange::from_wire(&read.key, &read.range_end),
            Some(Request::DeleteRange(keys)) => KeyRange::from_wire(&keys.key, &keys.range_end),
            _ => return,
        };
        let changes = &buffer.applied.changes;
        let new = changes[mem::replace(&mut self.changes, changes.len())..].iter();
        let deletions = new.filter(|change| change.kind == ChangeKind::Delete);
        self.keys.extend(deletions.map(|change| change.kv.key.clone()));
        let passed =
            self.keys.range::<Bytes, _>(&range.start..).take_while(|key| range.contains(key));
        // The caller checks whether this exceeds the budget.
        let _ = buffer.budget.spend(passed.count() as u64, 0);
    }
}

/// Refuses a transaction with a key that is too long for level 1.
pub(super) fn check_short_keys(txn: &TxnRequest) -> Result<(), Refusal> {
    for compare in &txn.compare {
        if !matches!(compare.target, Some(Target::HeldLock(_))) {
            check_bounds("compare", (&compare.key, &compare.range_end), KEY_BYTES_MAX)?;
        }
    }
    let mut requests = txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request);
    requests.try_for_each(|request| match request {
        Request::Range(read) => check_bounds("range", (&read.key, &read.range_end), KEY_BYTES_MAX),
        Request::Put(put) => check_key("key", &put.key, KEY_BYTES_MAX),
        Request::DeleteRange(range) => {
            check_bounds("range", (&range.key, &range.range_end), KEY_BYTES_MAX)
        }
        Request::Txn(nested) => check_short_keys(nested),
    })
}
