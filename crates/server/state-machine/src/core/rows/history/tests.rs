//! Lists of changes: where they end, and that nothing is lost or repeated between them.

use super::*;
use crate::{
    ChangeKind, View,
    testing::{Harness, delete, put},
};
use quorate_proto::{
    command::v1::command::Op,
    kv::v1::{PutRequest, RequestOp, TxnRequest, request_op::Request},
};
use quorate_store::{Batch, Store as _};

/// Three revisions: two small ones around one that writes six keys, of which `b` is one.
fn harness() -> Harness {
    let mut harness = Harness::new();
    for key in ["a1", "a2", "b"] {
        harness.put(key, &"old".repeat(100));
    }
    let write = |key: &&str| RequestOp {
        request: Some(Request::Put(PutRequest {
            key: (*key).to_owned().into(),
            value: "new".repeat(100).into(),
            ..Default::default()
        })),
    };
    let success = ["a1", "a2", "b", "a3", "a4", "a5"].iter().map(write).collect();
    harness.apply(Op::Txn(TxnRequest { success, ..Default::default() }));
    harness.put("a1", "last");
    harness
}

fn read(view: &View, filter: &ChangeFilter, after: ChangePosition, bytes_max: usize) -> ChangeList {
    view.changes(filter, after, bytes_max).expect("no refusal")
}

fn keys(list: &ChangeList) -> Vec<(u64, &str)> {
    let key = |change| core::str::from_utf8(change).expect("text");
    list.changes.iter().map(|change| (change.kv.mod_revision, key(&change.kv.key))).collect()
}

#[test]
fn a_revision_is_split_only_if_it_does_not_fit_by_itself() {
    let view = harness().view();
    let all = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b"a"));
    let at = |revision, changes| ChangePosition { revision: Revision::new(revision), changes };
    // A change of 300 bytes counts for some 450.
    let first = read(&view, &all, at(1, 0), 1_000);
    assert_eq!((keys(&first), first.position, first.more), (vec![(2, "a2")], at(3, 0), true));
    let second = read(&view, &all, first.position, 1_000);
    assert_eq!(keys(&second), [(4, "a1"), (4, "a2")]);
    assert_eq!((second.position, second.more), (at(3, 3), true), "in front of `a3`, behind `b`");
    let third = read(&view, &all, second.position, 1_000);
    assert_eq!((keys(&third), third.position), (vec![(4, "a3"), (4, "a4")], at(3, 5)));
    let fourth = read(&view, &all, third.position, 1_000);
    assert_eq!(keys(&fourth), [(4, "a5"), (5, "a1")], "the rest comes with what follows");
    assert_eq!((fourth.position, fourth.more), (at(5, 0), false));
    let whole = read(&view, &all, at(3, 0), 10_000);
    assert_eq!((whole.changes.len(), whole.position, whole.more), (6, at(5, 0), false));
}

#[test]
fn lists_of_any_size_hold_every_change_once() {
    let view = harness().view();
    let all = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b"a"));
    let whole = read(&view, &all, ChangePosition::default(), usize::MAX).changes;
    assert_eq!(whole.len(), 8);
    for with_prev in [false, true] {
        for bytes_max in (0..4_000).step_by(70) {
            let filter = ChangeFilter { with_prev, ..all.clone() };
            let (mut position, mut found) = (ChangePosition::default(), Vec::new());
            loop {
                let list = read(&view, &filter, position, bytes_max);
                assert!(list.position > position || !list.more, "each list leads on");
                let last = list.changes.last().map(|change| change.kv.mod_revision);
                if list.position.splits_revision() && !list.changes.is_empty() {
                    assert_eq!(last, Some(list.position.revision.value() + 1));
                }
                position = list.position;
                found
                    .extend(list.changes.into_iter().map(|change| Change { prev: None, ..change }));
                if !list.more {
                    break;
                }
            }
            assert_eq!(found, whole, "{bytes_max} bytes, with_prev {with_prev}");
        }
    }
}

#[test]
fn the_versions_before_are_loaded_only_on_request_and_only_of_what_is_wanted() {
    let mut harness = Harness::new();
    for key in ["a", "b", "c"] {
        harness.put(key, &"v".repeat(1_000));
    }
    harness.apply(delete("a", "\0"));
    // Without their rows, loading a version that is not needed fails.
    let row = |revision| {
        (
            keyspace::ChangeId { revision: Revision::new(revision), sub: 0, in_kv_table: true }
                .key()
                .to_vec()
                .into(),
            None,
        )
    };
    harness.store.commit(Batch { rows: vec![row(1), row(3)] }).expect("it is a map");
    let view = harness.view();
    let after = ChangePosition::after(Revision::new(3));
    let all = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b""));
    let plain = read(&view, &all, after, 10_000);
    assert!(plain.changes.len() == 3 && plain.changes.iter().all(|change| change.prev.is_none()));
    let one = ChangeFilter { range: KeyRange::single(b"b"), with_prev: true, ..all.clone() };
    let one = read(&view, &one, after, 10_000);
    assert_eq!(one.changes[0].prev.as_ref().map(|prev| prev.value.len()), Some(1_000));
    assert!(view.changes(&ChangeFilter { with_prev: true, ..all }, after, 10_000).is_err());
}

#[test]
fn a_list_is_bounded_by_its_bytes_whatever_a_revision_replaced() {
    let mut harness = Harness::new();
    for n in 0..100 {
        harness.apply(put(&format!("k{n:02}"), &"v".repeat(10_000)));
    }
    harness.apply(delete("k", "l"));
    let view = harness.view();
    let all = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b"k"));
    let filter = ChangeFilter { with_prev: true, ..all };
    let (mut position, mut found) = (ChangePosition::after(Revision::new(100)), 0);
    while found < 100 {
        let list = read(&view, &filter, position, 50_000);
        let bytes = |change: &Change| change.prev.as_ref().map_or(0, |prev| prev.value.len());
        assert!(list.changes.iter().map(bytes).sum::<usize>() <= 50_000);
        assert!(list.changes.iter().all(|change| change.kind == ChangeKind::Delete));
        assert!(!list.changes.is_empty());
        found += list.changes.len();
        position = list.position;
    }
    assert_eq!((found, position), (100, ChangePosition::after(Revision::new(101))));
}
