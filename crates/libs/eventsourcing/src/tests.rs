//! Tests with a store in memory, which can fail.

mod commands;
mod fields;
mod projections;
mod snapshots;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, future::join_all, stream};
use quorate_client::Filter;
use quorate_proto::event::v1::{
    AppendRequest, AppendResponse, Deletion, Event as Stored, ReadRequest, RecordedEvent, Stream,
    SubscribeRequest, SubscribeResponse,
};
use serde::{Deserialize, Serialize};

use crate::{
    Aggregate, At, Batches, BoxError, CommandError, Error, MemoryStore, MemoryView, Projection,
    ProjectionError, Projector, Recorded, Repository, Scenario, Scope, Selection, Store,
    StoreError, clock,
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Account {
    balance: u64,
}

#[derive(Clone, Debug)]
enum Command {
    Deposit(u64),
    Withdraw(u64),
    Nothing,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Event {
    Deposited(u64),
    Withdrawn { amount: u64 },
}

impl Aggregate for Account {
    const NAME: &'static str = "account";
    type Command = Command;
    type Event = Event;
    type Rejection = String;

    fn decide(&self, command: Command) -> Result<Vec<Event>, String> {
        match command {
            Command::Deposit(amount) => Ok(vec![Event::Deposited(amount)]),
            Command::Withdraw(amount) if amount > self.balance => {
                Err(format!("only {}", self.balance))
            }
            Command::Withdraw(amount) => Ok(vec![Event::Withdrawn { amount }]),
            Command::Nothing => Ok(Vec::new()),
        }
    }

    fn evolve(self, event: &Event) -> Self {
        let balance = match event {
            Event::Deposited(amount) => self.balance.checked_add(*amount).expect("it fits"),
            Event::Withdrawn { amount } => self.balance - amount,
        };
        Self { balance }
    }

    fn upcast(old: &RecordedEvent) -> Result<Option<Vec<Event>>, BoxError> {
        Ok(match old.r#type.as_str() {
            "Opened" => Some(Vec::new()),
            "Moved" => {
                let (out, back) = serde_json::from_slice(old.data.as_deref().unwrap_or_default())?;
                Some(vec![Event::Withdrawn { amount: out }, Event::Deposited(back)])
            }
            _ => None,
        })
    }
}

/// Appends events, but can lose the response of each second append. Counts the events that are read.
/// Other tasks run between a read and its append.
#[derive(Clone, Debug, Default)]
struct Flaky {
    inner: MemoryStore,
    loses: Arc<AtomicBool>,
    appends: Arc<AtomicU64>,
    read: Arc<AtomicU64>,
    snapshots: Arc<AtomicU64>,
    /// Stores with different numbers are used by different processes.
    process: u8,
    /// The responses of each subscription, in place of the real ones.
    script: Vec<SubscribeResponse>,
    /// Whether it no longer knows its deletions.
    forgets: bool,
    timeout: Option<Duration>,
}

#[async_trait]
impl Store for Flaky {
    async fn append(&self, request: AppendRequest) -> Result<AppendResponse, StoreError> {
        tokio::task::yield_now().await;
        let response = self.inner.append(request).await?;
        let even = self.appends.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        if even && self.loses.load(Ordering::Relaxed) {
            return Err(StoreError::Unknown("the connection broke".into()));
        }
        Ok(response)
    }

    fn read(&self, request: ReadRequest) -> Batches<Vec<RecordedEvent>> {
        let read = Arc::clone(&self.read);
        let count = move |events: &Result<Vec<RecordedEvent>, StoreError>| {
            let events = events.as_ref().map_or(0, Vec::len);
            read.fetch_add(u64::try_from(events).expect("few"), Ordering::Relaxed);
        };
        self.inner.read(request).inspect(count).boxed()
    }

    fn subscribe(&self, request: SubscribeRequest) -> Batches<SubscribeResponse> {
        if self.script.is_empty() {
            return self.inner.subscribe(request);
        }
        stream::iter(self.script.clone()).map(Ok).chain(stream::pending()).boxed()
    }

    async fn last_position(&self) -> Result<u64, StoreError> {
        self.inner.last_position().await
    }

    async fn identity(&self) -> Result<String, StoreError> {
        self.inner.identity().await
    }

    fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    fn location(&self) -> String {
        format!("{} {}", self.inner.location(), self.process)
    }

    fn streams(&self, prefix: &str) -> Batches<Vec<Stream>> {
        self.inner.streams(prefix)
    }

    async fn describe(&self, stream: &str) -> Result<Option<Stream>, StoreError> {
        self.inner.describe(stream).await
    }

    async fn deletions(&self, prefix: &str, after: u64) -> Result<Vec<Deletion>, StoreError> {
        if self.forgets {
            return Err(StoreError::Trimmed("too many".into()));
        }
        self.inner.deletions(prefix, after).await
    }

    async fn snapshot(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        self.inner.snapshot(key).await
    }

    async fn save_snapshot(
        &self,
        key: &str,
        snapshot: Bytes,
        replaces: Option<Bytes>,
    ) -> Result<bool, StoreError> {
        self.snapshots.fetch_add(1, Ordering::Relaxed);
        self.inner.save_snapshot(key, snapshot, replaces).await
    }
}

impl Flaky {
    /// A repository of another process, whose commands do not queue with those of others.
    fn process(&self, process: u8) -> Repository {
        Repository::new(Self { process, ..self.clone() }).attempts(100)
    }

    /// Appends an event as another program would.
    async fn add(&self, stream: &str, kind: &str, data: &'static str, tags: &[&str]) {
        let event = Stored {
            r#type: kind.to_owned(),
            data: (!data.is_empty()).then(|| data.into()),
            tags: tags.iter().map(ToString::to_string).collect(),
            ..Stored::default()
        };
        let request =
            AppendRequest { stream: stream.into(), events: vec![event], ..Default::default() };
        self.inner.append(request).await.expect("there is no condition");
    }
}

async fn balance(repository: &Repository, id: &str) -> u64 {
    repository.load::<Account>(id).await.expect("it can be read").state.balance
}

#[test]
fn a_scenario_checks_events_and_rejections() {
    let given = || Scenario::<Account>::given([Event::Deposited(5)]);
    given().when(Command::Withdraw(5)).then([Event::Withdrawn { amount: 5 }]);
    given().when(Command::Withdraw(6)).then_rejected("only 5");
    given().when(Command::Nothing).then([]);
    let wrong = || given().when(Command::Withdraw(6)).then([Event::Withdrawn { amount: 6 }]);
    std::panic::catch_unwind(wrong).expect_err("it was rejected");
}

#[tokio::test]
async fn simultaneous_commands_never_overdraw_an_account() {
    let store = Flaky::default();
    let repository = store.process(0);
    repository.execute::<Account>("a", Command::Deposit(10)).await.expect("it is possible");
    let withdrawals =
        (0..16).map(async |n| store.process(n).execute::<Account>("a", Command::Withdraw(1)).await);
    let outcomes = join_all(withdrawals).await;
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 10);
    let rejected =
        |outcome| matches!(outcome, Err(CommandError::Rejected(reason)) if reason == "only 0");
    assert_eq!(
        outcomes
            .into_iter()
            .filter(|outcome| outcome.is_err())
            .map(rejected)
            .filter(|r| *r)
            .count(),
        6
    );
    assert_eq!(balance(&repository, "a").await, 0);
}

