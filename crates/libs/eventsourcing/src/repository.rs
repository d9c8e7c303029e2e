//! Loads aggregates, decides commands, and appends their events.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::TryStreamExt as _;
use quorate_proto::event::v1::{
    AppendCondition, AppendRequest, ReadRequest, RecordedEvent, append_request::Expected,
};
use quorate_resilience::backoff::{self, Backoff};
use quorate_runtime::catch_panic_async;
use quorate_types::Rng;
use tokio::time::timeout;

use crate::{
    Aggregate, At, CommandError, Error, Loaded, Recorded, Restored, Scope, Store, StoreError,
    aggregate, clock,
    gaps::{self, Tolerance},
    load::{Base, Source, decode},
    once::Once,
    queue,
    recorded::ACTOR,
    records::{GAPS_ACCEPTED, Record, Records},
    selection,
    snapshot::{self, Folded},
};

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
/// # #[derive(PartialEq, serde::Serialize, serde::Deserialize)]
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
    gap_checks: Arc<gaps::Checks>,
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

impl Repository {
    /// Uses this store, for example a [`Client`](quorate_client::Client).
    #[must_use]
    pub fn new(store: impl Store) -> Self {
        Self {
            store: Arc::new(store),
            metadata: BTreeMap::new(),
            attempts: 10,
            snapshot_every: 0,
            gap_checks: Arc::default(),
        }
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

    /// How often a command is decided if other processes change its aggregate at the same time;
    /// default 10. 0 counts as 1.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts.max(1);
        self
    }

    /// Saves a snapshot of an aggregate when a command had to read this many events. With 0, the
    /// default, none is saved, and one is read only if the first events were removed.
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
    /// The commands of this process on one aggregate, or on queries with a common tag, run one at a time
    /// in the order of their arrival. A command waits for those before it up to the [`Store::timeout`].
    ///
    /// Not cancel-safe: if dropped, the command may or may not take effect.
    ///
    /// # Errors
    /// The rejection; [`Error::Contention`] after all attempts; [`StoreError::Unknown`] if the events
    /// may have been appended; [`Error::Encode`] if an event would not be the same when it is read;
    /// [`Error::Panic`] if `decide` or `evolve` panics; [`Error::QueueTimeout`]; or as [`Repository::load`].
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
    /// decided anew. After its events were trimmed, a repetition returns none; a snapshot keeps the
    /// last 256 ids of its aggregate for that.
    ///
    /// # Errors
    /// [`Error::CommandId`] for an id of another length; [`Error::CommandIdReused`] if the id has taken
    /// effect in another aggregate; or as [`Repository::execute`].
    pub async fn execute_once<A: Aggregate>(
        &self,
        command_id: &str,
        scope: impl Into<Scope>,
        command: A::Command,
    ) -> Outcome<A> {
        let once = Once::new(command_id)?;
        self.run::<A>(&scope.into(), command, Some(once)).await
    }

    pub(crate) async fn run<A: Aggregate>(
        &self,
        scope: &Scope,
        command: A::Command,
        once: Option<Once<'_>>,
    ) -> Outcome<A> {
        let turn = queue::enter(self.store.location(), scope.queues::<A>());
        let _turn = match self.store.timeout() {
            Some(limit) => timeout(limit, turn).await.map_err(|_| Error::QueueTimeout(limit))?,
            None => turn.await,
        };
        catch_panic_async(self.run_with_retries::<A>(scope, command, once))
            .await
            .map_err(Error::from)?
    }

