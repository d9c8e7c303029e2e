//! The engine on a disk that damages its file: what stays readable, and how ranges are repaired.

use super::tests::{Model, all, key, open, persist, random_key, tiny};
use super::*;
use crate::{
    Found, HEAD_TABLE, INDEX_TABLE, Overlay, conformance,
    engine::{read_only, repair::ALL, segment::Segment, space::PAGE},
    files::{Fault, MemoryFiles},
    scan_readable,
};
use quorate_types::Rng;

/// More than one bit, so that it cannot be corrected.
const BYTE: u8 = 0xff;

/// An engine with empty caches, and 3,000 rows of 100 bytes in a table: about 14 segments of 6 blocks.
fn filled(table: u8) -> (MemoryFiles, Engine, Model) {
    let files = MemoryFiles::new();
    persist(&reopen(&files), (0..3_000).map(|at| (key(table, at), Some(100))));
    let model = all(&reopen(&files));
    (files.clone(), reopen(&files), model)
}

fn reopen(files: &MemoryFiles) -> Engine {
    open(files, EngineOptions { segment: 24 << 10, part: 4, ..EngineOptions::default() })
}

pub(super) fn segment_of(engine: &Engine, key: &[u8]) -> Arc<Segment> {
    Arc::clone(engine.tables()[&key[0]].covering(key).next().unwrap())
}

/// The offset in the file of a byte of a segment.
pub(super) fn offset_of(segment: &Segment, byte: usize) -> u64 {
    segment.extent.locate(byte..byte + 1).next().unwrap().start
}

/// The offset of a row in the newest run that may have it.
fn offset_of_row(files: &MemoryFiles, engine: &Engine, key: &[u8]) -> u64 {
    let (segment, file) = (segment_of(engine, key), files.read("rows").unwrap());
    let mut offsets = (0..segment.meta.bytes as usize).map(|byte| offset_of(&segment, byte));
    offsets.find(|offset| file[*offset as usize..].starts_with(key)).unwrap()
}

pub(super) fn verify(engine: &Engine) {
    let mut from = Some(0);
    while let Some(offset) = from {
        from = engine.verify(offset, 20_000).unwrap();
    }
}

fn part_of(model: &Model, range: &KeyRange) -> Replacement {
    let rows = model.range(range.start.clone()..).take_while(|row| range.contains(row.0));
    Replacement { range: range.clone(), rows: rows.map(|(k, v)| (k.clone(), v.clone())).collect() }
}

pub(super) fn repair(engine: &Engine, model: &Model) {
    verify(engine);
    let parts = Vec::from_iter(engine.damage().iter().map(|damage| part_of(model, &damage.range)));
    engine.replace(&parts).unwrap();
    assert_eq!(engine.damage(), []);
}

/// Checks that a reader has the model's rows wherever it has any, and returns the other ranges.
pub(super) fn unreadable(reader: &dyn Reader, model: &Model, range: &KeyRange) -> Vec<KeyRange> {
    let (mut rows, mut ranges) = (Vec::new(), Vec::new());
    for found in scan_readable(reader, range) {
        match found.unwrap() {
            Found::Row(row) => rows.push(row),
            Found::Unreadable(damage) => ranges.push(damage.range),
        }
    }
    let whole = part_of(model, range).rows;
    let is_readable = |row: &&crate::Row| !ranges.iter().any(|range| range.contains(&row.0));
    assert!(rows.iter().eq(whole.iter().filter(is_readable)));
    // Backwards, all rows above the last damage come before the error.
    let mut expected = whole.into_iter().rev();
    for row in reader.scan_back(&range.start, range.end.as_deref()) {
        let Err(error) = &row else {
            assert_eq!(row.ok(), expected.next());
            continue;
        };
        let end = error.damaged_range().unwrap().end.clone().unwrap();
        assert!(end > range.start && expected.all(|row| row.0 < end));
    }
    assert_eq!(expected.next(), None);
    ranges
}

pub(super) fn purge(engine: &Engine) -> bool {
    (0..200).any(|_| engine.purge(1).unwrap())
}

