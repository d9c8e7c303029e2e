//! The extent of nested transactions, and what changes if they are wide (decision 65).
//!
//! A wide transaction has more than 1,024 elements. Its entry does all their work, so each of
//! them delays the next large write.

use core::mem;
use std::collections::BTreeSet;

use bytes::Bytes;

use crate::core::{
    WriteBuffer,
    rows::{effect::ChangeKind, pending::Pending},
    settings::Limits,
};
use quorate_proto::kv::v1::{RequestOp, TxnRequest, request_op::Request};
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
    /// The number of comparisons and operations.
    pub(super) elements: usize,
}

impl Extent {
    pub(super) fn of(txn: &TxnRequest) -> Self {
        let own = txn.compare.len() + txn.success.len() + txn.failure.len();
        let inner: usize = nested(txn).map(|inner| Self::of(inner).elements).sum();
        Self { elements: own + inner }
    }

    /// The work of its elements if it is wide, in visits of the index of keys; otherwise 0.
    pub(super) const fn work(self) -> u64 {
        if self.elements > NARROW_ELEMENTS_MAX { self.elements as u64 * ELEMENT_WORK } else { 0 }
    }
}

pub(super) fn nested(txn: &TxnRequest) -> impl Iterator<Item = &TxnRequest> {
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
    if elements <= NARROW_ELEMENTS_MAX {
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
    /// Counts the deleted keys in the range of the next operation against the budget.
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
