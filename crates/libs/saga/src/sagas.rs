//! Starts, inspects and steers the sagas of a queue. It calls no participant.

use std::time::Duration;

use quorate_client::{Client, EventsOf, Reason};
use quorate_proto::{event::v1::RecordedEvent, kv::v1::KeyValue, transaction::v1::WriteRequest};
use tokio::time::{Instant, sleep_until};

use crate::{
    error::Error,
    protocol::{
        Cancellation, Definition, Entry, EventType, Found, Guard, Invalid, Queue, Saga, State,
    },
};

/// How often a wait reads the saga's key, whose deletion has no event.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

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
    /// Why it is in that state, or why its last attempt failed; else empty.
    pub error: String,
    /// Its progress; `None` if it has ended, or is deleted and cannot be restored.
    pub open: Option<Saga>,
    /// Its retained events, oldest first.
    pub history: Vec<Entry>,
}

/// The result of a cancellation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancelled {
    /// This call cancelled the saga.
    Now,
    /// It was cancelled before, or an action had failed. It may have ended, or be stuck.
    Already,
}

/// The key and the events of a saga.
pub(crate) struct Reading {
    stored: Option<KeyValue>,
    events: Vec<RecordedEvent>,
    history: Vec<Entry>,
}

impl Reading {
    /// The saga's state, unless its key has that.
    pub(crate) fn state_by_history(&self) -> Option<State> {
        let last = self.history.last()?.kind;
        let state = last.state_without_key();
        // A saga that has ended since its key was read has no key now.
        let has_ended = state != State::Deleted && last != EventType::SagaStuck;
        (self.stored.is_none() || has_ended).then_some(state)
    }

    /// The position of its last event.
    pub(crate) fn position(&self) -> u64 {
        self.events.last().map_or(0, |event| event.position)
    }

    /// The saga, unless it has ended.
    fn found(&self, id: &str) -> Result<Found, Error> {
        match (self.state_by_history(), &self.stored) {
            (None, Some(stored)) => {
                let mut found = Found::stored(stored)?;
                // The event that would wake a runner may have been removed from the stream.
                let wake_ups = [EventType::SagaStarted, EventType::SagaRetried];
                found.has_wake_up &=
                    self.history.iter().any(|entry| wake_ups.contains(&entry.kind));
                Ok(found)
            }
            (Some(State::Deleted), _) => {
                Found::replayed(&self.events).ok_or_else(|| Error::Unrecoverable(id.to_owned()))
            }
            _ => Err(Error::Ended(id.to_owned())),
        }
    }
}

/// The sagas of a queue.
#[derive(Clone, Debug)]
pub struct Sagas {
    pub(crate) client: Client,
    queue: Queue,
}

impl Sagas {
    /// The sagas of this queue. Nothing is sent yet.
    #[must_use]
    pub fn new(client: &Client, queue: Queue) -> Self {
        Self { client: client.clone(), queue }
    }

    /// Their queue.
    #[must_use]
    pub const fn queue(&self) -> &Queue {
        &self.queue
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
        // The id was used. That is a repetition only if the definitions are equal.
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
        let reading = self.read(id).await?;
        let Some(state) = reading.state_by_history() else {
            let saga = reading.found(id)?.saga;
            let error = if saga.error.is_empty() { saga.cause.clone() } else { saga.error.clone() };
            let history = reading.history;
            return Ok(Description { state: saga.state, error, open: Some(saga), history });
        };
        let open = reading.found(id).ok().map(|found| found.saga);
        let error = match reading.history.last() {
            Some(last) if state != State::Deleted => last.error.clone(),
            _ => "its key was deleted while it was running".to_owned(),
        };
        Ok(Description { state, error, open, history: reading.history })
    }

    /// Waits until a saga is no longer running: it has ended, or is stuck or deleted. Cancel-safe.
    ///
    /// # Errors
    /// As [`Sagas::describe`].
    pub async fn wait(&self, id: &str) -> Result<Description, Error> {
        let events = EventsOf::all().matching(self.queue.filter(id)?);
        let mut subscription = self.client.events().subscribe(events).await?;
        let mut history = Vec::new();
        let mut is_current = false;
        let mut recheck = Instant::now() + RECHECK_INTERVAL;
        loop {
            let mut next = std::pin::pin!(subscription.next());
            let batch = loop {
                tokio::select! {
                    batch = &mut next => break batch?.expect("a subscription ends only with an error"),
                    () = sleep_until(recheck) => {
                        // The subscription outlasts an outage, and so does the wait.
                        if let Ok(Some(description)) = self.unless_running(id).await {
                            return Ok(description);
                        }
                        recheck = Instant::now() + RECHECK_INTERVAL;
                    }
                }
            };
            let own = batch.events.iter().filter(|event| event.stream == self.queue.name());
            history.extend(own.filter_map(Entry::of));
            let last: Option<&Entry> = history.last();
            if let Some(last) = last
                && let state @ (State::Completed | State::Compensated) =
                    last.kind.state_without_key()
            {
                return Ok(Description { state, error: last.error.clone(), open: None, history });
            }
            // Only the key shows whether it is deleted, still stuck, or open without any events.
            let may_have_stopped =
                last.is_some_and(|last| last.kind.state_without_key() == State::Abandoned);
            let is_due = if is_current {
                may_have_stopped && !batch.events.is_empty()
            } else {
                batch.caught_up
            };
            is_current |= batch.caught_up;
            if is_due && let Some(description) = self.unless_running(id).await? {
                return Ok(description);
            }
        }
    }

