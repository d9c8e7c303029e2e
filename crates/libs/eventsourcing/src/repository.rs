//! Loads aggregates, decides commands, and appends their events.

use std::{collections::BTreeMap, fmt, sync::Arc, time::SystemTime};

use futures_util::StreamExt as _;
use quorate_proto::event::v1::{
    AppendCondition, AppendRequest, Event, EventFilter, ReadRequest, RecordedEvent,
    append_request::Expected,
};
use quorate_resilience::backoff::{self, Backoff};
use quorate_types::{Duration, Rng};

use crate::{
    Aggregate, CommandError, DecodeError, Error, Recorded, Store, StoreError, aggregate, clock,
    codec,
    recorded::ACTOR,
    snapshot::{Loaded, Snapshot},
};

/// The media type of payloads.
const JSON: &str = "application/json";
/// The type of an event that records that a command caused no events. Only process managers write it.
const OUTCOME: &str = "CommandOutcome";

/// Executes commands and reads aggregates.
///
/// ```
/// # use quorate_eventsourcing::{Aggregate, MemoryStore, Repository};
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl Aggregate for Counter {
/// #     const NAME: &'static str = "counter";
/// #     type Command = u64;
/// #     type Event = Counted;
/// #     type Rejection = String;
/// #     fn decide(&self, by: u64) -> Result<Vec<Counted>, String> { Ok(vec![Counted::By(by)]) }
/// #     fn evolve(self, Counted::By(by): &Counted) -> Self { Self(self.0 + by) }
/// # }
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # enum Counted { By(u64) }
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let repository = Repository::new(MemoryStore::new()).by("ada");
/// repository.execute::<Counter>("visits", 2).await?;
/// repository.execute::<Counter>("visits", 3).await?;
/// assert_eq!(repository.load::<Counter>("visits").await?.state.0, 5);
/// assert_eq!(repository.history::<Counter>("visits").await?[0].actor(), Some("ada"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Repository {
    store: Arc<dyn Store>,
    metadata: BTreeMap<String, String>,
    attempts: u32,
    snapshot_every: u64,
}

/// The events on which a decision depends: those of one aggregate, or those that match filters.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Scope(Kind);

#[derive(Clone, Debug, PartialEq)]
enum Kind {
    Id(String),
    Query { id: String, filters: Vec<EventFilter> },
}

impl<T: Into<String>> From<T> for Scope {
    fn from(id: T) -> Self {
        Self(Kind::Id(id.into()))
    }
}

impl Scope {
    /// The events of all streams that match a filter, which must have a tag or a type. New events
    /// belong to the aggregate with this id.
    ///
    /// The state then follows from these events only. A command is decided again if another event
    /// that matches was recorded in the meantime. A filter without types selects all types of the
    /// aggregate's events.
    pub fn query(id: impl Into<String>, filter: impl Into<EventFilter>) -> Self {
        Self(Kind::Query { id: id.into(), filters: vec![filter.into()] })
    }

    /// Also the events that match another filter.
    pub fn or(self, filter: impl Into<EventFilter>) -> Self {
        match self.0 {
            Kind::Id(id) => Self::query(id, filter),
            Kind::Query { id, mut filters } => {
                filters.push(filter.into());
                Self(Kind::Query { id, filters })
            }
        }
    }

    fn stream<A: Aggregate>(&self) -> String {
        let (Kind::Id(id) | Kind::Query { id, .. }) = &self.0;
        aggregate::stream_of::<A>(id)
    }

    /// The filters of a query.
    fn filters<A: Aggregate>(&self) -> Option<Vec<EventFilter>> {
        let Kind::Query { filters, .. } = &self.0 else { return None };
        let typed = |filter: &EventFilter| match filter.types.as_slice() {
            [] => aggregate::of_types(filter.clone(), &aggregate::types::<A>()),
            _ => vec![filter.clone()],
        };
        Some(filters.iter().flat_map(typed).collect())
    }
}

/// A point in the past.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum At {
    /// After this number of events of the stream.
    Version(u64),
    /// After the event with this position in the order of all events.
    Position(u64),
    /// At this time.
    Time(SystemTime),
}

impl At {
    fn includes(self, event: &Recorded) -> bool {
        match self {
            Self::Version(version) => event.version() <= version,
            Self::Position(position) => event.position() <= position,
            Self::Time(time) => event.time() <= time,
        }
    }
}

