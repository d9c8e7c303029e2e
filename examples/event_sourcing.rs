//! Event sourcing and CQRS: commands, an aggregate, a read model, and a replay.
//!
//! Only events are stored. Two commands cannot both spend the same money, and a read model that is
//! lost or wrong can be built again.

use std::collections::BTreeMap;

use quorate_eventsourcing::{
    Aggregate, BoxError, CommandError, MemoryView, Projection, Projector, Recorded, Repository,
    Selection,
};
use quorate_harness::Cluster;
use serde::{Deserialize, Serialize};

/// The state of an account.
#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
}

/// What can be asked for.
#[derive(Clone)]
enum Command {
    Deposit(u64),
    Withdraw(u64),
}

/// What can happen. The events are stored, so choose their names with care.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Event {
    Deposited { amount: u64 },
    Withdrawn { amount: u64 },
}

impl Aggregate for Account {
    const NAME: &'static str = "account";
    type Command = Command;
    type Event = Event;
    type Rejection = String;

    fn decide(&self, command: Command) -> Result<Vec<Event>, String> {
        match command {
            Command::Deposit(amount) if amount > u64::MAX - self.balance => Err("too much".into()),
            Command::Deposit(amount) => Ok(vec![Event::Deposited { amount }]),
            Command::Withdraw(amount) if amount > self.balance => {
                Err(format!("only {} are left", self.balance))
            }
            Command::Withdraw(amount) => Ok(vec![Event::Withdrawn { amount }]),
        }
    }

    fn evolve(self, event: &Event) -> Self {
        match event {
            Event::Deposited { amount } => Self { balance: self.balance + amount },
            Event::Withdrawn { amount } => Self { balance: self.balance - amount },
        }
    }
}

/// The read model: the balance of each account.
type View = BTreeMap<String, u64>;

struct Balances;

impl Projection<View> for Balances {
    const NAME: &'static str = "balances";

    fn events(&self) -> Selection {
        Selection::of::<Account>()
    }

    async fn apply(&self, view: &mut View, event: &Recorded) -> Result<(), BoxError> {
        let id = event.id_of::<Account>().ok_or("not an account")?;
        let balance = view.entry(id.to_owned()).or_default();
        for event in event.of::<Account>()? {
            match event {
                Event::Deposited { amount } => *balance += amount,
                Event::Withdrawn { amount } => *balance -= amount,
            }
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    let live = MemoryView::<View>::default();
    let projector = Projector::new(client.clone(), live.clone(), Balances);
    let projecting = tokio::spawn(async move { projector.run().await });

    let accounts = Repository::new(client.clone());
    accounts.execute::<Account>("ada", Command::Deposit(100)).await?;
    println!("ada deposits 100, and then withdraws 70 at two machines at once");
    let other_machine = Repository::new(client.clone());
    let withdrawals = tokio::join!(
        accounts.execute::<Account>("ada", Command::Withdraw(70)),
        other_machine.execute::<Account>("ada", Command::Withdraw(70)),
    );
    match withdrawals {
        (Ok(_), Err(CommandError::Rejected(why))) | (Err(CommandError::Rejected(why)), Ok(_)) => {
            println!("  one succeeds, and the other is rejected: {why}");
        }
        _ => return Err("exactly one withdrawal must succeed".into()),
    }

    let deposit = accounts.execute::<Account>("bob", Command::Deposit(5)).await?;
    // A read model lags behind the commands, so this waits for the deposit.
    let balances = live.read_at(deposit.position).await?;
    println!("bob deposits 5; the read model has {balances:?}");
    assert_eq!((balances["ada"], balances["bob"]), (30, 5));

    projecting.abort();
    let view = MemoryView::<View>::default();
    Projector::new(client.clone(), view.clone(), Balances).catch_up().await?;
    println!("the read model is lost; a replay of the events gives {:?}", view.read());
    assert_eq!(view.read(), balances);
    cluster.stop_all().await;
    Ok(())
}
