//! The engine against a map, and its bounds on runs, space and memory.

use std::collections::BTreeMap;

use super::*;
use crate::{EVENT_TABLE, INDEX_TABLE, Row, engine::budget::Budget};
use crate::{
    conformance,
    files::{Fault, MemoryFiles},
};
use quorate_types::Rng;

pub(super) type Model = BTreeMap<Bytes, Bytes>;

pub(super) fn open(files: &MemoryFiles, options: EngineOptions) -> Engine {
    Engine::open(files, "rows", options).expect("it opens")
}

/// An engine with tiny options, in which the random keys of events are compressed.
pub(super) fn tiny(files: &MemoryFiles) -> Engine {
    open(files, EngineOptions::tiny())
}

pub(super) fn key(table: u8, number: u64) -> Bytes {
    [&[table][..], &number.to_be_bytes()].concat().into()
}

pub(super) fn persist(engine: &Engine, rows: impl IntoIterator<Item = (Bytes, Option<usize>)>) {
    let rows = rows.into_iter().map(|(key, len)| (key, len.map(|len| vec![1; len].into())));
    engine.commit(Batch { rows: rows.collect() }).expect("it commits");
    engine.persist().expect("it persists");
}

pub(super) fn all(reader: &dyn Reader) -> Model {
    reader.scan(&[], None).collect::<Result<_>>().expect("it reads")
}

fn stored_bytes(engine: &Engine) -> u64 {
    engine
        .view()
        .tables
        .values()
        .flat_map(|table| table.segments())
        .map(|segment| segment.meta.bytes)
        .sum()
}

pub(super) fn random_key(rng: &mut Rng, step: u64) -> Bytes {
    match rng.below(20) {
        0 => vec![[0, 0xff, INDEX_TABLE][rng.below(3) as usize]; rng.below(3) as usize].into(),
        1..8 => key(INDEX_TABLE, rng.below(2_000)),
        8..12 => key(EVENT_TABLE, 8 * step + rng.below(12)),
        12..15 => key(EVENT_TABLE, rng.below(8 * step + 1)),
        _ => key(0x31, step / 4 + rng.below(10)),
    }
}

fn compare(reader: &dyn Reader, model: &Model, start: &Bytes, end: &Bytes) {
    assert_eq!(reader.get(start).expect("it reads").as_ref(), model.get(start));
    let range =
        model.range(start.clone()..start.max(end).clone()).map(|(k, v)| (k.clone(), v.clone()));
    let some = |rows: Rows<'_>| rows.take(40).collect::<Result<Vec<Row>>>().expect("it reads");
    assert_eq!(some(reader.scan(start, Some(end))), Vec::from_iter(range.clone().take(40)));
    assert_eq!(some(reader.scan_back(start, Some(end))), Vec::from_iter(range.rev().take(40)));
}