#[test]
fn damage_is_one_block_and_fails_only_the_reads_that_reach_it() {
    for (table, is_eio) in [(9, false), (9, true), (INDEX_TABLE, false), (INDEX_TABLE, true)] {
        let (files, engine, model) = filled(table);
        let offset = offset_of_row(&files, &engine, &key(table, 1_500));
        if is_eio {
            files.make_unreadable("rows", offset)
        } else {
            files.damage("rows", offset, BYTE)
        }
        let ranges = unreadable(&engine, &model, &ALL);
        let [Damage { range, reason }] = &engine.damage()[..] else { panic!("{ranges:?}") };
        assert!(reason.contains(if is_eio { "cannot be read" } else { "checksum" }), "{reason}");
        let lost = part_of(&model, range).rows.len();
        assert!(
            range.contains(&key(table, 1_500)) && lost <= 36 << u8::from(is_eio),
            "{lost} rows"
        );
        for (key, value) in &model {
            assert_eq!(engine.get(key).ok(), (!range.contains(key)).then(|| Some(value.clone())));
        }
        let below = KeyRange { end: Some(range.start.clone()), ..ALL };
        let above = KeyRange { start: range.end.clone().unwrap(), end: None };
        for KeyRange { start, end } in [below, above] {
            let back = engine.scan_back(&start, end.as_deref());
            assert!(engine.scan(&start, end.as_deref()).chain(back).all(|row| row.is_ok()));
        }
    }
}

#[test]
fn a_damaged_summary_is_rebuilt_and_what_memory_has_is_rewritten() {
    let (files, engine, model) = filled(INDEX_TABLE);
    let segment = segment_of(&engine, &key(INDEX_TABLE, 0));
    files.damage("rows", offset_of(&segment, segment.extent.len() - 9), BYTE);
    assert_eq!(all(&engine), model);
    for _ in 0..40 {
        engine.get(&key(INDEX_TABLE, 2_000)).unwrap();
    }
    files.make_unreadable("rows", offset_of_row(&files, &engine, &key(INDEX_TABLE, 2_000)));
    files.make_unreadable("rows", PAGE);
    let lists = engine.with_manifest(|manifest| {
        let lists = manifest.extents().skip(all_segments(&manifest.tables).count());
        Ok(Vec::from_iter(lists.map(|list| list.offset())))
    });
    let lists = lists.unwrap();
    assert!(lists.len() > 1, "there is a part besides the root");
    lists.iter().for_each(|offset| files.damage("rows", *offset, BYTE));

    verify(&engine);
    assert_eq!(engine.damage(), []);
    assert!(engine.take_rewritten().len() >= 3 + lists.len());
    verify(&engine);
    assert_eq!(engine.take_rewritten(), [""; 0]);
    files.damage("rows", 20, BYTE);
    assert_eq!(all(&reopen(&files)), model);
}

#[test]
fn one_flipped_bit_in_a_block_a_summary_or_the_manifest_is_corrected_without_another_copy() {
    let (files, engine, model) = filled(9);
    let segment = segment_of(&engine, &key(9, 0));
    files.damage("rows", offset_of(&segment, 50), 4);
    files.damage("rows", offset_of(&segment, segment.extent.len() - 9), 4);
    files.damage("rows", offset_of_row(&files, &engine, &key(9, 2_000)), 3);
    let root = engine.with_manifest(|manifest| Ok(manifest.extents().last().unwrap().offset()));
    files.damage("rows", root.unwrap() + 7, 1);
    let before = files.read("rows");
    let offline = unreadable(&*read_only(&files, "rows").unwrap(), &model, &ALL);
    assert!(files.read("rows") == before);

    let engine = reopen(&files);
    verify(&engine);
    assert_eq!(engine.damage().len(), 2);
    engine.correct(&ALL).unwrap();
    assert_eq!(engine.take_rewritten().len(), 3);
    assert_eq!(unreadable(&reopen(&files), &model, &ALL), offline);
    assert!(matches!(&offline[..], [range] if range.contains(&key(9, 2_000))));
}