    /// Attempts a command until it has an outcome. A conflict is always retried, and an unknown outcome
    /// only if the command's id prevents a second effect.
    async fn run_with_retries<A: Aggregate>(
        &self,
        scope: &Scope,
        command: A::Command,
        once: Option<Once<'_>>,
    ) -> Outcome<A> {
        let stream = &scope.stream::<A>();
        let mut pauses = pauses();
        let mut in_doubt = false;
        let mut rng = Rng::new(quorate_runtime::seed());
        let mut last = String::new();
        for attempt in 0..self.attempts {
            if attempt > 0 {
                // An earlier attempt may have been successful without an answer.
                if let Some(once) = once
                    && let Some(outcome) = self
                        .outcome::<A>(stream, once)
                        .await
                        .map_err(|error| error.after(in_doubt))?
                {
                    return outcome;
                }
                clock::pause(pauses.next_pause(&mut rng)).await;
            }
            match self.attempt::<A>(scope, command.clone(), once).await {
                Err(CommandError::Failed(Error::Store(StoreError::Conflict(conflict)))) => {
                    last = conflict;
                    in_doubt = false;
                }
                Err(CommandError::Failed(Error::Store(StoreError::Unknown(error))))
                    if once.is_some() =>
                {
                    last = error.to_string();
                    in_doubt = true;
                }
                Err(CommandError::Failed(error)) => return Err(error.after(in_doubt).into()),
                outcome => return outcome,
            }
        }
        if let Some(once) = once
            && let Some(outcome) =
                self.outcome::<A>(stream, once).await.map_err(|error| error.after(in_doubt))?
        {
            return outcome;
        }
        if in_doubt {
            return Err(StoreError::Unknown(last.into()).into());
        }
        Err(Error::Contention { attempts: self.attempts, last }.into())
    }

    /// Loads the aggregate, decides the command, and appends its events unless the state has changed.
    async fn attempt<A: Aggregate>(
        &self,
        scope: &Scope,
        command: A::Command,
        once: Option<Once<'_>>,
    ) -> Outcome<A> {
        // A condition need not consider events before this position, even if none of them matches.
        let read_from = if scope.is_query() { self.store.last_position().await? } else { 0 };
        let folded = self.current::<A>(scope).await?;
        let stream = scope.stream::<A>();
        if let Some(once) = once.filter(|once| folded.has_command(&once.tag())) {
            let position = folded.loaded.position;
            let trimmed = Committed { events: Vec::new(), position, repeated: true };
            return self.outcome::<A>(&stream, once).await?.unwrap_or(Ok(trimmed));
        }
        let loaded = folded.loaded;
        let decided = loaded.state.decide(command);
        let events = match decided {
            Ok(events) if !events.is_empty() => events,
            decided => return self.without_effect::<A>(&stream, decided.map(drop), once).await,
        };

        let mut condition = AppendCondition::default();
        if scope.is_query() {
            let after = loaded.position.max(read_from);
            condition = AppendCondition { none_match: scope.filters::<A>()?, after };
        }
        if let Some(once) = once {
            // One position applies to all filters of a condition. With a query, an execution before
            // that position is found here.
            if scope.is_query()
                && let Some(outcome) = self.outcome::<A>(&stream, once).await?
            {
                return outcome;
            }
            condition.none_match.push(once.filter());
        }
        let encode = |event| {
            let mut event = aggregate::encode::<A>(event, &stream, &self.metadata)?;
            event.tags.extend(once.map(Once::tag));
            Ok(event)
        };
        let request = AppendRequest {
            events: events.iter().map(encode).collect::<Result<_, _>>().map_err(Error::Encode)?,
            stream,
            expected: (!scope.is_query()).then_some(Expected::ExpectedVersion(loaded.version)),
            condition: (!condition.none_match.is_empty()).then_some(condition),
            ..AppendRequest::default()
        };
        // An event on which `evolve` panics would stop every later load.
        let _next_state = events.iter().fold(loaded.state, A::evolve);
        let position = self.append(request, once).await?;
        Ok(Committed { events, position, repeated: false })
    }

