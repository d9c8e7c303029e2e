//! Other features meet a pending deletion, and the work of commands around deletions is bounded.

use std::sync::Arc;

use prost::Message as _;

use super::{
    tests::{finish, slow, txn, with_limits},
    *,
};
use crate::{
    COMMAND_VERSION, Limits, Machine, MachineConfig, SnapshotLoader, SnapshotWriter,
    kv::deletions::limit_deletion,
    testing::{Harness, MapStore, delete, put, range},
};
use quorate_proto::{
    auth::v1::{CreateNamespaceRequest, DeleteNamespaceRequest},
    command::v1::{self as command, Reason},
    kv::v1::{CompactRequest, Compare, PutRequest, compare::Operator},
};
use quorate_raft::{Entry, Payload};
use quorate_store::{Reader, Store};
use quorate_types::{LogTime, Term};

fn fill(h: &mut Harness, prefix: &str, keys: usize) {
    (0..keys).for_each(|key| _ = h.put(&format!("{prefix}{key:03}"), "v"));
}

fn is_pending(h: &Harness) -> bool {
    !h.machine.head().kv.deleting_from.is_zero()
}

fn succeeds(h: &mut Harness, op: Op) {
    let result = h.outcome(op).result;
    assert!(!matches!(result, Some(Answer::Refusal(_))), "{result:?}");
}

fn create_shop() -> Op {
    Op::CreateNamespace(CreateNamespaceRequest { name: "shop".into(), ..Default::default() })
}

fn delete_shop() -> Op {
    Op::DeleteNamespace(DeleteNamespaceRequest { name: "shop".into(), ..Default::default() })
}

#[test]
fn the_deletion_of_a_namespace_is_to_be_retried_while_that_of_its_keys_is_pending() {
    for is_created_first in [true, false] {
        let mut h = slow();
        if is_created_first {
            succeeds(&mut h, create_shop());
        }
        fill(&mut h, "shop/", 20);
        h.apply(delete("shop/", "shop0"));
        if !is_created_first {
            succeeds(&mut h, create_shop());
        }
        assert_eq!(h.refused(delete_shop()).reason(), Reason::Overloaded);
        finish(&mut h);
        h.view().recount().unwrap();
        succeeds(&mut h, delete_shop());
    }
}

#[test]
fn a_namespace_that_is_replaced_before_its_deletion_is_carried_out_has_the_right_usage() {
    let mut h = slow();
    succeeds(&mut h, create_shop());
    fill(&mut h, "other/", 30);
    fill(&mut h, "shop/", 3);
    h.apply(delete("other/", "other0"));
    assert_eq!(h.refused(delete_shop()).reason(), Reason::AuthObjectInUse);
    h.apply(delete("shop/", "shop0"));
    // New versions set the deleted ones aside, so the namespace is empty before their turn.
    fill(&mut h, "shop/", 3);
    (0..3).for_each(|key| succeeds(&mut h, delete(&format!("shop/{key:03}"), "")));
    succeeds(&mut h, delete_shop());
    succeeds(&mut h, create_shop());
    h.put("shop/000", "new");
    assert!(is_pending(&h));
    finish(&mut h);
    h.view().recount().unwrap();
    assert_eq!(h.view().range(&range("\0", "\0", 0)).unwrap().count, 1);
}

#[test]
fn a_backup_with_a_pending_deletion_of_long_keys_counts_and_restores_only_the_live_keys() {
    let mut old = slow();
    let key = |number: u8| format!("{number}{}", "k".repeat(1_000_000));
    (0..6).for_each(|number| _ = old.put(&key(number), "old"));
    old.apply(delete("0", "5"));
    old.put(&key(4), "new");
    let store = Arc::new(MapStore::default());
    let mut loader = SnapshotLoader::new(store.as_ref());
    SnapshotWriter::new(old.store.snapshot())
        .for_each(|chunk| loader.feed(&chunk.unwrap()).unwrap());
    loader.finish().unwrap();
    let census = View::new(store.snapshot()).census().unwrap();
    assert_eq!((census.keys, census.live_keys), (4, 2));

    crate::restore(store.as_ref(), "digest").unwrap();
    let machine = Machine::open(Arc::clone(&store) as Arc<dyn Store>, MachineConfig::default());
    let mut h = Harness { machine: machine.unwrap(), store, term: 2, ..old };
    let values = |h: &Harness| {
        let get = |number| h.view().range(&range(&key(number), "", 0)).unwrap().kvs;
        Vec::from_iter((0..6).flat_map(get).map(|kv| kv.value))
    };
    assert!(is_pending(&h));
    assert_eq!(values(&h), ["new", "old"]);
    h.put("first", "");
    finish(&mut h);
    assert_eq!(values(&h), ["new", "old"]);
    h.view().recount().unwrap();
    let bytes: usize = h.state().iter().map(|(key, value)| key.len() + value.len()).sum();
    assert!(bytes < 7_000_000, "the deleted keys are swept, but {bytes} bytes are left");
}