#[test]
fn a_replacement_revives_no_row_that_a_damaged_run_had_deleted_and_keeps_other_damage() {
    let (files, engine, mut model) = filled(9);
    persist(&engine, (1_000..1_020).chain([2_999]).map(|at| (key(9, at), None)));
    model.retain(|row, _| !(key(9, 1_000)..key(9, 1_020)).contains(row) && *row != key(9, 2_999));
    assert_eq!(engine.tables()[&9].runs.len(), 2);
    files.damage("rows", offset_of_row(&files, &engine, &key(9, 1_000)), BYTE);

    let engine = reopen(&files);
    let older = engine.snapshot();
    let page = KeyRange { start: key(9, 1_005), end: Some(key(9, 1_030)) };
    engine.replace(&[part_of(&model, &page)]).unwrap();
    assert!(older.get(&key(9, 1_010)).is_err());
    let engine = reopen(&files);
    let below = KeyRange { start: key(9, 1_000), end: Some(key(9, 1_005)) };
    let above = KeyRange { start: key(9, 1_030), end: KeyRange::single(&key(9, 2_999)).end };
    let ranges = Vec::from_iter(engine.damage().into_iter().map(|damage| damage.range));
    assert_eq!(ranges, [below, above]);
    assert_eq!(unreadable(&engine, &model, &ALL), ranges);
    repair(&engine, &model);
    assert_eq!(all(&reopen(&files)), model);
}

#[test]
fn many_ranges_are_replaced_at_once_and_on_a_short_disk_in_steps_that_fit() {
    for (step, free) in [(80, 10_000_000), (240, 250_000), (240, 0)] {
        let (files, engine, model) = filled(9);
        for at in (0..3_000).step_by(step) {
            files.damage("rows", offset_of_row(&files, &engine, &key(9, at)), BYTE);
        }
        let len = || files.read("rows").unwrap().len() as u64;
        let (capacity, engine) = (len() + free, reopen(&files));
        files.set_capacity(capacity);
        verify(&engine);
        let (damage, syncs) = (engine.damage(), files.syncs());
        let parts = Vec::from_iter(damage.iter().map(|damage| part_of(&model, &damage.range)));
        engine.replace(&parts).unwrap();
        assert!(len() <= capacity && (free < 1_000_000 || files.syncs() - syncs < 10));
        assert_eq!(unreadable(&reopen(&files), &model, &ALL).is_empty(), free > 0, "{free}");
    }
}

#[test]
fn neither_a_replacement_nor_a_rewrite_loses_rows_while_the_disk_fails_its_reads() {
    for replaces in [true, false] {
        let (files, engine, model) = filled(9);
        let (segment, intact) = (segment_of(&engine, &key(9, 1_500)), files.read("rows").unwrap());
        let failing = if replaces {
            Vec::from_iter((0..intact.len() as u64).step_by(512))
        } else {
            files.damage("rows", offset_of(&segment, 0), 1);
            crate::engine::repair::correct([&segment].into_iter(), &ALL).unwrap();
            vec![offset_of(&segment, 10_000) / 512 * 512]
        };
        failing.iter().for_each(|offset| files.make_unreadable("rows", *offset));
        let range = KeyRange { start: key(9, 1_500), end: Some(key(9, 1_501)) };
        engine.replace(&Vec::from_iter(replaces.then(|| part_of(&model, &range)))).unwrap();
        let mut file = files.open("rows").unwrap();
        for offset in failing {
            file.write_at(&intact[offset as usize..][..512], offset).unwrap();
        }
        engine.correct(&ALL).unwrap();
        assert_eq!(unreadable(&engine, &model, &ALL), []);
    }
}

#[test]
fn rows_outside_of_their_range_are_refused_and_change_nothing() {
    let (_, engine, model) = filled(9);
    let wrong = Replacement { range: KeyRange::single(&key(9, 1)), ..part_of(&model, &ALL) };
    assert!(engine.replace(&[Replacement { range: ALL, rows: Vec::new() }, wrong]).is_err());
    engine.persist().unwrap();
    assert_eq!(all(&engine), model);
}

