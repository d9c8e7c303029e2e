//! A service with event sourcing. Usage: soak-bank ENDPOINT CA-FILE TOKEN-FILE
//!
//! It deposits 1 into each account in turn, and prints a line after each round. It exits if a
//! balance is wrong, or at an error that the guide does not tell it to handle.

use std::{collections::BTreeMap, env, fs, time::Duration};

use quorate_client::{Client, Tls};
use quorate_eventsourcing::{
    Aggregate, BoxError, CommandError, Error, MemoryView, Projection, Projector, Recorded,
    Repository, Selection, StoreError,
};
use serde::{Deserialize, Serialize};

const ACCOUNTS: u64 = 20;
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Event {
    Deposited { balance: u64 },
}

impl Aggregate for Account {
    const NAME: &'static str = "account";
    type Command = ();
    type Event = Event;
    type Rejection = String;

    fn decide(&self, (): ()) -> Result<Vec<Event>, String> {
        Ok(vec![Event::Deposited { balance: self.balance + 1 }])
    }

    fn evolve(self, _: &Event) -> Self {
        Self { balance: self.balance + 1 }
    }
}

/// For each account: the number of its deposits, and the balance that the last one has computed.
type View = BTreeMap<String, (u64, u64)>;

struct Balances;

impl Projection<View> for Balances {
    const NAME: &'static str = "balances";

    fn events(&self) -> Selection {
        Selection::of::<Account>()
    }

    async fn apply(&self, view: &mut View, event: &Recorded) -> Result<(), BoxError> {
        let id = event.id_of::<Account>().ok_or("not an account")?;
        let row = view.entry(id.to_owned()).or_default();
        for Event::Deposited { balance } in event.of::<Account>()? {
            *row = (row.0 + 1, balance);
        }
        Ok(())
    }
}

/// Whether the guide says to repeat the command with its id.
fn is_temporary(error: &StoreError) -> bool {
    match error {
        StoreError::Unknown(_) => true,
        StoreError::Other(error) => {
            error.downcast_ref().is_some_and(quorate_client::Error::is_outage)
        }
        StoreError::Conflict(_) | StoreError::Trimmed(_) => false,
    }
}

async fn deposit(client: Client, view: MemoryView<View>) -> Result<(), BoxError> {
    let accounts = Repository::new(client).snapshot_every(100);
    for round in 1.. {
        for account in (0..ACCOUNTS).map(|number| number.to_string()) {
            let id = format!("{round}/{account}");
            let executed = loop {
                // This sets the rate of the load, and of its retries.
                tokio::time::sleep(PAUSE).await;
                match accounts.execute_once::<Account>(&id, &account, ()).await {
                    Err(CommandError::Failed(Error::Store(error))) if is_temporary(&error) => {
                        eprintln!("repeating deposit {id}: {error}");
                    }
                    other => break other?,
                }
            };
            let found = view.read_at(executed.position).await?[&account];
            assert_eq!(found, (round, round), "account {account}");
        }
        println!("round {round}");
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let arguments = Vec::from_iter(env::args().skip(1));
    let [endpoint, ca, token] = &arguments[..] else {
        return Err("usage: soak-bank ENDPOINT CA-FILE TOKEN-FILE".into());
    };
    let tls = Tls::trusting(fs::read(ca)?);
    let client = Client::builder().endpoints([endpoint]).tls(tls).token_file(token).build()?;
    let view = MemoryView::<View>::default();
    let projector = Projector::new(client.clone(), view.clone(), Balances);
    tokio::select! {
        stopped = projector.run() => Err(format!("the projection has stopped: {stopped:?}").into()),
        ended = deposit(client, view) => ended,
    }
}
