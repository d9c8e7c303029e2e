//! The overlay: one order of rows, and units that are kept or taken back whole.

use bytes::Bytes;
use proptest::prelude::*;

use crate::{
    Keyspace, MachineConfig,
    core::{
        rows::{
            tables::{Key, Table},
            write_buffer::{RunStart, WriteBuffer, timers::first_timer},
        },
        timers::TimerKind,
    },
    machine::reports::Areas,
    testing::MapStore,
};
use quorate_store::{Batch, Reader, Store as _};
use quorate_types::{LogTime, Revision, Rng, SessionId};

type Rows = Vec<(u8, Option<u8>)>;

fn key(key: u8) -> Bytes {
    vec![0x40, key].into()
}

fn rows() -> impl Strategy<Value = Rows> {
    prop::collection::vec((0..12_u8, prop::option::of(any::<u8>())), 0..12)
}

proptest! {
    #[test]
    fn a_run_reads_like_the_store_that_it_becomes(
        below in rows(), above in rows(), dropped in rows(), start in 0..13_u8, end in 0..13_u8,
    ) {
        let store = MapStore::default();
        let batch = |rows: &Rows| Batch {
            rows: rows.iter().map(|(k, v)| (key(*k), v.map(|v| vec![v].into()))).collect(),
        };
        store.commit(batch(&below)).unwrap();
        let config = MachineConfig::default();
        let mut buffer = WriteBuffer::new(&store, &config, &Areas, RunStart::default());
        let write = |buffer: &mut WriteBuffer<'_>, rows: &Rows| {
            for (k, v) in rows {
                match v {
                    Some(v) => buffer.put(key(*k), vec![*v]),
                    None => buffer.delete(key(*k)),
                }
            }
        };
        buffer.begin();
        write(&mut buffer, &above);
        buffer.begin();
        write(&mut buffer, &dropped);
        buffer.rollback();

        let after = MapStore::default();
        after.commit(batch(&below)).unwrap();
        after.commit(batch(&above)).unwrap();
        let (start, end) = (key(start), key(end));
        for end in [Some(end.as_ref()), None] {
            let collect = |rows: quorate_store::Rows<'_>| {
                rows.collect::<Result<Vec<_>, _>>().unwrap()
            };
            prop_assert_eq!(collect(buffer.scan(&start, end)), collect(after.scan(&start, end)));
            prop_assert_eq!(
                collect(buffer.scan_back(&start, end)),
                collect(after.scan_back(&start, end))
            );
        }
        for k in 0..12 {
            prop_assert_eq!(buffer.get(&key(k)).unwrap(), after.get(&key(k)).unwrap());
        }
        let batch = Batch::from(buffer.finish().batch);
        store.commit(Batch { rows: batch.rows.into_iter().filter(|(k, _)| k[0] == 0x40).collect() }).unwrap();
        prop_assert_eq!(store.rows(), after.rows());
    }
}

#[test]
fn a_unit_shares_a_revision_and_a_key_that_changes_twice_takes_another() {
    let store = MapStore::default();
    let config = MachineConfig::default();
    let mut buffer = WriteBuffer::new(&store, &config, &Areas, RunStart::default());
    let keyspace = Keyspace::Locks;
    buffer.begin();
    assert_eq!(buffer.next_revision(keyspace), Revision::new(1));
    buffer.write_row(keyspace, b"a", "1".into(), SessionId::ZERO).unwrap();
    buffer.write_row(keyspace, b"b", "1".into(), SessionId::ZERO).unwrap();
    assert_eq!(buffer.head.revision, Revision::new(1));
    assert_eq!(buffer.revision_for(keyspace, b"c"), Revision::new(1));
    assert_eq!(buffer.revision_for(keyspace, b"a"), Revision::new(2));
    assert_eq!(buffer.revision_for(Keyspace::User, b"a"), Revision::new(1));
    buffer.delete_row(keyspace, b"a").unwrap();
    assert_eq!(
        buffer.write_row(keyspace, b"a", "2".into(), SessionId::ZERO).unwrap(),
        Revision::new(3)
    );
    assert_eq!(buffer.row(keyspace, b"a").unwrap().unwrap().create_revision, 3);
    buffer.begin();
    assert_eq!(buffer.next_revision(keyspace), Revision::new(4));
    buffer.write_row(keyspace, b"a", "3".into(), SessionId::ZERO).unwrap();
    buffer.rollback();
    assert_eq!(buffer.head.revision, Revision::new(3));
    assert_eq!(buffer.applied.changes.len(), 4);
}

