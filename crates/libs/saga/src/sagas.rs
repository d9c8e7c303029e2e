//! Starts, inspects and retries the sagas of a queue. It calls no participant.

use bytes::Bytes;
use quorate_client::{Client, EventsOf, Range, Reason};
use quorate_proto::{event::v1::RecordedEvent, kv::v1::RangeRequest};

use crate::protocol::{Definition, Entry, EventType, Invalid, Queue, Saga, State};

/// The most keys that one page reads.
const PAGE_KEYS: u64 = 1_000;

/// Why a call of [`Sagas`] or a [`Runner`](crate::Runner) failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument, or the content of a saga's key, is not valid.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// A saga with this id was started with another definition.
    #[error("saga {0:?} was started before with another definition; use a new id")]
    Conflict(String),
    /// No saga with this id is open, and the stream retains none that has ended.
    #[error("saga {0:?} not found")]
    NotFound(String),
    /// The saga with this id cannot be retried, because it has ended.
    #[error("saga {0:?} has ended; start a new one with another id")]
    Ended(String),
    /// The cluster refused a call or did not answer.
    #[error(transparent)]
    Cluster(#[from] quorate_client::Error),
}

/// The result of a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Started {
    /// This call started the saga.
    New,
    /// An earlier call did, with the same definition. The saga may have ended.
    Existed,
}

/// A saga and its history.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Description {
    /// Its state.
    pub state: State,
    /// Why it is compensated or stuck, or why its last attempt failed; else empty.
    pub error: String,
    /// Its progress; `None` if it has ended.
    pub open: Option<Saga>,
    /// Its retained events, oldest first.
    pub history: Vec<Entry>,
}

/// An open saga in a list.
#[derive(Clone, Debug, PartialEq)]
pub struct Listed {
    /// Its id.
    pub id: String,
    /// Its progress, or why its key is malformed.
    pub saga: Result<Saga, Invalid>,
}

impl Listed {
    /// Whether it waits for an operator: it is stuck, or its key is malformed.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        !self.saga.as_ref().is_ok_and(|saga| saga.state == State::Running)
    }
}

/// A part of the open sagas.
#[derive(Clone, Debug, PartialEq)]
pub struct Page {
    /// The sagas, ordered by id; at most 1,000. It may be empty although more pages follow.
    pub sagas: Vec<Listed>,
    /// The argument for the next page; `None` on the last one.
    pub next: Option<Bytes>,
}

/// The sagas of a queue.
#[derive(Clone, Debug)]
pub struct Sagas {
    client: Client,
    queue: Queue,
}

impl Sagas {
    /// The sagas of this queue. Nothing is sent yet.
    #[must_use]
    pub fn new(client: &Client, queue: Queue) -> Self {
        Self { client: client.clone(), queue }
    }

    /// Starts a saga, unless the id was used. An id is remembered while its saga is open, and while
    /// the stream retains its `SagaStarted`.
    ///
    /// Not cancel-safe: if dropped, the saga may or may not start. It is safe to call it again.
    ///
    /// # Errors
    /// As [`Queue::start`]; [`Error::Conflict`]; those of the cluster.
    pub async fn start(&self, id: &str, definition: &Definition) -> Result<Started, Error> {
        let write = self.queue.start(id, definition)?;
        match self.client.transactions().write(write).await {
            Ok(response) if response.succeeded => return Ok(Started::New),
            Err(error) if error.reason() != Some(Reason::EventIdExists) => return Err(error.into()),
            _ => {}
        }
        let earlier = match self.open(id).await? {
            Some(saga) => Some(saga.definition),
            None => {
                let event_id = self.queue.start_event_id(id);
                let start = self.events(id).await?.into_iter().find(|event| event.id == event_id);
                start.and_then(|event| Definition::from_json(&event.data?).ok())
            }
        };
        if earlier.as_ref() != Some(definition) {
            return Err(Error::Conflict(id.to_owned()));
        }
        Ok(Started::Existed)
    }

