//! Kafka's leader epochs: they rise with each Raft term, and leap at a restore (decision 68).
//!
//! Only a restore removes committed events, so only restores are stored. An event has the first epoch
//! after the last restore before it. The epoch comes from applied entries, so no election that has
//! failed can raise it.

use prost::Message as _;

use crate::core::{
    Key, Table, View, WriteBuffer,
    rows::{head, write_buffer::load},
};
use quorate_store::StoreError;

/// A restore sets the epoch to the seconds since this time, the start of 2025. A cluster holds less
/// than one election a second, so a later restore has higher epochs, also from the same backup.
const ORIGIN_SECONDS: u64 = 1_735_689_600;

/// A clock that would give a higher epoch is wrong. This leaves 100 million terms.
const CLOCK_EPOCH_MAX: u64 = 2_000_000_000;

/// How far the epoch leaps if the clock is wrong.
const LEAP_WITHOUT_CLOCK: u64 = 1 << 16;

/// How many restores are remembered.
const RESTORES_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Restore {
    /// The position of the last event before the restore.
    #[prost(uint64, tag = "1")]
    position: u64,
    /// The first term after the restore.
    #[prost(uint64, tag = "2")]
    term: u64,
    /// The epoch of that term.
    #[prost(uint64, tag = "3")]
    epoch: u64,
    /// `Counters::id_base` after the restore, which identifies it.
    #[prost(uint64, tag = "4")]
    id_base: u64,
    /// The number of the first entry after the restore.
    #[prost(uint64, tag = "5")]
    entry_number: u64,
}

/// The restores that have led to this state, oldest first.
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Restores {
    #[prost(message, repeated, tag = "1")]
    all: Vec<Restore>,
}

/// The epoch of a term after these restores.
fn epoch_in(restores: &[Restore], term: u64) -> u64 {
    restores.last().map_or(term, |last| last.epoch + term.saturating_sub(last.term))
}

fn key() -> Key {
    Key::of(Table::Cluster).raw(b"restores")
}

fn to_wire(epoch: u64) -> i32 {
    epoch.try_into().unwrap_or(i32::MAX)
}

/// Stores the restore whose first command is being applied.
pub(crate) fn record_restore(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let id_base = buffer.counters.id_base;
    let mut restores = buffer.load::<Restores>(&key())?.unwrap_or_default();
    let previous = restores.all.last().copied().unwrap_or_default();
    let term = buffer.head.term.value();
    let position = buffer.head.position.value();
    let clock = (buffer.now.as_millis() / 1_000).saturating_sub(ORIGIN_SECONDS);
    let is_usable = (previous.epoch.max(1)..=CLOCK_EPOCH_MAX).contains(&clock);
    let last = epoch_in(&restores.all, term);
    let epoch = if is_usable { clock.max(last + 1) } else { last + LEAP_WITHOUT_CLOCK };
    if restores.all.len() == RESTORES_MAX {
        restores.all.remove(0);
    }
    restores.all.push(Restore {
        position,
        term,
        epoch,
        id_base,
        entry_number: buffer.entry_number(),
    });
    buffer.put(key(), restores.encode_to_vec());
    Ok(())
}

/// Whether the entry with this number preceded the last restore, in the backup or after it.
pub(crate) fn precedes_restore(buffer: &WriteBuffer<'_>, number: u64) -> Result<bool, StoreError> {
    if buffer.counters.id_base == 0 {
        return Ok(false);
    }
    let restores = buffer.load::<Restores>(&key())?.unwrap_or_default();
    Ok(restores.all.last().is_some_and(|last| number < last.entry_number))
}

/// The leader epochs of a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Epochs {
    current: i32,
    restores: Vec<Restore>,
    awaits_leap: bool,
}

impl Epochs {
    /// Stands for an epoch that is unknown.
    pub const NONE: i32 = -1;

    /// The epoch of the leader of the last applied entry.
    #[must_use]
    pub const fn current(&self) -> i32 {
        self.current
    }

    /// The first epoch after the last restore; 0 if there was none.
    #[must_use]
    pub fn of_restore(&self) -> i32 {
        self.restores.last().map_or(0, |restore| to_wire(restore.epoch))
    }

    /// Whether the state was just restored, and still has the epochs of the old cluster.
    #[must_use]
    pub const fn awaits_leap(&self) -> bool {
        self.awaits_leap
    }

    /// The epoch of the event at a position.
    #[must_use]
    pub fn of_position(&self, position: u64) -> i32 {
        let restore = self.restores.iter().rfind(|restore| restore.position < position);
        restore.map_or(0, |restore| to_wire(restore.epoch)).min(self.current)
    }

    /// The last position that a reader of this epoch has in common with this state; `None` if no
    /// restore has followed the epoch.
    pub(crate) fn last_position_of(&self, epoch: i32) -> Option<u64> {
        let next = self.restores.iter().find(|restore| to_wire(restore.epoch) > epoch);
        next.map(|restore| restore.position)
    }

    /// Whether a restore has leapt over this epoch. It is then that of another restore, which may have
    /// used any backup, so nothing is known to be in common with its readers.
    pub(crate) fn is_foreign(&self, epoch: i32) -> bool {
        let epoch = u64::try_from(epoch).unwrap_or(0);
        let after = self.restores.partition_point(|restore| restore.epoch <= epoch);
        let Some(next) = self.restores.get(after) else { return false };
        let known = &self.restores[..after];
        // Each restore leaps beyond the lowest epochs, so those are terms of the first cluster.
        epoch > epoch_in(known, next.term).max(LEAP_WITHOUT_CLOCK)
    }
}

impl View {
    /// The leader epochs.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn epochs(&self) -> Result<Epochs, StoreError> {
        let reader = self.reader().as_ref();
        let (head, counters) = head::load(reader)?;
        let stored = if counters.id_base == 0 { None } else { load::<Restores>(reader, &key())? };
        let restores = stored.unwrap_or_default();
        let current = to_wire(epoch_in(&restores.all, head.term.value()));
        Ok(Epochs { current, restores: restores.all, awaits_leap: counters.restored })
    }
}
