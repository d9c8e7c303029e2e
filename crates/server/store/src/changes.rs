//! Changed rows in the order of their keys: a B+tree that is cloned in constant time.
//!
//! Clones share their nodes, and a change copies only the shared nodes on its path (Driscoll et al.,
//! "Making data structures persistent", 1989). A node packs its keys and small values into one
//! buffer, so most changes allocate nothing. A search compares numbers: the bytes of each key that
//! follow what all keys of its node have in common.

use core::{cmp::Ordering, mem, ops::Bound};
use std::sync::Arc;

use bytes::Bytes;

/// The maximum number of rows or children of a node.
const SLOTS_MAX: usize = 64;
/// Values up to this many bytes are copied into the node.
const INLINE_BYTES_MAX: usize = 96;
/// This many bytes of a key are compared as a number.
const PREFIX_BYTES: usize = 16;

/// A key with its value; `None` if the row is deleted.
pub type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// The new value of a row.
#[derive(Debug)]
pub enum Value<'a> {
    /// The row is deleted.
    Deleted,
    /// Bytes to copy.
    Borrowed(&'a [u8]),
    /// Bytes that are kept without a copy if they are large.
    Owned(Bytes),
}

impl Value<'_> {
    /// The bytes; `None` for a deletion.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Deleted => None,
            Self::Borrowed(bytes) => Some(bytes),
            Self::Owned(bytes) => Some(bytes),
        }
    }
}

impl From<Option<Bytes>> for Value<'_> {
    fn from(value: Option<Bytes>) -> Self {
        value.map_or(Self::Deleted, Self::Owned)
    }
}

/// The last change of each key. Operations take logarithmic time. Keys have less than 16 MiB.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    root: Arc<Node>,
}

/// In a branch, slot `i` has the lower bound of child `i`; that of the first child is not used.
#[derive(Clone, Debug, Default)]
struct Node {
    slots: Vec<Slot>,
    data: Vec<u8>,
    large: Vec<Bytes>,
    children: Vec<Arc<Self>>,
    /// How many removed or replaced rows still take space.
    stale: usize,
    /// All keys begin with this many equal bytes.
    common: usize,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// The comparison prefix of the key, after the node's common bytes.
    prefix: u128,
    /// The offset of the key in the node's `data`.
    at: u32,
    key_len: u32,
    place: Place,
}

#[derive(Clone, Copy, Debug)]
enum Place {
    Deleted,
    /// The value is this many bytes after the key.
    Inline(u32),
    /// An index into `large`.
    Large(u32),
}

/// The first bytes as a number, padded with zeroes.
#[inline]
fn prefix_of(key: &[u8]) -> u128 {
    match (key.first_chunk(), key.first_chunk(), key.last_chunk()) {
        (Some(whole), ..) => u128::from_be_bytes(*whole),
        // Two loads that overlap are faster than a copy of variable length.
        (None, Some(head), Some(tail)) => {
            let [head, tail] = [head, tail].map(|half| u128::from(u64::from_be_bytes(*half)));
            head << 64 | tail << (8 * (PREFIX_BYTES - key.len()))
        }
        _ => key.iter().rev().fold(0, |prefix, &byte| prefix >> 8 | u128::from(byte) << 120),
    }
}

/// How many bytes at the start are equal.
fn common_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

impl Changes {
    /// Whether there is no change.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.root.slots.is_empty()
    }

    /// The change of a key: `None` if it has none, and `Some(None)` if it is deleted.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let mut node = &self.root;
        while !node.children.is_empty() {
            node = &node.children[node.child(key)];
        }
        node.search(key).ok().map(|index| node.owned(index))
    }

    /// Records a change. If it replaces one, `replaced` is called with that one's value.
    pub fn insert(&mut self, key: &[u8], value: Value<'_>, replaced: impl FnOnce(Option<&[u8]>)) {
        let root = Arc::make_mut(&mut self.root);
        if let Some(right) = root.insert(key, value, replaced) {
            let left = mem::take(root);
            root.adopt(0, left);
            root.adopt(1, right);
        }
    }

    /// Forgets the change of a key, if it has one.
    pub fn forget(&mut self, key: &[u8]) {
        Arc::make_mut(&mut self.root).forget(key);
    }

    /// Passes all changes to `take`, ascending.
    pub fn drain(self, mut take: impl FnMut(&[u8], Value<'_>)) {
        Arc::unwrap_or_clone(self.root).drain(&mut take);
    }

    /// A cursor at the first change within `from`, which is an upper bound if it moves `back`. It
    /// does not see later changes.
    #[must_use]
    pub fn cursor(&self, from: Bound<&[u8]>, back: bool) -> Cursor {
        let at = self.root.seek(from, back);
        Cursor { root: Arc::clone(&self.root), at, back }
    }
}

