//! An aggregate: two pure functions that decide and evolve.

use std::{
    collections::BTreeMap,
    fmt::{Debug, Display},
    slice,
};

use quorate_proto::event::v1::{Event, RecordedEvent};
use serde::{Serialize, de::DeserializeOwned};

use crate::{BoxError, clock, codec};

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

    /// The state after an event.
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

/// Decodes an event of an aggregate, after its conversion if it is old.
pub(crate) fn decode<A: Aggregate>(event: &RecordedEvent) -> Result<Vec<A::Event>, BoxError> {
    match A::upcast(event)? {
        Some(events) => Ok(events),
        None => Ok(vec![codec::decode(event)?]),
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
        Ok(read) if read == slice::from_ref(event) => {
            Ok(Event { r#type: kind, data, content_type, metadata, tags, ..Event::default() })
        }
        Ok(_) => Err(format!("event \"{kind}\" differs after it was written and read").into()),
        Err(error) => Err(format!("event \"{kind}\" could not be read again: {error}").into()),
    }
}