#[tokio::test]
async fn a_command_with_an_id_takes_effect_once_also_if_responses_are_lost() {
    let store = Flaky::default();
    store.loses.store(true, Ordering::Relaxed);
    let repository = Repository::new(store.clone());
    for round in 0..3 {
        for id in ["one", "two", "three"] {
            let command = Command::Deposit(1);
            let done =
                repository.execute_once::<Account>(id, "a", command).await.expect("it is possible");
            assert_eq!(done.events, [Event::Deposited(1)], "the first execution is returned");
            assert!(done.repeated || round == 0);
        }
    }
    assert_eq!(balance(&repository, "a").await, 3);

    // A withdrawal that is repeated when too little money is left was still successful.
    for _ in 0..2 {
        let all = repository.execute_once::<Account>("all", "a", Command::Withdraw(3)).await;
        assert_eq!(all.expect("there was enough").events, [Event::Withdrawn { amount: 3 }]);
    }

    store.appends.store(0, Ordering::Relaxed);
    let lost = repository.execute::<Account>("a", Command::Deposit(1)).await;
    let unknown = |error: &CommandError<String>| {
        matches!(error, CommandError::Failed(Error::Store(StoreError::Unknown(_))))
    };
    assert!(lost.is_err_and(|error| unknown(&error)), "without an id the outcome is unknown");
}