    /// Describes a saga, also one that has ended. Cancel-safe.
    ///
    /// # Errors
    /// [`Error::NotFound`]; if the id or the key is malformed; those of the cluster.
    pub async fn describe(&self, id: &str) -> Result<Description, Error> {
        // In this order, a saga that ends between the two reads is found by the second.
        let open = self.open(id).await?;
        let history: Vec<Entry> = self.events(id).await?.iter().filter_map(Entry::of).collect();
        if let Some(ended) = ended(&history) {
            return Ok(ended);
        }
        let saga = open.ok_or_else(|| Error::NotFound(id.to_owned()))?;
        let error = if saga.error.is_empty() { saga.cause.clone() } else { saga.error.clone() };
        Ok(Description { state: saga.state, error, open: Some(saga), history })
    }

    /// Waits until a saga has ended or is stuck. Cancel-safe.
    ///
    /// # Errors
    /// As [`Sagas::describe`].
    pub async fn wait(&self, id: &str) -> Result<Description, Error> {
        let events = EventsOf::all().matching(self.queue.filter(id)?);
        let mut subscription = self.client.events().subscribe(events).await?;
        let mut history = Vec::new();
        let mut is_current = false;
        while let Some(batch) = subscription.next().await? {
            let own = batch.events.iter().filter(|event| event.stream == self.queue.name());
            history.extend(own.filter_map(Entry::of));
            if let Some(ended) = ended(&history) {
                return Ok(ended);
            }
            let is_news = if is_current { !batch.events.is_empty() } else { batch.caught_up };
            is_current |= batch.caught_up;
            // Only the key shows whether it is still stuck, or open although its events are removed.
            if is_news && history.last().is_none_or(|last| last.kind == EventType::SagaStuck) {
                let description = self.describe(id).await?;
                if description.state != State::Running {
                    return Ok(description);
                }
            }
        }
        unreachable!("a subscription ends only with an error")
    }

    /// Lists a page of the open sagas: the first with `None`, then with [`Page::next`]. Cancel-safe.
    ///
    /// # Errors
    /// Those of the cluster.
    pub async fn list(&self, page: Option<Bytes>) -> Result<Page, Error> {
        let prefix = self.queue.key("");
        let mut request = RangeRequest::from(Range::prefix(&prefix).limit(PAGE_KEYS));
        if let Some(key) = page {
            request.key = key;
        }
        let response = self.client.kv().range(request).await?;
        let sagas = response.kvs.iter().filter_map(|stored| {
            let id = String::from_utf8_lossy(stored.key.strip_prefix(prefix.as_bytes())?);
            // A key with another slash belongs to a queue with a longer name.
            let is_own = !id.contains('/');
            is_own.then(|| Listed { id: id.into_owned(), saga: Saga::from_json(&stored.value) })
        });
        Ok(Page { sagas: sagas.collect(), next: response.more.then_some(response.next_key) })
    }

    /// Gives a stuck saga new attempts. It also wakes a running one whose events were removed.
    ///
    /// Not cancel-safe: if dropped, it may or may not take effect. It is safe to call it again.
    ///
    /// # Errors
    /// [`Error::Ended`]; otherwise as [`Sagas::describe`].
    pub async fn retry(&self, id: &str) -> Result<(), Error> {
        while let Some(stored) = self.client.kv().get(self.queue.key(id)).await? {
            let write = self.queue.retry(id, &stored)?;
            if self.client.transactions().write(write).await?.succeeded {
                return Ok(());
            }
        }
        self.describe(id).await?;
        Err(Error::Ended(id.to_owned()))
    }

    async fn open(&self, id: &str) -> Result<Option<Saga>, Error> {
        let stored = self.client.kv().get(self.queue.key(id)).await?;
        Ok(stored.map(|stored| Saga::from_json(&stored.value)).transpose()?)
    }

    /// Only a read of all streams uses the index of tags.
    async fn events(&self, id: &str) -> Result<Vec<RecordedEvent>, Error> {
        let mut read = self.client.events().read(EventsOf::all().matching(self.queue.filter(id)?));
        let mut events = Vec::new();
        while let Some(batch) = read.next().await? {
            events
                .extend(batch.events.into_iter().filter(|event| event.stream == self.queue.name()));
        }
        Ok(events)
    }
}

/// The description of a saga whose history is complete.
fn ended(history: &[Entry]) -> Option<Description> {
    let last = history.last()?;
    let state = match last.kind {
        EventType::SagaCompleted => State::Completed,
        EventType::SagaCompensated => State::Compensated,
        _ => return None,
    };
    Some(Description { state, error: last.error.clone(), open: None, history: history.to_vec() })
}