/// The effect of a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed<E> {
    /// The events, possibly none.
    pub events: Vec<E>,
    /// The position of the last event. A projection that has reached it includes the command.
    pub position: u64,
    /// Whether an earlier attempt with the same command id had this effect.
    pub repeated: bool,
}

type Outcome<A> =
    Result<Committed<<A as Aggregate>::Event>, CommandError<<A as Aggregate>::Rejection>>;

/// A command that takes effect once.
#[derive(Clone, Copy)]
pub(crate) struct Once<'a> {
    pub(crate) id: &'a str,
    /// Also a rejection is recorded, so that a repetition has the same outcome.
    pub(crate) durable: bool,
}

impl Once<'_> {
    /// Selects the events of the command.
    fn filter(self) -> EventFilter {
        EventFilter { tags: vec![self.tag()], ..EventFilter::default() }
    }

    fn tag(self) -> String {
        format!("command:{}", self.id)
    }
}

impl Repository {
    /// Uses this store, for example a [`Client`](quorate_client::Client).
    #[must_use]
    pub fn new(store: impl Store) -> Self {
        Self { store: Arc::new(store), metadata: BTreeMap::new(), attempts: 10, snapshot_every: 0 }
    }

    /// Records with all events who caused them.
    #[must_use]
    pub fn by(self, actor: impl Into<String>) -> Self {
        self.with(ACTOR, actor)
    }

    /// Records this metadata with all events.
    #[must_use]
    pub fn with(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.insert(name.into(), value.into());
        self
    }

