//! Exercise 1: copies increment a counter under a lock. Each write must add exactly one.

use std::time::Duration;

use super::{customer::PROGRESS_LIMIT, data};
use crate::{
    call::Actor,
    cluster::Cluster,
    plan::{Kind, Step},
    process::Environment,
    run::{Stop, Violation},
    scenario::Scenario,
};

pub(super) const FAULTS: &[Kind] = &[
    Kind::HoldWrite,
    Kind::HoldAnswer,
    Kind::KillLeader,
    Kind::KillWriter,
    Kind::HoldWrite,
    Kind::Cut,
];

const KEY: &str = "counter";

pub(super) struct Counter(pub(super) Cluster);

impl Counter {
    /// Waits for a further write of the counter, and returns whether one has come.
    async fn rises(&self, limit: Duration) -> Result<bool, Stop> {
        let mut watch = self.0.client.kv().watch(quorate_client::Watch::key(KEY)).await?;
        let change = async {
            while watch.next().await?.is_some_and(|response| response.events.is_empty()) {}
            Ok(true)
        };
        tokio::time::timeout(limit, change).await.unwrap_or(Ok(false))
    }
}

#[tonic::async_trait]
impl Scenario for Counter {
    fn environment(&self, copy: u64) -> Result<Environment, Stop> {
        self.0.environment(copy)
    }

    async fn await_start(&self) -> Result<(), Stop> {
        self.0.copies.await_connections().await?;
        let limit = self.0.copies.start_limit;
        if self.rises(limit).await? {
            return Ok(());
        }
        let why = format!("no copy wrote the key {KEY:?} within {limit:?} (--start-timeout)");
        Err(Stop::because_of(Actor::Copy(1), why))
    }

    async fn work(&self) -> Result<(), Stop> {
        self.0.run.recovering.cancelled().await;
        if self.rises(PROGRESS_LIMIT).await? {
            return Ok(());
        }
        let text = format!("the counter has not risen for {PROGRESS_LIMIT:?} after the last fault");
        Err(Violation { text, output_of: Some(Actor::Copy(1)), ..Violation::default() }.into())
    }

    async fn inject(&self, step: Step) -> Result<(), Stop> {
        self.0.inject(step).await
    }

    async fn check(&self) -> Result<(), Stop> {
        let versions = data::versions(&self.0, KEY).await?;
        for (index, version) in versions.iter().enumerate() {
            let expected = index + 1;
            let text = match version.text.parse::<usize>() {
                Ok(value) if value == expected => continue,
                Ok(value) if value < expected => {
                    format!("an increment is lost: write {expected} set the counter to {value}")
                }
                _ => format!(
                    "write {expected} must set the counter to {expected}, not to {:?}",
                    version.text
                ),
            };
            return Err(data::wrong_version(&self.0, &versions, index, text));
        }
        Ok(())
    }
}
