//! Fingerprints, and tables that store each distinct value once and give it a number.
//!
//! A fingerprint covers all that the value's `Hash` covers. Every type in a state derives `Hash`, so
//! a new field cannot be forgotten.

use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hash, Hasher},
    ops::Index,
};

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// A map with a fast hasher. Nothing iterates over one.
pub(crate) type Map<K, V> = HashMap<K, V, BuildHasherDefault<Mixer>>;

/// Spreads keys over buckets. Maps compare whole keys, so its quality affects only speed.
#[derive(Debug, Default)]
pub(crate) struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            self.write_u64(chunk.iter().fold(0, |word, &byte| word << 8 | u64::from(byte)));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Collects the bytes that a value feeds to a hasher.
#[derive(Debug, Default)]
pub(crate) struct Encoder(Vec<u8>);

impl Encoder {
    pub(crate) fn encode(&mut self, value: &impl Hash) -> &Self {
        self.0.clear();
        value.hash(self);
        self
    }
}

impl Hasher for Encoder {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        xxh3_64(&self.0)
    }
}

/// Values by their numbers. Two are the same if their fingerprints of 128 bits are.
#[derive(Debug)]
pub(crate) struct Table<T> {
    values: Vec<T>,
    numbers: Map<u128, u32>,
    encoder: Encoder,
}

impl<T: Hash> Table<T> {
    pub(crate) fn new() -> Self {
        Self { values: Vec::new(), numbers: Map::default(), encoder: Encoder::default() }
    }

    pub(crate) fn number(&mut self, value: T) -> u32 {
        *self.numbers.entry(xxh3_128(&self.encoder.encode(&value).0)).or_insert_with(|| {
            self.values.push(value);
            u32::try_from(self.values.len() - 1).expect("memory ends earlier")
        })
    }
}

impl<T> Index<u32> for Table<T> {
    type Output = T;

    fn index(&self, number: u32) -> &T {
        &self.values[number as usize]
    }
}
