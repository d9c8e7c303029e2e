//! An aggregate: two pure functions that decide and evolve.

use std::fmt::{Debug, Display};

use quorate_proto::event::v1::{EventFilter, RecordedEvent};
use serde::{Serialize, de::DeserializeOwned};

use crate::{BoxError, codec};

/// The maximum number of types in a filter.
const TYPES_MAX: usize = 32;

/// Something that changes only by events, such as an account. The type itself is the state, which is
/// never stored except in snapshots: it follows from the events.
///
/// Both functions must be pure: they may be called again for the same command or event.
///
/// ```
/// use quorate_eventsourcing::{Aggregate, Scenario};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Account {
///     balance: u64,
/// }
///
/// #[derive(Clone)]
/// enum Command {
///     Deposit(u64),
///     Withdraw(u64),
/// }
///
/// #[derive(Debug, PartialEq, Serialize, Deserialize)]
/// enum Event {
///     Deposited { amount: u64 },
///     Withdrawn { amount: u64 },
/// }
///
/// impl Aggregate for Account {
///     const NAME: &'static str = "account";
///     type Command = Command;
///     type Event = Event;
///     type Rejection = String;
///
///     fn decide(&self, command: Command) -> Result<Vec<Event>, String> {
///         match command {
///             Command::Deposit(amount) => Ok(vec![Event::Deposited { amount }]),
///             Command::Withdraw(amount) if amount > self.balance => Err("too little money".into()),
///             Command::Withdraw(amount) => Ok(vec![Event::Withdrawn { amount }]),
///         }
///     }
///
///     fn evolve(self, event: &Event) -> Self {
///         match event {
///             Event::Deposited { amount } => Self { balance: self.balance + amount },
///             Event::Withdrawn { amount } => Self { balance: self.balance - amount },
///         }
///     }
/// }
///
/// Scenario::<Account>::given([Event::Deposited { amount: 10 }])
///     .when(Command::Withdraw(4))
///     .then([Event::Withdrawn { amount: 4 }]);
/// ```
pub trait Aggregate: Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The kind of aggregate, such as `account`. The events of account 7 are in the stream
    /// `account-7`. It has 1 to 200 letters, digits, `_` or `.`. If you delete a stream, do not use
    /// its id again.
    const NAME: &'static str;

    /// The version of the state. Increase it when [`Aggregate::evolve`] gives another state for the
    /// same events, so that older snapshots are discarded. A change of the state's fields is detected
    /// without it, unless serde skips the new field.
    const STATE_VERSION: u32 = 1;

    /// The types of old events that only [`Aggregate::upcast`] understands.
    const OLD_TYPES: &'static [&'static str] = &[];

    /// What can be asked for.
    type Command: Clone + Send + Sync;

    /// What can happen: an enum in serde's default representation. The variant is the event's type,
    /// its fields are the payload.
    type Event: Serialize + DeserializeOwned + Send + Sync;

    /// Why a command can be rejected.
    type Rejection: Debug + Display + Serialize + DeserializeOwned + Send + Sync + 'static;

    /// Decides which events a command causes, possibly none.
    ///
    /// # Errors
    /// Why the command is rejected.
    fn decide(&self, command: Self::Command) -> Result<Vec<Self::Event>, Self::Rejection>;

    /// The state after an event.
    #[must_use]
    fn evolve(self, event: &Self::Event) -> Self;

    /// The tags of an event, by which it is found in all streams; at most 31.
    #[must_use]
    fn tags(_event: &Self::Event) -> Vec<String> {
        Vec::new()
    }

    /// Converts an old event to current ones: none, one or several. `None` for an event that is
    /// current.
    ///
    /// # Errors
    /// If the old event cannot be read.
    fn upcast(_old: &RecordedEvent) -> Result<Option<Vec<Self::Event>>, BoxError> {
        Ok(None)
    }
}

/// The stream of an aggregate.
pub(crate) fn stream_of<A: Aggregate>(id: &str) -> String {
    format!("{}{id}", prefix::<A>())
}

/// The beginning of the names of an aggregate's streams.
pub(crate) fn prefix<A: Aggregate>() -> String {
    const { assert!(is_name(A::NAME), "NAME has 1 to 200 letters, digits, `_` or `.`") };
    format!("{}-", A::NAME)
}

const fn is_name(name: &str) -> bool {
    let bytes = name.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        if !bytes[at].is_ascii_alphanumeric() && !matches!(bytes[at], b'_' | b'.') {
            return false;
        }
        at += 1;
    }
    !bytes.is_empty() && bytes.len() <= 200
}

/// Decodes an event of an aggregate, after its conversion if it is old.
pub(crate) fn decode<A: Aggregate>(event: &RecordedEvent) -> Result<Vec<A::Event>, BoxError> {
    match A::upcast(event)? {
        Some(events) => Ok(events),
        None => Ok(vec![codec::decode(event)?]),
    }
}

/// Selects events for a projection or a process manager.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Selection {
    /// The beginning of the streams' names and the types of events, for each kind of aggregate.
    aggregates: Vec<(String, Vec<String>)>,
    others: Vec<EventFilter>,
}

impl Selection {
    /// The events of all aggregates of a kind.
    pub fn of<A: Aggregate>() -> Self {
        Self::default().and::<A>()
    }

    /// Also the events of another kind of aggregate.
    pub fn and<A: Aggregate>(mut self) -> Self {
        self.aggregates.push((prefix::<A>(), types::<A>()));
        self
    }

    /// Also the events that match a filter.
    pub fn matching(mut self, filter: impl Into<EventFilter>) -> Self {
        self.others.push(filter.into());
        self
    }

    /// Filters that find the events with the index of types.
    pub(crate) fn filters(self) -> Vec<EventFilter> {
        let mut filters = self.others;
        for (stream_prefix, types) in self.aggregates {
            filters
                .extend(of_types(EventFilter { stream_prefix, ..EventFilter::default() }, &types));
        }
        filters
    }

    /// Filters that stay the same when an aggregate gets another type of event.
    pub(crate) fn streams(self) -> Vec<EventFilter> {
        let mut filters = self.others;
        let of = |(stream_prefix, _)| EventFilter { stream_prefix, ..EventFilter::default() };
        filters.extend(self.aggregates.into_iter().map(of));
        filters
    }
}

/// A filter for each part of the types that fits into one; the filter itself if there are none.
pub(crate) fn of_types(filter: EventFilter, types: &[String]) -> Vec<EventFilter> {
    if types.is_empty() {
        return vec![filter];
    }
    let part = |types: &[String]| EventFilter { types: types.to_vec(), ..filter.clone() };
    types.chunks(TYPES_MAX).map(part).collect()
}

/// The types of an aggregate's events, old ones included.
pub(crate) fn types<A: Aggregate>() -> Vec<String> {
    let current = codec::variants::<A::Event>();
    let mut types: Vec<_> = current.iter().chain(A::OLD_TYPES).map(ToString::to_string).collect();
    types.sort_unstable();
    types.dedup();
    types
}
