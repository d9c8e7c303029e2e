//! The limits of keys and transactions that level 2 has lifted (decision 65).
//!
//! Release 0.1 checks them when it applies an entry, so every node must do the same at level 1.

use crate::{
    core::limits::{KEY_BYTES_MAX, check_bounds, check_key},
    kv::txn,
};
use quorate_proto::{
    command::v1::{LimitedDeletion, Refusal, command::Op, limited_deletion::Request},
    kv::v1::DeleteRangeRequest,
};

/// Checks a valid command against the limits of level 1.
///
/// # Errors
/// The refusal of release 0.1.
pub(crate) fn check_first_level(op: &Op) -> Result<(), Refusal> {
    let deletion = |range: &DeleteRangeRequest| {
        check_bounds("range", (&range.key, &range.range_end), KEY_BYTES_MAX)
    };
    let txn = match op {
        Op::Put(put) => return check_key("key", &put.key, KEY_BYTES_MAX),
        Op::PutBatch(batch) => {
            return batch.puts.iter().try_for_each(|put| check_key("key", &put.key, KEY_BYTES_MAX));
        }
        Op::DeleteRange(range) => return deletion(range),
        Op::LimitedDeletion(LimitedDeletion { request: Some(request), .. }) => match request {
            Request::DeleteRange(range) => return deletion(range),
            Request::Txn(txn) => Some(txn),
            Request::Write(write) => write.keys.as_deref(),
            Request::CommitTransaction(commit) => commit.keys.as_deref(),
        },
        _ => op.txn(),
    };
    txn.map_or(Ok(()), txn::check_first_level)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Delta, DeltaWriter, SnapshotLoader, SnapshotWriter,
        testing::{Harness, delete, put, range},
    };
    use quorate_proto::{
        command::v1::{RaiseStateFormat, Reason},
        kv::v1::{RequestOp, TxnRequest, request_op},
    };
    use quorate_store::{MemoryStore, Store as _};

    fn op(op: Op) -> RequestOp {
        let request = match op {
            Op::Put(put) => request_op::Request::Put(put),
            Op::DeleteRange(range) => request_op::Request::DeleteRange(range),
            Op::Txn(txn) => request_op::Request::Txn(txn),
            _ => unreachable!(),
        };
        RequestOp { request: Some(request) }
    }

    fn txn(ops: impl IntoIterator<Item = Op>) -> Op {
        Op::Txn(TxnRequest { success: ops.into_iter().map(op).collect(), ..Default::default() })
    }

    /// 12,167 operations.
    fn wide(leaf: fn(&str) -> Op) -> Op {
        let inner = |a, b| txn((0..23).map(|c| leaf(&format!("w/{a}/{b}/{c}"))));
        txn((0..23).map(|a| txn((0..23).map(|b| inner(a, b)))))
    }

    #[test]
    fn long_keys_and_large_transactions_are_refused_at_level_1_and_applied_at_level_2() {
        let long = "k".repeat(KEY_BYTES_MAX + 1);
        let deep = (0..128).fold(put("deep", ""), |inner, _| txn([inner]));
        let (puts, deletions) = (wide(|key| put(key, "")), wide(|key| delete(key, "")));
        let ops = [put(&long, ""), txn([delete("a", &long)]), deep, puts, deletions];
        let mut h = Harness::new();
        for op in ops.clone() {
            assert_eq!(h.refused(op).reason(), Reason::InvalidArgument);
        }
        h.apply(Op::RaiseStateFormat(RaiseStateFormat { state_format: 2 }));
        for (op, keys) in ops.into_iter().zip([1, 1, 2, 10_000, 2]) {
            h.apply(op);
            assert_eq!(h.view().range(&range("\0", "\0", 0)).unwrap().count, keys);
        }
    }

    #[test]
    #[ignore = "slow: .ci/slow runs it"]
    fn a_wide_transaction_pays_for_each_scan_over_the_keys_that_it_has_deleted() {
        let mut h = Harness::new();
        h.apply(Op::RaiseStateFormat(RaiseStateFormat { state_format: 2 }));
        h.apply(wide(|key| put(key, "")));
        assert_eq!(h.refused(wide(|_| delete("w/", "w0"))).reason(), Reason::TooLarge);
        assert_eq!(h.apply(wide(|key| delete(key, &format!("{key}!")))).changes.len(), 12_167);
    }

    #[test]
    fn the_longest_keys_pass_through_full_and_incremental_snapshots() {
        let mut h = Harness::new();
        h.apply(Op::RaiseStateFormat(RaiseStateFormat { state_format: 2 }));
        // A waypoint has two bytes for each zero.
        let key = |number: u8| format!("{number}{}", "\0".repeat(3 << 19));
        (0..3).for_each(|number| drop(h.apply(put(&key(number), "old"))));
        let copy = MemoryStore::new();
        let mut loader = SnapshotLoader::new(&copy);
        for chunk in SnapshotWriter::new(h.view().reader().clone()) {
            loader.feed(&chunk.unwrap()).unwrap();
        }
        loader.finish().unwrap();
        h.put(&key(1), "new");
        let old = copy.snapshot();
        let chunks = DeltaWriter::new(h.view().reader().clone(), 7).chunks_for(&*old).unwrap();
        assert_eq!(Delta::open(chunks).unwrap().verify(old).unwrap().index, h.index());
    }
}
