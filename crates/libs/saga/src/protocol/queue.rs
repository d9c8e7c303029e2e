//! A queue of sagas in the cluster: its stream, its consumer group, its keys, and the writes to them.
//!
//! The queue NAME has the stream NAME, the group NAME, and the key `NAME/ID` for each open saga.
//! Each write compares the key, so a stale runner changes nothing. An event has the saga's id as its
//! key, the tag `saga:ID` and JSON data. The Python client writes the same.

use bytes::Bytes;
use quorate_client::{Condition, Delete, Filter, Put, Txn};
use quorate_proto::{
    event::v1::{AppendCondition, AppendRequest, Event, RecordedEvent},
    group::v1::{Group, Strategy},
    transaction::v1::WriteRequest,
};
use quorate_types::Revision;
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};

use super::{
    definition::Definition,
    state::{EventType, Saga, State},
    text::{Invalid, check_id, check_queue},
};

/// Each wait of a saga is an attempt of its delivery, and no saga may be parked.
const DELIVERIES_MAX: u32 = 1_000_000_000;

/// What must still hold for a write to a saga to take effect.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Guard {
    /// Its key has this mod revision.
    Revision(u64),
    /// It has no key, and no event after this position.
    Deleted { after: u64 },
}

/// The name of a queue of sagas. The default is `sagas`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue(String);

impl Default for Queue {
    fn default() -> Self {
        Self("sagas".to_owned())
    }
}

impl Queue {
    /// The queue with this name: 1 to 128 letters, digits and `_.:-/`.
    ///
    /// # Errors
    /// If the name has another form.
    pub fn new(name: &str) -> Result<Self, Invalid> {
        check_queue(name)?;
        Ok(Self(name.to_owned()))
    }

