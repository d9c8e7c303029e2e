//! Records which consumers receive the events of a group.
//!
//! The records only inform an operator: no delivery depends on them. A consumer never leaves a group,
//! so a new consumer replaces the least recent one once the list is full.
//! A full namespace records no new consumers.

use std::collections::BTreeMap;

use crate::core::{WriteBuffer, decode, rows::tables::last_number};
use quorate_proto::group::v1::Consumer;
use quorate_store::{Reader, StoreError};
use quorate_types::{LogTime, plant};

use super::rows::{Group, GroupRow, List, State};

/// The maximum number of consumers that a group remembers.
pub(super) const CONSUMERS_MAX: u64 = 1_000;
/// A description omits an idle consumer whose last delivery is so much older than the group's.
const LISTED_AGE_MS: u64 = 3_600_000;

/// A consumer that has received events.
#[derive(Clone, PartialEq, prost::Message)]
struct ConsumerRow {
    #[prost(string, tag = "1")]
    name: String,
    /// The entry of its first delivery, by which events name it.
    #[prost(uint64, tag = "2")]
    id: u64,
    /// The entry of its last delivery.
    #[prost(uint64, tag = "3")]
    last_entry: u64,
    /// The time of its last delivery, in milliseconds of the time of day.
    #[prost(uint64, tag = "4")]
    last_time_ms: u64,
    #[prost(uint64, tag = "5")]
    delivery_count: u64,
}

impl Group {
    /// Records that a consumer receives `count` events. Returns its id, or 0 if nothing is recorded.
    pub(super) fn record_consumer(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        name: &str,
        count: usize,
    ) -> Result<u64, StoreError> {
        if count == 0 {
            return Ok(0);
        }
        let names = self.row.list(List::Consumers);
        let order = self.row.list(List::ConsumerOrder);
        let key = names.clone().raw(name.as_bytes());
        let entry = buffer.entry_number();
        let mut row = if let Some(row) = buffer.load::<ConsumerRow>(&key)? {
            buffer.delete(order.clone().u64(row.last_entry));
            row
        } else if buffer.free_group_bytes(&self.row.settings.name)? == 0 {
            return Ok(0);
        } else {
            if self.row.consumer_count < CONSUMERS_MAX {
                self.row.consumer_count += 1;
                plant!(ConsumerNotCounted => self.row.consumer_count -= 1);
            } else {
                let oldest = buffer.scan_prefix(order.clone()).next().transpose()?;
                if let Some((place, name)) = oldest {
                    buffer.delete(place);
                    buffer.delete(names.raw(&name));
                }
            }
            ConsumerRow { name: name.to_owned(), id: entry, ..ConsumerRow::default() }
        };
        row.last_entry = entry;
        row.last_time_ms = buffer.time_of_day().as_millis();
        row.delivery_count += count as u64;
        buffer.put(order.u64(entry), name.as_bytes().to_vec());
        buffer.save(key, &row);
        Ok(row.id)
    }
}

impl GroupRow {
    /// The recent consumers and those that hold events, ordered by name.
    pub(super) fn consumers(&self, reader: &dyn Reader) -> Result<Vec<Consumer>, StoreError> {
        let scan = |list| {
            let range = self.list(list).prefix();
            reader.scan(&range.start, range.end.as_deref())
        };
        let mut in_flight = BTreeMap::<u64, u64>::new();
        for row in scan(List::Due) {
            let entry = self.entry(reader, last_number(&row?.0)?)?;
            if let Some(entry) = entry.filter(|entry| entry.state() == State::InFlight) {
                *in_flight.entry(entry.consumer_id).or_default() += 1;
            }
        }
        let rows = scan(List::Consumers).map(|row| decode(row?.1));
        let rows = rows.collect::<Result<Vec<ConsumerRow>, _>>()?;
        // After a repair of log time, an earlier delivery may have a later time of day.
        let newest = rows.iter().max_by_key(|row| row.last_entry);
        let oldest_ms = newest.map_or(0, |row| row.last_time_ms.saturating_sub(LISTED_AGE_MS));
        let listed = rows
            .into_iter()
            .filter(|row| in_flight.contains_key(&row.id) || row.last_time_ms >= oldest_ms);
        Ok(Vec::from_iter(listed.map(|row| Consumer {
            in_flight_count: in_flight.get(&row.id).copied().unwrap_or_default(),
            delivery_count: row.delivery_count,
            last_delivery_time: Some(LogTime::from_millis(row.last_time_ms).to_timestamp()),
            name: row.name,
        })))
    }
}
