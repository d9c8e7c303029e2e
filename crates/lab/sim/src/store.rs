//! The state store of a simulated node: the real engine, on a disk that tears, loses and damages
//! data.
//!
//! The store also keeps the true rows in memory, which follow from the commits alone, and their
//! hash, so that nodes can be compared after every commit. Each start and each repair compares the
//! true rows with the file.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::plan::Rot;
use quorate_state_machine::View;
use quorate_store::{
    Batch, Checkpoint, Damage, Engine, EngineOptions, Found, MemoryStore, Reader, Replacement, Row,
    Rows, Store, StoreError,
    files::{Fault, Files as _, MemoryFiles},
    owner_of, scan_readable,
};
use quorate_types::{Incarnation, KeyRange, LogIndex, Rng, lock};

const FILE: &str = "rows";
/// The range of all rows.
pub(crate) const ALL_ROWS: KeyRange = KeyRange { start: Bytes::new(), end: None };

/// A store that can crash.
#[derive(Debug)]
pub(crate) struct SimStore {
    /// Its disk.
    pub(crate) files: MemoryFiles,
    /// The disk of its node.
    pub(crate) owner: Incarnation,
    engine: Engine,
    truth: Mutex<Truth>,
}

/// What the engine must return.
#[derive(Debug, Default)]
struct Truth {
    rows: MemoryStore,
    hash: u64,
    /// The undo log: the former value of each row that has changed since the last successful persist.
    undo: Vec<(Bytes, Option<Bytes>)>,
    /// The length of `undo` at each later operation that may have persisted. A crash recovers to one
    /// of these points, or to the start of `undo`.
    attempts: Vec<usize>,
    /// Whether the file was replaced by another valid one.
    is_replaced: bool,
    /// Whether a fault has ever damaged the file.
    is_damaged: bool,
    /// What a repair has got wrong.
    wrong_repair: Option<String>,
}

/// Where a fault damages the file.
#[derive(Clone, Copy)]
struct DamageSite {
    offset: u64,
    /// The bit of that byte, from 0 to 7.
    bit: u64,
}

impl DamageSite {
    fn damage(self, files: &MemoryFiles, how: Rot) {
        match how {
            Rot::Bit => files.damage(FILE, self.offset, 1 << self.bit),
            Rot::Byte => files.damage(FILE, self.offset, u8::MAX),
            Rot::Sector => files.make_unreadable(FILE, self.offset),
        }
    }

    /// Whether a file with these bytes still opens after the damage.
    fn is_survivable(self, bytes: &[u8], how: Rot) -> bool {
        let files = file_with(bytes);
        self.damage(&files, how);
        opens(&files)
    }
}

/// Why a store does not open.
#[derive(Debug)]
pub(crate) enum Unopened {
    /// The engine reports an error.
    Failed(StoreError),
    /// The engine returns other rows than those of a persist.
    WrongRows,
}

impl SimStore {
    /// An empty store of the node with this disk.
    pub(crate) fn new(owner: Incarnation) -> Self {
        let files = MemoryFiles::new();
        let options = EngineOptions::tiny().owned_by(owner);
        let engine = Engine::open(&files, FILE, options).expect("the disk is new");
        Self { files, owner, engine, truth: Mutex::default() }
    }

    /// A hash of all true rows.
    pub(crate) fn hash(&self) -> u64 {
        self.truth().hash
    }

    /// The rows for checks, which must neither fail at damage nor reveal it to the node.
    pub(crate) fn readable(&self) -> Arc<dyn Reader> {
        let truth = self.truth();
        if truth.is_damaged { truth.rows.snapshot() } else { self.engine.snapshot() }
    }

    /// The rows for a client. A read reveals damage to the node, but returns the true rows, as a
    /// retry at another member would.
    pub(crate) fn served(&self) -> Arc<dyn Reader> {
        let own = self.engine.snapshot();
        let truth = self.truth();
        if truth.is_damaged { Arc::new(Served { own, truth: truth.rows.snapshot() }) } else { own }
    }

    /// Simulates a crash during a persist: one of its writes or syncs fails, unless the persist
    /// completes first. Returns whether the persist was interrupted.
    pub(crate) fn end_in_persist(&self, rng: &mut Rng) -> bool {
        let fault = [Fault::Write, Fault::Sync, Fault::Torn][rng.below(3) as usize];
        let operations_max = if fault == Fault::Write { 12 } else { 4 };
        self.files.fail(fault, rng.below(operations_max));
        let failed = self.persist().is_err();
        self.files.heal();
        failed
    }

