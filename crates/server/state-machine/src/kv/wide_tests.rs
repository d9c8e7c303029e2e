//! Long keys, and transactions with many elements.

use crate::{
    SnapshotLoader, SnapshotWriter,
    core::limits::KEY_BYTES_MAX,
    testing::{Harness, delete, put, range},
};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    kv::v1::{RequestOp, TxnRequest, request_op},
};
use quorate_store::MemoryStore;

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
fn long_keys_and_large_transactions_are_applied() {
    let long = "k".repeat(KEY_BYTES_MAX + 1);
    let deep = (0..128).fold(put("deep", ""), |inner, _| txn([inner]));
    let (puts, deletions) = (wide(|key| put(key, "")), wide(|key| delete(key, "")));
    let ops = [put(&long, ""), txn([delete("a", &long)]), deep, puts, deletions];
    let mut h = Harness::new();
    for (op, keys) in ops.into_iter().zip([1, 1, 2, 10_000, 2]) {
        h.apply(op);
        assert_eq!(h.view().range(&range("\0", "\0", 0)).unwrap().count, keys);
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_wide_transaction_pays_for_each_scan_over_the_keys_that_it_has_deleted() {
    let mut h = Harness::new();
    h.apply(wide(|key| put(key, "")));
    assert_eq!(h.refused(wide(|_| delete("w/", "w0"))).reason(), Reason::TooLarge);
    assert_eq!(h.apply(wide(|key| delete(key, &format!("{key}!")))).changes.len(), 12_167);
}

#[test]
fn the_longest_keys_pass_through_a_snapshot() {
    let mut h = Harness::new();
    // A waypoint has two bytes for each zero.
    let key = |number: u8| format!("{number}{}", "\0".repeat(3 << 19));
    (0..3).for_each(|number| drop(h.apply(put(&key(number), "old"))));
    let copy = MemoryStore::new();
    let mut loader = SnapshotLoader::new(&copy);
    for chunk in SnapshotWriter::new(h.view().reader().clone()) {
        loader.feed(&chunk.unwrap()).unwrap();
    }
    assert_eq!(loader.finish().unwrap().index, h.index());
}
