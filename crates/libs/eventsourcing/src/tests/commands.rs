//! Commands: what is refused before the append, command ids, queries, and the queue.

use std::{collections::HashSet, pin::pin, sync::atomic::Ordering, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use serde::{Deserialize, Serialize};

use super::{Account, Command, Event, Flaky, balance};
use crate::{Aggregate, CommandError, Error, Filter, Repository, Scope, Store as _, queue};

/// An aggregate without state whose command is its event.
macro_rules! recorder {
    ($name:ident, $event:ty) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name;

        impl Aggregate for $name {
            const NAME: &'static str = stringify!($name);
            type Command = $event;
            type Event = $event;
            type Rejection = String;

            fn decide(&self, event: $event) -> Result<Vec<$event>, String> {
                Ok(vec![event])
            }

            fn evolve(self, _: &$event) -> Self {
                self
            }
        }
    };
}

fn failure<T: std::fmt::Debug>(outcome: Result<T, CommandError<String>>) -> Error {
    outcome.expect_err("it fails").rejection().expect_err("it is no rejection")
}

#[tokio::test]
async fn an_event_that_is_not_read_as_it_was_written_is_refused_before_the_append() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Odd {
        Float(f64),
        Maybe(Option<f64>),
        Nested(Option<Option<u8>>),
        Sparse {
            #[serde(skip_serializing_if = "Vec::is_empty")]
            list: Vec<u8>,
        },
        Hidden {
            #[serde(skip)]
            amount: u8,
        },
        #[serde(rename(serialize = "Other"))]
        Renamed,
        Wide(u128, HashSet<u8>),
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Closed,
    }
    recorder!(Odds, Odd);
    recorder!(Tags, Tagged);

    let store = Flaky::default();
    let repository = store.process(0);
    for event in [
        Odd::Float(f64::NAN),
        Odd::Maybe(Some(f64::INFINITY)),
        Odd::Nested(Some(None)),
        Odd::Sparse { list: Vec::new() },
        Odd::Hidden { amount: 1 },
        Odd::Renamed,
    ] {
        let error = failure(repository.execute::<Odds>("a", event).await);
        assert!(matches!(error, Error::Encode(_)), "{error}");
    }
    let error = failure(repository.execute::<Tags>("a", Tagged::Closed).await);
    assert!(error.to_string().contains("default representation"), "{error}");
    assert_eq!(store.last_position().await.expect("it can be read"), 0);
    for event in [Odd::Float(0.1 + 0.2), Odd::Wide(u128::MAX, (0..50).collect())] {
        repository.execute::<Odds>("a", event).await.expect("it is the same");
    }
}

#[tokio::test]
async fn a_command_id_that_is_empty_too_long_or_of_another_aggregate_is_an_error() {
    recorder!(Twin, Event);
    let repository = Flaky::default().process(0);
    for id in [String::new(), "x".repeat(241)] {
        let error =
            failure(repository.execute_once::<Account>(&id, "a", Command::Deposit(1)).await);
        assert!(matches!(error, Error::CommandId(bytes) if bytes == id.len()));
    }
    let id = &"x".repeat(240);
    repository.execute_once::<Account>(id, "ada", Command::Deposit(30)).await.expect("it is new");

    let query = Scope::query("bob", Filter::default().tag("bank"));
    for error in [
        failure(repository.execute_once::<Account>(id, "bob", Command::Deposit(1)).await),
        failure(repository.execute_once::<Account>(id, "bob", Command::Withdraw(1)).await),
        failure(repository.execute_once::<Account>(id, "bob", Command::Nothing).await),
        failure(repository.execute_once::<Account>(id, query, Command::Deposit(1)).await),
        failure(repository.execute_once::<Twin>(id, "ada", Event::Deposited(30)).await),
    ] {
        assert!(matches!(&error, Error::CommandIdReused { stream, .. } if stream == "account-ada"));
    }
    assert_eq!((balance(&repository, "ada").await, balance(&repository, "bob").await), (30, 0));
}

/// One seat, over all streams.
#[derive(Default, Serialize, Deserialize)]
struct Seat(bool);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum SeatEvent {
    Booked,
}

impl Aggregate for Seat {
    const NAME: &'static str = "seat";
    type Command = bool;
    type Event = SeatEvent;
    type Rejection = String;

    fn decide(&self, panics: bool) -> Result<Vec<SeatEvent>, String> {
        assert!(!panics, "planted");
        if self.0 { Err("taken".into()) } else { Ok(vec![SeatEvent::Booked]) }
    }

    fn evolve(self, _: &SeatEvent) -> Self {
        Self(true)
    }

    fn tags(_: &SeatEvent) -> Vec<String> {
        vec!["seat:1".into()]
    }
}

fn seat(id: &str) -> Scope {
    Scope::query(id, Filter::default().tag("seat:1"))
}

