//! A damaged block is rebuilt from rows of another age, but only if they are exactly its rows.

use super::damage_tests::{offset_of, segment_of, verify};
use super::tests::{all, key, open, persist};
use super::*;
use crate::{EVENT_TABLE, Row, files::MemoryFiles};

/// The key that each test damages, in an engine with the even keys of a table.
const DAMAGED: u64 = 600;

fn reopen(files: &MemoryFiles) -> Engine {
    open(files, EngineOptions::default())
}

/// The engine, and its rows before the block with a key was damaged in the newest run.
fn damaged(files: &MemoryFiles, key: &[u8]) -> (Engine, Vec<Row>) {
    let engine = reopen(files);
    let (rows, segment) = (Vec::from_iter(all(&engine)), segment_of(&engine, key));
    let summary = &segment.load().unwrap().summary;
    files.damage("rows", offset_of(&segment, summary.span(summary.block_for(key)).start), 0xff);
    let engine = reopen(files);
    verify(&engine);
    assert!(engine.get(key).is_err());
    (engine, rows)
}

fn filled(table: u8) -> MemoryFiles {
    let files = MemoryFiles::new();
    let engine = reopen(&files);
    persist(&engine, (0..3_000).map(|at| (key(table, 2 * at), Some(100))));
    assert_eq!(engine.context.has_compressed_segments(), table == EVENT_TABLE);
    files
}

#[test]
fn a_plain_or_compressed_block_is_rebuilt_durably_from_its_own_rows_only() {
    for table in [9, EVENT_TABLE] {
        let files = filled(table);
        let (engine, rows) = damaged(&files, &key(table, DAMAGED));
        let at = DAMAGED as usize / 2;
        let (mut changed, mut fewer) = (rows.clone(), rows.clone());
        changed[at].1 = vec![2; 100].into();
        fewer.remove(at);
        let huge = Vec::from_iter(rows.iter().map(|row| (row.0.clone(), vec![1; 9_000].into())));
        for other in [changed, fewer, huge, Vec::new()] {
            assert_eq!(engine.rebuild(&other), Ok(false));
            assert!(engine.get(&key(table, DAMAGED)).is_err());
        }
        assert_eq!(engine.rebuild(&rows), Ok(true));
        assert_eq!(engine.damage(), []);
        assert_eq!(Vec::from_iter(all(&reopen(&files))), rows);
    }
}

#[test]
fn a_block_of_a_newer_run_is_rebuilt_and_later_changes_stay() {
    let files = filled(9);
    persist(&reopen(&files), (0..200).map(|at| (key(9, DAMAGED - 99 + 2 * at), Some(30))));
    assert_eq!(reopen(&files).tables()[&9].runs.len(), 2);
    let (engine, earlier) = damaged(&files, &key(9, DAMAGED + 299));
    persist(&engine, [(key(9, DAMAGED + 297), None)]);
    assert_eq!(engine.rebuild(&earlier), Ok(true));
    let current = earlier.into_iter().filter(|row| row.0 != key(9, DAMAGED + 297));
    assert!(all(&reopen(&files)).into_iter().eq(current));
}