    async fn unless_running(&self, id: &str) -> Result<Option<Description>, Error> {
        if self.open(id).await?.is_some_and(|saga| saga.state == State::Running) {
            return Ok(None);
        }
        Ok(Some(self.describe(id).await?).filter(|description| description.state != State::Running))
    }

    /// Gives a stuck saga new attempts. It also wakes a running one whose events were removed, and
    /// restores a [deleted](State::Deleted) one, which then continues.
    ///
    /// Not cancel-safe: if dropped, it may or may not take effect. It is safe to call it again.
    ///
    /// # Errors
    /// [`Error::Ended`]; [`Error::Unrecoverable`]; otherwise as [`Sagas::describe`].
    pub async fn retry(&self, id: &str) -> Result<(), Error> {
        loop {
            let found = self.read(id).await?.found(id)?;
            if self.write(self.queue.resume(id, found)).await? {
                return Ok(());
            }
        }
    }

    /// Stops a saga's actions, and has a runner compensate the step that is due and all earlier
    /// ones. It also restores a [deleted](State::Deleted) saga for that. It needs no runner now, and
    /// does not wait for one. The saga stores 512 bytes of the reason, which may be empty.
    ///
    /// Not cancel-safe: if dropped, it may or may not take effect. It is safe to call it again.
    ///
    /// # Errors
    /// [`Error::TooLate`]; [`Error::Ended`] if it is abandoned; otherwise as [`Sagas::retry`].
    pub async fn cancel(&self, id: &str, reason: &str) -> Result<Cancelled, Error> {
        loop {
            let reading = self.read(id).await?;
            let cancellation = match reading.state_by_history() {
                Some(State::Completed) => Cancellation::TooLate,
                Some(State::Compensated) => Cancellation::Needless,
                _ => self.queue.cancel(id, reading.found(id)?, reason),
            };
            let write = match cancellation {
                Cancellation::Write(write) => write,
                Cancellation::Needless => return Ok(Cancelled::Already),
                Cancellation::TooLate => return Err(Error::TooLate(id.to_owned())),
            };
            if self.write(write).await? {
                return Ok(Cancelled::Now);
            }
        }
    }

    /// Ends a saga and leaves its steps as they are, because you have settled them by hand. A call in
    /// flight may still take effect.
    ///
    /// Not cancel-safe: if dropped, it may or may not take effect. It is safe to call it again.
    ///
    /// # Errors
    /// [`Error::Ended`] if it is completed or compensated; [`Error::NotFound`]; if its key holds
    /// something else, which stays; those of the cluster.
    pub async fn abandon(&self, id: &str, reason: &str) -> Result<(), Error> {
        loop {
            let reading = self.read(id).await?;
            let guard = match (reading.state_by_history(), &reading.stored) {
                // Anyone who may append can give an ordinary key a history.
                (None, Some(stored)) if Saga::from_json(&stored.value).is_err() => {
                    let key = self.queue.key(id);
                    let why = format!(
                        "the key {key:?} holds no saga; if nothing else uses it, delete it with `quorate kv delete`"
                    );
                    return Err(Invalid(why).into());
                }
                (None, Some(stored)) => Guard::Revision(stored.mod_revision),
                (Some(State::Deleted), _) => Guard::Deleted { after: reading.position() },
                (Some(State::Abandoned), _) => return Ok(()),
                _ => return Err(Error::Ended(id.to_owned())),
            };
            if self.write(self.queue.abandon(id, guard, reason)).await? {
                return Ok(());
            }
        }
    }

    /// Returns false if the saga has changed since it was read.
    async fn write(&self, write: WriteRequest) -> Result<bool, Error> {
        match self.client.transactions().write(write).await {
            Ok(response) => Ok(response.succeeded),
            Err(error) if error.reason() == Some(Reason::EventMatches) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads a saga that has a key or an event.
    pub(crate) async fn read(&self, id: &str) -> Result<Reading, Error> {
        let mut earlier = None;
        loop {
            // In this order, a saga that ends between the two reads is found by the second.
            let stored = self.client.kv().get(self.queue.key(id)).await?;
            let events = self.events(id).await?;
            let history = Vec::from_iter(events.iter().filter_map(Entry::of));
            if stored.is_none() && history.is_empty() {
                return Err(Error::NotFound(id.to_owned()));
            }
            let reading = Reading { stored, events, history };
            // It may also have started between them, so a missing key counts only between equal histories.
            let is_certain =
                !matches!(reading.state_by_history(), Some(State::Deleted | State::Abandoned));
            if is_certain || earlier == Some(reading.position()) {
                return Ok(reading);
            }
            earlier = Some(reading.position());
        }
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