#[tokio::test]
async fn a_query_over_several_streams_keeps_its_rule() {
    // All accounts with the same tag share a balance.
    #[derive(Default, Serialize, Deserialize)]
    struct Shared(Account);

    impl Aggregate for Shared {
        const NAME: &'static str = "shared";
        type Command = Command;
        type Event = Event;
        type Rejection = String;

        fn decide(&self, command: Command) -> Result<Vec<Event>, String> {
            self.0.decide(command)
        }

        fn evolve(self, event: &Event) -> Self {
            Self(self.0.evolve(event))
        }

        fn tags(_event: &Event) -> Vec<String> {
            vec!["owner:ada".to_owned()]
        }
    }

    let store = Flaky::default();
    let repository = store.process(0);
    let scope = |id: &str| Scope::query(id, Filter::default().tag("owner:ada"));
    for id in ["a", "b"] {
        repository.execute::<Shared>(scope(id), Command::Deposit(3)).await.expect("it is possible");
    }
    let withdrawals = (0..10).map(async |number: u8| {
        let (scope, command) = (scope(&(number / 2).to_string()), Command::Withdraw(1));
        store
            .process(number)
            .execute_once::<Shared>(&format!("c{}", number / 2), scope, command)
            .await
            .is_ok()
    });
    let outcomes = join_all(withdrawals).await;
    assert!(outcomes.into_iter().all(|done| done), "5 commands, each of them twice");
    assert_eq!(
        repository.load::<Shared>(scope("a")).await.expect("it can be read").state.0.balance,
        1
    );
}

#[tokio::test]
async fn old_events_become_none_one_or_several() {
    let store = MemoryStore::new();
    let old = |kind: &str, data: Option<&'static str>| Stored {
        r#type: kind.to_owned(),
        data: data.map(Bytes::from),
        ..Stored::default()
    };
    let events =
        vec![old("Opened", None), old("Deposited", Some("9")), old("Moved", Some("[4,1]"))];
    let request = AppendRequest { stream: "account-a".into(), events, ..AppendRequest::default() };
    store.append(request).await.expect("there is no condition");
    let repository = Repository::new(store.clone());
    assert_eq!(balance(&repository, "a").await, 6);
    let committed = repository.execute::<Account>("a", Command::Withdraw(6)).await;
    assert_eq!(committed.expect("there is enough").position, 4);

    let unknown = vec![old("Closed", None)];
    let request =
        AppendRequest { stream: "account-a".into(), events: unknown, ..Default::default() };
    store.append(request).await.expect("there is no condition");
    let error = repository.load::<Account>("a").await.expect_err("this type is unknown");
    let message = error.to_string();
    assert!(
        matches!(&error, Error::UnknownType(unknown) if unknown.version == 5 && unknown.kind == "Closed"),
        "{message}"
    );
}

#[tokio::test]
async fn the_past_of_an_aggregate_can_be_read() {
    let store = MemoryStore::new();
    let ada = Repository::new(store.clone()).by("ada");
    let bob = Repository::new(store).by("bob");
    ada.execute::<Account>("a", Command::Deposit(5)).await.expect("it is possible");
    bob.execute::<Account>("b", Command::Deposit(1)).await.expect("it is possible");
    let before = clock::now();
    bob.execute::<Account>("a", Command::Withdraw(2)).await.expect("it is possible");

    let at =
        async |at| ada.load_at::<Account>("a", at).await.expect("it can be read").state.balance;
    assert_eq!((at(At::Version(1)).await, at(At::Version(2)).await), (5, 3));
    assert_eq!((at(At::Position(2)).await, at(At::Position(3)).await), (5, 3));
    assert_eq!((at(At::Time(before)).await, at(At::Time(clock::now())).await), (5, 3));
    let history = ada.history::<Account>("a").await.expect("it can be read");
    let actors: Vec<_> = history.iter().map(Recorded::actor).collect();
    assert_eq!(actors, [Some("ada"), Some("bob")]);
    assert_eq!(
        history[1].of::<Account>().expect("it is current"),
        [Event::Withdrawn { amount: 2 }]
    );
}

