//! Finding a key in a segment by its hash: a filter for segments on disk, and a hash table for those
//! in memory.

pub(super) use xxhash_rust::xxh3::xxh3_64 as hash;

/// With 13 bits for each key, about 1 % of the absent keys pass the filter.
const KEYS_PER_WORD: usize = 5;

/// Maps a hash to one of `len` places by its high bits.
const fn place(hash: u64, len: usize) -> usize {
    (((hash >> 32) * len as u64) >> 32) as usize
}

/// The bits that a key sets in its word. Five groups of 6 bits of the hash select one each.
fn bits(hash: u64) -> u64 {
    (0..5).fold(0, |bits, part| bits | 1 << (hash >> (6 * part) & 63))
}

/// A Bloom filter with all bits of a key in one word (Putze et al., "Cache-, hash- and
/// space-efficient Bloom filters", 2007).
pub(super) fn filter(rows: &[(u64, u32)]) -> Vec<u64> {
    let len = rows.len().div_ceil(KEYS_PER_WORD);
    let mut words = vec![0; len];
    for &(hash, _) in rows {
        words[place(hash, len)] |= bits(hash);
    }
    words
}

/// Whether the filter has all bits of a hash. If not, the key is absent.
pub(super) fn passes(filter: &[u64], hash: u64) -> bool {
    !filter[place(hash, filter.len())] & bits(hash) == 0
}

/// The offsets of rows by hash, with linear probing. A slot has 24 bits of offset plus one, and 8 of
/// the hash.
pub(super) struct Slots(Box<[u32]>);

impl Slots {
    /// The memory for each row, in bytes.
    pub(super) const ROW_BYTES: u64 = 8;
    const PROBES_MAX: usize = 128;

    /// Builds the table from the hash and offset of each row. `None` if too many hashes collide, as
    /// those of chosen keys can; the segment is then searched by its order.
    pub(super) fn new(rows: &[(u64, u32)]) -> Option<Self> {
        let places = 2 * rows.len();
        let mut slots = vec![0; places + Self::PROBES_MAX];
        for &(hash, offset) in rows {
            let near = &mut slots[place(hash, places)..][..Self::PROBES_MAX];
            *near.iter_mut().find(|slot| **slot == 0)? = (offset + 1) << 8 | u32::from(hash as u8);
        }
        Some(Self(slots.into()))
    }

    /// The offsets of the rows that may have a hash.
    pub(super) fn find(&self, hash: u64) -> impl Iterator<Item = usize> {
        let near = &self.0[place(hash, self.0.len() - Self::PROBES_MAX)..][..Self::PROBES_MAX];
        let taken = near.iter().take_while(|slot| **slot != 0);
        taken.filter(move |slot| **slot as u8 == hash as u8).map(|slot| (slot >> 8) as usize - 1)
    }
}