    /// Damages the file at one random site. The file still opens afterwards, unless it `may_be_lost`.
    pub(crate) fn rot(&self, how: Rot, may_be_lost: bool, rng: &mut Rng) {
        let bytes = self.files.read(FILE).unwrap_or_default();
        // Most of the file is padding, which would hide nearly all damage.
        let mut used_offsets = Vec::new();
        for (offset, &byte) in bytes.iter().enumerate() {
            if byte != 0 {
                used_offsets.push(offset as u64);
            }
        }

        // Each failed open searches for a flipped bit. If the file does not open now, no site is
        // survivable, and trying them all would take hours.
        let opens = self.opens();
        for _ in 0..used_offsets.len() {
            let offset = used_offsets[rng.below(used_offsets.len() as u64) as usize];
            let bit = rng.below(8);
            let site = DamageSite { offset, bit };
            // The list of segments is a far larger part of this file than of a real one, so only one
            // draw in eight may destroy it.
            let may_be_fatal = may_be_lost && bit == 0;
            if may_be_fatal || (opens && site.is_survivable(&bytes, how)) {
                self.expect_damage();
                site.damage(&self.files, how);
                return;
            }
        }
    }

    /// Records that a fault damages the file.
    pub(crate) fn expect_damage(&self) {
        self.truth().is_damaged = true;
    }

    /// Whether the next process could open the file.
    pub(crate) fn opens(&self) -> bool {
        opens(&file_with(&self.files.read(FILE).unwrap_or_default()))
    }

    /// Whether a fault has ever damaged the file.
    pub(crate) fn was_damaged(&self) -> bool {
        self.truth().is_damaged
    }

    /// Lets the next start find any rows, because the file was removed or replaced.
    pub(crate) fn accept_any_rows(&self) {
        self.truth().is_replaced = true;
    }

    /// The ranges that the file cannot return, now or from a retained checkpoint.
    pub(crate) fn unreadable(&self) -> Vec<KeyRange> {
        match self.scan_with_checkpoints() {
            Ok(found) => gaps(&found).cloned().collect(),
            Err(_) => vec![ALL_ROWS],
        }
    }

    /// Scans a copy of the file: first its current rows, then each retained checkpoint.
    fn scan_with_checkpoints(&self) -> Result<Vec<Found>, StoreError> {
        let copy = self.copy()?;
        let checkpoints = copy.retained();
        let mut found = scan(&copy)?;
        for checkpoint in checkpoints {
            found.extend(scan(&*checkpoint)?);
        }
        Ok(found)
    }

    /// The indexes of the retained checkpoints whose lists of segments and heads the file can return.
    pub(crate) fn readable_bases(&self) -> Vec<LogIndex> {
        let Ok(copy) = self.copy() else { return Vec::new() };
        let heads = copy.retained().into_iter().flat_map(|base| View::new(base as _).head());
        heads.map(|head| head.index).collect()
    }

    /// What a repair has got wrong since the last call.
    pub(crate) fn take_wrong_repair(&self) -> Option<String> {
        self.truth().wrong_repair.take()
    }

    /// The store as the next process finds it.
    pub(crate) fn reopened(&self) -> Result<Self, Unopened> {
        let engine = Engine::open(&self.files, FILE, EngineOptions::tiny().owned_by(self.owner));
        let engine = engine.map_err(Unopened::Failed)?;
        let is_damaged = self.was_damaged();
        let found = if is_damaged {
            self.scan_copy()
        } else {
            engine.scan(&[], None).map(|row| row.map(Found::Row)).collect()
        };
        let found = found.map_err(Unopened::Failed)?;
        let rows = self.truth().persisted_as(&found).ok_or(Unopened::WrongRows)?;
        let truth = Truth { is_damaged, ..Truth::of(rows) };
        Ok(Self { files: self.files.clone(), owner: self.owner, engine, truth: truth.into() })
    }

    /// An engine on a copy of the file, so that a check does not reveal damage to the node.
    fn copy(&self) -> Result<Engine, StoreError> {
        let files = file_with(&self.files.read(FILE).unwrap_or_default());
        Engine::open(&files, FILE, EngineOptions::tiny())
    }

    /// Scans a copy of the file, which has only the durable rows. Fails if the list of segments is
    /// damaged, because the copy then does not open.
    fn scan_copy(&self) -> Result<Vec<Found>, StoreError> {
        scan(&self.copy()?)
    }

    fn truth(&self) -> MutexGuard<'_, Truth> {
        lock(&self.truth)
    }

    /// Runs an operation of the engine that may persist.
    fn attempt<T>(&self, operation: impl FnOnce(&Engine) -> T) -> T {
        let mut truth = self.truth();
        let changes = truth.undo.len();
        if truth.attempts.last() != Some(&changes) {
            truth.attempts.push(changes);
        }
        operation(&self.engine)
    }

    /// Runs an operation of the engine that persists.
    fn durably(
        &self,
        operation: impl FnOnce(&Engine) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.attempt(operation)?;
        let mut truth = self.truth();
        truth.undo.clear();
        truth.attempts.clear();
        Ok(())
    }
}

