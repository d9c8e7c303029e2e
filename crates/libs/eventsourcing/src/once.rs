//! The id of a command that takes effect once, and the record of a command that caused no events.

use std::collections::BTreeMap;

use quorate_proto::event::v1::{AppendCondition, AppendRequest, Event, EventFilter, RecordedEvent};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Aggregate, BoxError, DecodeError, Error, codec::JSON, load::COMMAND_TAG, snapshot::fingerprint,
};

/// The maximum length of an id, in bytes.
const ID_MAX: usize = 240;
/// The type of an event that records that a command caused no events. Only process managers write it.
const OUTCOME: &str = "CommandOutcome";
/// The metadata of an outcome with a hash of its aggregate's stream, whose name may be erased.
const TARGET: &str = "aggregate";

/// What an aggregate has decided without causing events.
type Decided<A> = Result<(), <A as Aggregate>::Rejection>;

/// A command that takes effect once.
#[derive(Clone, Copy)]
pub(crate) struct Once<'a> {
    pub(crate) id: &'a str,
    /// For a command of a process manager, the identity of the store that has its cause. Also a
    /// rejection is recorded then, so that a repetition has the same outcome.
    pub(crate) reacts_in: Option<&'a str>,
}

impl<'a> Once<'a> {
    /// With an id of the application.
    pub(crate) fn new(id: &'a str) -> Result<Self, Error> {
        if !(1..=ID_MAX).contains(&id.len()) {
            return Err(Error::CommandId(id.len()));
        }
        Ok(Self { id, reacts_in: None })
    }

    /// Selects the events of the command.
    pub(crate) fn filter(self) -> EventFilter {
        EventFilter { tags: vec![self.tag()], ..EventFilter::default() }
    }

    pub(crate) fn tag(self) -> String {
        format!("{COMMAND_TAG}{}", self.id)
    }

    /// Records the decision of the aggregate with this stream, if reading it gives the same.
    pub(crate) fn record<A: Aggregate>(
        self,
        stream: &str,
        decided: &Decided<A>,
        mut metadata: BTreeMap<String, String>,
    ) -> Result<AppendRequest, BoxError> {
        let data = serde_json::to_vec(decided)?;
        let read: Decided<A> = serde_json::from_slice(&data)?;
        if fingerprint::of(&read)? != fingerprint::of(decided)? {
            return Err("the rejection differs after it was written and read".into());
        }
        metadata.insert(TARGET.to_owned(), target(stream));
        let event = Event {
            r#type: OUTCOME.to_owned(),
            data: Some(data.into()),
            content_type: JSON.to_owned(),
            metadata,
            tags: vec![self.tag()],
            ..Event::default()
        };
        Ok(AppendRequest {
            stream: outcomes::<A>(),
            events: vec![event],
            condition: Some(AppendCondition { none_match: vec![self.filter()], after: 0 }),
            ..AppendRequest::default()
        })
    }

    /// The reverse of [`Once::record`], for an event that has the command's tag and another stream.
    pub(crate) fn recorded<A: Aggregate>(
        self,
        stream: &str,
        event: RecordedEvent,
    ) -> Result<Decided<A>, Error> {
        // Release 0.1 did not record the target.
        let is_own = event.stream == outcomes::<A>()
            && event.metadata.get(TARGET).is_none_or(|recorded| *recorded == target(stream));
        if !is_own {
            return Err(Error::CommandIdReused { id: self.id.to_owned(), stream: event.stream });
        }
        let decided = serde_json::from_slice(event.data.as_deref().unwrap_or_default());
        decided.map_err(|error| DecodeError::new(&event, error.into()).into())
    }
}

/// The stream of the outcomes of commands that caused no events.
fn outcomes<A: Aggregate>() -> String {
    format!("{}.outcomes", A::NAME)
}

fn target(stream: &str) -> String {
    format!("{:032x}", xxh3_128(stream.as_bytes()))
}