#[tokio::test]
async fn a_query_stops_at_an_unknown_type_also_if_it_arrives_during_the_decision() {
    let typed = Scope::query("a", Filter::default().kind("Booked").tag("seat:1"));
    for scope in [seat("a"), typed] {
        let store = Flaky::default();
        let repository = store.process(0);
        let mut booking = pin!(repository.execute::<Seat>(scope.clone(), false));
        assert!((&mut booking).now_or_never().is_none(), "it has read, and not appended");
        store.add("seat-b", "Reserved", "", &["seat:1"]).await;
        let error = failure(booking.await);
        assert!(
            matches!(&error, Error::UnknownType(unknown) if unknown.kind == "Reserved"),
            "{error}"
        );
        let ignoring = scope.ignore::<Seat>("Reserved");
        repository.execute::<Seat>(ignoring, false).await.expect("it is declared");
    }
    let open = Scope::query("a", Filter::default().stream_prefix("seat-"));
    let error = failure(Flaky::default().process(0).execute::<Seat>(open, false).await);
    assert!(matches!(error, Error::OpenQuery));
}

#[tokio::test]
async fn the_event_of_another_aggregate_counts_only_if_the_query_includes_it() {
    recorder!(Train, SeatEvent);
    let store = Flaky::default();
    let repository = store.process(0);
    store.add("Train-a", "Booked", "", &["seat:1"]).await;
    let including = repository.execute::<Seat>(seat("a").including::<Train>(), false).await;
    assert!(matches!(including, Err(CommandError::Rejected(_))));

    let repository = repository.attempts(1);
    let mut booking = pin!(repository.execute::<Seat>(seat("a"), false));
    assert!((&mut booking).now_or_never().is_none());
    store.add("Train-b", "Booked", "", &["seat:1"]).await;
    booking.await.expect("neither the state nor the condition has a train");
}

#[tokio::test]
async fn commands_of_one_process_queue_also_with_separate_repositories() {
    let store = Flaky::default();
    // One attempt, so a single conflict would be an error.
    let repository = || Repository::new(store.clone()).attempts(0);
    let deposits =
        (1..=200).map(async |n| repository().execute::<Account>("a", Command::Deposit(n)).await);
    let positions =
        join_all(deposits).await.into_iter().map(|result| result.expect("it queued").position);
    assert_eq!(Vec::from_iter(positions), Vec::from_iter(1..=200));

    let bookings =
        (0..20).map(async |n| repository().execute::<Seat>(seat(&n.to_string()), false).await);
    let outcomes = join_all(bookings).await;
    let taken = |result: &&Result<_, _>| matches!(result, Err(CommandError::Rejected(_)));
    assert_eq!((outcomes[0].is_ok(), outcomes.iter().filter(taken).count()), (true, 19));
    assert_eq!(queue::count(&store.location()), 0, "an idle aggregate has no queue");
}

#[tokio::test]
async fn a_command_that_waits_in_the_queue_ends_at_the_timeout_without_an_effect() {
    let limit = Duration::from_millis(10);
    let store = Flaky { timeout: Some(limit), ..Flaky::default() };
    let repository = store.process(0);
    let mut stuck = Box::pin(repository.execute::<Account>("a", Command::Deposit(1)));
    assert!((&mut stuck).now_or_never().is_none());
    let waiting = repository.execute::<Account>("a", Command::Deposit(2));
    let ended = tokio::time::timeout(Duration::from_secs(30), waiting).await.expect("it ends");
    assert!(matches!(failure(ended), Error::QueueTimeout(waited) if waited == limit));
    stuck.await.expect("the limit does not end a command that runs");
    assert_eq!(balance(&repository, "a").await, 1);
}

#[tokio::test]
async fn a_command_whose_event_makes_evolve_panic_is_refused() {
    let repository = Flaky::default().process(0);
    repository.execute::<Account>("a", Command::Deposit(1)).await.expect("it fits");
    let overflow = repository.execute::<Account>("a", Command::Deposit(u64::MAX)).await;
    assert!(matches!(failure(overflow), Error::Panic(_)));
    assert_eq!(balance(&repository, "a").await, 1);
}

#[tokio::test]
async fn the_queue_continues_after_dropped_and_panicking_commands() {
    let store = Flaky::default();
    let repository = store.process(0).attempts(u32::MAX);
    let execute = |id, panics| Box::pin(repository.execute::<Seat>(id, panics));
    let mut commands =
        [execute("a", false), execute("a", false), execute("a", true), execute("a", false)];
    for command in &mut commands {
        assert!(command.now_or_never().is_none());
    }
    assert_eq!(queue::count(&store.location()), 1);
    let [running, waiting, panicking, last] = commands;
    execute("b", false).await.expect("another aggregate does not wait");
    drop((waiting, running));
    assert!(
        matches!(failure(panicking.await), Error::Panic(panic) if panic.message() == "planted")
    );
    last.await.expect("it is the first that ends");
    assert_eq!((store.appends.load(Ordering::Relaxed), queue::count(&store.location())), (2, 0));
}

#[tokio::test]
async fn a_query_for_a_type_includes_old_events_that_become_that_type() {
    let store = Flaky::default();
    store.add("account-a", "Deposited", "10", &["t"]).await;
    store.add("account-a", "Moved", "[3, 5]", &["t"]).await;
    let filter = Filter::default().tag("t").kind("Deposited");
    let loaded = Repository::new(store).load::<Account>(Scope::query("a", filter)).await;
    assert_eq!(loaded.expect("it can be read").state.balance, 12);
}