#[test]
fn it_keeps_the_contract_of_a_store() {
    conformance::all(|| open(&MemoryFiles::new(), EngineOptions::tiny()));
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn it_agrees_with_a_map_through_unfinished_merges_and_crashes() {
    let mut unfinished = 0;
    for seed in 0..6 {
        let (files, mut rng, mut model) = (MemoryFiles::new(), Rng::new(seed), Model::new());
        let (mut engine, mut durable) = (tiny(&files), Model::new());
        let mut snapshot = (engine.snapshot(), Model::new());
        for step in 0..1_000 {
            let mut batch = Batch::default();
            for _ in 0..rng.below(30) {
                let key = random_key(&mut rng, step);
                let len = if rng.below(200) == 0 { 9_000 } else { rng.below(120) as usize };
                let value = (rng.below(3) > 0).then(|| Bytes::from(vec![step as u8; len]));
                match &value {
                    Some(value) => model.insert(key.clone(), value.clone()),
                    None => model.remove(&key),
                };
                batch.rows.push((key, value));
            }
            engine.commit(batch).unwrap();
            let (start, end) = (random_key(&mut rng, step), random_key(&mut rng, step));
            compare(&engine, &model, &start, &end);
            compare(&*snapshot.0, &snapshot.1, &start, &end);
            match rng.below(60) {
                0 => {
                    files.fail([Fault::Torn, Fault::Write][rng.below(2) as usize], rng.below(4));
                    let finished = engine.persist().is_ok();
                    assert!(finished || engine.persist().is_err(), "a failure is final");
                    files.crash(&mut rng);
                    engine = tiny(&files);
                    let found = all(&engine);
                    assert!(found == model || !finished && found == durable, "seed {seed}");
                    snapshot = (engine.snapshot(), found.clone());
                    (model, durable) = (found.clone(), found);
                }
                1 => snapshot = (engine.snapshot(), model.clone()),
                2..20 => {
                    let merges = if rng.below(50) == 0 { Merges::Thorough } else { Merges::Due };
                    engine.persist_and_merge(merges).unwrap();
                    durable.clone_from(&model);
                    let view = engine.view();
                    let runs = view.tables.values().flat_map(|table| &table.runs);
                    unfinished += runs.filter(|run| run.merged_below.is_some()).count();
                }
                _ => {}
            }
        }
        assert!(engine.scan_back(&[], None).map(Result::unwrap).eq(model.into_iter().rev()));
    }
    assert!(unfinished > 100, "only {unfinished} merges were interrupted");
}

#[test]
fn readers_see_whole_batches_while_another_thread_persists() {
    let engine = open(&MemoryFiles::new(), EngineOptions::tiny());
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for step in 0..20_000 {
                // A queue of 50 rows.
                let mut rows = vec![(key(0x31, step + 50), Some(Bytes::new()))];
                rows.extend([(key(0x31, step), None), (key(1, 0), Some(key(0x31, step + 50)))]);
                engine.commit(Batch { rows }).unwrap();
                if step % 40 == 0 && step > 50 {
                    let rows = all(&engine);
                    assert_eq!((rows.len(), rows.values().next()), (51, rows.keys().last()));
                }
            }
        });
        while !writer.is_finished() {
            engine.persist().unwrap();
            let rows = all(&engine);
            assert!(rows.len() <= 51 && rows.values().next() == rows.keys().last());
        }
    });
}

#[test]
fn the_index_has_few_runs_and_at_most_150_bytes_for_a_key_plus_the_key() {
    for (len, count) in [(16, 20_000), (100, 8_000), (600, 4_000)] {
        let options = EngineOptions { segment: 32 << 10, ..EngineOptions::default() };
        let (engine, mut rng) = (open(&MemoryFiles::new(), options), Rng::new(1));
        let row = |number| {
            ([key(INDEX_TABLE, number).to_vec(), vec![0; len - 7]].concat().into(), Some(40))
        };
        persist(&engine, (0..count).map(row));
        for _ in 0..150 {
            persist(&engine, (0..count / 200).map(|_| row(rng.below(count))));
            let bytes = engine.index_bytes() / count - len as u64;
            assert!((40..=160).contains(&bytes), "{bytes} bytes beside a key of {len}");
            assert!(engine.view().tables[&INDEX_TABLE].runs.len() <= 6);
        }
    }
}

#[test]
fn long_keys_of_any_table_count_for_the_index_and_survive_a_restart() {
    let files = MemoryFiles::new();
    let engine = open(&files, EngineOptions::default());
    let long = |number| Bytes::from([&key(9, number)[..], &vec![0; 1 << 20]].concat());
    (0..4)
        .for_each(|number| persist(&engine, [(key(9, number), Some(1)), (long(number), Some(1))]));
    assert!(engine.index_bytes() >= 4 << 20);
    let rows = all(&engine);
    drop(engine);
    assert!(rows.len() == 8 && all(&open(&files, EngineOptions::default())) == rows);
}

#[test]
fn ascending_rows_are_written_once() {
    let engine = open(&MemoryFiles::new(), EngineOptions::tiny());
    let append =
        |round: u64| persist(&engine, (0..50).map(|at| (key(9, round * 50 + at), Some(99))));
    append(0);
    let first = Arc::clone(&engine.view().tables[&9].runs[0].segments[0]);
    (1..50).for_each(append);
    let runs = &engine.view().tables[&9].runs;
    assert!(runs.len() == 1 && Arc::ptr_eq(&runs[0].segments[0], &first));
}

