//! The state of operators: ordered maps that count their bytes and remember what changed.
//!
//! An operator lists its parts once, in [`Stateful::parts`]. Sizes, incremental checkpoints and restores
//! follow from that list. Checkpoints use postcard's wire format and have no checksum of their own.
//! They begin with the operator's settings.

use core::{any::type_name, fmt};
use std::collections::{BTreeMap, btree_map::Entry};
use std::ops::RangeBounds;

use serde::{Serialize, de::DeserializeOwned};

use crate::weigh::{Weigh, size};

/// What an operator can keep in its state. For checkpoints, the type must work with a format that is
/// not self-describing: no `#[serde(flatten)]`, no untagged enums.
pub trait Data: Clone + Weigh + Serialize + DeserializeOwned {}

impl<T: Clone + Weigh + Serialize + DeserializeOwned> Data for T {}

/// A checkpoint that does not fit the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// The checkpoint cannot be decoded.
    #[error("the checkpoint is damaged, or belongs to another operator")]
    Damaged,
    /// The checkpoint comes from an operator with other settings.
    #[error(
        "the checkpoint has the settings `{saved}`, but the operator has `{own}`; use the same \
         settings, or compute the state again from the events"
    )]
    OtherSettings {
        /// The settings in the checkpoint.
        saved: String,
        /// The settings of the operator.
        own: String,
    },
}

/// Precedes the settings. No state begins so, because postcard writes no padded number.
const SETTINGS_MARK: &[u8] = b"\x80\0S";

/// One piece of an operator's state: a [`State`], a number or a [`Setting`].
pub trait Part {
    /// What must be equal in an operator that restores this one's checkpoints.
    fn setting(&self) -> Option<String> {
        None
    }

    /// The approximate bytes in memory.
    fn bytes(&self) -> usize {
        0
    }

    /// The bytes in memory of what changed since the last checkpoint.
    fn changed_bytes(&self) -> usize {
        0
    }

    /// Appends the changes since the last call, or everything.
    fn save(&mut self, full: bool, out: &mut Vec<u8>);

    /// Applies what `save` wrote, and removes it from `input`.
    ///
    /// # Errors
    /// If `input` starts with something else.
    fn load(&mut self, input: &mut &[u8]) -> Result<(), CheckpointError>;
}

/// A parameter on which the meaning of the state depends. A checkpoint records its text, and an
/// operator with another text refuses it: `visit(&mut Setting(format_args!("top {}", self.n)))`.
#[derive(Clone, Copy, Debug)]
pub struct Setting<'a>(pub fmt::Arguments<'a>);

impl Part for Setting<'_> {
    fn setting(&self) -> Option<String> {
        Some(self.0.to_string())
    }

    fn save(&mut self, _full: bool, _out: &mut Vec<u8>) {}

    fn load(&mut self, _input: &mut &[u8]) -> Result<(), CheckpointError> {
        Ok(())
    }
}

/// A type in a [`Setting`]. The format does not distinguish `i64` from `u64`, so their names count.
/// Those of other types do not: a program may rename them.
pub(crate) fn type_of<T>() -> impl fmt::Display {
    struct Name(&'static str);
    impl fmt::Display for Name {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(if self.0.contains("::") { "data" } else { self.0 })
        }
    }
    Name(type_name::<T>())
}

