//! Reads the events of a few streams in the global order, without scanning other streams.
//!
//! The spans of each stream point to ascending positions. A bisection finds where each stream continues,
//! and a merge of their spans gives the order.

use core::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use crate::{
    core::{
        Fields, View,
        rows::{
            block::{Block, StoredEvent},
            write_buffer,
        },
    },
    event::{
        page::EventPage,
        span::{spans, version_until},
        stream::{StreamRow, stream_key},
    },
};
use quorate_store::StoreError;
use quorate_types::Position;

/// The maximum number of streams of a merge. With more, the bisections cost more than
/// the page.
const STREAMS_MAX: usize = 64;

impl View {
    /// The last position up to `position` that does not split the stored events of an atomic write.
    pub fn write_boundary(&self, position: u64) -> Result<u64, StoreError> {
        let next = Block::first_in(self.reader().as_ref(), position + 1..u64::MAX)?;
        Ok(next.map_or(position, |block| position.min(block.write_position().saturating_sub(1))))
    }

    /// The kept events after the position `after` of the streams that have one of the `names` or
    /// begin with one of the `prefixes`. Stops once it has `bytes_max` bytes. `None` if they
    /// select more than 64 streams: then use [`View::stored_page`] with filters.
    pub fn merged_page(
        &self,
        names: &[&str],
        prefixes: &[&str],
        after: u64,
        bytes_max: usize,
    ) -> Result<Option<EventPage<StoredEvent>>, StoreError> {
        if names.len() > STREAMS_MAX {
            return Ok(None);
        }
        let reader = self.reader().as_ref();
        let mut streams = BTreeMap::<String, StreamRow>::new();
        for prefix in prefixes {
            let range = stream_key(prefix).prefix();
            for row in reader.scan(&range.start, range.end.as_deref()) {
                let (key, value) = row?;
                let name = write_buffer::text(Fields::of_key(&key).rest())?;
                streams.insert(name, write_buffer::decode(value)?);
                if streams.len() > STREAMS_MAX {
                    return Ok(None);
                }
            }
        }
        for name in names {
            let row = write_buffer::load(reader, &stream_key(name))?;
            streams.insert((*name).to_owned(), row.unwrap_or_default());
        }
        let mut inputs = Vec::new();
        let mut heads = BinaryHeap::new();
        for row in streams.values().filter(|row| row.last_position > after) {
            let first = version_until(reader, row, after)? + 1;
            let mut spans = spans(reader, row, first);
            heads.extend(
                spans.next().transpose()?.map(|span| Reverse((span.position, inputs.len()))),
            );
            inputs.push((first, spans));
        }
        let mut page = EventPage { through: after, ..EventPage::default() };
        let mut bytes = 0;
        while let Some(Reverse((position, input))) = heads.pop() {
            let (first, spans) = &mut inputs[input];
            for event in
                Block::load(reader, position)?.events().filter(|event| event.version >= *first)
            {
                if bytes >= bytes_max {
                    return Ok(Some(EventPage { more: true, ..page }));
                }
                page.through = event.position;
                page.position = Position::new(event.position);
                bytes += event.size();
                page.events.push(event);
            }
            heads.extend(spans.next().transpose()?.map(|span| Reverse((span.position, input))));
        }
        Ok(Some(page))
    }
}