/// An engine with about 2,000 segments, which a retained checkpoint also has.
fn large() -> (Engine, usize) {
    let engine = open(&MemoryFiles::new(), EngineOptions { part: 64, ..EngineOptions::tiny() });
    persist(&engine, (0..20_000).map(|at| (key(9, at), Some(99))));
    assert!(engine.retain(&Vec::from_iter(engine.checkpoint())));
    engine.persist().unwrap();
    let segments = all_segments(&engine.tables()).count();
    assert!(segments > 1_500, "{segments}");
    (engine, segments)
}

fn take_visits(engine: &Engine) -> usize {
    mem::take(&mut *lock(&engine.context.space.visits))
}

#[test]
fn a_checkpoint_recognises_unchanged_parts_without_their_segments() {
    let (engine, segments) = large();
    take_visits(&engine);
    persist(&engine, [(key(9, 20_000), Some(99))]);
    let visits = take_visits(&engine);
    assert!(visits < segments / 4, "{visits} visits of {segments} segments");
}

#[test]
fn a_pass_of_verification_lists_the_segments_once_and_ends_although_the_file_grows() {
    let (engine, segments) = large();
    let (mut next, mut steps, mut visits) = (engine.verify(0, 100_000).unwrap(), 0, 0);
    while let Some(from) = next {
        steps += 1;
        assert!(steps < 100, "the pass follows the new rows");
        let first = 20_000 + steps * 1_000;
        persist(&engine, (first..first + 1_000).map(|at| (key(9, at), Some(99))));
        take_visits(&engine);
        next = engine.verify(from, 100_000).unwrap();
        visits += take_visits(&engine);
    }
    assert!(steps > 10 && visits < segments, "{visits} visits in {steps} steps");
}

#[test]
fn a_large_deletion_asks_for_persists_until_it_is_merged_away() {
    let engine = open(&MemoryFiles::new(), EngineOptions::tiny());
    persist(&engine, (0..20_000).map(|at| (key(9, at), Some(99))));
    persist(&engine, (0..100).map(|at| (key(9, at), None)));
    assert!(!engine.take_reclaiming(), "a small deletion waits for further writes");
    let (full, mut persists) = (stored_bytes(&engine), 0);
    persist(&engine, (100..20_000).map(|at| (key(9, at), None)));
    assert!(stored_bytes(&engine) > full / 2, "the work of one persist is bounded");
    while engine.take_reclaiming() {
        persists += 1;
        assert!(persists < 100, "the merge advances, and ends");
        engine.persist().unwrap();
    }
    assert!(stored_bytes(&engine) < full / 10, "{} of {full} bytes", stored_bytes(&engine));
}

#[test]
fn a_few_deleted_large_values_among_many_small_ones_are_reclaimed_and_their_space_reused() {
    let engine = open(&MemoryFiles::new(), EngineOptions::default());
    for round in 1..200 {
        let small = (1..100).map(|at| (key(9, round * 100 + at), Some(10)));
        let large = [(key(9, round * 100), Some(200_000)), (key(9, round * 100 - 100), None)];
        persist(&engine, small.chain(large));
    }
    assert!(stored_bytes(&engine) < 1_500_000, "660 kB are alive");
    assert!(engine.context.space.end() < 5_000_000, "40 MB were written");
    persist(&engine, all(&engine).into_keys().map(|key| (key, None)));
    engine.reusable_bytes().unwrap();
    assert_eq!(engine.context.space.end(), DATA_START, "no page leaks");
}

#[test]
#[cfg(target_os = "linux")]
fn the_space_of_the_oldest_rows_returns_to_the_file_system() {
    let folder = tempfile::tempdir().unwrap();
    let files = DiskFiles::open(folder.path()).unwrap();
    let options = EngineOptions { segment: 32 << 10, ..EngineOptions::default() };
    let engine = Engine::open(&files, "rows", options).unwrap();
    let allocated = || engine.context.space.file(|file| file.allocated_bytes()).unwrap();
    persist(&engine, (0..30_000).map(|number| (key(9, number), Some(1_000))));
    let full = allocated();
    for first in (0..27_000).step_by(3_000) {
        persist(&engine, (first..first + 3_000).map(|number| (key(9, number), None)));
    }
    assert!(allocated() < full / 5, "{} of {full} bytes are left", allocated());
    drop(engine);
    let rows = all(&Engine::open(&files, "rows", options).unwrap());
    assert!(rows.into_iter().eq((27_000..30_000).map(|at| (key(9, at), vec![1; 1_000].into()))));
}

