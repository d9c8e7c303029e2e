//! The purge of the store and the wipe of the log, on a disk that loses power in any of their steps.
//!
//! A crash loses no data, and the next attempt ends. After that no file has the secret, also not in
//! what the next power loss would bring back.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_raft::{Append, Entry, Payload};
use quorate_storage::Error;
use quorate_store::{
    Batch, Engine, EngineOptions, Reader as _, Store as _, StoreError,
    files::{Fault, MemoryFiles},
};
use quorate_types::{LogTime, Rng};

use crate::wal::Model;

const SECRET: &[u8] = b"ada@example.org";

type Rows = BTreeMap<Bytes, Bytes>;

fn open(files: &MemoryFiles) -> Engine {
    Engine::open(files, "rows", EngineOptions::tiny()).expect("it opens")
}

fn rows(store: &Engine) -> Rows {
    store.scan(b"", None).collect::<Result<_, _>>().expect("it reads")
}

/// Overwrites some rows; with `secrets`, a few get the secret in their key or value.
fn write(store: &Engine, rng: &mut Rng, secrets: bool) {
    let mut batch = Batch::default();
    for _ in 0..20 {
        let (mut key, mut value) = (format!("{:04}", rng.below(3_000)).into_bytes(), vec![1; 40]);
        match rng.below(40) {
            0 if secrets => key.extend(SECRET),
            1 if secrets => value.extend(SECRET),
            _ => {}
        }
        batch.rows.push((key.into(), Some(value.into())));
    }
    store.commit(batch).expect("it commits");
}

/// A store whose file has the secret in every run, although no row has it.
fn with_garbage(files: &MemoryFiles, rng: &mut Rng) -> Engine {
    let store = open(files);
    for round in 0..60 {
        write(&store, rng, true);
        if round % 3 == 0 {
            store.persist().expect("it persists");
        }
    }
    let removed = rows(&store).into_iter().filter_map(|(key, value)| {
        let replacement = value.ends_with(SECRET).then(Bytes::new);
        (key.ends_with(SECRET) || replacement.is_some()).then_some((key, replacement))
    });
    store.commit(Batch { rows: removed.collect() }).expect("it commits");
    store.persist().expect("it persists");
    assert!(files.holds(SECRET));
    store
}

/// Whether the purge ends within a generous number of steps.
fn purge(store: &Engine, mut between: impl FnMut()) -> Result<bool, StoreError> {
    for _ in 0..100 {
        if store.purge(1)? {
            return Ok(true);
        }
        between();
    }
    Ok(false)
}

#[test]
fn a_purge_of_the_store_survives_a_power_loss_and_leaves_no_deleted_byte() {
    let mut interrupted = 0;
    for seed in 0..24 {
        let (files, mut rng) = (MemoryFiles::new(), Rng::new(seed));
        let store = with_garbage(&files, &mut rng);
        let expected = rows(&store);
        let (fault, operations) =
            [(Fault::Write, 150), (Fault::Sync, 25), (Fault::Torn, 25)][seed as usize % 3];
        files.fail(fault, rng.below(operations));
        interrupted += u32::from(purge(&store, || {}).is_err());
        files.crash(&mut rng);
        let store = open(&files);
        assert!(rows(&store) == expected, "seed {seed}");

        assert_eq!(purge(&store, || write(&store, &mut rng, false)), Ok(true), "seed {seed}");
        assert!(!files.holds(SECRET), "seed {seed}");
        let expected = rows(&store);
        store.persist().unwrap();
        files.crash(&mut rng);
        assert!(rows(&open(&files)) == expected, "seed {seed}");
    }
    assert!(interrupted > 8, "only {interrupted} purges were interrupted");
}

#[test]
fn a_purge_waits_for_an_older_snapshot_and_leaves_it_readable() {
    let (files, mut rng) = (MemoryFiles::new(), Rng::new(1));
    let store = with_garbage(&files, &mut rng);
    let (older, expected) = (store.snapshot(), rows(&store));
    assert_eq!(purge(&store, || {}), Ok(false));
    assert!(older.scan(b"", None).map(Result::unwrap).eq(expected));
    let _newer = store.snapshot();
    drop(older);
    assert_eq!(purge(&store, || {}), Ok(true));
    assert!(!files.holds(SECRET));
}

#[test]
fn a_purge_needs_disk_space_only_for_a_step_of_a_merge() {
    let (files, mut rng) = (MemoryFiles::new(), Rng::new(1));
    let store = with_garbage(&files, &mut rng);
    let len = || files.read("rows").map_or(0, |bytes| bytes.len() as u64);
    let capacity = len() * 5 / 4;
    files.set_capacity(capacity);
    assert_eq!(purge(&store, || assert!(len() <= capacity)), Ok(true));
    assert!(!files.holds(SECRET));
}

fn append_secret(model: &mut Model) {
    let log = &mut model.now;
    let (index, payload) = (log.last_index().next(), Payload::Command(SECRET.into()));
    let entry = Entry { index, term: log.hard.term, time: LogTime::ZERO, payload };
    log.entries.push(entry.clone());
    log.leader_term = log.hard.term;
    let append = Append {
        hard: log.hard,
        reset_to: None,
        truncate_from: None,
        entries: vec![entry],
        hard_mark: log.hard_mark(),
        log_mark: log.log_mark(),
    };
    model.wal.append(&append).expect("the disk is well");
}

/// Wipes the log as a replica does, while entries are appended.
fn wipe(model: &mut Model, number: u64) -> Result<(), Error> {
    for _ in 0..3 {
        let Some(through) = model.wal.wipe(number)? else { return Ok(()) };
        model.synced.clone_from(&model.now);
        let log = &mut model.now;
        let count = log.entries.partition_point(|entry| entry.index <= through);
        if let Some(last) = log.entries.drain(..count).next_back() {
            (log.purged_index, log.purged_term, log.purged_time) =
                (last.index, last.term, last.time);
            model.wal.purge(last.index, last.term, last.time)?;
        }
        model.append();
    }
    panic!("the old segments stay");
}

#[test]
fn a_wipe_of_the_log_survives_a_power_loss_and_leaves_no_old_byte_in_any_segment() {
    let (mut interrupted, mut recycled) = (0, 0);
    for seed in 0..60 {
        let (mut model, mut rng) = (Model::new(seed), Rng::new(seed));
        for _ in 0..25 {
            model.purge();
            model.append();
            append_secret(&mut model);
            model.sync();
        }
        recycled += model.wal.recycled();
        assert!(model.files.holds(SECRET));
        let fault = [Fault::Write, Fault::Sync, Fault::Torn, Fault::SyncDirectory];
        model.files.fail(fault[seed as usize % 4], rng.below(8));
        if wipe(&mut model, 1).is_err() {
            interrupted += 1;
            model.files.crash(&mut rng);
            model.reopen(&format!("seed {seed}"));
            wipe(&mut model, 1).unwrap();
        }
        model.files.heal();
        assert!(!model.files.holds(SECRET), "seed {seed}");
        model.sync();
        model.files.crash(&mut rng);
        model.reopen(&format!("seed {seed}, after the wipe"));
    }
    assert!(interrupted > 15 && recycled > 60, "{interrupted} interrupted, {recycled} recycled");
}