    /// The outcome of a command that causes no events now. It may have caused some before.
    async fn without_effect<A: Aggregate>(
        &self,
        stream: &str,
        decided: Result<(), A::Rejection>,
        once: Option<Once<'_>>,
    ) -> Outcome<A> {
        if let Some(once) = once {
            if let Some(outcome) = self.outcome::<A>(stream, once).await? {
                return outcome;
            }
            if once.reacts_in.is_some() {
                let request = once.record::<A>(stream, &decided, self.metadata.clone());
                self.append(request.map_err(Error::Encode)?, Some(once)).await?;
            }
        }
        match decided {
            Ok(()) => Ok(Committed { events: Vec::new(), position: 0, repeated: false }),
            Err(rejection) => Err(CommandError::Rejected(rejection)),
        }
    }

    /// The recorded outcome of a command, if it was executed.
    async fn outcome<A: Aggregate>(
        &self,
        stream: &str,
        once: Once<'_>,
    ) -> Result<Option<Outcome<A>>, Error> {
        let request = ReadRequest { filters: vec![once.filter()], ..ReadRequest::default() };
        let mut events = Vec::new();
        let mut position = 0;
        for event in self.store.read(request).try_concat().await? {
            position = event.position;
            if event.stream == stream {
                events.extend(decode::<A>(&event)?.events);
                continue;
            }
            return Ok(Some(match once.recorded::<A>(stream, event)? {
                Ok(()) => Ok(Committed { events, position, repeated: true }),
                Err(rejection) => Err(CommandError::Rejected(rejection)),
            }));
        }
        Ok((position > 0).then_some(Ok(Committed { events, position, repeated: true })))
    }

    /// Appends, unless the cause of the command is from before a restore.
    async fn append(&self, request: AppendRequest, once: Option<Once<'_>>) -> Result<u64, Error> {
        if let Some(expected) = once.and_then(|once| once.reacts_in) {
            check_identity(&*self.store, expected).await?;
        }
        Ok(self.store.append(request).await?.last_position)
    }

    /// The current state.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// If the store cannot be read, or an event cannot be decoded. [`Error::UnknownType`] or
    /// [`Error::UnknownField`] if this program would drop data of an event. [`Error::Gap`] if the stream was
    /// deleted, or has lost events that no snapshot includes. See also [`Scope::query`].
    pub async fn load<A: Aggregate>(&self, scope: impl Into<Scope>) -> Result<Loaded<A>, Error> {
        Ok(catch_panic_async(self.current(&scope.into())).await??.loaded)
    }

    async fn current<A: Aggregate>(&self, scope: &Scope) -> Result<Folded<A>, Error> {
        if scope.is_query() {
            return self.fold_query(scope, None).await;
        }
        let stream = &scope.stream::<A>();
        let snapshots = self.snapshot_every > 0;
        let (folded, before) = self.source(stream).current::<A>(snapshots).await?;
        if snapshots
            && !folded.has_ignored_field
            && folded.loaded.version - before.version >= self.snapshot_every
            && let Err(error) = self.save(stream, &folded, before).await
        {
            tracing::warn!(stream, %error, "snapshot not saved");
        }
        Ok(folded)
    }

    /// Saves a snapshot of an aggregate now, and returns its version: the events up to it may be trimmed.
    /// Without events it saves nothing and returns 0.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Repository::load`]; [`Error::Encode`] if the state would not be the same when it is read,
    /// or lacks an ignored field; [`Error::Store`] if it has more than 1.5 MiB.
    pub async fn save_snapshot<A: Aggregate>(&self, id: &str) -> Result<u64, Error> {
        let stream = &Scope::from(id).stream::<A>();
        let save = async {
            loop {
                let (folded, before) = self.source(stream).current::<A>(true).await?;
                if folded.loaded.version == 0 || self.save(stream, &folded, before).await? {
                    return Ok(folded.loaded.version);
                }
            }
        };
        catch_panic_async(save).await?
    }

    /// Returns `false` if another snapshot was saved since the load. That may be the only copy of later events.
    async fn save<A: Aggregate>(
        &self,
        stream: &str,
        folded: &Folded<A>,
        before: Base,
    ) -> Result<bool, Error> {
        let snapshot = snapshot::write(folded).map_err(Error::Encode)?;
        Ok(self.store.save_snapshot(stream, snapshot, before.snapshot).await?)
    }