impl Truth {
    fn of(rows: MemoryStore) -> Self {
        let hashes = rows.scan(&[], None).flatten().map(|(key, value)| hash_row(&key, &value));
        Self { hash: hashes.fold(0, u64::wrapping_add), rows, ..Self::default() }
    }

    /// Writes or deletes a row, and updates the hash and the undo log.
    fn set(&mut self, key: &Bytes, value: Option<&Bytes>) -> Result<(), StoreError> {
        let old = self.rows.get(key)?;
        // The hash is the wrapping sum of the rows' hashes, so it does not depend on their order.
        if let Some(old) = &old {
            self.hash = self.hash.wrapping_sub(hash_row(key, old));
        }
        if let Some(value) = value {
            self.hash = self.hash.wrapping_add(hash_row(key, value));
        }
        self.undo.push((key.clone(), old));
        self.rows.commit(Batch { rows: vec![(key.clone(), value.cloned())] })
    }

    /// The true rows at the newest point that agrees with a scan of the file. The points are the
    /// last successful persist and each later attempt.
    fn persisted_as(&self, found: &[Found]) -> Option<MemoryStore> {
        if self.is_replaced {
            return Some(readable_rows(found));
        }
        let last_persist = 0;
        let newest_first = self.attempts.iter().copied().rev().chain([last_persist]);
        newest_first.filter_map(|changes| self.rows_after(changes)).find(|rows| agree(found, rows))
    }

    /// The true rows with only the first `changes` of the undo log applied.
    fn rows_after(&self, changes: usize) -> Option<MemoryStore> {
        let rows = self.rows.fork();
        let rollback = Batch { rows: self.undo[changes..].iter().rev().cloned().collect() };
        rows.commit(rollback).ok()?;
        Some(rows)
    }

    /// Whether a replacement has exactly the true rows of its range.
    fn confirms(&self, replacement: &Replacement) -> bool {
        let range = &replacement.range;
        let expected = self.rows.scan(&range.start, range.end.as_deref()).flatten();
        expected.eq(replacement.rows.iter().cloned())
    }
}

fn file_with(bytes: &[u8]) -> MemoryFiles {
    let files = MemoryFiles::new();
    files.put(FILE, bytes);
    files
}

/// Whether a start accepts the file: it first reads the owner, and then opens the engine.
fn opens(files: &MemoryFiles) -> bool {
    files.open(FILE).and_then(|file| owner_of(file.as_ref())).is_ok()
        && Engine::open(files, FILE, EngineOptions::tiny()).is_ok()
}

fn scan(rows: &dyn Reader) -> Result<Vec<Found>, StoreError> {
    scan_readable(rows, &ALL_ROWS).collect()
}

/// The ranges that a scan could not read.
fn gaps(found: &[Found]) -> impl Iterator<Item = &KeyRange> {
    found.iter().filter_map(|found| match found {
        Found::Unreadable(damage) => Some(&damage.range),
        Found::Row(_) => None,
    })
}

fn rows(found: &[Found]) -> impl Iterator<Item = (Bytes, Bytes)> {
    found.iter().filter_map(|found| match found {
        Found::Row(row) => Some(row.clone()),
        Found::Unreadable(_) => None,
    })
}

fn readable_rows(found: &[Found]) -> MemoryStore {
    let store = MemoryStore::new();
    let rows = rows(found).map(|(key, value)| (key, Some(value))).collect();
    store.commit(Batch { rows }).expect("memory takes it");
    store
}

/// Whether a scan has found exactly these rows, outside of its unreadable ranges.
fn agree(found: &[Found], truth: &MemoryStore) -> bool {
    let gaps = Vec::from_iter(gaps(found));
    let truth = truth.snapshot();
    let true_rows = truth.scan(&[], None).flatten();
    let expected = true_rows.filter(|(key, _)| !gaps.iter().any(|gap| gap.contains(key)));
    rows(found).eq(expected)
}

fn hash_row(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}

/// A reader that returns the true rows. It repeats each read on the node's own rows, so that the
/// node detects their damage.
struct Served {
    own: Arc<dyn Reader>,
    truth: Arc<dyn Reader>,
}

/// Yields the rows of `truth`, and advances `own` by one row for each.
fn alongside<'a>(truth: Rows<'a>, own: Rows<'a>) -> Rows<'a> {
    let mut own = own.fuse();
    Box::new(truth.inspect(move |_| drop(own.next())))
}

impl Reader for Served {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.own.get(key).or_else(|_| self.truth.get(key))
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        alongside(self.truth.scan(start, end), self.own.scan(start, end))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        alongside(self.truth.scan_back(start, end), self.own.scan_back(start, end))
    }
}

impl Reader for SimStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.engine.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.engine.scan(start, end)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.engine.scan_back(start, end)
    }
}