#[test]
fn a_purge_waits_for_the_repair_while_other_merges_continue_and_then_wipes_the_damaged_pages() {
    let (files, engine, mut model) = filled(9);
    let secret = Bytes::from("ada@example.org");
    engine.commit(Batch { rows: vec![(key(9, 3_000), Some(secret.clone()))] }).unwrap();
    engine.persist().unwrap();
    let offset = offset_of_row(&files, &engine, &key(9, 3_000));
    files.damage("rows", offset, BYTE);
    let engine = reopen(&files);
    for round in 0..60 {
        let rows = Vec::from_iter([key(8, round % 7), key(9, 2_990), key(9, 4_000 + round)]);
        persist(
            &engine,
            rows.iter().map(|key| (key.clone(), Some(9))).chain([(key(9, 3_000), None)]),
        );
        model.extend(rows.into_iter().map(|key| (key, vec![1; 9].into())));
    }
    engine.reusable_bytes().unwrap();
    assert_eq!([8, 9].map(|table| engine.tables()[&table].runs.len()), [1, 2]);
    assert!(!purge(&engine) && files.holds(&secret));

    repair(&engine, &model);
    assert!(purge(&engine) && !files.holds(&secret));
    persist(&engine, (0..3_000).map(|at| (key(7, at), Some(200))));
    let page = &files.read("rows").unwrap()[(offset / PAGE * PAGE) as usize..][..PAGE as usize];
    assert!(page.iter().all(|byte| *byte == 0), "the page has new data");
}

#[test]
fn a_file_that_was_cut_off_opens_and_names_the_missing_rows() {
    let (files, engine, model) = filled(9);
    // The manifest moves into the pages of deleted rows.
    persist(&engine, (0..1_000).map(|at| (key(9, at), None)));
    engine.reusable_bytes().unwrap();
    let cut = segment_of(&engine, &key(9, 2_999));
    engine
        .with_manifest(|manifest| {
            manifest.flaws.push(String::new());
            engine.save(manifest, &Arc::clone(&manifest.tables), false)
        })
        .unwrap();
    files.open("rows").unwrap().set_len(cut.extent.offset() + 10).unwrap();
    let (engine, model) = (reopen(&files), model.into_iter().skip(1_000).collect());
    assert!(engine.damage().iter().any(|damage| damage.range.contains(&key(9, 2_999))));
    repair(&engine, &model);
    assert_eq!(all(&reopen(&files)), model);
}

#[test]
fn the_retained_checkpoint_survives_a_restart_and_its_own_damage_is_not_that_of_the_state() {
    let (files, engine, _) = filled(9);
    engine.commit(Batch { rows: vec![(key(9, 2_500), None)] }).unwrap();
    let old = all(&engine);
    let (checkpoint, offset) = (engine.checkpoint(), offset_of_row(&files, &engine, &key(9, 5)));
    persist(&engine, (0..2_000).map(|at| (key(9, at), None)));
    assert!(!filled(9).1.retain(checkpoint.as_slice()), "it is of another store");
    assert!(engine.retain(checkpoint.as_slice()) && engine.retained().is_empty());
    engine.persist().unwrap();

    let engine = reopen(&files);
    persist(&engine, (0..3_000).map(|at| (key(8, at), Some(100))));
    assert_eq!(all(&*engine.retained()[0]), old);
    files.damage("rows", offset, BYTE);
    let engine = reopen(&files);
    verify(&engine);
    assert_eq!(unreadable(&*engine.retained()[0], &old, &ALL).len(), 1);
    assert_eq!(engine.damage(), []);
    files.set_capacity(files.read("rows").unwrap().len() as u64 + 1_000_000);
    engine.persist().unwrap();
    assert!(engine.retained().is_empty() && reopen(&files).retained().is_empty());
}

#[test]
fn a_second_checkpoint_is_retained_beside_the_first_until_that_is_left_out() {
    let (files, mut engine, _) = filled(9);
    let mut rows = Vec::new();
    for at in [5, 6] {
        engine.commit(Batch { rows: vec![(key(9, at), None)] }).unwrap();
        rows.push(all(&engine));
        assert!(
            engine
                .retain(&Vec::from_iter(engine.retained().into_iter().chain(engine.checkpoint())))
        );
        persist(&engine, (0..500).map(|at| (key(9, 100 + at), Some(at as _))));
        engine = reopen(&files);
    }
    let retained = || Vec::from_iter(reopen(&files).retained().iter().map(|one| all(&**one)));
    assert_eq!(retained(), rows);
    assert!(engine.retain(&engine.retained()[1..]));
    engine.persist().unwrap();
    assert_eq!(retained(), rows[1..]);
}

