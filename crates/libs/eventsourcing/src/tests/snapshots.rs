//! Snapshots of states that JSON does not hold well, and those of release 0.1.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    fmt::Debug,
    sync::atomic::Ordering,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Account, Event, Flaky, balance};
use crate::{Aggregate, Error, Store as _, snapshot::fingerprint};

/// A state that a deposit changes.
trait Part: Debug + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn add(&mut self, amount: u64);
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct State<T>(T);

impl<T: Part> Aggregate for State<T> {
    const NAME: &'static str = "account";
    type Command = ();
    type Event = Event;
    type Rejection = String;

    fn decide(&self, (): ()) -> Result<Vec<Event>, String> {
        Ok(Vec::new())
    }

    fn evolve(mut self, event: &Event) -> Self {
        if let Event::Deposited(amount) = event {
            self.0.add(*amount);
        }
        self
    }
}

macro_rules! part {
    ($type:ty, |$state:ident, $amount:ident| $add:expr) => {
        impl Part for $type {
            fn add(&mut self, $amount: u64) {
                let $state = self;
                $add;
            }
        }
    };
}

part!(HashSet<u64>, |part, n| part.insert(n));
part!(HashMap<u64, HashSet<u64>>, |part, n| part.entry(n % 3).or_default().insert(n));
part!(HashMap<(u64, bool), i128>, |part, n| part.insert((n, true), i128::MIN));
part!(BTreeMap<Vec<u8>, u64>, |part, n| part.insert(n.to_le_bytes().into(), n));
part!(u128, |part, n| *part = u128::MAX - u128::from(n));
part!(Vec<Option<f64>>, |part, _n| part
    .extend([0.1 + 0.2, -0.0, f64::NAN, f64::INFINITY].map(Some)));
part!(Vec<f32>, |part, _n| part.push(0.1));
part!(Option<Option<u8>>, |part, _n| *part = Some(None));

async fn nine_deposits() -> Flaky {
    let store = Flaky::default();
    for amount in ["1", "2", "3", "4", "5", "6", "7", "8", "9"] {
        store.add("account-a", "Deposited", amount, &[]).await;
    }
    store
}

async fn is_folded_once<T: Part>(is_same: impl Fn(&T, &T) -> bool) {
    let store = nine_deposits().await;
    let repository = store.process(0).snapshot_every(5);
    let load = async || repository.load::<State<T>>("a").await.expect("it can be read").state.0;
    let folded = load().await;
    for _ in 0..10 {
        assert!(is_same(&load().await, &folded), "{folded:?}");
    }
    let counts = [&store.read, &store.snapshots].map(|count| count.load(Ordering::Relaxed));
    assert_eq!(counts, [9 + 10, 1], "{folded:?}");
}

#[tokio::test]
async fn snapshots_work_for_hash_tables_any_keys_and_any_numbers() {
    is_folded_once::<HashSet<u64>>(PartialEq::eq).await;
    is_folded_once::<HashMap<u64, HashSet<u64>>>(PartialEq::eq).await;
    is_folded_once::<HashMap<(u64, bool), i128>>(PartialEq::eq).await;
    is_folded_once::<BTreeMap<Vec<u8>, u64>>(PartialEq::eq).await;
    is_folded_once::<u128>(PartialEq::eq).await;
    is_folded_once::<Vec<f32>>(PartialEq::eq).await;
    is_folded_once::<Vec<Option<f64>>>(|a, b| format!("{a:?}") == format!("{b:?}")).await;
}

#[tokio::test]
async fn a_state_that_no_snapshot_holds_is_an_error_and_is_folded_each_time() {
    let store = nine_deposits().await;
    let repository = store.process(0).snapshot_every(1);
    for _ in 0..2 {
        let loaded = repository.load::<State<Option<Option<u8>>>>("a").await;
        assert_eq!(loaded.expect("it can be read").state.0, Some(None));
    }
    let saved = repository.save_snapshot::<State<Option<Option<u8>>>>("a").await;
    assert!(matches!(saved, Err(Error::Encode(_))));
    assert_eq!(store.snapshots.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn the_smallest_and_the_largest_interval_save_no_snapshot() {
    let store = nine_deposits().await;
    for events in [0, u64::MAX] {
        assert_eq!(balance(&store.process(0).snapshot_every(events), "a").await, 45);
    }
    assert_eq!(store.snapshots.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn events_and_snapshots_of_release_0_1_load() {
    let store = Flaky::default();
    store.add("account-a", "Deposited", "100", &[]).await;
    store.add("account-a", "Withdrawn", r#"{"amount":30}"#, &[]).await;
    let repository = store.process(0).snapshot_every(100);
    assert_eq!(balance(&repository, "a").await, 70);

    // Other states than the events give, which shows that the snapshots are used.
    let save = async |bytes: &'static str| {
        store.save_snapshot("account-a", bytes.into(), store.snapshot("account-a").await?).await
    };
    save(r#"{"state_version":1,"version":1,"position":1,"state":{"balance":500}}"#).await.unwrap();
    assert_eq!(balance(&repository, "a").await, 470);
    save(r#"{"state_version":1,"version":2,"position":2,"state":[3,1,4,5,9,2,6]}"#).await.unwrap();
    let set = repository.load::<State<HashSet<u64>>>("a").await.expect("it can be read").state.0;
    assert_eq!(set.len(), 7);
    save(r#"{"state_version":1,"version":1,"position":1,"state":{"balance":5,"a":1}}"#)
        .await
        .unwrap();
    assert_eq!(repository.load::<Account>("a").await.unwrap().state.balance, 70, "other fields");
}

#[test]
fn the_fingerprint_of_stored_snapshots_never_changes() {
    let state =
        (Account { balance: 7 }, Some(1.5), "text", BTreeSet::from([1, 2]), Event::Deposited(1));
    let state = (state, BTreeMap::from([((), true)]), None::<u8>, Event::Withdrawn { amount: 2 });
    assert_eq!(fingerprint::of(&state).expect("it is serializable"), 14_216_289_939_095_817_510);
}
