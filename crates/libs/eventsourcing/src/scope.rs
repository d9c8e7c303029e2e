//! The events on which a decision depends: those of one aggregate, or those that match a query.

use std::collections::BTreeSet;

use quorate_proto::event::v1::{EventFilter, RecordedEvent};

use crate::{
    Aggregate, Error, UnknownType, aggregate,
    gaps::Tolerance,
    selection::{self, Ignored},
};

/// The events on which a decision depends: those of one aggregate, or those that match filters.
///
/// An id converts to the first kind, and [`Scope::query`] makes the second. The methods that declare
/// exceptions apply only to a query.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Scope {
    id: String,
    /// Empty unless it is a query.
    filters: Vec<EventFilter>,
    /// The prefixes of further kinds of aggregates.
    included: Vec<String>,
    ignored: Ignored,
    pub(crate) tolerance: Tolerance,
}

impl<T: Into<String>> From<T> for Scope {
    fn from(id: T) -> Self {
        Self { id: id.into(), ..Self::default() }
    }
}

impl Scope {
    /// The events that match a filter, which must have a tag or a type. New events belong to the
    /// aggregate with this id.
    ///
    /// The state follows from these events only, and a command is decided again if another one was
    /// recorded in the meantime. The filter selects from all streams of the aggregate's kind, unless
    /// it has a stream prefix of its own.
    ///
    /// Loading fails with [`Error::UnknownType`] if an event with the filter's tags has a type that the
    /// aggregate does not know. It fails with [`Error::Gap`] if any of these streams has lost events,
    /// because they may have matched.
    pub fn query(id: impl Into<String>, filter: impl Into<EventFilter>) -> Self {
        Self::from(id).or(filter)
    }

    /// Also the events that match another filter.
    pub fn or(mut self, filter: impl Into<EventFilter>) -> Self {
        self.filters.push(filter.into());
        self
    }

    /// Also selects from the streams of another kind of aggregate. Its events are read as the
    /// events of the deciding aggregate with the same names, or by its [`Aggregate::upcast`].
    pub fn including<B: Aggregate>(mut self) -> Self {
        self.included.push(aggregate::prefix::<B>());
        self
    }

    /// Passes over the events of an aggregate that have this type, known or not.
    pub fn ignore<B: Aggregate>(mut self, kind: impl Into<String>) -> Self {
        self.ignored.add::<B>(kind.into());
        self
    }

    /// Decides without the events of streams that were deleted or erased.
    pub fn allow_deleted_streams(mut self) -> Self {
        self.tolerance = self.tolerance.max(Tolerance::DeletedStreams);
        self
    }

    /// Decides by the events that are retained, whatever was removed.
    pub const fn allow_gaps(mut self) -> Self {
        self.tolerance = Tolerance::All;
        self
    }

    pub(crate) const fn is_query(&self) -> bool {
        !self.filters.is_empty()
    }

    /// The stream of new events.
    pub(crate) fn stream<A: Aggregate>(&self) -> String {
        format!("{}{}", aggregate::prefix::<A>(), self.id)
    }

    /// The filters of a query, each confined to its streams.
    fn confined<A: Aggregate>(&self) -> Vec<EventFilter> {
        let mut prefixes = BTreeSet::from([aggregate::prefix::<A>()]);
        prefixes.extend(self.included.iter().cloned());
        let (open, mut all): (Vec<_>, Vec<_>) =
            self.filters.iter().cloned().partition(|filter| filter.stream_prefix.is_empty());
        for filter in open {
            let of = |stream_prefix| EventFilter { stream_prefix, ..filter.clone() };
            all.extend(prefixes.iter().cloned().map(of));
        }
        all
    }

    /// What a query reads, and what its append condition excludes. A filter with tags loses its types,
    /// so that no unknown type is hidden.
    pub(crate) fn filters<A: Aggregate>(&self) -> Result<Vec<EventFilter>, Error> {
        let mut filters = self.confined::<A>();
        for filter in &mut filters {
            if !filter.tags.is_empty() {
                filter.types.clear();
            } else if filter.types.is_empty() {
                return Err(Error::OpenQuery);
            }
        }
        Ok(filters)
    }

    /// Keeps those of the events that [`Scope::filters`] selects which the state follows from.
    pub(crate) fn relevant<A: Aggregate>(
        &self,
        mut events: Vec<RecordedEvent>,
    ) -> Result<Vec<RecordedEvent>, UnknownType> {
        events.retain(|event| !self.ignored.contains(event));
        if let Some(unknown) = events.iter().find(|event| !aggregate::knows::<A>(event)) {
            return Err(UnknownType::of(unknown));
        }
        let filters = self.confined::<A>();
        let is_selected =
            |event: &_| filters.iter().any(|filter| selection::matches(filter, event));
        // A filter names the current types, so an old event counts as what `upcast` makes of it.
        let becomes_selected = |event: &RecordedEvent| match A::upcast(event) {
            Ok(current) => current.iter().flatten().any(|current| {
                let as_type = |(r#type, _)| RecordedEvent { r#type, ..event.clone() };
                crate::codec::encode(current)
                    .map(as_type)
                    .ok()
                    .is_none_or(|kind| is_selected(&kind))
            }),
            Err(_) => true,
        };
        events.retain(|event| is_selected(event) || becomes_selected(event));
        Ok(events)
    }

    /// The names of the queues in which a command waits: its stream, and what its query selects.
    pub(crate) fn queues<A: Aggregate>(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::from([format!("stream {}", self.stream::<A>())]);
        for EventFilter { stream_prefix, types, tags } in self.confined::<A>() {
            let labels = if tags.is_empty() { types } else { tags };
            names.extend(labels.iter().map(|label| format!("label {stream_prefix} {label}")));
        }
        names
    }
}
