//! Fields that one release of a program writes, and another does not know.

use serde::{Deserialize, Serialize};

use super::Flaky;
use crate::{
    Aggregate, BoxError, CommandError, Error, MemoryView, Projection, ProjectionError, Projector,
    Recorded, RecordedEvent, Repository, Selection, Store as _, without_fields,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Event<D> {
    Deposited(D),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Deposit {
    amount: u64,
}

/// The new field, as the guide declares it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct DepositWithFee {
    amount: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fee: Option<u64>,
}

/// A release of the same aggregate, whose command is a deposit that adds `net` to the balance.
macro_rules! release {
    ($name:ident, $deposit:ty, $net:expr $(, $item:item)?) => {
        #[derive(Debug, Default, Serialize, Deserialize)]
        #[serde(rename = "Account")]
        struct $name {
            balance: u64,
        }

        impl Aggregate for $name {
            const NAME: &'static str = "account";
            type Command = $deposit;
            type Event = Event<$deposit>;
            type Rejection = String;

            fn decide(&self, deposit: $deposit) -> Result<Vec<Self::Event>, String> {
                Ok(vec![Event::Deposited(deposit)])
            }

            fn evolve(self, Event::Deposited(deposit): &Self::Event) -> Self {
                let net: fn(&$deposit) -> u64 = $net;
                Self { balance: self.balance + net(deposit) }
            }

            $($item)?
        }
    };
}

release!(Old, Deposit, |deposit| deposit.amount);
release!(New, DepositWithFee, |deposit| deposit.amount - deposit.fee.unwrap_or(0));
release!(Lenient, Deposit, |deposit| deposit.amount, const IGNORES_UNKNOWN_FIELDS: bool = true;);
release!(
    Retiring,
    Deposit,
    |deposit| deposit.amount,
    fn upcast(old: &RecordedEvent) -> Result<Option<Vec<Self::Event>>, BoxError> {
        Ok(Some(vec![without_fields(old, &["fee"])?]))
    }
);

const WITH_FEE: DepositWithFee = DepositWithFee { amount: 100, fee: Some(30) };

/// Counts events without decoding them.
struct Count(Selection);

impl Projection<u64> for Count {
    const NAME: &'static str = "count";

    fn events(&self) -> Selection {
        self.0.clone()
    }

    async fn apply(&self, count: &mut u64, _: &Recorded) -> Result<(), BoxError> {
        *count += 1;
        Ok(())
    }
}

fn with_snapshots(store: &Flaky) -> Repository {
    store.process(0).snapshot_every(1)
}

#[tokio::test]
async fn old_code_stops_at_a_new_field_and_names_it() {
    let store = Flaky::default();
    let repository = with_snapshots(&store);
    repository.execute::<New>("a", WITH_FEE).await.expect("appended");

    let error = repository.load::<Old>("a").await.expect_err("it would drop the fee");
    assert!(matches!(&error, Error::UnknownField(unknown) if unknown.field == "fee"), "{error}");
    let refused = repository.execute::<Old>("a", Deposit { amount: 1 }).await;
    assert!(matches!(refused, Err(CommandError::Failed(Error::UnknownField(_)))));
    assert_eq!(repository.load::<New>("a").await.expect("it knows the fee").state.balance, 70);
}

#[tokio::test]
async fn a_projection_stops_before_a_new_field_and_new_code_continues_there() {
    let store = Flaky::default();
    let repository = store.process(0);
    repository.execute::<Old>("a", Deposit { amount: 1 }).await.expect("appended");
    repository.execute::<New>("a", WITH_FEE).await.expect("appended");
    let view = MemoryView::<u64>::default();
    let projector = |selection| Projector::new(store.clone(), view.clone(), Count(selection));

    let stopped = projector(Selection::of::<Old>()).catch_up().await;
    assert!(
        matches!(stopped, Err(ProjectionError::UnknownField(unknown)) if unknown.position == 2)
    );
    assert_eq!(*view.read(), 1);
    projector(Selection::of::<New>()).catch_up().await.expect("it knows the fee");
    assert_eq!(*view.read(), 2);
}

#[tokio::test]
async fn old_and_new_code_run_side_by_side_until_a_command_sets_the_new_field() {
    let store = Flaky::default();
    let repository = with_snapshots(&store);
    let without_fee = DepositWithFee { amount: 10, fee: None };
    for _ in 0..3 {
        repository.execute::<New>("a", without_fee.clone()).await.expect("it reads old events");
        repository.execute::<Old>("a", Deposit { amount: 1 }).await.expect("no fee is written");
    }
    let old_view = MemoryView::<u64>::default();
    let old_projector = Projector::new(store.clone(), old_view, Count(Selection::of::<Old>()));
    old_projector.catch_up().await.expect("no fee is written");

    repository.execute::<New>("a", WITH_FEE).await.expect("appended");
    assert_eq!(repository.load::<New>("a").await.expect("loaded").state.balance, 103);
}

#[tokio::test]
async fn a_load_that_has_ignored_a_field_saves_no_snapshot() {
    let store = Flaky::default();
    let repository = with_snapshots(&store);
    repository.execute::<New>("a", WITH_FEE).await.expect("appended");

    assert_eq!(repository.load::<Lenient>("a").await.expect("it opted out").state.balance, 100);
    assert!(matches!(repository.save_snapshot::<Lenient>("a").await, Err(Error::Encode(_))));
    assert_eq!(store.snapshot("account-a").await.expect("read"), None);
    assert_eq!(repository.load::<New>("a").await.expect("loaded").state.balance, 70);
}

#[tokio::test]
async fn an_upcast_retires_only_the_fields_that_it_names() {
    let store = Flaky::default();
    let repository = store.process(0);
    store.add("account-a", "Deposited", r#"{"amount": 5, "fee": 1}"#, &[]).await;
    assert_eq!(repository.load::<Retiring>("a").await.expect("it is retired").state.balance, 5);

    store.add("account-a", "Deposited", r#"{"amount": 5, "fee": 1, "tax": 2}"#, &[]).await;
    let error = repository.load::<Retiring>("a").await.expect_err("it would drop the tax");
    assert!(matches!(&error, Error::UnknownField(unknown) if unknown.field == "tax"), "{error}");
}