/// An operator whose state can be measured, saved and restored.
pub trait Stateful {
    /// Visits all parts of the state, always in the same order.
    fn parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part));

    /// The approximate bytes of the state in memory.
    fn state_bytes(&mut self) -> usize {
        let mut bytes = 0;
        self.parts(&mut |part| bytes += part.bytes());
        bytes
    }

    /// The changes since the last checkpoint or restore. A `full` checkpoint replaces all earlier ones.
    ///
    /// # Panics
    /// If a value cannot be serialised (see [`Data`]).
    fn checkpoint(&mut self, full: bool) -> Vec<u8> {
        let mut out = SETTINGS_MARK.to_vec();
        write(&settings(self), &mut out);
        self.parts(&mut |part| part.save(full, &mut out));
        out
    }

    /// Applies a checkpoint of an operator with the same settings. Pass them in their order.
    ///
    /// # Errors
    /// If it has other settings; the operator is then unchanged. Or if it cannot be decoded; the
    /// operator is then unusable.
    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), CheckpointError> {
        let mut rest = checkpoint.strip_prefix(SETTINGS_MARK).ok_or(CheckpointError::Damaged)?;
        let saved = read::<String>(&mut rest)?;
        let own = settings(self);
        if own != saved {
            return Err(CheckpointError::OtherSettings { saved, own });
        }
        self.load_parts(rest)
    }

    /// Applies what [`Part::save`] wrote for all parts. The caller ensures that the settings are equal.
    ///
    /// # Errors
    /// If it cannot be decoded; the operator is then unusable.
    fn load_parts(&mut self, mut state: &[u8]) -> Result<(), CheckpointError> {
        let mut fits = true;
        self.parts(&mut |part| fits = fits && part.load(&mut state).is_ok());
        if fits && state.is_empty() { Ok(()) } else { Err(CheckpointError::Damaged) }
    }
}

fn settings(operator: &mut (impl Stateful + ?Sized)) -> String {
    let mut settings = Vec::new();
    operator.parts(&mut |part| settings.extend(part.setting()));
    settings.join(", ")
}

fn write(value: &impl Serialize, out: &mut Vec<u8>) {
    *out = postcard::to_extend(value, std::mem::take(out)).expect("state can be serialised");
}

fn read<T: DeserializeOwned>(input: &mut &[u8]) -> Result<T, CheckpointError> {
    let (value, rest) = postcard::take_from_bytes(input).map_err(|_| CheckpointError::Damaged)?;
    *input = rest;
    Ok(value)
}

macro_rules! numbers {
    ($($name:ty)*) => {$(
        impl Part for $name {
            fn save(&mut self, _full: bool, out: &mut Vec<u8>) {
                write(self, out);
            }

            fn load(&mut self, input: &mut &[u8]) -> Result<(), CheckpointError> {
                *self = read(input)?;
                Ok(())
            }
        }
    )*};
}

numbers!(i64 u64);

#[derive(Debug)]
struct Slot<V> {
    value: V,
    changed: bool,
}

/// The keys that changed since the last checkpoint.
#[derive(Debug)]
struct Changes<K> {
    /// False until the first checkpoint, so that an operator without checkpoints pays nothing.
    tracked: bool,
    /// Each key, and whether it existed before this change.
    keys: Vec<(K, bool)>,
    bytes: usize,
}

impl<K: Clone> Changes<K> {
    fn add(&mut self, key: &K, existed: bool, bytes: usize) {
        if self.tracked {
            self.keys.push((key.clone(), existed));
            self.bytes += bytes;
        }
    }
}

/// An ordered map for the state of an operator. Each access takes logarithmic time.
#[derive(Debug)]
pub struct State<K, V> {
    map: BTreeMap<K, Slot<V>>,
    bytes: usize,
    changes: Changes<K>,
}

impl<K, V> Default for State<K, V> {
    fn default() -> Self {
        let changes = Changes { tracked: false, keys: Vec::new(), bytes: 0 };
        Self { map: BTreeMap::new(), bytes: 0, changes }
    }
}

impl<K: Data + Ord, V: Data> State<K, V> {
    /// The nodes of a B-tree are half full in the worst case, and ascending keys come close to it.
    fn entry_bytes() -> usize {
        // The pair is as large as a `Slot`.
        2 * (size::<K>() + size::<(V, bool)>())
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.map.get(key).map(|slot| &slot.value)
    }

    /// The entries in a range, in order. Panics if the range starts after its end.
    pub fn range(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.map.range(range).map(|(key, slot)| (key, &slot.value))
    }

    /// Sets the value of a key.
    pub fn insert(&mut self, key: K, value: V) {
        self.update(key, |old| match old {
            Some(old) => {
                *old = value;
                None
            }
            None => Some(value),
        });
    }