#[tokio::test]
async fn a_snapshot_saves_reading_and_is_discarded_when_the_state_changes() {
    /// The same aggregate with another field.
    #[derive(Default, Serialize, Deserialize)]
    struct Counted {
        balance: u64,
        #[serde(default)]
        events: u64,
    }

    impl Aggregate for Counted {
        const NAME: &'static str = Account::NAME;
        type Command = ();
        type Event = Event;
        type Rejection = String;

        fn decide(&self, (): ()) -> Result<Vec<Event>, String> {
            Ok(Vec::new())
        }

        fn evolve(self, event: &Event) -> Self {
            let balance = Account { balance: self.balance }.evolve(event).balance;
            Self { balance, events: self.events + 1 }
        }
    }

    let store = Flaky::default();
    let repository = Repository::new(store.clone()).snapshot_every(10);
    for _ in 0..25 {
        repository.execute::<Account>("a", Command::Deposit(1)).await.expect("it is possible");
    }
    store.read.store(0, Ordering::Relaxed);
    assert_eq!(balance(&repository, "a").await, 25);
    assert!(store.read.load(Ordering::Relaxed) <= 10, "only events after the snapshot are read");

    let counted = repository.load::<Counted>("a").await.expect("it can be read").state;
    assert_eq!((counted.balance, counted.events), (25, 25), "all events are counted");
    assert_eq!(balance(&repository, "a").await, 25, "the other version is discarded in turn");
}

/// The balances, and the number of events that were applied for the first time.
#[derive(Clone, Debug, Default, PartialEq)]
struct Balances {
    accounts: BTreeMap<String, u64>,
    sent: u64,
}

/// Fails on withdrawals while it is broken.
struct Overview {
    broken: Arc<AtomicBool>,
}

impl Projection<Balances> for Overview {
    const NAME: &'static str = "overview";

    fn events(&self) -> Selection {
        Selection::of::<Account>()
    }

    async fn apply(&self, view: &mut Balances, event: &Recorded) -> Result<(), BoxError> {
        let id = event.id_of::<Account>().ok_or("not an account")?;
        let balance = view.accounts.entry(id.to_owned()).or_default();
        view.sent += u64::from(!event.is_replayed());
        for event in event.of::<Account>()? {
            *balance = Account { balance: *balance }.evolve(&event).balance;
            if matches!(event, Event::Withdrawn { .. }) && self.broken.load(Ordering::Relaxed) {
                return Err("withdrawals are not supported".into());
            }
        }
        Ok(())
    }
}

#[tokio::test]
async fn a_projection_stops_before_the_event_on_which_it_fails() {
    let store = MemoryStore::new();
    let repository = Repository::new(store.clone());
    let execute =
        async |command| repository.execute::<Account>("a", command).await.expect("it is possible");
    execute(Command::Deposit(5)).await;
    execute(Command::Deposit(4)).await;
    execute(Command::Withdraw(1)).await;
    let last = execute(Command::Deposit(1)).await.position;

    let (view, broken) = (MemoryView::<Balances>::default(), Arc::new(AtomicBool::new(true)));
    let projector = Projector::new(store, view.clone(), Overview { broken: Arc::clone(&broken) });
    for _ in 0..2 {
        let ProjectionError::Event { position, source, .. } = projector.run().await else {
            panic!("another error");
        };
        assert_eq!((position, source.to_string().as_str()), (3, "withdrawals are not supported"));
        assert_eq!(view.read().accounts["a"], 9, "nothing of the event is in the view");
    }
    broken.store(false, Ordering::Relaxed);
    assert_eq!(projector.catch_up().await.expect("it is repaired"), last);
    assert_eq!(view.read().accounts["a"], 9);
    assert_eq!(view.read().sent, 0, "these events existed when the view was built");

    let run = tokio::spawn(async move { projector.run().await });
    let position = execute(Command::Deposit(2)).await.position;
    let view = view.read_at(position).await.expect("the projector runs");
    assert_eq!((view.accounts["a"], view.sent), (11, 1));
    run.abort();
}
