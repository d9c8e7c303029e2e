//! Which events a projection or a process manager gets, and which it may pass over.
//!
//! A selection asks the store for whole streams and never for the types that this program knows, so
//! that an event of a newer program is noticed.

use quorate_proto::event::v1::{EventFilter, RecordedEvent};

use crate::{Aggregate, aggregate, error::Unknown, gaps::Tolerance};

/// Selects events for a projection or a process manager.
///
/// The reader stops at a type or a field that the aggregate does not know, and if selected events were removed
/// before it read them. [`Selection::ignore`] and [`Selection::allow_gaps`] declare exceptions.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Selection {
    aggregates: Vec<Selected>,
    others: Vec<EventFilter>,
    ignored: Ignored,
    pub(crate) tolerance: Tolerance,
}

/// A kind of aggregate.
#[derive(Clone, Debug)]
struct Selected {
    prefix: String,
    check_known: fn(&RecordedEvent) -> Result<(), Unknown>,
}

/// Types of events that a reader passes over, each with the prefix of its streams.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Ignored(Vec<(String, String)>);

impl Ignored {
    pub(crate) fn add<A: Aggregate>(&mut self, kind: String) {
        self.0.push((aggregate::prefix::<A>(), kind));
    }

    pub(crate) fn contains(&self, event: &RecordedEvent) -> bool {
        self.0
            .iter()
            .any(|(prefix, kind)| *kind == event.r#type && event.stream.starts_with(prefix))
    }
}

impl Selection {
    /// The events of all aggregates of a kind.
    pub fn of<A: Aggregate>() -> Self {
        Self::default().and::<A>()
    }

    /// Also the events of another kind of aggregate.
    pub fn and<A: Aggregate>(mut self) -> Self {
        let prefix = aggregate::prefix::<A>();
        self.aggregates.push(Selected { prefix, check_known: aggregate::check_known::<A> });
        self
    }

    /// Also the events that match a filter, whatever their types.
    ///
    /// Give the filter a stream prefix. A removed event of any stream with that prefix is a gap,
    /// because it may have matched. To notice those, a projection reads all of these streams.
    pub fn matching(mut self, filter: impl Into<EventFilter>) -> Self {
        self.others.push(filter.into());
        self
    }

    /// Passes over the events of an aggregate that have this type, known or not.
    pub fn ignore<A: Aggregate>(mut self, kind: impl Into<String>) -> Self {
        self.ignored.add::<A>(kind.into());
        self
    }

    /// Continues if streams were deleted or erased before their events were read. Other gaps still
    /// stop the reader. For a process manager, this covers only deletions before its first start.
    pub fn allow_deleted_streams(mut self) -> Self {
        self.tolerance = self.tolerance.max(Tolerance::DeletedStreams);
        self
    }

    /// Continues if events were removed in any way before they were read, for example in a view of
    /// the last 30 days.
    pub const fn allow_gaps(mut self) -> Self {
        self.tolerance = Tolerance::All;
        self
    }

    /// Whether the reader gets an event.
    pub(crate) fn selects(&self, event: &RecordedEvent) -> Result<bool, Unknown> {
        if self.ignored.contains(event) {
            return Ok(false);
        }
        match self.aggregates.iter().find(|kind| event.stream.starts_with(&kind.prefix)) {
            Some(kind) => (kind.check_known)(event).map(|()| true),
            None if self.aggregates.is_empty() && self.others.is_empty() => Ok(true),
            None => Ok(self.others.iter().any(|filter| matches(filter, event))),
        }
    }

    /// Filters that stay the same when an aggregate gets another type of event.
    pub(crate) fn filters(&self) -> Vec<EventFilter> {
        let aggregates = self.aggregates.iter().map(|kind| of_prefix(&kind.prefix));
        self.others.iter().cloned().chain(aggregates).collect()
    }

    /// The prefixes of all streams that can have selected events.
    pub(crate) fn prefixes(&self) -> Vec<String> {
        prefixes(&self.filters())
    }
}

/// Selects the streams with a prefix.
pub(crate) fn of_prefix(prefix: &str) -> EventFilter {
    EventFilter { stream_prefix: prefix.to_owned(), ..EventFilter::default() }
}

/// The prefixes of the streams that filters select; none of them includes another.
pub(crate) fn prefixes(filters: &[EventFilter]) -> Vec<String> {
    let mut prefixes: Vec<_> = filters.iter().map(|filter| filter.stream_prefix.clone()).collect();
    if prefixes.is_empty() {
        prefixes.push(String::new());
    }
    prefixes.sort_unstable();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter.as_str()));
    prefixes
}

/// Whether an event matches a filter, as the proto defines it.
pub(crate) fn matches(filter: &EventFilter, event: &RecordedEvent) -> bool {
    event.stream.starts_with(&filter.stream_prefix)
        && (filter.types.is_empty() || filter.types.contains(&event.r#type))
        && filter.tags.iter().all(|tag| event.tags.contains(tag))
}
