//! After a restore, no client continues silently on another history (decision 76).

mod clients;
mod fields;
mod numbers;

use quorate::{
    client::{Append, Client, Error, EventsOf, Reason},
    testing::Cluster,
};
use tempfile::TempDir;

/// A cluster of one node, and its backups.
struct Site {
    cluster: Cluster,
    backups: TempDir,
}

impl Site {
    async fn start() -> Self {
        let builder = Cluster::builder(1).etcd().xds().kafka();
        let cluster = builder.settings("restore_lock_wait = \"0s\"\n").start().await;
        Self { cluster, backups: tempfile::tempdir().expect("a folder is made") }
    }

    async fn save(&self, name: &str) {
        self.cluster.save_backup(&self.backups.path().join(name)).await;
    }

    async fn restore(&mut self, name: &str) {
        self.cluster.restore_backup(&self.backups.path().join(name)).await;
    }
}

/// Appends so many events, one by one.
async fn append(client: &Client, stream: &str, count: u64) {
    for _ in 0..count {
        client.events().append(Append::to(stream).event("T", "{}")).await.expect("it is accepted");
    }
}

async fn append_after(client: &Client, stream: &str, version: u64) -> Result<u64, Error> {
    let request = Append::to(stream).event("T", "{}").expected_version(version);
    Ok(client.events().append(request).await?.last_version)
}

/// The version of the last event that a read returns.
async fn read(client: &Client, events: EventsOf) -> Result<u64, Error> {
    let (mut read, mut last) = (client.events().read(events), 0);
    while let Some(batch) = read.next().await? {
        last = batch.events.last().map_or(last, |event| event.version);
    }
    Ok(last)
}

#[track_caller]
fn assert_lost<T: std::fmt::Debug>(outcome: Result<T, Error>) {
    let error = outcome.expect_err("the number is of another history");
    assert_eq!(error.reason(), Some(Reason::WrongIdentity), "{error}");
}
