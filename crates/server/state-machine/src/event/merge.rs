//! Reads the events of a few streams in the global order, without passing over other streams.
//!
//! The versions of each stream point to ascending positions. A bisection finds where each stream
//! continues, and a merge of their rows gives the order.

use core::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use crate::{
    event::{
        page::EventPage,
        stream::{
            StreamRow, load_event, load_version, read_number, stream_key, version_key, versions_key,
        },
    },
    rows::{tables::Fields, view::View, write_buffer},
};
use quorate_store::{Reader, Rows, StoreError};
use quorate_types::Position;

/// The most streams that prefixes may select. With more, the bisections cost more than the page.
const STREAMS_MAX: usize = 64;

impl View {
    /// The kept events after the position `after` of the streams that have one of the `names` or
    /// begin with one of the `prefixes`. Stops once it has `bytes_max` bytes. `None` if the
    /// prefixes select more than 64 streams: then use [`View::event_page`] with filters.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn merged_page(
        &self,
        names: &[&str],
        prefixes: &[&str],
        after: u64,
        bytes_max: usize,
    ) -> Result<Option<EventPage>, StoreError> {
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
        let mut lanes = Vec::new();
        let mut heads = BinaryHeap::new();
        for (name, row) in streams.iter().filter(|(_, row)| row.last_position > after) {
            let mut versions = versions_after(reader, name, row, after)?;
            heads.extend(next_position(&mut versions)?.map(|next| Reverse((next, lanes.len()))));
            lanes.push(versions);
        }
        let mut page = EventPage { through: after, ..EventPage::default() };
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(Reverse((position, lane))) = heads.pop()
        {
            (page.through, page.position) = (position, Position::new(position));
            let event = load_event(reader, page.position)?;
            bytes += event.len();
            page.events.push(write_buffer::decode(event)?);
            heads.extend(next_position(&mut lanes[lane])?.map(|next| Reverse((next, lane))));
        }
        page.more = !heads.is_empty();
        Ok(Some(page))
    }
}

/// The rows of a stream's kept versions whose positions are greater than `after`.
fn versions_after<'a>(
    reader: &'a dyn Reader,
    name: &str,
    row: &StreamRow,
    after: u64,
) -> Result<Rows<'a>, StoreError> {
    let (mut low, mut high) = (row.first_version()?, row.version.saturating_add(1));
    while low < high {
        let middle = low.midpoint(high);
        if load_version(reader, name, middle)?.position.value() > after {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Ok(reader.scan(&version_key(name, low), versions_key(name).prefix().end.as_deref()))
}

fn next_position(versions: &mut Rows<'_>) -> Result<Option<u64>, StoreError> {
    versions.next().map(|row| read_number(&row?.1)).transpose()
}
