//! Compressed events: their size, damage, and the search for erased bytes.

use super::damage_tests::{offset_of, purge, repair, segment_of, unreadable};
use super::tests::{Model, all, key, open};
use super::*;
use crate::{
    EVENT_TABLE, compressed_blocks,
    engine::{repair::ALL, summary::Summary},
    files::MemoryFiles,
};
use quorate_types::Rng;

fn reopen(files: &MemoryFiles) -> Engine {
    open(files, EngineOptions::default())
}

/// Lines of a log, of about 8,000 bytes.
fn lines(rng: &mut Rng) -> Bytes {
    let line = |_| format!("GET /orders/{:<40} 200 from the cache of the shop\n", rng.below(9_999));
    String::from_iter((0..96).map(line)).into()
}

fn noise(rng: &mut Rng) -> Bytes {
    Bytes::from_iter((0..8_000).map(|_| rng.below(256) as u8))
}

fn store(engine: &Engine, rows: &Model) {
    let rows = rows.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
    engine.commit(Batch { rows }).unwrap();
    engine.persist().unwrap();
}

/// A compressing engine with 128 rows of events, and empty caches.
fn filled(mut value: impl FnMut(u64, &mut Rng) -> Bytes) -> (MemoryFiles, Engine, Model) {
    let (files, mut rng) = (MemoryFiles::new(), Rng::new(1));
    let model = Model::from_iter((0..128).map(|at| (key(EVENT_TABLE, at), value(at, &mut rng))));
    let engine = reopen(&files);
    store(&engine, &model);
    (files.clone(), reopen(&files), model)
}

#[test]
fn events_are_compressed_but_count_with_their_full_size() {
    let (_, engine, model) = filled(|_, rng| lines(rng));
    let bytes: u64 = model.values().map(|value| value.len() as u64).sum();
    assert!(engine.context.space.used() < bytes / 7);
    assert!(engine.state_bytes() >= bytes);
    assert_eq!(all(&engine), model);
    assert!(model.iter().rev().all(|(key, value)| engine.get(key) == Ok(Some(value.clone()))));
}

#[test]
fn incompressible_events_are_stored_as_they_are() {
    let (files, engine, model) = filled(|_, rng| noise(rng));
    assert_eq!(compressed_blocks(&files.read("rows").unwrap()).count(), 0);
    assert_eq!(all(&engine), model);
}

#[test]
fn deleted_events_are_merged_away_and_the_others_stay_compressed() {
    let (_, engine, mut model) = filled(|_, rng| lines(rng));
    let full = engine.context.space.used();
    let deleted = model.extract_if(.., |key, _| key[8] % 2 == 0).map(|(key, _)| (key, None));
    engine.commit(Batch { rows: deleted.collect() }).unwrap();
    engine.persist().unwrap();
    assert!(engine.context.space.used() < full * 2 / 3);
    assert_eq!(all(&engine), model);
}

#[test]
fn a_flipped_bit_in_any_block_is_corrected_a_summary_is_rebuilt_and_other_damage_is_one_block() {
    let mixed = |at, rng: &mut Rng| if at % 32 < 20 { lines(rng) } else { noise(rng) };
    let (files, engine, model) = filled(mixed);
    let segment = segment_of(&engine, &key(EVENT_TABLE, 0));
    let summary = segment.load().unwrap().summary.clone();
    let blocks = Vec::from_iter((0..summary.ends.len()).map(|block| summary.span(block)));
    assert!(blocks.iter().all(|block| block.len() <= 16 << 10), "each can be searched");
    files.damage("rows", offset_of(&segment, segment.extent.len() - 9), 0xff);
    assert_eq!(all(&reopen(&files)), model);
    files.damage("rows", offset_of(&segment, segment.extent.len() - 9), 0xff);

    files.damage("rows", offset_of(&segment, 5), 4);
    files.damage("rows", offset_of(&segment, blocks[1].start + 50), 0xff);
    let engine = reopen(&files);
    assert_eq!(unreadable(&engine, &model, &ALL).len(), 2);
    engine.correct(&ALL).unwrap();
    let [lost] = &unreadable(&engine, &model, &ALL)[..] else { panic!("{:?}", engine.damage()) };
    assert_eq!(model.keys().filter(|key| lost.contains(key)).count(), summary.rows[1] as usize);
    repair(&engine, &model);
    assert_eq!(all(&reopen(&files)), model);
}

#[test]
fn no_damage_of_a_compressed_block_makes_the_rebuilding_of_its_summary_panic() {
    let (_, engine, _) = filled(|_, rng| lines(rng).slice(..100));
    let segment = segment_of(&engine, &key(EVENT_TABLE, 0));
    let (mut bytes, saved) =
        (segment.extent.read(0..segment.meta.bytes as usize).unwrap(), segment.meta.saved_bytes);
    let intact = Some(segment.load().unwrap().summary.clone());
    assert!(saved > 0 && Summary::rebuild(&bytes, saved as usize) == intact);
    for at in 0..bytes.len() {
        bytes[at] ^= 0xff;
        assert!(Summary::rebuild(&bytes, saved as usize) != intact, "{at}");
        bytes[at] ^= 0xff;
    }
}

#[test]
fn the_search_for_erased_bytes_finds_them_in_a_freed_compressed_block_until_a_purge() {
    const SECRET: &[u8] = b"GET /orders/ada@example.org";
    let with_secret = |rng: &mut Rng| [&lines(rng), SECRET].concat().into();
    let (files, engine, _) = filled(|at, rng| if at == 9 { with_secret(rng) } else { lines(rng) });
    engine.commit(Batch { rows: vec![(key(EVENT_TABLE, 9), None)] }).unwrap();
    // The snapshot keeps the merge from overwriting the old block.
    let older = engine.snapshot();
    assert!((0..200).any(|_| engine.merge_for_purge(1).unwrap()));
    drop(older);
    let file = files.read("rows").unwrap();
    assert!(!file.windows(SECRET.len()).any(|part| part == SECRET) && files.holds(SECRET));
    assert!(purge(&engine) && !files.holds(SECRET));
}
