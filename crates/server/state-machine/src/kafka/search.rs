//! Searches: a topic by its id, and an offset by a leader epoch or by the highest timestamp.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    cluster::epochs::Epochs,
    core::{View, decode, text},
    event::{
        cursor::Selection,
        span::{spans, version_until},
        stream::{StreamRow, stream_key},
    },
    kafka::{
        ids,
        read::{EXAMINED_MAX, PAGE_BYTES, PAGE_EVENTS, SEARCHED_PAGES_MAX},
        rows::{Partition, find_topic, load_stream, streams_of, topic_key},
    },
};
use quorate_proto::is_legal_topic;
use quorate_store::StoreError;

/// A search for ids reads at most this many blocks of events, which may be large and of any namespace.
pub(super) const BLOCKS_MAX: usize = 16;

impl View {
    /// Whether a topic has this id, and the viewer may read or write it.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn has_topic_id(&self, name: &str, id: [u8; 16]) -> Result<bool, StoreError> {
        let topic = find_topic(self.reader().as_ref(), name)?;
        Ok(topic
            .is_some_and(|topic| ids::of_topic(&topic) == id && self.may_see(streams_of(&topic))))
    }

    /// Finds names for these ids among those that are a prefix and a legal name. Confirm each with
    /// [`View::has_topic_id`].
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn find_topic_ids(
        &self,
        prefix: &str,
        mut wanted: BTreeSet<[u8; 16]>,
    ) -> Result<BTreeMap<[u8; 16], String>, StoreError> {
        let reader = self.reader().as_ref();
        let mut found = BTreeMap::new();
        let is_own = |name: &str| name.strip_prefix(prefix).is_some_and(is_legal_topic);
        // A namespace may have millions of streams. One with events is found through its first block.
        let of_streams = wanted.iter().filter(|id| ids::stream_in(**id) != 0);
        for &id in of_streams.take(BLOCKS_MAX) {
            // `spans` needs only a stream's id, and a bound of its versions.
            let any = StreamRow { id: ids::stream_in(id), version: u64::MAX, ..Default::default() };
            if let Some(span) = spans(reader, &any, 0).next().transpose()? {
                let name = span.block(reader)?.stream().to_owned();
                found.extend(is_own(&name).then_some((id, name)));
            }
        }
        wanted.retain(|id| !found.contains_key(id));
        for (is_created, key) in [(true, topic_key(prefix)), (false, stream_key(prefix))] {
            wanted.retain(|id| is_created || ids::stream_in(*id) != 0);
            let range = key.prefix();
            let mut rows = reader.scan(&range.start, range.end.as_deref()).take(EXAMINED_MAX);
            while !wanted.is_empty()
                && let Some((key, value)) = rows.next().transpose()?
            {
                let name = text(&key[1..])?;
                let id = if is_created {
                    ids::of_topic(&decode(value)?)
                } else {
                    ids::of_stream(&name, &decode(value)?)
                };
                if is_own(&name) && wanted.remove(&id) {
                    found.insert(id, name);
                }
            }
        }
        Ok(found)
    }

    /// The leader epoch of the record at an offset, or of the next one.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn epoch_at(
        &self,
        partition: &Partition,
        offset: u64,
        epochs: &Epochs,
    ) -> Result<i32, StoreError> {
        let reader = self.reader().as_ref();
        let version = partition.base + offset + 1;
        let row = load_stream(reader, &partition.stream)?;
        let span = spans(reader, &row, version).next().transpose()?;
        Ok(epochs.of_position(span.map_or(u64::MAX, |span| span.position)))
    }

    /// The offset after the last record that a reader of this epoch has in common with the partition,
    /// and the last epoch up to there. `None` if no leader has had so high an epoch. A reader of another
    /// history is sent to the start.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn end_of_epoch(
        &self,
        partition: &Partition,
        epoch: i32,
        epochs: &Epochs,
    ) -> Result<Option<(u64, i32)>, StoreError> {
        if !(0..=epochs.current()).contains(&epoch) {
            return Ok(None);
        }
        if epochs.is_foreign(epoch) {
            // Without an offset, a consumer would follow `auto.offset.reset`, which skips to the end.
            let first = self.epoch_at(partition, partition.start, epochs)?;
            return Ok(Some((partition.start, first.min(epoch))));
        }
        let Some(position) = epochs.last_position_of(epoch) else {
            return Ok(Some((partition.end, epoch)));
        };
        let reader = self.reader().as_ref();
        let version = version_until(reader, &load_stream(reader, &partition.stream)?, position)?;
        Ok(Some((version.saturating_sub(partition.base), epochs.of_position(position).min(epoch))))
    }

    /// The offset and timestamp of the first record with the highest timestamp. If a removed record
    /// had a higher one, only the last thousands of records are compared.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn offset_of_latest(
        &self,
        partition: &Partition,
    ) -> Result<Option<(u64, i64)>, StoreError> {
        let row = load_stream(self.reader().as_ref(), &partition.stream)?;
        let indexed = self.offset_since(partition, row.event_time_max)?;
        if indexed.is_some_and(|(_, time_ms)| time_ms == row.event_time_max) {
            return Ok(indexed);
        }
        // Half of the pages would suffice for records of the average size.
        let average = (row.bytes() / row.count().max(1)).max(1);
        let in_page = (PAGE_BYTES as u64 / average).clamp(1, PAGE_EVENTS as u64);
        let last = partition.end.saturating_sub(in_page * SEARCHED_PAGES_MAX as u64 / 2);
        let mut from = partition.base + last.max(partition.start) + 1;
        let mut latest = None;
        let of = Selection { stream: &partition.stream, ..Selection::default() };
        for _ in 0..SEARCHED_PAGES_MAX {
            let page = self.stored_page(&of, from, PAGE_EVENTS, PAGE_BYTES)?;
            for event in &page.events {
                if latest.is_none_or(|(_, time_ms)| event.time_ms() > time_ms) {
                    latest = Some((partition.offset_of(event.version), event.time_ms()));
                }
            }
            if !page.more {
                break;
            }
            from = page.through + 1;
        }
        Ok(latest)
    }

    /// The size of a partition's retained records without compression, in bytes.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn partition_bytes(&self, partition: &Partition) -> Result<u64, StoreError> {
        Ok(load_stream(self.reader().as_ref(), &partition.stream)?.bytes())
    }
}