    /// How often a command is decided if other commands change its aggregate at the same time; at
    /// least 1, default 10.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts.max(1);
        self
    }

    /// Saves a snapshot of an aggregate when a command had to read this many events. Without
    /// snapshots, the default, all events are read each time.
    ///
    /// Use it for aggregates with hundreds of events: with snapshots, each command makes one more
    /// request.
    #[must_use]
    pub const fn snapshot_every(mut self, events: u64) -> Self {
        self.snapshot_every = events;
        self
    }

    /// Executes a command: loads the aggregate, decides, and appends the events, again if another
    /// command was faster.
    ///
    /// Not cancel-safe: if dropped, the command may or may not take effect.
    ///
    /// # Errors
    /// The rejection; [`Error::Contention`] after all attempts; [`StoreError::Unknown`] if the events
    /// may have been appended.
    pub async fn execute<A: Aggregate>(
        &self,
        scope: impl Into<Scope>,
        command: A::Command,
    ) -> Outcome<A> {
        self.run::<A>(&scope.into(), command, None).await
    }

    /// Executes a command that takes effect once, even if it is repeated with the same id after a
    /// timeout or a restart. The id has 1 to 240 bytes and is unique in the store, for example a UUID.
    ///
    /// A repetition returns the events of the first execution. A command that had no effect is
    /// decided anew.
    ///
    /// # Errors
    /// As [`Repository::execute`].
    pub async fn execute_once<A: Aggregate>(
        &self,
        command_id: &str,
        scope: impl Into<Scope>,
        command: A::Command,
    ) -> Outcome<A> {
        let once = Once { id: command_id, durable: false };
        self.run::<A>(&scope.into(), command, Some(once)).await
    }

    pub(crate) async fn run<A: Aggregate>(
        &self,
        scope: &Scope,
        command: A::Command,
        once: Option<Once<'_>>,
    ) -> Outcome<A> {
        let mut pauses = Backoff::new(pauses());
        let mut unknown = false;
        let mut rng = Rng::new(quorate_runtime::seed());
        let mut last = String::new();
        for attempt in 0..self.attempts {
            if attempt > 0 {
                // An earlier attempt may have been successful without an answer.
                if let Some(once) = once
                    && let Some(outcome) =
                        self.outcome::<A>(once).await.map_err(|error| error.after(unknown))?
                {
                    return outcome;
                }
                clock::pause(pauses.next_pause(&mut rng)).await;
            }
            match self.attempt::<A>(scope, command.clone(), once).await {
                Err(CommandError::Failed(Error::Store(StoreError::Conflict(conflict)))) => {
                    (last, unknown) = (conflict, false);
                }
                Err(CommandError::Failed(Error::Store(StoreError::Unknown(error))))
                    if once.is_some() =>
                {
                    (last, unknown) = (error.to_string(), true);
                }
                Err(CommandError::Failed(error)) => return Err(error.after(unknown).into()),
                outcome => return outcome,
            }
        }
        if let Some(once) = once
            && let Some(outcome) =
                self.outcome::<A>(once).await.map_err(|error| error.after(unknown))?
        {
            return outcome;
        }
        if unknown {
            return Err(StoreError::Unknown(last.into()).into());
        }
        Err(Error::Contention { attempts: self.attempts, last }.into())
    }

    async fn attempt<A: Aggregate>(
        &self,
        scope: &Scope,
        command: A::Command,
        once: Option<Once<'_>>,
    ) -> Outcome<A> {
        // A condition need not consider events before this position, even if none of them matches.
        let read_from = match &scope.0 {
            Kind::Id(_) => 0,
            Kind::Query { .. } => self.store.last_position().await?,
        };
        let loaded = self.load::<A>(scope.clone()).await?;
        let decided = loaded.state.decide(command);
        let events = match decided {
            Ok(events) if !events.is_empty() => events,
            decided => return self.without_effect::<A>(decided.map(drop), once).await,
        };

        let filters = scope.filters::<A>();
        let mut condition = AppendCondition::default();
        if let Some(filters) = &filters {
            condition = AppendCondition {
                none_match: filters.clone(),
                after: loaded.position.max(read_from),
            };
        }
        if let Some(once) = once {
            // One position applies to all filters of a condition. With a query, an execution before
            // that position is found here.
            if filters.is_some()
                && let Some(outcome) = self.outcome::<A>(once).await?
            {
                return outcome;
            }
            condition.none_match.push(once.filter());
        }
        let request = AppendRequest {
            stream: scope.stream::<A>(),
            events: events
                .iter()
                .map(|event| self.event::<A>(event, once))
                .collect::<Result<_, _>>()?,
            expected: filters.is_none().then_some(Expected::ExpectedVersion(loaded.version)),
            condition: (!condition.none_match.is_empty()).then_some(condition),
            ..AppendRequest::default()
        };
        let response = self.store.append(request).await?;
        Ok(Committed { events, position: response.last_position, repeated: false })
    }

    /// The outcome of a command that causes no events now. It may have caused some before.
    async fn without_effect<A: Aggregate>(
        &self,
        decided: Result<(), A::Rejection>,
        once: Option<Once<'_>>,
    ) -> Outcome<A> {
        if let Some(once) = once {
            if let Some(outcome) = self.outcome::<A>(once).await? {
                return outcome;
            }
            if once.durable {
                let event = Event {
                    r#type: OUTCOME.to_owned(),
                    data: Some(serde_json::to_vec(&decided).map_err(Error::from)?.into()),
                    content_type: JSON.to_owned(),
                    metadata: self.metadata.clone(),
                    tags: vec![once.tag()],
                    ..Event::default()
                };
                let request = AppendRequest {
                    stream: format!("{}.outcomes", A::NAME),
                    events: vec![event],
                    condition: Some(AppendCondition { none_match: vec![once.filter()], after: 0 }),
                    ..AppendRequest::default()
                };
                self.store.append(request).await?;
            }
        }
        match decided {
            Ok(()) => Ok(Committed { events: Vec::new(), position: 0, repeated: false }),
            Err(rejection) => Err(CommandError::Rejected(rejection)),
        }
    }

    /// The recorded outcome of a command, if it was executed.
    async fn outcome<A: Aggregate>(&self, once: Once<'_>) -> Result<Option<Outcome<A>>, Error> {
        let request = ReadRequest { filters: vec![once.filter()], ..ReadRequest::default() };
        let mut batches = self.store.read(request);
        let (mut events, mut position) = (Vec::new(), 0);
        while let Some(batch) = batches.next().await {
            for event in batch? {
                position = event.position;
                if event.r#type == OUTCOME {
                    let data = event.data.as_deref().unwrap_or_default();
                    let decided: Result<(), A::Rejection> = serde_json::from_slice(data)
                        .map_err(|error| DecodeError::new(&event, error.into()))?;
                    return Ok(Some(match decided {
                        Ok(()) => Ok(Committed { events, position, repeated: true }),
                        Err(rejection) => Err(CommandError::Rejected(rejection)),
                    }));
                }
                events.extend(decode::<A>(&event)?);
            }
        }
        Ok((position > 0).then_some(Ok(Committed { events, position, repeated: true })))
    }

    fn event<A: Aggregate>(
        &self,
        event: &A::Event,
        once: Option<Once<'_>>,
    ) -> Result<Event, Error> {
        let (kind, data) = codec::encode(event)?;
        let mut tags = A::tags(event);
        tags.extend(once.map(Once::tag));
        Ok(Event {
            r#type: kind,
            content_type: data.as_ref().map_or_else(String::new, |_| JSON.to_owned()),
            data,
            metadata: self.metadata.clone(),
            tags,
            ..Event::default()
        })
    }

    /// The current state.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// If the store cannot be read, or an event cannot be decoded.
    pub async fn load<A: Aggregate>(&self, scope: impl Into<Scope>) -> Result<Loaded<A>, Error> {
        let scope = scope.into();
        let key = scope.stream::<A>();
        let snapshots = self.snapshot_every > 0 && matches!(scope.0, Kind::Id(_));
        let mut loaded = Loaded::default();
        if snapshots && let Some(snapshot) = self.store.snapshot(&key).await? {
            loaded = Snapshot::open(&snapshot).unwrap_or(loaded);
        }
        let mut before = loaded.version;
        if !self.fold(&scope, &mut loaded, None).await? {
            // The stream was deleted since.
            (loaded, before) = (Loaded::default(), 0);
            self.fold(&scope, &mut loaded, None).await?;
        }
        if snapshots && loaded.version - before >= self.snapshot_every {
            let saved = match Snapshot::of(&loaded) {
                Ok(snapshot) => self.store.save_snapshot(&key, snapshot).await,
                Err(error) => Err(StoreError::Other(error.into())),
            };
            if let Err(error) = saved {
                tracing::warn!(stream = key, %error, "snapshot not saved");
            }
        }
        Ok(loaded)
    }

    /// The state at a point in the past.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Repository::load`].
    pub async fn load_at<A: Aggregate>(
        &self,
        scope: impl Into<Scope>,
        at: At,
    ) -> Result<Loaded<A>, Error> {
        let mut loaded = Loaded::default();
        self.fold(&scope.into(), &mut loaded, Some(at)).await?;
        Ok(loaded)
    }

    /// All events of an aggregate: who changed what, and when.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub async fn history<A: Aggregate>(
        &self,
        scope: impl Into<Scope>,
    ) -> Result<Vec<Recorded>, Error> {
        let mut batches = self.events::<A>(&scope.into(), 0);
        let mut history = Vec::new();
        while let Some(batch) = batches.next().await {
            history.extend(batch?.into_iter().map(|event| Recorded::new(event, false)));
        }
        Ok(history)
    }

    fn events<A: Aggregate>(
        &self,
        scope: &Scope,
        after: u64,
    ) -> crate::Batches<Vec<RecordedEvent>> {
        let filters = scope.filters::<A>();
        let stream = if filters.is_some() { String::new() } else { scope.stream::<A>() };
        let filters = filters.unwrap_or_default();
        self.store.read(ReadRequest { stream, from: after + 1, filters, ..ReadRequest::default() })
    }

    /// Applies the events after those that `loaded` includes. Returns whether the last one of these
    /// still exists.
    async fn fold<A: Aggregate>(
        &self,
        scope: &Scope,
        loaded: &mut Loaded<A>,
        until: Option<At>,
    ) -> Result<bool, Error> {
        let of_one = matches!(scope.0, Kind::Id(_));
        let mut included = (loaded.version > 0).then_some(loaded.position);
        let mut batches = self.events::<A>(scope, loaded.version.saturating_sub(1));
        while let Some(batch) = batches.next().await {
            for event in batch? {
                let event = Recorded::new(event, false);
                if let Some(position) = included.take() {
                    if event.position() != position {
                        return Ok(false);
                    }
                    continue;
                }
                if until.is_some_and(|at| !at.includes(&event)) {
                    return Ok(true);
                }
                for event in decode::<A>(event.record())? {
                    loaded.state = std::mem::take(&mut loaded.state).evolve(&event);
                }
                loaded.position = event.position();
                if of_one {
                    loaded.version = event.version();
                }
            }
        }
        Ok(included.is_none())
    }
}

fn decode<A: Aggregate>(event: &RecordedEvent) -> Result<Vec<A::Event>, Error> {
    aggregate::decode::<A>(event).map_err(|error| DecodeError::new(event, error).into())
}

/// The pauses between attempts: long enough that a competing command can end.
fn pauses() -> backoff::ValidConfig {
    let config = backoff::Config {
        base: Duration::from_millis(2),
        factor: 2.0,
        jitter: 1.0,
        max: Duration::from_millis(200),
    };
    config.validate().expect("the parameters are valid")
}

impl fmt::Debug for Once<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id)
    }
}
