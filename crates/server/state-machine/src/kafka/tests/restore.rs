//! Producers and groups across a restore.

use super::*;

#[test]
fn after_each_restore_an_older_producer_may_leave_one_gap() {
    let mut old = Harness::new();
    ok(&mut old, create("t", 1));
    let known = (new_producer(&mut old), 0);
    assert_eq!(send(&mut old, known, 0), Ok((0, false)));
    let mut h = old.restored();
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

    let mut h = h.restored();
    assert_eq!(send(&mut h, known, 4), Err(Reason::OutOfSequence), "it is behind the backup");
    assert_eq!(send(&mut h, known, 20), Ok((6, false)));
    assert_eq!(send(&mut h, new, 2), Ok((8, false)));
}

#[test]
fn a_restore_keeps_idle_groups_and_producers_until_retention_is_released() {
    let mut old = Harness::new();
    ok(&mut old, create("t", 1));
    ok(&mut old, commit("g", None, &[("t", 0)]));
    let producer = (new_producer(&mut old), 0);
    send(&mut old, producer, 0).unwrap();
    old.restored().check_held(|h| committed(h) == ["t0"]);
    old.restored().check_held(|h| !rows_of(h, &[Table::KafkaProducer]).is_empty());
}