    /// Lets `change` modify the value of a key. If there is none, inserts what `change` returns.
    pub fn update(&mut self, key: K, change: impl FnOnce(Option<&mut V>) -> Option<V>) {
        match self.map.entry(key) {
            Entry::Vacant(entry) => {
                let Some(value) = change(None) else { return };
                let bytes = Self::entry_bytes() + entry.key().heap_bytes() + value.heap_bytes();
                self.bytes += bytes;
                self.changes.add(entry.key(), false, bytes);
                entry.insert(Slot { value, changed: true });
            }
            Entry::Occupied(mut entry) => {
                let slot = entry.get_mut();
                let before = slot.value.heap_bytes();
                change(Some(&mut slot.value));
                let after = slot.value.heap_bytes();
                self.bytes = (self.bytes + after).saturating_sub(before);
                self.changes.bytes += after.saturating_sub(before);
                if !std::mem::replace(&mut slot.changed, true) {
                    let bytes = Self::entry_bytes() + entry.key().heap_bytes() + before;
                    self.changes.add(entry.key(), true, bytes);
                }
            }
        }
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (key, slot) = self.map.remove_entry(key)?;
        Some(self.removed(key, slot).1)
    }

    /// Removes the first entry if its key fulfils a condition. With times as keys, this is a timer.
    pub fn pop_if(&mut self, due: impl FnOnce(&K) -> bool) -> Option<(K, V)> {
        let (key, slot) = self.map.first_entry().filter(|entry| due(entry.key()))?.remove_entry();
        Some(self.removed(key, slot))
    }

    /// Removes the first entry of a range. Panics if the range starts after its end.
    pub fn pop_in(&mut self, range: impl RangeBounds<K>) -> Option<(K, V)> {
        let (key, slot) = self.map.extract_if(range, |_, _| true).next()?;
        Some(self.removed(key, slot))
    }

    fn removed(&mut self, key: K, slot: Slot<V>) -> (K, V) {
        let bytes = Self::entry_bytes() + key.heap_bytes() + slot.value.heap_bytes();
        self.bytes = self.bytes.saturating_sub(bytes);
        if !slot.changed {
            self.changes.add(&key, true, size::<K>() + key.heap_bytes());
        }
        (key, slot.value)
    }
}

/// The format: whether the map is replaced; each key with its value, or None if it was removed; None.
impl<K: Data + Ord, V: Data> Part for State<K, V> {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn changed_bytes(&self) -> usize {
        if self.changes.tracked { self.changes.bytes } else { self.bytes }
    }

    fn save(&mut self, full: bool, out: &mut Vec<u8>) {
        let none = Changes { tracked: true, keys: Vec::new(), bytes: 0 };
        let changes = std::mem::replace(&mut self.changes, none);
        let full = full || !changes.tracked;
        write(&full, out);
        if full {
            for (key, slot) in &mut self.map {
                slot.changed = false;
                write(&Some((key, Some(&slot.value))), out);
            }
        } else {
            for (key, existed) in &changes.keys {
                match self.map.get_mut(key) {
                    Some(slot) if slot.changed => {
                        slot.changed = false;
                        write(&Some((key, Some(&slot.value))), out);
                    }
                    None if *existed => write(&Some((key, None::<V>)), out),
                    _ => {}
                }
            }
        }
        write(&None::<()>, out);
    }

    fn load(&mut self, input: &mut &[u8]) -> Result<(), CheckpointError> {
        if read(input)? {
            *self = Self::default();
        }
        self.changes.tracked = false;
        while let Some((key, value)) = read::<Option<(K, Option<V>)>>(input)? {
            self.remove(&key);
            if let Some(value) = value {
                self.bytes += Self::entry_bytes() + key.heap_bytes() + value.heap_bytes();
                self.map.insert(key, Slot { value, changed: false });
            }
        }
        self.changes.tracked = true;
        Ok(())
    }
}
