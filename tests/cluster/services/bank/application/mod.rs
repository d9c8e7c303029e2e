//! A bank: opens accounts, requests transfers, and checks that no money appears or disappears.

pub(crate) mod account;
pub(crate) mod balances;
pub(crate) mod transfer;

use std::{collections::BTreeMap, time::Duration};

use quorate::{
    client::Client,
    eventsourcing::{
        At, BoxError, CommandError, Keys, ProcessManager, Projection as _, Projector, Repository,
    },
    testing::Cluster,
};
use tokio::{task::JoinSet, time::sleep};
use uuid::Uuid;

use account::{Account, AccountCommand};
use balances::{BALANCE, Balances, TOTALS, Totals};
use transfer::{Transfer, TransferCommand, Transfers};

/// The number of accounts.
const ACCOUNTS: u64 = 8;
/// The money in each account at the beginning.
const DEPOSIT: u64 = 1_000;
/// How many transfers are requested at the same time.
const TELLERS: u64 = 8;
/// How many transfers are requested in a run, at least.
const TRANSFERS: u64 = 200;

/// A bank on a cluster.
#[derive(Clone)]
pub(crate) struct Bank {
    client: Client,
    repository: Repository,
    view: Keys,
}

impl Bank {
    /// Opens the accounts, unless an earlier run did.
    pub(crate) async fn open(client: &Client) -> Result<Self, BoxError> {
        let repository = Repository::new(client.clone()).snapshot_every(100);
        let bank = Self { client: client.clone(), repository, view: Keys::new(client) };
        for number in 1..=ACCOUNTS {
            let (id, command) = (number.to_string(), AccountCommand::Open { deposit: DEPOSIT });
            bank.repository.execute_once::<Account>(&format!("open-{id}"), id, command).await?;
        }
        Ok(bank)
    }

    /// Starts the process manager and the projection. They run until the set is dropped.
    pub(crate) fn start(&self) -> JoinSet<BoxError> {
        let mut running = JoinSet::new();
        let manager = ProcessManager::new(&self.client, Transfers);
        running.spawn(async move { manager.run().await.into() });
        let projector = Projector::new(self.client.clone(), self.view.clone(), Balances);
        running.spawn(async move { projector.run().await.into() });
        running
    }

    /// Requests transfers while the leader is killed again and again. Returns the position of the last
    /// request.
    pub(crate) async fn survive(&self, cluster: &mut Cluster, kills: u64) -> Result<u64, BoxError> {
        let request = || {
            let bank = self.clone();
            tokio::spawn(async move { bank.request().await })
        };
        let mut requested = request();
        for kill in 1..=kills {
            let leader = cluster.wait_for_leader().await;
            cluster.kill(leader).await;
            println!("killed leader {kill}, node {leader}");
            // Transfers continue for a while without this node.
            sleep(Duration::from_millis(500)).await;
            cluster.restart(leader).await;
            if requested.is_finished() && kill < kills {
                requested.await??;
                requested = request();
            }
        }
        requested.await?
    }

    /// Requests transfers of random amounts. Some are too large, and some go to an unknown account.
    /// Returns the position of the last request.
    pub(crate) async fn request(&self) -> Result<u64, BoxError> {
        let mut tellers = JoinSet::new();
        for teller in 0..TELLERS {
            let repository = self.repository.clone().by(format!("teller {teller}"));
            tellers.spawn(async move {
                let mut position = 0;
                for _ in (teller..TRANSFERS).step_by(usize::try_from(TELLERS)?) {
                    let id = Uuid::new_v4();
                    let [from, to, amount, ..] = id.as_bytes().map(u64::from);
                    let request = TransferCommand::Request {
                        from: (from % ACCOUNTS + 1).to_string(),
                        to: (to % (ACCOUNTS + 1) + 1).to_string(),
                        amount: amount * 4,
                    };
                    let id = id.to_string();
                    // Repeating it is safe, because it has an id.
                    position = loop {
                        let execute =
                            repository.execute_once::<Transfer>(&id, &id, request.clone());
                        match execute.await {
                            Ok(done) => break done.position,
                            Err(CommandError::Failed(error)) => {
                                eprintln!("requested again: {error}");
                                // A teller backs off during an election.
                                sleep(Duration::from_millis(100)).await;
                            }
                            Err(rejected) => return Err(BoxError::from(rejected)),
                        }
                    };
                }
                Ok(position)
            });
        }
        let mut last = 0;
        while let Some(position) = tellers.join_next().await {
            last = last.max(position??);
        }
        Ok(last)
    }

    /// Waits until all transfers up to this position have ended, and the view includes them.
    pub(crate) async fn settled(&self, position: u64) -> Result<Totals, BoxError> {
        self.view.wait_for(Balances::NAME, position).await?;
        loop {
            let totals = self.view.get::<Totals>(Balances::NAME, TOTALS).await?;
            let totals = totals.unwrap_or_default();
            if totals.requested == totals.completed + totals.failed {
                return Ok(totals);
            }
            // The caller limits this polling.
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// The balances in the view.
    pub(crate) async fn balances(&self) -> Result<BTreeMap<String, u64>, BoxError> {
        self.view.list(Balances::NAME, BALANCE).await
    }

    /// Checks that the view has all the money, and agrees with the accounts.
    pub(crate) async fn check(&self) -> Result<u64, BoxError> {
        let balances = self.balances().await?;
        for (name, balance) in &balances {
            let id = name.trim_start_matches(BALANCE);
            let account = self.repository.load::<Account>(id).await?.state;
            if account.balance != *balance {
                let Account { balance: actual, .. } = account;
                return Err(format!("account {id} has {actual}, and the view {balance}").into());
            }
        }
        let sum = balances.values().sum();
        if sum != ACCOUNTS * DEPOSIT {
            return Err(format!("{} were paid in, and there are {sum}", ACCOUNTS * DEPOSIT).into());
        }
        Ok(sum)
    }

    /// Prints who changed an account and when, and its balance at that time.
    pub(crate) async fn audit(&self, id: &str, last: usize) -> Result<(), BoxError> {
        let history = self.repository.history::<Account>(id).await?;
        for change in &history[history.len().saturating_sub(last)..] {
            let at = At::Version(change.version());
            let balance = self.repository.load_at::<Account>(id, at).await?.state.balance;
            let (age, actor) = (change.time().elapsed()?, change.actor().unwrap_or("-"));
            for event in change.of::<Account>()? {
                println!(
                    "  {:>4} s ago  {actor:<10} balance {balance:>5}  {event:?}",
                    age.as_secs()
                );
            }
        }
        Ok(())
    }

    /// Builds the view again from the first event, and checks that it is the same.
    pub(crate) async fn rebuild(&self) -> Result<(), BoxError> {
        let before = self.balances().await?;
        self.view.delete(Balances::NAME, Balances::VERSION).await?;
        Projector::new(self.client.clone(), self.view.clone(), Balances).catch_up().await?;
        let after = self.balances().await?;
        if before == after { Ok(()) } else { Err(format!("{before:?} became {after:?}").into()) }
    }
}