    /// Its name, which is also that of its stream and its consumer group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0
    }

    /// The key of a saga while it is open.
    #[must_use]
    pub fn key(&self, id: &str) -> String {
        format!("{}/{id}", self.0)
    }

    /// The consumer group that wakes the runners.
    #[must_use]
    pub fn group(&self) -> Group {
        let types = [EventType::SagaStarted, EventType::SagaRetried];
        let filter = types.iter().fold(Filter::default(), |all, kind| all.kind(kind.as_str()));
        Group {
            name: self.0.clone(),
            stream: self.0.clone(),
            filters: vec![filter.into()],
            strategy: Strategy::OrderedByKey.into(),
            ack_timeout: None,
            max_attempts: DELIVERIES_MAX,
        }
    }

    /// Whether this is the consumer group of a queue.
    #[must_use]
    pub fn owns(group: &Group) -> bool {
        Self::new(&group.name)
            .is_ok_and(|queue| group.stream == group.name && group.filters == queue.group().filters)
    }

    /// The id of the saga that an event is about.
    ///
    /// # Errors
    /// If the event's key is no id.
    pub fn id_of(event: &RecordedEvent) -> Result<String, Invalid> {
        let id = String::from_utf8_lossy(event.key()).into_owned();
        check_id(&id).map(|()| id)
    }

    /// The id of a saga's `SagaStarted`: the first 16 bytes of the SHA-256 of its key, with the
    /// version and variant bits of a UUIDv8. So the stream refuses a second start.
    ///
    /// ```
    /// let id = quorate_saga::Queue::default().start_event_id("order-7");
    /// assert_eq!(id, "4c1dcb9f-ed39-858e-b6c2-bd63b34d415e");
    /// ```
    #[must_use]
    pub fn start_event_id(&self, id: &str) -> String {
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&digest(&SHA256, self.key(id).as_bytes()).as_ref()[..16]);
        bytes[6] = (bytes[6] & 0x0f) | 0x80;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        uuid::Uuid::from_bytes(bytes).to_string()
    }

    /// The write that starts a saga. Its `keys` and `events` can also be those of a two-phase
    /// commit. If the id was used, its comparison fails, or it is refused with `EVENT_ID_EXISTS`.
    ///
    /// # Errors
    /// Unless the id has 1 to 128 letters, digits and `_.:-`, and the definition is valid.
    pub fn start(&self, id: &str, definition: &Definition) -> Result<WriteRequest, Invalid> {
        check_id(id)?;
        let json = definition.to_json()?;
        let value = [b"{\"definition\":".as_slice(), json.as_slice(), b"}".as_slice()].concat();
        let keys =
            Txn::new().when(Condition::missing(self.key(id))).then(Put::new(self.key(id), value));
        let event =
            Event { id: self.start_event_id(id), ..event(id, EventType::SagaStarted, json) };
        Ok(self.write(keys, vec![event]))
    }

    /// Selects the events of a saga, and possibly some of streams with longer names.
    ///
    /// # Errors
    /// If the id is malformed.
    pub fn filter(&self, id: &str) -> Result<Filter, Invalid> {
        check_id(id)?;
        Ok(Filter::default().stream_prefix(self.name()).tag(tag(id)))
    }

    /// The write that stores a saga with these events, or deletes an ended one and adds its last event.
    pub(super) fn transition(
        &self,
        id: &str,
        guard: Guard,
        saga: &Saga,
        mut events: Vec<Event>,
    ) -> WriteRequest {
        let value = match saga.state {
            State::Completed => {
                events.push(entry(id, EventType::SagaCompleted, "", ""));
                None
            }
            State::Compensated => {
                events.push(entry(id, EventType::SagaCompensated, "", &saga.cause));
                None
            }
            _ => Some(serde_json::to_vec(saga).expect("a saga has only text and numbers")),
        };
        self.guarded(id, guard, value, events)
    }

    /// The write that sets or deletes a saga's key and appends events, if the guard holds.
    pub(super) fn guarded(
        &self,
        id: &str,
        guard: Guard,
        value: Option<Vec<u8>>,
        events: Vec<Event>,
    ) -> WriteRequest {
        let key = Bytes::from(self.key(id));
        let keys = Txn::new().when(match guard {
            Guard::Revision(revision) => {
                Condition::unchanged_since(key.clone(), Revision::new(revision))
            }
            Guard::Deleted { .. } => Condition::missing(key.clone()),
        });
        let keys = match value {
            Some(value) => keys.then(Put::new(key, value)),
            None => keys.then(Delete::key(key)),
        };
        let mut write = self.write(keys, events);
        if let Guard::Deleted { after } = guard
            && let Some(append) = &mut write.events
        {
            // The key is also missing once another operator has restored the saga and it has ended.
            let own = Filter::default().stream_prefix(self.name()).tag(tag(id));
            append.condition = Some(AppendCondition { none_match: vec![own.into()], after });
        }
        write
    }

    fn write(&self, keys: Txn, events: Vec<Event>) -> WriteRequest {
        let append = AppendRequest { stream: self.0.clone(), events, ..Default::default() };
        WriteRequest {
            keys: Some(Box::new(keys.into())),
            events: (!append.events.is_empty()).then(|| Box::new(append)),
            request_id: String::new(),
        }
    }
}

/// An event of the history. Empty fields are omitted.
pub(super) fn entry(id: &str, kind: EventType, step: &str, error: &str) -> Event {
    let fields =
        [("step", step), ("error", error)].into_iter().filter(|(_, text)| !text.is_empty());
    let data: Map<_, _> = fields.map(|(name, text)| (name.to_owned(), Value::from(text))).collect();
    event(id, kind, Value::Object(data).to_string().into_bytes())
}

fn event(id: &str, kind: EventType, data: Vec<u8>) -> Event {
    Event {
        r#type: kind.as_str().to_owned(),
        data: Some(data.into()),
        content_type: "application/json".to_owned(),
        key: Some(id.to_owned().into()),
        tags: vec![tag(id)],
        ..Default::default()
    }
}

fn tag(id: &str) -> String {
    format!("saga:{id}")
}