impl Store for SimStore {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        let mut truth = self.truth();
        batch.rows.iter().try_for_each(|(key, value)| truth.set(key, value.as_ref()))?;
        self.engine.commit(batch)
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.engine.snapshot()
    }

    fn persist(&self) -> Result<(), StoreError> {
        self.durably(Engine::persist)
    }

    fn purge(&self, number: u64) -> Result<bool, StoreError> {
        // Only some steps of a purge persist. Persisting first keeps the durable rows known.
        self.persist()?;
        self.engine.purge(number)
    }

    fn merge_for_purge(&self, number: u64) -> Result<bool, StoreError> {
        self.persist()?;
        self.engine.merge_for_purge(number)
    }

    fn damage(&self) -> Vec<Damage> {
        self.engine.damage()
    }

    fn verify(&self, from: u64, bytes: u64) -> Result<Option<u64>, StoreError> {
        self.attempt(|engine| engine.verify(from, bytes))
    }

    fn replace(&self, parts: &[Replacement]) -> Result<(), StoreError> {
        self.durably(|engine| engine.replace(parts))?;
        let found = self.scan_copy();
        let mut truth = self.truth();
        let is_replaced = |left: &&Damage| parts.iter().any(|part| part.range == left.range);
        if let Some(Replacement { range, .. }) = parts.iter().find(|part| !truth.confirms(part)) {
            truth.wrong_repair = Some(format!("has received wrong rows for {range:?}"));
        } else if let Some(left) = self.engine.damage().iter().find(is_replaced) {
            truth.wrong_repair = Some(format!("still has {left:?} after it has stored these rows"));
        } else if found.is_ok_and(|found| !agree(&found, &truth.rows)) {
            truth.wrong_repair = Some("has wrong rows after it has stored the right ones".into());
        }
        Ok(())
    }

    fn correct(&self, range: &KeyRange) -> Result<(), StoreError> {
        self.attempt(|engine| engine.correct(range))
    }

    fn rebuild(&self, rows: &[Row]) -> Result<bool, StoreError> {
        if !self.attempt(|engine| engine.rebuild(rows))? {
            return Ok(false);
        }
        // The copy lacks the rows that are not durable, so it is compared with those of a persist.
        let found = self.scan_copy();
        let mut truth = self.truth();
        if found.is_ok_and(|found| truth.persisted_as(&found).is_none()) {
            truth.wrong_repair = Some("has wrong rows after it has rebuilt blocks".into());
        }
        Ok(true)
    }

    fn take_rewritten(&self) -> Vec<String> {
        self.engine.take_rewritten()
    }

    fn checkpoint(&self) -> Option<Arc<dyn Checkpoint>> {
        self.engine.checkpoint()
    }

    fn retain(&self, checkpoints: &[Arc<dyn Checkpoint>]) -> bool {
        self.engine.retain(checkpoints)
    }

    fn retained(&self) -> Vec<Arc<dyn Checkpoint>> {
        self.engine.retained()
    }

    fn state_bytes(&self) -> u64 {
        self.engine.state_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(store: &SimStore, rows: &[(&'static str, Option<&'static str>)]) {
        let rows = rows.iter().map(|(key, value)| {
            ((*key).into(), value.map(|value| bytes::Bytes::from_static(value.as_bytes())))
        });
        store.commit(Batch { rows: rows.collect() }).expect("memory takes it");
    }

    fn rows_of(store: &SimStore) -> MemoryStore {
        readable_rows(&scan(store).unwrap())
    }

    #[test]
    fn the_hash_is_that_of_the_rows() {
        let store = SimStore::new(Incarnation::NONE);
        put(&store, &[("a", Some("1")), ("b", Some("2"))]);
        put(&store, &[("a", Some("3")), ("a", Some("4")), ("b", None), ("c", None)]);
        assert_eq!(store.hash(), Truth::of(rows_of(&store)).hash);
        let other = SimStore::new(Incarnation::NONE);
        put(&other, &[("a", Some("4"))]);
        assert_eq!(store.hash(), other.hash());
        put(&other, &[("a", Some("5"))]);
        assert_ne!(store.hash(), other.hash());
    }

    #[test]
    fn a_crash_in_a_persist_keeps_all_of_it_or_nothing() {
        let mut lengths = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let store = SimStore::new(Incarnation::NONE);
            let mut rng = Rng::new(seed);
            put(&store, &[("a", Some("1")), ("b", Some("1"))]);
            store.persist().unwrap();
            put(&store, &[("c", Some("1"))]);
            put(&store, &[("d", Some("1"))]);
            store.end_in_persist(&mut rng);
            store.files.crash(&mut rng);
            lengths.insert(store.reopened().unwrap().scan(&[], None).count());
        }
        assert_eq!(Vec::from_iter(lengths), [2, 4]);
    }
}
