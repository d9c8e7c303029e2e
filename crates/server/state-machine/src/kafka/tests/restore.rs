//! Producers that keep running across a restore.

use std::sync::Arc;

use super::*;
use crate::{Machine, MachineConfig, testing::MapStore};
use quorate_store::{Batch, Store};

fn restored(from: &Harness) -> Harness {
    let store = Arc::new(MapStore::default());
    let rows = from.store.rows().iter().map(|(k, v)| (k.clone(), Some(v.clone()))).collect();
    store.commit(Batch { rows }).unwrap();
    crate::restore(store.as_ref(), "digest").unwrap();
    let machine = Machine::open(Arc::clone(&store) as _, MachineConfig::default()).unwrap();
    Harness { actor: None, machine, store, now_ms: from.now_ms + 1_000, term: from.term + 1 }
}

#[test]
fn after_each_restore_an_older_producer_may_leave_one_gap() {
    let mut old = Harness::new();
    ok(&mut old, create("t", 1));
    let known = (new_producer(&mut old), 0);
    assert_eq!(send(&mut old, known, 0), Ok((0, false)));
    let mut h = restored(&old);
    let unknown = (new_producer(&mut old), 3);

    assert_eq!(send(&mut h, known, 0), Ok((0, true)), "the backup has this batch");
    for (from, offset) in [(known, 2), (unknown, 4)] {
        let sequence = ProducerSequence { producer_id: from.0, epoch: from.1, first_sequence: 12 };
        let overtaking =
            ProduceRequest { sequence: Some(sequence), follows_pending: true, ..batch("t", 0, 2) };
        assert_eq!(produce(&mut h, overtaking), Err(Reason::OutOfSequence));
        assert_eq!(send(&mut h, from, 10), Ok((offset, false)));
        assert_eq!(send(&mut h, from, 10), Ok((offset, true)));
        assert_eq!(send(&mut h, from, 14), Err(Reason::OutOfSequence));
    }
    let new = (new_producer(&mut h), 0);
    assert!(new.0 > unknown.0);
    assert_eq!(send(&mut h, new, 2), Err(Reason::OutOfSequence));

    let mut h = restored(&h);
    assert_eq!(send(&mut h, known, 4), Err(Reason::OutOfSequence), "it is behind the backup");
    assert_eq!(send(&mut h, known, 20), Ok((6, false)));
    assert_eq!(send(&mut h, new, 2), Ok((8, false)));
}
