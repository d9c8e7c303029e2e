//! Accounts for events that are removed from their streams before a group has settled them.
//!
//! A removal only raises a number (`retention.rs`), so a group learns of each event later, exactly
//! once: when a fetch meets it, or when its rows are swept. It then counts as missed, unless it was
//! removed before the group was created or moved. A consumer that has the event can still settle it.

use core::ops::RangeInclusive;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::core::{
    Fields, Key, Table, WriteBuffer, miscounted,
    rows::{
        block::StoredEvent,
        write_buffer::{self, RemovalObserver},
    },
};
use quorate_proto::group::v1::Group as Settings;
use quorate_store::{Reader, StoreError};
use quorate_types::plant;

use super::{
    backlog::settings_work,
    rows::{EntryRow, Group, State},
};

/// The row by which the sweep of a stream finds a group.
pub(super) fn input_key(settings: &Settings) -> Key {
    inputs_key(&settings.stream).raw(settings.name.as_bytes())
}

fn inputs_key(stream: &str) -> Key {
    Key::of(Table::GroupInput).name(stream.as_bytes())
}

fn removals_key(stream: &str) -> Key {
    Key::of(Table::GroupRemoval).name(stream.as_bytes())
}

/// The names of the groups that may select events of a stream.
pub(super) fn names(
    buffer: &WriteBuffer<'_>,
    stream: &str,
    count_max: usize,
) -> Result<Vec<String>, StoreError> {
    if buffer.counters.groups == 0 {
        return Ok(Vec::new());
    }
    // The groups that read all streams are listed under the empty name.
    let rows = buffer.scan_prefix(inputs_key("")).chain(buffer.scan_prefix(inputs_key(stream)));
    let name = |key: Bytes| {
        let mut fields = Fields::of_key(&key);
        fields.name()?;
        write_buffer::text(fields.rest())
    };
    rows.take(count_max).map(|row| name(row?.0)).collect()
}

/// Records that this entry removes versions of a stream, if a group may miss them.
pub(crate) fn record_removal(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    versions: RangeInclusive<u64>,
) -> Result<(), StoreError> {
    if !names(buffer, stream, 1)?.is_empty() {
        let row = [versions.start().to_be_bytes(), buffer.entry_number().to_be_bytes()].concat();
        buffer.put(removals_key(stream).u64(*versions.end()), row);
    }
    Ok(())
}

/// The number of the entry that removed a version; 0 if no group could miss it then.
fn removed_at(reader: &dyn Reader, stream: &str, version: u64) -> Result<u64, StoreError> {
    let end = removals_key(stream).prefix().end;
    let row = reader.scan(&removals_key(stream).u64(version), end.as_deref()).next().transpose()?;
    let Some((_, row)) = row else { return Ok(0) };
    let mut fields = Fields::of_value(&row);
    let first = fields.u64()?;
    let entry = fields.u64()?;
    Ok(if first <= version { entry } else { 0 })
}

impl Group {
    /// Skips a removed event that the group selects and has not admitted.
    pub(super) fn pass_removed(
        &mut self,
        buffer: &WriteBuffer<'_>,
        stream: &str,
        version: u64,
        place: u64,
    ) -> Result<(), StoreError> {
        self.row.leave_backlog(place);
        // A timer of the entry that created the group came before the creation.
        if removed_at(buffer, stream, version)? > self.row.id {
            plant!(MissedEventNotCounted => return Ok(()));
            self.count_missed();
        }
        Ok(())
    }

    /// Accounts for a selected event whose rows are swept. Returns whether the group changed.
    fn sweep(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        version: u64,
        position: u64,
    ) -> Result<bool, StoreError> {
        let place = if self.row.settings.stream.is_empty() { position } else { version };
        if place > self.row.through {
            self.pass_removed(buffer, stream, version, place)?;
            // If the backlog is empty now, this moves `through` past all that was counted.
            self.row.pass(self.row.through);
            return Ok(true);
        }
        let Some(entry) = self.row.entry(buffer, position)? else { return Ok(false) };
        plant!(RemovedEventStaysParked if entry.state() == State::Parked => return Ok(true));
        match entry.state() {
            State::InFlight => {
                let swept_from = Some(xxh3_64(stream.as_bytes()));
                let swept = EntryRow { swept: true, swept_from, ..entry.clone() };
                self.change(buffer, position, Some(&entry), Some(&swept));
            }
            _ => self.miss(buffer, position, &entry)?,
        }
        Ok(true)
    }
}

/// The groups that may select events of a stream that is being swept.
pub(crate) struct AffectedGroups(Vec<AffectedGroup>);

struct AffectedGroup {
    group: Group,
    /// The work of loading the group, and of comparing an event with its filters.
    work: u64,
    changed: bool,
}

impl AffectedGroups {
    pub(crate) fn load(buffer: &mut WriteBuffer<'_>, stream: &str) -> Result<Self, StoreError> {
        let mut groups = Vec::new();
        for name in names(buffer, stream, usize::MAX)? {
            let group = Group::load(buffer, &name)?.ok_or_else(|| miscounted("groups"))?;
            let work = 1 + settings_work(&group.row.settings);
            buffer.removal_work += work;
            groups.push(AffectedGroup { group, work, changed: false });
        }
        Ok(Self(groups))
    }
}

impl RemovalObserver for AffectedGroups {
    fn event_removed(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        event: &StoredEvent,
    ) -> Result<(), StoreError> {
        for AffectedGroup { group, work, changed } in &mut self.0 {
            buffer.removal_work += *work;
            if event.is_selected(&group.row.settings.filters) {
                *changed |= group.sweep(buffer, event.stream(), event.version, event.position)?;
            }
        }
        Ok(())
    }

    /// Stores the groups that have changed.
    fn removal_ended(self: Box<Self>, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
        let mut changed = self.0.into_iter().filter(|reading| reading.changed);
        changed.try_for_each(|reading| reading.group.save(buffer))
    }
}

/// Deletes the records of the removals that end with one of these swept versions.
pub(crate) fn forget_removals(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    swept: RangeInclusive<u64>,
) -> Result<(), StoreError> {
    let key = |version| removals_key(stream).u64(version);
    let rows = buffer.scan(&key(*swept.start()), Some(&key(swept.end() + 1)));
    for (key, _) in rows.collect::<Result<Vec<_>, _>>()? {
        buffer.delete(key);
    }
    Ok(())
}
