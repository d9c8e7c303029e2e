//! An aggregate: two pure functions that decide and evolve.

use std::{
    collections::BTreeMap,
    fmt::{Debug, Display},
    slice,
};

use quorate_proto::event::v1::{Event, RecordedEvent};
use serde::{Serialize, de::DeserializeOwned};

use crate::{BoxError, UnknownField, UnknownType, clock, codec, error::Unknown};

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
    /// `account-7`. It has 1 to 200 letters, digits, `_` or `.`. The id of a deleted stream cannot be
    /// used again, unless the stream is erased.
    const NAME: &'static str;

    /// The version of the state. Increase it when [`Aggregate::evolve`] gives another state for the
    /// same events, so that older snapshots are discarded. A change of the state's fields is detected
    /// without it. With snapshots, serde must not skip a field that `evolve` changes.
    const STATE_VERSION: u32 = 1;

    /// Whether an event may have fields that [`Aggregate::Event`] lacks. By default such a field stops
    /// loads, projections and process managers, because their results could be wrong without it.
    ///
    /// Allow them only in a program that needs no field that may be added. A load that has ignored a
    /// field saves no snapshot. To drop a single field, see [`without_fields`].
    const IGNORES_UNKNOWN_FIELDS: bool = false;

    /// What can be asked for.
    type Command: Clone + Send + Sync;

    /// What can happen: an enum in serde's default representation. The variant is the event's type,
    /// its fields are the payload. An event is appended only if it is equal to itself after it was
    /// written and read.
    type Event: PartialEq + Serialize + DeserializeOwned + Send + Sync;

    /// Why a command can be rejected.
    type Rejection: Debug + Display + Serialize + DeserializeOwned + Send + Sync + 'static;

    /// Decides which events a command causes, possibly none.
    ///
    /// # Errors
    /// Why the command is rejected.
    fn decide(&self, command: Self::Command) -> Result<Vec<Self::Event>, Self::Rejection>;

    /// The state after an event. It also runs on new events before they are appended, so a panic
    /// refuses the command.
    #[must_use]
    fn evolve(self, event: &Self::Event) -> Self;

    /// The tags of an event, by which it is found in all streams; at most 31.
    #[must_use]
    fn tags(_event: &Self::Event) -> Vec<String> {
        Vec::new()
    }

    /// Converts an old event to current ones: none, one or several. `None` for an event that is
    /// current. A type that has neither a variant nor a conversion is unknown, and stops its readers.
    ///
    /// # Errors
    /// If the old event cannot be read.
    fn upcast(_old: &RecordedEvent) -> Result<Option<Vec<Self::Event>>, BoxError> {
        Ok(None)
    }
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

/// Reads an event without the `retired` fields, for [`Aggregate::upcast`]. Dots separate the names of
/// nested fields, as in `items.note`.
///
/// ```
/// use quorate_eventsourcing::{RecordedEvent, without_fields};
///
/// #[derive(Debug, PartialEq, serde::Deserialize)]
/// enum Event {
///     Deposited { amount: u64 },
/// }
///
/// let data = Some(r#"{"amount": 5, "note": "rent"}"#.into());
/// let old = RecordedEvent { r#type: "Deposited".into(), data, ..Default::default() };
/// assert_eq!(without_fields::<Event>(&old, &["note"])?, Event::Deposited { amount: 5 });
/// # Ok::<(), quorate_eventsourcing::BoxError>(())
/// ```
///
/// # Errors
/// [`UnknownField`] for any other field that `E` lacks, or why the event is no `E`.
pub fn without_fields<E: DeserializeOwned>(
    event: &RecordedEvent,
    retired: &[&str],
) -> Result<E, BoxError> {
    let decoded = codec::decode(event)?;
    match decoded.ignored_fields.into_iter().find(|field| !retired.contains(&field.as_str())) {
        Some(field) => Err(UnknownField::of(event, field).into()),
        None => Ok(decoded.event),
    }
}

/// A stored event as the current events of an aggregate.
pub(crate) struct Current<E> {
    pub(crate) events: Vec<E>,
    /// Whether data was dropped, as [`Aggregate::IGNORES_UNKNOWN_FIELDS`] allows.
    pub(crate) has_ignored_field: bool,
}

/// Decodes an event of an aggregate, after its conversion if it is old. The error can be an
/// [`UnknownField`].
pub(crate) fn decode<A: Aggregate>(event: &RecordedEvent) -> Result<Current<A::Event>, BoxError> {
    if let Some(events) = A::upcast(event)? {
        return Ok(Current { events, has_ignored_field: false });
    }
    if !A::IGNORES_UNKNOWN_FIELDS {
        return Ok(Current { events: vec![without_fields(event, &[])?], has_ignored_field: false });
    }
    let decoded = codec::decode(event)?;
    let has_ignored_field = !decoded.ignored_fields.is_empty();
    Ok(Current { events: vec![decoded.event], has_ignored_field })
}

/// Checks that an aggregate knows the type and the fields of an event. It may still be unreadable.
pub(crate) fn check_known<A: Aggregate>(event: &RecordedEvent) -> Result<(), Unknown> {
    let Err(error) = decode::<A>(event) else { return Ok(()) };
    match error.downcast::<UnknownField>() {
        Ok(unknown) => Err(Unknown::Field(*unknown)),
        Err(_) if knows::<A>(event) => Ok(()),
        Err(_) => Err(Unknown::Type(UnknownType::of(event))),
    }
}

/// Whether an aggregate has a variant or a conversion for the type of an event.
pub(crate) fn knows<A: Aggregate>(event: &RecordedEvent) -> bool {
    codec::variants::<A::Event>().contains(&event.r#type.as_str())
        || !matches!(A::upcast(event), Ok(None))
        || codec::decode::<A::Event>(event).is_ok()
}

/// An event as it is appended to a stream, if reading it gives the same event.
pub(crate) fn encode<A: Aggregate>(
    event: &A::Event,
    stream: &str,
    metadata: &BTreeMap<String, String>,
) -> Result<Event, BoxError> {
    if codec::variants::<A::Event>().is_empty() {
        return Err(codec::NO_ENUM.into());
    }
    let (kind, data) = codec::encode(event)?;
    let stored = RecordedEvent {
        stream: stream.to_owned(),
        // `upcast` may recognize old events by version, position or time, so this one looks new.
        version: u64::MAX,
        position: u64::MAX,
        record_time: Some(clock::now().into()),
        content_type: data.as_ref().map_or_else(String::new, |_| codec::JSON.to_owned()),
        r#type: kind,
        data,
        metadata: metadata.clone(),
        tags: A::tags(event),
        ..RecordedEvent::default()
    };
    let read = decode::<A>(&stored);
    let RecordedEvent { r#type: kind, data, content_type, metadata, tags, .. } = stored;
    match read {
        Ok(read) if read.events == slice::from_ref(event) => {
            Ok(Event { r#type: kind, data, content_type, metadata, tags, ..Event::default() })
        }
        Ok(_) => Err(format!("event \"{kind}\" differs after it was written and read").into()),
        Err(error) => Err(format!("event \"{kind}\" could not be read again: {error}").into()),
    }
}