#[test]
fn a_purge_drops_the_retained_checkpoint_and_refuses_older_ones() {
    let (files, engine, _) = filled(9);
    let secret = Bytes::from("ada@example.org");
    engine.commit(Batch { rows: vec![(key(9, 5), Some(secret.clone()))] }).unwrap();
    engine.persist().unwrap();
    let checkpoint = engine.checkpoint();
    engine.retain(checkpoint.as_slice());
    persist(&engine, [(key(9, 5), None)]);
    assert!(!purge(&engine), "the checkpoint is still read");
    assert!(engine.retained().is_empty() && !engine.retain(checkpoint.as_slice()));
    drop(checkpoint);
    assert!(engine.retain(engine.checkpoint().as_slice()));
    assert!(purge(&engine) && !files.holds(&secret));
}

#[test]
fn a_purge_keeps_a_checkpoint_from_after_its_merges_and_waits_for_the_readers_of_older_ones() {
    let (files, engine, _) = filled(9);
    let secret = Bytes::from("ada@example.org");
    engine.commit(Batch { rows: vec![(key(9, 5), Some(secret.clone()))] }).unwrap();
    let old = engine.checkpoint();
    engine.commit(Batch { rows: vec![(key(9, 5), None)] }).unwrap();
    assert!((0..200).any(|_| engine.merge_for_purge(1).unwrap()));
    let retain = |checkpoint: Option<_>| {
        assert!(engine.retain(checkpoint.as_slice()));
        engine.persist().unwrap();
        engine.retained()
    };
    // Only now is the secret written.
    let (reader, rows) = (retain(old), all(&engine));
    drop(retain(engine.checkpoint()));
    assert!(!purge(&engine) && files.holds(&secret));
    drop(reader);
    assert!(purge(&engine) && !files.holds(&secret));
    assert_eq!(unreadable(&*reopen(&files).retained()[0], &rows, &ALL), []);
}

#[test]
fn the_head_survives_the_damage_of_its_segment() {
    let (files, engine, _) = filled(9);
    persist(&engine, [(Bytes::from_static(&[HEAD_TABLE]), Some(200))]);
    files.make_unreadable("rows", segment_of(&engine, &[HEAD_TABLE]).extent.offset());
    assert_eq!(reopen(&files).get(&[HEAD_TABLE]), Ok(Some(vec![1; 200].into())));
}

#[test]
fn an_overlay_keeps_the_contract_of_a_store() {
    conformance::all(|| Overlay::new(tiny(&MemoryFiles::new()).snapshot()));
}

/// An engine with the rows that it should have, now and in its checkpoints.
struct Trial {
    files: MemoryFiles,
    engine: Engine,
    rng: Rng,
    model: Model,
    retained: Model,
    step: u64,
}

impl Trial {
    fn batch(&mut self, model: &mut Model) -> Batch {
        let mut batch = Batch::default();
        for _ in 0..self.rng.below(30) {
            let (key, len) = (random_key(&mut self.rng, self.step), self.rng.below(120) as usize);
            let value = (self.rng.below(3) > 0).then(|| Bytes::from(vec![self.step as u8; len]));
            match &value {
                Some(value) => model.insert(key.clone(), value.clone()),
                None => model.remove(&key),
            };
            batch.rows.push((key, value));
        }
        batch
    }

    fn range(&mut self) -> KeyRange {
        let start = random_key(&mut self.rng, self.step);
        let mut keys = self.model.range(start.clone()..).map(|row| row.0.clone());
        KeyRange { end: keys.nth(self.rng.below(80) as usize), start }
    }

    fn damage(&mut self) {
        let tables = self.engine.tables();
        let segments = Vec::from_iter(all_segments(&tables));
        let Some(segment) = segments.get(self.rng.below(segments.len() as u64 + 1) as usize) else {
            let mut file = self.files.open("rows").unwrap();
            file.set_len(DATA_START.max(file.len().unwrap().saturating_sub(3 * PAGE))).unwrap();
            file.sync_data().unwrap();
            // It may have hit the manifest.
            return verify(&self.engine);
        };
        let offset = offset_of(segment, self.rng.below(segment.extent.len() as u64) as usize);
        match self.rng.below(3) {
            _ if offset >= self.files.open("rows").unwrap().len().unwrap() => {}
            0 => self.files.make_unreadable("rows", offset),
            kind => self.files.damage("rows", offset, if kind == 1 { 16 } else { BYTE }),
        }
    }

