//! Reads the events that a query selects, in pages that never split an atomic write.

use std::{collections::BTreeMap, sync::Arc};

use crate::batch::Batch;
use crate::partitions::Partitions;
use quorate_proto::event::v1::EventFilter;
use quorate_sql::{Partition, Query, Selection};
use quorate_state_machine::{EventPage, StoredEvent, View, streams_of};
use quorate_store::StoreError;

/// The events of a query. The default selects none. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct EventReader {
    selections: Arc<[Selection]>,
    has_watermark: bool,
}

impl EventReader {
    /// The reader for the sources of a query.
    #[must_use]
    pub fn new(query: &Query) -> Self {
        Self { selections: query.selections().into(), has_watermark: query.has_watermark() }
    }

    /// The reader for some of its sources.
    #[must_use]
    pub fn narrowed(&self, selections: Vec<Selection>) -> Self {
        Self { selections: selections.into(), ..*self }
    }

    /// What the sources select.
    #[must_use]
    pub fn selections(&self) -> &[Selection] {
        &self.selections
    }

    /// The partitions that the query must know. `view` is at least as new as the events that it reads.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn partitions(&self, view: &View) -> Result<Partitions, StoreError> {
        let mut found = BTreeMap::new();
        // A prefix selects partitions like any other stream, so only a watermark needs to know them.
        for selection in self.selections.iter().filter(|of| !of.prefix || self.has_watermark) {
            for topic in view.source_topics(&selection.stream, selection.prefix)? {
                for (index, stream) in streams_of(&topic).enumerate() {
                    if selection.has_stream(&stream, Some(&topic.name)) {
                        let created_after = topic.created_after.get(index).copied().unwrap_or(0);
                        let topic = topic.name.clone();
                        found.insert(stream.clone(), Partition { topic, stream, created_after });
                    }
                }
            }
        }
        Ok(Partitions(found.into_values().collect()))
    }

    /// The streams that are selected by their own name or that of their topic, ascending.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn named_streams(&self, view: &View) -> Result<Vec<String>, StoreError> {
        let mut streams = Vec::new();
        for selection in self.selections.iter().filter(|of| !of.prefix) {
            streams.extend(view.source_streams(&selection.stream)?);
        }
        streams.sort();
        streams.dedup();
        Ok(streams)
    }

    /// The next batch after a position, of about `bytes_max` or one atomic write.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn read(&self, view: &View, after: u64, bytes_max: usize) -> Result<Batch, StoreError> {
        Ok(self.select(self.page(view, after, bytes_max)?, self.partitions(view)?))
    }

    /// The batch with the selected events of a page, which ends with an atomic write.
    #[must_use]
    pub fn select(&self, page: EventPage<StoredEvent>, partitions: Partitions) -> Batch {
        let EventPage { mut events, through, more, .. } = page;
        events.retain(|event| {
            let topic = partitions.topic_of(event.stream());
            self.selections.iter().any(|of| of.matches(event.stream(), topic, event.kind()))
        });
        Batch {
            events: events.into(),
            partitions,
            position: through,
            caught_up: !more,
            more,
            ..Batch::default()
        }
    }

    /// Like [`EventReader::read`], with at least the selected events and all those of named streams.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn page(
        &self,
        view: &View,
        after: u64,
        bytes_max: usize,
    ) -> Result<EventPage<StoredEvent>, StoreError> {
        let mut page = EventPage { through: after, ..EventPage::default() };
        loop {
            let part = self.part(view, page.through, bytes_max)?;
            page.events.extend(part.events);
            if !part.more {
                return Ok(EventPage { through: after.max(view.head()?.position.value()), ..page });
            }
            let boundary = view.write_boundary(part.through)?;
            if boundary > after {
                page.events.retain(|event| event.position <= boundary);
                return Ok(EventPage { through: boundary, more: true, ..page });
            }
            page.through = part.through;
        }
    }

    /// A page that may end anywhere.
    fn part(
        &self,
        view: &View,
        after: u64,
        bytes_max: usize,
    ) -> Result<EventPage<StoredEvent>, StoreError> {
        let named = self.named_streams(view)?;
        let named = Vec::from_iter(named.iter().map(String::as_str));
        let prefixes = self.selections.iter().filter(|of| of.prefix).map(|of| of.stream.as_str());
        if let Some(page) = view.merged_page(&named, &Vec::from_iter(prefixes), after, bytes_max)? {
            return Ok(page);
        }
        let filter = |of: &Selection| EventFilter {
            stream_prefix: of.stream.clone(),
            types: if of.prefix { of.types.clone() } else { Vec::new() },
            tags: Vec::new(),
        };
        let filters: Vec<_> = self.selections.iter().map(filter).collect();
        let all = quorate_state_machine::Selection { filters: &filters, ..Default::default() };
        view.stored_page(&all, after + 1, usize::MAX, bytes_max)
    }
}