#[test]
fn a_row_is_listed_under_the_session_that_it_is_bound_to_now() {
    let bound_rows =
        |buffer: &WriteBuffer<'_>, session: SessionId, keyspace: Keyspace| -> Vec<Bytes> {
            let prefix = Key::of(Table::Bound).u64(session.value()).u8(keyspace.byte());
            let bytes = prefix.len();
            buffer.scan_prefix(prefix).map(|row| row.unwrap().0.slice(bytes..)).collect()
        };
    let store = MapStore::default();
    let config = MachineConfig::default();
    let mut buffer = WriteBuffer::new(&store, &config, &Areas, RunStart::default());
    let (one, two) = (SessionId::new(1), SessionId::new(2));
    buffer.begin();
    for (key, session) in [("a", one), ("b", one), ("c", one), ("d", two)] {
        buffer.write_row(Keyspace::User, key.as_bytes(), Bytes::new(), session).unwrap();
    }
    buffer.write_row(Keyspace::Locks, b"a", Bytes::new(), one).unwrap();
    buffer.begin();
    buffer.write_row(Keyspace::User, b"a", Bytes::new(), two).unwrap();
    buffer.write_row(Keyspace::User, b"b", Bytes::new(), SessionId::ZERO).unwrap();
    assert_eq!(bound_rows(&buffer, one, Keyspace::User), ["c"]);
    assert_eq!(bound_rows(&buffer, two, Keyspace::User), ["a", "d"]);
    for key in ["a", "d"] {
        buffer.delete_row(Keyspace::User, key.as_bytes()).unwrap();
    }
    assert!(buffer.row(Keyspace::User, b"a").unwrap().is_none());
    assert!(buffer.row(Keyspace::User, b"b").unwrap().is_some());
    assert_eq!(bound_rows(&buffer, one, Keyspace::Locks), ["a"]);
    assert!(bound_rows(&buffer, two, Keyspace::User).is_empty());
}

#[test]
fn timers_fire_in_the_order_of_their_deadlines() {
    let store = MapStore::default();
    let config = MachineConfig::default();
    let mut buffer = WriteBuffer::new(&store, &config, &Areas, RunStart::default());
    let at = LogTime::from_millis;
    buffer.set_timer(at(20), TimerKind::LockWait, b"b");
    buffer.set_timer(at(10), TimerKind::EventAge, b"a");
    buffer.now = at(9);
    assert_eq!(buffer.due_timer().unwrap(), None);
    buffer.now = at(10);
    let timer = buffer.due_timer().unwrap().unwrap();
    assert_eq!(
        (timer.deadline, timer.kind, timer.key.as_ref()),
        (at(10), TimerKind::EventAge as u8, &b"a"[..])
    );
    buffer.clear_timer(at(10), TimerKind::EventAge, b"a");
    assert_eq!(buffer.due_timer().unwrap(), None);
    assert_eq!(first_timer(&buffer, LogTime::ZERO).unwrap().unwrap().deadline, at(20));
}

#[test]
fn a_single_row_reads_as_if_it_were_searched_each_time() {
    let (store, config) = (MapStore::default(), MachineConfig::default());
    let mut buffer = WriteBuffer::new(&store, &config, &Areas, RunStart::default());
    let mut rng = Rng::new(1);
    buffer.begin();
    for step in 0..5_000_u64 {
        let table = [Table::QueryPrefixes, Table::QueryInput][rng.below(2) as usize];
        match rng.below(8) {
            0 => buffer.save(Key::of(table), &step),
            1 => buffer.delete(Key::of(table)),
            2 => buffer.begin(),
            3 => buffer.rollback(),
            _ => {
                let searched = buffer.load::<u64>(&Key::of(table)).unwrap();
                assert_eq!(buffer.load_single::<u64>(table).unwrap(), searched, "step {step}");
            }
        }
    }
}
