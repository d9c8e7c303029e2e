//! What operators do to a running application: deployments, trims, deletions, erasures and restores.

mod aggregates;
mod processes;
mod side_by_side;
mod views;

use std::{collections::BTreeMap, future::Future, path::PathBuf, time::Duration};

use quorate::testing::Cluster;
use quorate_eventsourcing::{
    BoxError, Client, MemoryView, Projection, Projector, Recorded, Repository, Selection,
    Store as _,
    pb::{
        AppendRequest, DeleteStreamRequest, EraseStreamRequest, Event, ReadRequest,
        SetStreamLimitsRequest, StreamLimits, TrimStreamRequest, trim_stream_request::Before,
    },
};

use crate::{
    WAIT_TIMEOUT,
    bank::{self, Account, Command},
};

/// A cluster of one node, and what an operator does with it.
struct Site {
    cluster: Cluster,
    client: Client,
    repository: Repository,
}

impl Site {
    async fn start() -> Self {
        let cluster = Cluster::start(1).await;
        let client = cluster.client();
        Self { repository: Repository::new(client.clone()), cluster, client }
    }

    /// Returns the position of the last deposit.
    async fn deposit(&self, id: &str, amounts: &[u64]) -> u64 {
        let mut position = 0;
        for amount in amounts {
            position = self.append(&format!("account-{id}"), deposited(*amount)).await;
        }
        position
    }

    async fn append(&self, stream: &str, event: Event) -> u64 {
        let request =
            AppendRequest { stream: stream.into(), events: vec![event], ..Default::default() };
        self.client.append(request).await.expect("there is no condition").last_position
    }

    async fn balance(&self, id: &str) -> u64 {
        self.repository.load::<Account>(id).await.expect("it can be read").state.balance
    }

    async fn execute(&self, id: &str, command: Command) {
        self.repository.execute::<Account>(id, command).await.expect("it is possible");
    }

    async fn trim(&self, stream: &str, before: u64) {
        let before = Some(Before::BeforeVersion(before));
        let request = TrimStreamRequest { stream: stream.into(), before, ..Default::default() };
        self.client.events().trim_stream(request).await.expect("the stream has the version");
    }

    async fn delete(&self, stream: &str) {
        let request = DeleteStreamRequest { stream: stream.into(), ..Default::default() };
        self.client.events().delete_stream(request).await.expect("it exists");
    }

    async fn erase(&self, stream: &str) {
        self.delete(stream).await;
        let request = EraseStreamRequest { stream: stream.into(), ..Default::default() };
        self.client.events().erase_stream(request).await.expect("it existed");
        until(async || self.client.describe(stream).await.expect("it can be read").is_none()).await;
    }

    async fn limit(&self, stream: &str, limits: StreamLimits) {
        let (stream, limits) = (stream.into(), Some(limits));
        let request = SetStreamLimitsRequest { stream, limits, ..Default::default() };
        self.client.events().set_stream_limits(request).await.expect("they are valid");
    }

    /// Appends three deposits with a key, and waits until compaction has left only the last one.
    async fn compact(&self, stream: &str) {
        for amount in 1..=3 {
            self.append(stream, Event { key: Some("key".into()), ..deposited(amount) }).await;
        }
        let compaction_lag = Duration::from_millis(1).try_into().ok();
        self.limit(
            stream,
            StreamLimits { compact: Some(true), compaction_lag, ..Default::default() },
        )
        .await;
        until(async || {
            let request = ReadRequest { stream: stream.into(), ..Default::default() };
            let read = self.client.events().read(request).next().await.expect("it can be read");
            read.is_some_and(|read| {
                read.events.iter().filter(|event| event.key.is_some()).count() == 1
            })
        })
        .await;
    }

    /// Removes an event of `account-ID` that is appended here. With `Trim`, only the stream's last one stays.
    async fn lose(&self, id: &str, removal: Removal) {
        let stream = &format!("account-{id}");
        self.deposit(id, &[10]).await;
        let version =
            self.client.describe(stream).await.expect("it can be read").expect("it exists").version;
        match removal {
            Removal::Trim => {
                self.deposit(id, &[10]).await;
                self.trim(stream, version + 1).await;
            }
            Removal::TrimAll => self.trim(stream, version + 1).await,
            Removal::Retention => {
                self.limit(stream, StreamLimits { max_count: Some(1), ..Default::default() }).await;
                self.deposit(id, &[10]).await;
            }
            Removal::Compaction => self.compact(stream).await,
            Removal::Deletion => self.delete(stream).await,
            Removal::Recreation => {
                self.delete(stream).await;
                self.deposit(id, &[10]).await;
            }
            Removal::Erasure => self.erase(stream).await,
        }
    }

    fn backup_file(&self) -> PathBuf {
        self.cluster.data_dir(1).with_file_name("backup")
    }

    async fn backup(&self) {
        self.cluster.save_backup(&self.backup_file()).await;
    }

    async fn restore(&mut self) {
        self.cluster.restore_backup(&self.backup_file()).await;
    }

    fn projector(&self, view: &Sums, selection: Selection) -> Projector<Sums, Sum> {
        Projector::new(self.client.clone(), view.clone(), Sum(selection))
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Removal {
    Trim,
    TrimAll,
    Retention,
    Compaction,
    Deletion,
    Recreation,
    Erasure,
}

const REMOVALS: [Removal; 7] = {
    use Removal::{Compaction, Deletion, Erasure, Recreation, Retention, Trim, TrimAll};
    [Trim, TrimAll, Retention, Compaction, Deletion, Recreation, Erasure]
};

fn event(kind: &str, amount: u64) -> Event {
    let data = Some(amount.to_string().into());
    Event { r#type: kind.into(), data, tags: vec!["bank".into()], ..Event::default() }
}

fn deposited(amount: u64) -> Event {
    event("Deposited", amount)
}

fn accounts() -> Selection {
    Selection::of::<Account>()
}

type Sums = MemoryView<BTreeMap<String, u64>>;

/// The balance of each account.
struct Sum(Selection);

impl Projection<BTreeMap<String, u64>> for Sum {
    const NAME: &'static str = "sums";

    fn events(&self) -> Selection {
        self.0.clone()
    }

    async fn apply(
        &self,
        view: &mut BTreeMap<String, u64>,
        event: &Recorded,
    ) -> Result<(), BoxError> {
        for happened in event.of::<Account>()? {
            let balance = view.entry(event.record().stream.replace("account-", "")).or_default();
            *balance = bank::after(*balance, &happened);
        }
        Ok(())
    }
}

async fn in_time<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, work).await.expect("it ends in time")
}

async fn until(holds: impl AsyncFn() -> bool) {
    let mut looks = tokio::time::interval(Duration::from_millis(20));
    in_time(async {
        while !holds().await {
            looks.tick().await;
        }
    })
    .await;
}