    /// The state at a point in the past. It uses no snapshot.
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
        let scope = scope.into();
        if scope.is_query() {
            return Ok(catch_panic_async(self.fold_query(&scope, Some(at))).await??.loaded);
        }
        Ok(catch_panic_async(self.source(&scope.stream::<A>()).until(Some(at))).await??.loaded)
    }

    /// All events of an aggregate: who changed what, and when.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// If the store cannot be read; [`Error::Gap`] if events were removed. See also [`Scope::query`].
    pub async fn history<A: Aggregate>(
        &self,
        scope: impl Into<Scope>,
    ) -> Result<Vec<Recorded>, Error> {
        let scope = scope.into();
        if !scope.is_query() {
            return self.source(&scope.stream::<A>()).history().await;
        }
        let mut history = Vec::new();
        let add = |event| {
            history.push(Recorded::new(event, false));
            Ok(())
        };
        catch_panic_async(self.query::<A>(&scope, add)).await??;
        Ok(history)
    }

    /// Accepts that the queries of an aggregate decide without removed events, if these were recorded
    /// until now. The stream `eventsourcing/queries/NAME` records that with the reason. A gap in later
    /// events is an error again.
    ///
    /// # Errors
    /// If the record cannot be appended.
    pub async fn accept_gaps<A: Aggregate>(&self, reason: &str) -> Result<(), StoreError> {
        self.records::<A>().add(GAPS_ACCEPTED, Record::because(reason)).await
    }

    fn records<A: Aggregate>(&self) -> Records {
        Records::new(&self.store, "queries", A::NAME)
    }

    fn source<'a>(&'a self, stream: &'a str) -> Source<'a> {
        Source { store: &*self.store, stream }
    }

    async fn fold_query<A: Aggregate>(
        &self,
        scope: &Scope,
        until: Option<At>,
    ) -> Result<Folded<A>, Error> {
        let mut folded = Folded::default();
        let mut is_included = true;
        let evolve = |event| {
            is_included &= until.is_none_or(|at| at.includes(&event));
            if is_included { folded.evolve(event) } else { Ok(()) }
        };
        self.query::<A>(scope, evolve).await?;
        Ok(folded)
    }

    /// Visits the events of a query, and then checks that none was removed.
    async fn query<A: Aggregate>(
        &self,
        scope: &Scope,
        mut visit: impl FnMut(RecordedEvent) -> Result<(), Error> + Send,
    ) -> Result<(), Error> {
        let filters = scope.filters::<A>()?;
        let prefixes = selection::prefixes(&filters);
        let mut batches = self.store.read(ReadRequest { filters, ..ReadRequest::default() });
        while let Some(events) = batches.try_next().await? {
            scope.relevant::<A>(events)?.into_iter().try_for_each(&mut visit)?;
        }
        if scope.tolerance == Tolerance::All {
            return Ok(());
        }
        let reader = gaps::Reader { aggregate: A::NAME, prefixes, tolerance: scope.tolerance };
        let records = self.records::<A>();
        let gap = self.gap_checks.find(&*self.store, reader, &records).await?;
        gap.map_or(Ok(()), |gap| Err(gap.into()))
    }
}

/// Checks that a store has not been restored since it had an identity.
pub(crate) async fn check_identity(store: &dyn Store, expected: &str) -> Result<(), Error> {
    let identity = store.identity().await?;
    if identity == expected { Ok(()) } else { Err(Restored::new(&identity).into()) }
}

/// The pauses between attempts: long enough that a competing command can end.
fn pauses() -> Backoff {
    let config = backoff::Config {
        base: Duration::from_millis(2),
        factor: 2.0,
        jitter: 1.0,
        max: Duration::from_millis(200),
    };
    Backoff::new(config).expect("the parameters are valid")
}
