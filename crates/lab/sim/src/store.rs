//! The state store of a simulated node: the real engine, on a disk that tears, loses and damages
//! data.
//!
//! It always has a hash of all rows, so that nodes can be compared after every commit. The hash
//! follows from the commits alone. A start compares it with the rows that the engine returns.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use quorate_store::{Batch, Reader, Rows, Store, StoreError};
use quorate_store::{
    Engine, EngineOptions,
    files::{Fault, MemoryFiles},
};
use quorate_types::Rng;

const FILE: &str = "rows";

/// A store that can crash.
#[derive(Debug)]
pub(crate) struct SimStore {
    /// Its disk.
    pub(crate) files: MemoryFiles,
    engine: Engine,
    hashes: Mutex<Hashes>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Hashes {
    now: u64,
    /// At the last persist that succeeded.
    durable: u64,
    /// At a later one that failed.
    attempted: Option<u64>,
    /// Whether the file was replaced by another valid one.
    replaced: bool,
}

/// Why a store does not open.
#[derive(Debug)]
pub(crate) enum Unopened {
    /// The engine reports an error.
    Failed(StoreError),
    /// The engine returns other rows than those of a persist.
    WrongRows,
}

impl Default for SimStore {
    fn default() -> Self {
        let files = MemoryFiles::new();
        let engine = Engine::open(&files, FILE, EngineOptions::tiny()).expect("the disk is new");
        Self { files, engine, hashes: Mutex::default() }
    }
}

impl SimStore {
    /// A hash of all rows.
    pub(crate) fn hash(&self) -> u64 {
        self.hashes().now
    }

    /// A store on a new disk with the same rows.
    pub(crate) fn fork(&self) -> Result<Self, StoreError> {
        let rows = self.scan(&[], None).map(|row| row.map(|(key, value)| (key, Some(value))));
        let fork = Self::default();
        fork.commit(Batch { rows: rows.collect::<Result<_, _>>()? })?;
        Ok(fork)
    }

    /// The process ends in a persist: a write or sync of it does not finish, or it has just ended.
    /// Returns whether it was broken off.
    pub(crate) fn end_in_persist(&self, rng: &mut Rng) -> bool {
        let fault = [Fault::Write, Fault::Sync, Fault::Torn][rng.below(3) as usize];
        self.files.fail(fault, rng.below(if fault == Fault::Write { 12 } else { 4 }));
        let failed = self.persist().is_err();
        self.files.heal();
        failed
    }

    /// Flips a bit of the file.
    pub(crate) fn flip_bit(&self, rng: &mut Rng) {
        // Most of the file is padding, which would hide nearly every flip.
        let bytes = self.files.read(FILE).unwrap_or_default();
        let used: Vec<u64> = (0..).zip(bytes).filter(|at| at.1 != 0).map(|at| at.0).collect();
        self.files.damage(FILE, used[rng.below(used.len() as u64) as usize], 1 << rng.below(8));
    }

    /// Lets the next start find any rows, because the file was removed or replaced.
    pub(crate) fn accept_any_rows(&self) {
        self.hashes().replaced = true;
    }

    /// The store as the next process finds it. All rows are read, as by a scrub.
    pub(crate) fn reopened(&self) -> Result<Self, Unopened> {
        let engine = Engine::open(&self.files, FILE, EngineOptions::tiny());
        let engine = engine.map_err(Unopened::Failed)?;
        let now = hash_of(&engine).map_err(Unopened::Failed)?;
        let Hashes { durable, attempted, replaced, .. } = *self.hashes();
        if now != durable && Some(now) != attempted && !replaced {
            return Err(Unopened::WrongRows);
        }
        let hashes = Hashes { now, durable: now, ..Hashes::default() };
        Ok(Self { files: self.files.clone(), engine, hashes: hashes.into() })
    }

    fn hashes(&self) -> MutexGuard<'_, Hashes> {
        // No code leaves inconsistent data behind this lock, so poisoning is harmless.
        self.hashes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn hash_of(rows: &dyn Reader) -> Result<u64, StoreError> {
    rows.scan(&[], None).try_fold(0_u64, |hash, row| {
        row.map(|(key, value)| hash.wrapping_add(hash_row(&key, &value)))
    })
}

fn hash_row(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}

impl Reader for SimStore {
    fn get(&self, key: &[u8]) -> Result<Option<bytes::Bytes>, StoreError> {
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
        let mut hashes = self.hashes();
        for (at, (key, value)) in batch.rows.iter().enumerate() {
            // A later change of a key in the same batch replaces an earlier one.
            let before = batch.rows[..at].iter().rfind(|(earlier, _)| earlier == key);
            let old = match before {
                Some((_, value)) => value.clone(),
                None => self.engine.get(key)?,
            };
            if let Some(old) = old {
                hashes.now = hashes.now.wrapping_sub(hash_row(key, &old));
            }
            if let Some(new) = value {
                hashes.now = hashes.now.wrapping_add(hash_row(key, new));
            }
        }
        self.engine.commit(batch)
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.engine.snapshot()
    }

    fn persist(&self) -> Result<(), StoreError> {
        let mut hashes = self.hashes();
        // After a failure the engine writes nothing more.
        hashes.attempted = hashes.attempted.or(Some(hashes.now));
        self.engine.persist()?;
        (hashes.durable, hashes.attempted) = (hashes.now, None);
        Ok(())
    }

    fn purge(&self, number: u64) -> Result<bool, StoreError> {
        // Only some steps persist, and the hashes must know what is durable.
        self.persist()?;
        self.engine.purge(number)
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

    #[test]
    fn the_hash_is_that_of_the_rows() {
        let store = SimStore::default();
        put(&store, &[("a", Some("1")), ("b", Some("2"))]);
        put(&store, &[("a", Some("3")), ("a", Some("4")), ("b", None), ("c", None)]);
        assert_eq!(store.hash(), hash_of(&store).unwrap());
        let other = SimStore::default();
        put(&other, &[("a", Some("4"))]);
        assert_eq!(store.hash(), other.hash());
        put(&other, &[("a", Some("5"))]);
        assert_ne!(store.hash(), other.hash());
    }

    #[test]
    fn a_crash_in_a_persist_keeps_all_of_it_or_nothing() {
        let mut lengths = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let (store, mut rng) = (SimStore::default(), Rng::new(seed));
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