#[test]
fn merges_wait_for_a_snapshot_instead_of_filling_a_short_disk() {
    let files = MemoryFiles::new();
    let engine = open(&files, EngineOptions::default());
    persist(&engine, (0..2_000).map(|number| (key(9, number), Some(20_000))));
    let (full, backup) = (engine.context.space.end(), engine.snapshot());
    files.set_capacity(full + 10_000_000);
    persist(&engine, (0..2_000).step_by(10).map(|number| (key(9, number), None)));
    for _ in 0..3 {
        engine.reusable_bytes().unwrap();
    }
    assert!(engine.context.space.end() < full + 7_000_000, "half of the free space is left");
    drop(backup);
    engine.reusable_bytes().unwrap();
    assert!(stored_bytes(&engine) < 36_500_000, "the merge has ended");
    assert!(engine.context.space.end() < full + 10_000_000);
}

#[test]
fn deletions_that_slow_scans_down_are_merged_away() {
    let engine = open(&MemoryFiles::new(), EngineOptions::default());
    persist(&engine, (0..20_000).map(|at| (key(9, at), Some(20))));
    persist(&engine, (0..1_000).chain([19_999]).map(|at| (key(9, at), None)));
    assert_eq!(engine.view().tables[&9].runs.len(), 2);
    for _ in 0..100 {
        assert_eq!(engine.scan(&[9], None).next().unwrap().unwrap().0, key(9, 1_000));
    }
    engine.persist().unwrap();
    assert_eq!(engine.view().tables[&9].runs.len(), 1);
}

#[test]
fn an_index_above_the_budget_stays_on_disk_and_has_all_rows() {
    static BUDGET: Budget = Budget::new();
    BUDGET.limit(20_000, 0);
    let engine =
        open(&MemoryFiles::new(), EngineOptions { budget: &BUDGET, ..EngineOptions::tiny() });
    for round in 0..10 {
        persist(&engine, (0..500).map(|at| (key(INDEX_TABLE, at * 10 + round), Some(20))));
    }
    for at in (0..5_000).chain(0..5_000) {
        assert!(engine.get(&key(INDEX_TABLE, at)).unwrap().is_some(), "{at}");
    }
    assert!(engine.index_bytes() > 100_000);
    assert!((20_000..25_000).contains(&BUDGET.resident.load(Relaxed)), "{BUDGET:?}");
    drop(engine);
    assert_eq!(BUDGET.resident.load(Relaxed), 0);
}

#[test]
fn a_full_buffer_is_written_by_the_commit() {
    let options = EngineOptions { buffer: 10_000, ..EngineOptions::tiny() };
    let engine = open(&MemoryFiles::new(), options);
    for at in 0..100 {
        engine.commit(Batch { rows: vec![(key(9, at), Some(vec![0; 1_000].into()))] }).unwrap();
    }
    assert!(stored_bytes(&engine) >= 90_000);
}

#[test]
fn deletions_ask_for_a_persist_before_a_commit_has_to_write_them() {
    let options = EngineOptions { buffer: 10_000, ..EngineOptions::tiny() };
    let engine = open(&MemoryFiles::new(), options);
    let rows = (0..1_000).map(|at| (key(9, at), Some(vec![0; 10].into()))).collect();
    engine.commit(Batch { rows }).unwrap();
    engine.persist().unwrap();
    let stored = stored_bytes(&engine);

    let mut deleted = 0;
    while !engine.needs_persist() {
        engine.commit(Batch { rows: vec![(key(9, deleted), None)] }).unwrap();
        deleted += 1;
        assert_eq!(stored_bytes(&engine), stored, "deletion {deleted} has written the buffer");
    }
    assert!(deleted > 50, "{deleted} deletions need no persist");
    engine.persist().unwrap();
    assert!(!engine.needs_persist());
}

#[test]
fn commits_slow_down_so_that_a_long_persist_does_not_fill_the_buffer() {
    let (added, mut left, mut elapsed) = (64 << 10, 16 << 20, Duration::from_secs(2));
    // Without delays, these commits would fill it in three seconds.
    while elapsed < Duration::from_secs(20) {
        left -= added;
        assert!(left > 0);
        elapsed += Duration::from_millis(10) + delay(added, left, elapsed);
    }
}