    /// Replaces a page of a damaged range, or changes any range. The power may fail meanwhile.
    fn replace(&mut self) {
        self.engine.persist().unwrap();
        let mut range = self.range();
        let mut after = self.model.clone();
        if let Some(damage) = self.engine.damage().pop() {
            let rows = part_of(&after, &damage.range).rows;
            let end = rows.get(self.rng.below(6) as usize).map(|row| row.0.clone());
            range = KeyRange { end: end.or(damage.range.end), start: damage.range.start };
        } else {
            after.retain(|key, _| !range.contains(key) || self.rng.below(2) == 0);
        }
        let crashes = self.rng.below(3) == 0;
        if crashes {
            self.files
                .fail([Fault::Torn, Fault::Write][self.rng.below(2) as usize], self.rng.below(5));
        }
        let is_done = self.engine.replace(&[part_of(&after, &range)]).is_ok();
        if crashes {
            self.files.crash(&mut self.rng);
            self.engine = tiny(&self.files);
        }
        let is_old = |key: &Bytes| self.engine.get(key) != Ok(None);
        let mut removed = self.model.keys().filter(|key| !after.contains_key(*key));
        if is_done || !removed.any(is_old) {
            self.model = after;
        }
        assert!(is_done || crashes);
        let left = unreadable(&self.engine, &self.model, &range);
        assert!(!is_done || left.is_empty());
    }

    fn read(&mut self) -> usize {
        let range = self.range();
        let ranges = unreadable(&self.engine, &self.model, &range);
        let listed = self.engine.damage();
        for range in &ranges {
            let covers = |known: &KeyRange| known.start <= range.start && range.end <= known.end;
            assert!(listed.iter().any(|damage| covers(&damage.range)));
        }
        match self.engine.get(&range.start) {
            Ok(value) => assert_eq!(value.as_ref(), self.model.get(&range.start)),
            Err(error) => assert!(error.damaged_range().unwrap().contains(&range.start)),
        }
        if let Some(retained) = self.engine.retained().pop() {
            let (overlay, mut model) = (Overlay::new(retained), self.retained.clone());
            overlay.commit(self.batch(&mut model)).unwrap();
            unreadable(&overlay, &model, &range);
        }
        ranges.len()
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn under_random_damage_and_crashes_every_row_is_right_or_reported_and_all_is_repaired() {
    let mut met = 0;
    for seed in 0..8 {
        let (files, (model, retained)) = (MemoryFiles::new(), Default::default());
        let (engine, rng) = (tiny(&files), Rng::new(seed));
        let mut trial = Trial { files, engine, rng, model, retained, step: 0 };
        for step in 0..300 {
            let mut model = mem::take(&mut trial.model);
            let batch = trial.batch(&mut model);
            trial.engine.commit(batch).unwrap();
            (trial.model, trial.step) = (model, step);
            match trial.rng.below(60) {
                0..12 => trial.damage(),
                12..20 => trial.replace(),
                20..34 => trial.engine.persist().unwrap(),
                34 => drop(trial.engine.reusable_bytes().unwrap()),
                35 => drop(trial.engine.purge(step / 100).unwrap()),
                36 => verify(&trial.engine),
                37 => trial.engine.correct(&ALL).unwrap(),
                38 => repair(&trial.engine, &trial.model),
                39..41 => {
                    assert!(trial.engine.retain(trial.engine.checkpoint().as_slice()));
                    trial.engine.persist().unwrap();
                    trial.retained.clone_from(&trial.model);
                }
                _ => {}
            }
            met += trial.read();
        }
        repair(&trial.engine, &trial.model);
        assert!((0..200).any(|_| trial.engine.purge(9).unwrap()), "seed {seed}");
        assert!(all(&tiny(&trial.files)) == trial.model, "seed {seed}");
    }
    assert!(met > 200, "only {met} reads met damage");
}