/// A position among changes.
#[derive(Debug)]
pub struct Cursor {
    root: Arc<Node>,
    at: Option<(Arc<Node>, usize)>,
    back: bool,
}

impl Cursor {
    /// The change here; `None` after the last.
    #[must_use]
    #[inline]
    pub fn change(&self) -> Option<Change<'_>> {
        let (leaf, index) = self.at.as_ref()?;
        let slot = &leaf.slots[*index];
        Some((leaf.key(slot), leaf.value(slot)))
    }

    /// The value of the current change; a large one is not copied.
    #[must_use]
    pub fn value(&self) -> Option<Bytes> {
        self.at.as_ref().and_then(|(leaf, index)| leaf.owned(*index))
    }

    /// Moves to the next change.
    #[inline]
    pub fn advance(&mut self) {
        let Some((leaf, index)) = &mut self.at else { return };
        let next = if self.back { index.wrapping_sub(1) } else { *index + 1 };
        if next < leaf.slots.len() {
            *index = next;
        } else {
            let last = leaf.key(&leaf.slots[*index]);
            self.at = self.root.seek(Bound::Excluded(last), self.back);
        }
    }
}

impl Node {
    #[inline]
    fn key(&self, slot: &Slot) -> &[u8] {
        &self.data[slot.at as usize..][..slot.key_len as usize]
    }

    #[inline]
    fn value(&self, slot: &Slot) -> Option<&[u8]> {
        match slot.place {
            Place::Deleted => None,
            Place::Inline(len) => {
                Some(&self.data[(slot.at + slot.key_len) as usize..][..len as usize])
            }
            Place::Large(index) => Some(&self.large[index as usize]),
        }
    }

    fn owned(&self, index: usize) -> Option<Bytes> {
        match self.slots[index].place {
            Place::Large(index) => Some(self.large[index as usize].clone()),
            _ => self.value(&self.slots[index]).map(Bytes::copy_from_slice),
        }
    }

    /// Moves a row out; the node must not use it again.
    #[inline]
    fn take(&mut self, slot: &Slot) -> (&[u8], Value<'_>) {
        let value = match slot.place {
            Place::Large(index) => Value::Owned(mem::take(&mut self.large[index as usize])),
            _ => self.value(slot).map_or(Value::Deleted, Value::Borrowed),
        };
        (self.key(slot), value)
    }

    /// Searches the slots from `from` on, and counts from there.
    #[inline]
    fn search_from(&self, from: usize, key: &[u8]) -> Result<usize, usize> {
        let slots = &self.slots[from..];
        if self.common > 0 {
            match key[..self.common.min(key.len())].cmp(&self.data[..self.common]) {
                Ordering::Less => return Err(0),
                Ordering::Greater => return Err(slots.len()),
                Ordering::Equal => {}
            }
        }
        let prefix = prefix_of(&key[self.common..]);
        let first = slots.partition_point(|slot| slot.prefix < prefix);
        let ties = |index| slots.get(index).is_some_and(|slot: &Slot| slot.prefix == prefix);
        if !ties(first) {
            return Err(first);
        }
        let end = if ties(first + 1) { slots.len() } else { first + 1 };
        let found = slots[first..end].binary_search_by(|slot| {
            if slot.prefix != prefix {
                Ordering::Greater
            } else if key.len().max(slot.key_len as usize) <= self.common + PREFIX_BYTES {
                // Both keys fit into equal prefixes, so they differ only in trailing zeroes.
                (slot.key_len as usize).cmp(&key.len())
            } else {
                self.key(slot).cmp(key)
            }
        });
        found.map(|index| first + index).map_err(|index| first + index)
    }

