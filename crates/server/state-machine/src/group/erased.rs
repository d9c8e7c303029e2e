//! What a redaction or an erasure changes in the groups that read its stream.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    removed::names,
    rows::{EntryRow, Group, GroupRow, List, group_key},
};
use crate::{
    core::{WriteBuffer, decode, miscounted, rows::tables::last_number},
    event::sweep::{is_spent, spend},
};
use quorate_proto::group::v1::Group as Settings;
use quorate_store::StoreError;

/// How many events of a group one scan reads.
const SCANNED_MAX: usize = 64;

/// The settings of all groups.
pub(crate) fn all_settings(buffer: &WriteBuffer<'_>) -> Result<Vec<Settings>, StoreError> {
    let rows = buffer.scan_prefix(group_key(""));
    rows.map(|row| Ok(decode::<GroupRow>(row?.1)?.settings)).collect()
}

/// Removes the reasons of a redacted event's failures, which may quote its data. The limit of groups
/// bounds the work.
pub(crate) fn forget_reasons(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    position: u64,
) -> Result<(), StoreError> {
    for name in names(buffer, stream, usize::MAX)? {
        let mut group = Group::load(buffer, &name)?.ok_or_else(|| miscounted("groups"))?;
        let entry = group.row.entry(buffer, position)?;
        if let Some(from) = entry.filter(|entry| !entry.reason.is_empty()) {
            let to = EntryRow { reason: String::new(), ..from.clone() };
            // The event's state is unchanged, so the group's row is too.
            group.change(buffer, position, Some(&from), Some(&to));
        }
    }
    Ok(())
}

/// Drops the deliveries of a stream's swept events whose rows have a key or a reason. Continues at
/// a group's row and a position, and moves both. Returns whether it has visited all groups.
pub(crate) fn drop_swept(
    buffer: &mut WriteBuffer<'_>,
    stream: &str,
    next_key: &mut Bytes,
    position: &mut u64,
) -> Result<bool, StoreError> {
    let all = group_key("").prefix();
    let hash = xxh3_64(stream.as_bytes());
    while !is_spent(buffer) {
        let start = all.start.clone().max(next_key.clone());
        let next = buffer.scan(&start, all.end.as_deref()).next().transpose()?;
        let Some((key, row)) = next else { return Ok(true) };
        if key != *next_key {
            *next_key = key;
            *position = 0;
        }
        spend(buffer, row.len());
        let mut group = Group { row: decode(row)? };
        let input = &group.row.settings.stream;
        let mut entries: Vec<(Bytes, Bytes)> = Vec::new();
        if group.row.swept_count > 0 && (input.is_empty() || input == stream) {
            let list = group.row.list(List::Entries);
            let start = list.clone().u64(*position);
            let end = list.prefix().end;
            entries =
                buffer.scan(&start, end.as_deref()).take(SCANNED_MAX).collect::<Result<_, _>>()?;
        }
        if entries.is_empty() {
            // This group is done. A further zero byte gives the first key after its row.
            *next_key = [&next_key[..], &[0]].concat().into();
            continue;
        }
        for (key, entry) in entries {
            spend(buffer, entry.len());
            let at = last_number(&key)?;
            let entry = decode::<EntryRow>(entry)?;
            if entry.swept_from == Some(hash) && (entry.key.is_some() || !entry.reason.is_empty()) {
                group.miss(buffer, at, &entry)?;
            }
            *position = at + 1;
        }
        group.save(buffer)?;
    }
    Ok(false)
}

/// Moves the groups of one stream to its start, because its versions begin again.
pub(crate) fn rewind(buffer: &mut WriteBuffer<'_>, stream: &str) -> Result<(), StoreError> {
    let rows = buffer.scan_prefix(group_key("")).map(|row| decode(row?.1));
    for row in rows.collect::<Result<Vec<GroupRow>, _>>()? {
        if row.settings.stream == stream {
            Group { row: GroupRow { through: 0, counted: 0, backlog: 0, ..row } }.save(buffer)?;
        }
    }
    Ok(())
}