#[test]
fn on_a_full_disk_the_timer_alone_completes_a_pending_deletion_and_its_compaction() {
    let limited = |op| limit_deletion(op, 40 * keyspace::deletion_bytes(b"a000")).unwrap();
    let mut h = slow();
    fill(&mut h, "a", 40);
    fill(&mut h, "b", 40);
    succeeds(&mut h, limited(delete("a", "b")));
    let refused = h.refused(limited(delete("b", "c")));
    assert_eq!(refused.reason(), Reason::NoSpace);
    let revision = refused.metadata["compact_revision"].parse().unwrap();
    succeeds(&mut h, Op::Compact(CompactRequest { revision, ..Default::default() }));
    assert_eq!(h.refused(limited(delete("b", "c"))).reason(), Reason::Overloaded);
    assert!(is_pending(&h));
    finish(&mut h);
    h.view().recount().unwrap();
    succeeds(&mut h, limited(delete("b", "c")));
}

#[test]
fn a_command_loads_the_pending_deletions_once_for_all_its_puts() {
    let mut h = slow();
    fill(&mut h, "a", 20);
    fill(&mut h, "b", 20);
    h.apply(delete("a", "b"));
    let [few, many] = [1, 20].map(|keys| {
        let put = |key| PutRequest { key: format!("b{key:03}").into(), ..Default::default() };
        h.store.scans();
        succeeds(&mut h, txn(Vec::new(), (0..keys).map(put).map(Request::Put)));
        h.store.scans().iter().filter(|start| start[0] == Table::Deletion as u8).count()
    });
    assert!(few > 0 && many == few, "{few} scans for one put, {many} for 20");
}

/// Its caller leaves once the store has read so many rows.
struct Abandoned(Arc<MapStore>, usize);

impl Reader for Abandoned {
    fn is_cancelled(&self) -> bool {
        self.0.read().rows >= self.1
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.0.scan(start, end)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.0.scan_back(start, end)
    }
}

#[test]
fn the_comparisons_of_a_transaction_that_only_reads_end_when_its_caller_is_gone() {
    let mut h = slow();
    h.put("a", "");
    let (operator, target) = (Operator::Equal.into(), Some(Target::Version(1)));
    let compare = vec![Compare { key: "a".into(), operator, target, ..Compare::default() }; 100];
    let request = TxnRequest { compare, ..TxnRequest::default() };
    let [early, late] = [10, 1_000].map(|rows| {
        let before = h.store.read().rows;
        let view = View::new(Arc::new(Abandoned(Arc::clone(&h.store), before + rows)));
        view.txn_with(&request, &mut |_, _| unreachable!("it has no range")).unwrap();
        h.store.read().rows - before
    });
    assert!(early == 10 && late >= 100, "{early} and {late} rows");
}

#[test]
fn a_run_that_has_removed_many_keys_ends_before_a_long_command() {
    let (short, long) = (put("x", ""), put("x", &"v".repeat(10_000)));
    for (removed, last, applied) in [(300, &long, 1), (300, &short, 2), (3, &long, 2)] {
        let mut h = with_limits(Limits::default());
        fill(&mut h, "a", removed);
        let before = h.index();
        let entries = [(1, delete("a", "b")), (2, last.clone())].map(|(number, op)| {
            let command =
                command::Command { version: COMMAND_VERSION, op: Some(op), ..Default::default() };
            let payload = Payload::Command(command.encode_to_vec().into());
            let (term, time) = (Term::new(h.term), LogTime::from_millis(h.now_ms));
            Entry { index: before.forward(number), term, time, payload }
        });
        assert_eq!(h.machine.apply(&entries).unwrap().head.index, before.forward(applied));
    }
}