    #[inline]
    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.search_from(0, key)
    }

    /// The child of a branch in which a key belongs.
    #[inline]
    fn child(&self, key: &[u8]) -> usize {
        self.search_from(1, key).map_or_else(|index| index, |index| index + 1)
    }

    fn set_common(&mut self, common: usize) {
        self.common = common;
        for slot in &mut self.slots {
            slot.prefix = prefix_of(&self.data[slot.at as usize..][common..slot.key_len as usize]);
        }
    }

    /// Stores a row, and returns the slot for it. The data begins with the common bytes.
    #[inline]
    fn store(&mut self, key: &[u8], value: Value<'_>) -> Slot {
        let at = self.data.len() as u32;
        if at == 0 {
            self.data.reserve(512);
            self.slots.reserve(16);
        } else if self.common > 0 && !key.starts_with(&self.data[..self.common]) {
            self.set_common(common_len(key, &self.data[..self.common]));
        }
        self.data.extend_from_slice(key);
        let place = match value.bytes() {
            None => Place::Deleted,
            Some(bytes) if bytes.len() <= INLINE_BYTES_MAX => {
                self.data.extend_from_slice(bytes);
                Place::Inline(bytes.len() as u32)
            }
            Some(bytes) => {
                self.large.push(match value {
                    Value::Owned(bytes) => bytes,
                    _ => Bytes::copy_from_slice(bytes),
                });
                Place::Large(self.large.len() as u32 - 1)
            }
        };
        Slot { prefix: prefix_of(&key[self.common..]), at, key_len: key.len() as u32, place }
    }

    fn adopt(&mut self, index: usize, child: Self) {
        // The slot of a branch has only a key; `Deleted` stores no value.
        let slot = self.store(child.key(&child.slots[0]), Value::Deleted);
        self.slots.insert(index, slot);
        self.children.insert(index, Arc::new(child));
        assert_eq!(self.slots.len(), self.children.len(), "a branch has one key for each child");
    }

    /// Returns the new right neighbour if the node was split.
    fn insert(
        &mut self,
        key: &[u8],
        value: Value<'_>,
        replaced: impl FnOnce(Option<&[u8]>),
    ) -> Option<Self> {
        let index = if self.children.is_empty() {
            let index = match self.search(key) {
                Ok(index) => {
                    replaced(self.value(&self.slots[index]));
                    self.replace(index, key, value);
                    return None;
                }
                Err(index) => index,
            };
            let slot = self.store(key, value);
            self.slots.insert(index, slot);
            index
        } else {
            let index = self.child(key);
            let right = Arc::make_mut(&mut self.children[index]).insert(key, value, replaced)?;
            self.adopt(index + 1, right);
            index + 1
        };
        (self.slots.len() == SLOTS_MAX).then(|| self.split(index))
    }

    fn replace(&mut self, index: usize, key: &[u8], value: Value<'_>) {
        let slot = self.slots[index];
        match (slot.place, value.bytes()) {
            (Place::Inline(len), Some(bytes)) if bytes.len() == len as usize => {
                let at = (slot.at + slot.key_len) as usize;
                self.data[at..][..bytes.len()].copy_from_slice(bytes);
            }
            _ => {
                self.slots[index] = self.store(key, value);
                self.release(&slot);
            }
        }
    }

    fn split(&mut self, inserted: usize) -> Self {
        // Ascending keys would otherwise leave every node half empty.
        let ascending = inserted > SLOTS_MAX / 2 && {
            let before = self.slots[inserted - 1].at;
            let new = self.slots[inserted].at;
            self.slots.iter().all(|slot| slot.at <= before || slot.at == new)
        };
        let at = if ascending { (inserted + 1).min(SLOTS_MAX - 1) } else { SLOTS_MAX / 2 };
        let right = self.split_off(at);
        assert!(!self.slots.is_empty() && !right.slots.is_empty(), "both halves have keys");
        self.repack_if_wasteful();
        right
    }

    /// Moves the slots from `at` on into a new node.
    fn split_off(&mut self, at: usize) -> Self {
        let rows = (self.slots.len() + self.stale).max(SLOTS_MAX);
        let mut node = Self {
            slots: Vec::with_capacity(SLOTS_MAX),
            data: Vec::with_capacity(self.data.len().div_ceil(rows) * SLOTS_MAX),
            large: Vec::with_capacity(self.large.len().min(SLOTS_MAX)),
            children: self.children.split_off(at.min(self.children.len())),
            stale: 0,
            common: 0,
        };
        if let Some(first) = self.slots.get(at) {
            // In a branch, the first key may be out of order.
            let ends = self.slots.get(at + 1).into_iter().chain(self.slots.last());
            let shared = ends.map(|other| common_len(self.key(first), self.key(other)));
            node.common = shared.min().unwrap_or(0);
        }
        for index in at..self.slots.len() {
            let slot = self.slots[index];
            let (key, value) = self.take(&slot);
            let slot = node.store(key, value);
            node.slots.push(slot);
        }
        self.stale += node.slots.len();
        self.slots.truncate(at);
        node
    }

    fn release(&mut self, slot: &Slot) {
        // Dropping the result frees a large value at once.
        self.take(slot);
        self.stale += 1;
        self.repack_if_wasteful();
    }

    fn repack_if_wasteful(&mut self) {
        if self.stale >= SLOTS_MAX / 2 {
            *self = self.split_off(0);
        }
    }

    /// Empty nodes are removed, but neighbours are not joined: a tree lives for seconds.
    fn forget(&mut self, key: &[u8]) {
        let index = if self.children.is_empty() {
            let Ok(index) = self.search(key) else { return };
            index
        } else {
            let index = self.child(key);
            Arc::make_mut(&mut self.children[index]).forget(key);
            if !self.children[index].slots.is_empty() {
                return;
            }
            self.children.remove(index);
            index
        };
        let slot = self.slots.remove(index);
        self.release(&slot);
    }

    fn drain(mut self, take: &mut impl FnMut(&[u8], Value<'_>)) {
        if self.children.is_empty() {
            for slot in mem::take(&mut self.slots) {
                let (key, value) = self.take(&slot);
                take(key, value);
            }
        }
        for child in self.children {
            Arc::unwrap_or_clone(child).drain(take);
        }
    }

    fn seek(self: &Arc<Self>, from: Bound<&[u8]>, back: bool) -> Option<(Arc<Self>, usize)> {
        let next = |index: usize| if back { index.wrapping_sub(1) } else { index + 1 };
        let leaf = self.children.is_empty();
        let index = match from {
            Bound::Unbounded if back => next(self.slots.len()),
            Bound::Unbounded => 0,
            Bound::Included(key) | Bound::Excluded(key) if !leaf => self.child(key),
            Bound::Included(key) | Bound::Excluded(key) => match self.search(key) {
                Ok(index) if matches!(from, Bound::Excluded(_)) => next(index),
                Err(index) if back => next(index),
                Ok(index) | Err(index) => index,
            },
        };
        if leaf {
            return (index < self.slots.len()).then(|| (Arc::clone(self), index));
        }
        let found = self.children[index].seek(from, back);
        found.or_else(|| self.children.get(next(index))?.seek(Bound::Unbounded, back))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use quorate_types::Rng;

    type Model = BTreeMap<Vec<u8>, Option<Bytes>>;

    /// Keys with long common parts and around the length of the prefix, with zeroes like its padding.
    fn key(rng: &mut Rng) -> Vec<u8> {
        let mut key = vec![7; rng.below(6) as usize * 7];
        key.extend((0..rng.below(9)).map(|_| [0, 7, 255][rng.below(3) as usize]));
        key
    }

    fn compare(changes: &Changes, model: &Model, from: Bound<&[u8]>) {
        let up: Vec<_> = model.range::<[u8], _>((from, Bound::Unbounded)).collect();
        let down = model.range::<[u8], _>((Bound::Unbounded, from)).rev().collect();
        for (back, expected) in [(false, up), (true, down)] {
            let mut cursor = changes.cursor(from, back);
            for (key, value) in expected {
                assert_eq!(cursor.change(), Some((&key[..], value.as_deref())));
                cursor.advance();
            }
            assert_eq!(cursor.change(), None);
        }
    }

    #[test]
    fn the_tree_agrees_with_a_map_and_its_clones_never_change() {
        let (mut changes, mut model, mut rng) = (Changes::default(), Model::new(), Rng::new(1));
        let mut clones = Vec::new();
        for step in 0..60_000_u32 {
            let key = if step % 8 == 0 { step.to_be_bytes().to_vec() } else { key(&mut rng) };
            assert_eq!(changes.get(&key), model.get(&key).cloned());
            if rng.below(300) == 0 {
                let some = model.range(key..).take(rng.below(200) as usize);
                for key in some.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
                    changes.forget(&key);
                    model.remove(&key);
                }
                continue;
            }
            let len = [0, 3, INLINE_BYTES_MAX, 200].get(rng.below(5) as usize);
            let (value, mut old) = (len.map(|len| Bytes::from(vec![step as u8; *len])), None);
            changes
                .insert(&key, value.clone().into(), |v| old = Some(v.map(Bytes::copy_from_slice)));
            assert_eq!(old, model.insert(key, value));
            if step % 5_000 == 0 {
                clones.push((changes.clone(), model.clone()));
            }
        }
        assert!(!changes.root.children[0].children.is_empty(), "branches were split");
        model.keys().for_each(|key| changes.forget(key));
        assert!(changes.is_empty());
        for (changes, mut model) in clones {
            let key = key(&mut rng);
            for from in [Bound::Unbounded, Bound::Included(&*key), Bound::Excluded(&*key)] {
                compare(&changes, &model, from);
            }
            changes.drain(|key, value| {
                let expected = model.pop_first().unwrap();
                assert_eq!((key, value.bytes()), (&*expected.0, expected.1.as_deref()));
            });
            assert!(model.is_empty());
        }
    }
}
