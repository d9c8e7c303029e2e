//! Exercise 3: consumers add up sales. Each total must always be the sum of its item's first sales, and at last of all.
//!
//! Sale `n` has the quantity `n`, so a total reveals which sale it lacks or has twice.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::sleep;

use super::data;
use crate::{
    call::Actor,
    cluster::{Cluster, DRAIN_LIMIT},
    plan::{Kind, Step},
    process::Environment,
    run::{Stop, Violation},
    scenario::Scenario,
};
use quorate_proto::{
    event::v1::{AppendRequest, Event},
    group::v1::{CreateRequest, Group, Strategy},
};

pub(super) const FAULTS: &[Kind] = &[
    Kind::KillConsumer,
    Kind::KillWriter,
    Kind::KillLeader,
    Kind::KillWriter,
    Kind::LateWrite,
    Kind::KillWriter,
    Kind::DropAnswers,
    Kind::Cut,
];

const STREAM: &str = "sales";
const GROUP: &str = "totals";
const ITEMS: [&str; 2] = ["tea", "cake"];
const ACK_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two sales.
const PACE: Duration = Duration::from_millis(150);

pub(super) struct Totals {
    cluster: Cluster,
    /// The number of the last sale that was sent.
    sales: AtomicU64,
}

const fn item(sale: u64) -> &'static str {
    ITEMS[sale as usize % ITEMS.len()]
}

impl Totals {
    pub(super) async fn start(cluster: Cluster) -> Result<Self, Stop> {
        let group = Group {
            name: GROUP.to_owned(),
            stream: STREAM.to_owned(),
            strategy: Strategy::OrderedByKey.into(),
            ack_timeout: ACK_TIMEOUT.try_into().ok(),
            max_attempts: 100,
            ..Group::default()
        };
        cluster
            .client
            .groups()
            .create(CreateRequest { group: Some(group), ..CreateRequest::default() })
            .await?;
        Ok(Self { cluster, sales: AtomicU64::new(0) })
    }

    async fn sell(&self) -> Result<(), Stop> {
        let sale = self.sales.fetch_add(1, Ordering::Relaxed) + 1;
        let event = Event {
            r#type: "Sold".to_owned(),
            key: Some(item(sale).into()),
            data: Some(format!(r#"{{"item": "{}", "quantity": {sale}}}"#, item(sale)).into()),
            ..Event::default()
        };
        let append = AppendRequest {
            stream: STREAM.to_owned(),
            events: vec![event],
            ..AppendRequest::default()
        };
        self.cluster.client.events().append(append).await?;
        Ok(())
    }

    /// Checks each value of an item's total, and returns the first sale that the last one lacks.
    async fn check_item(&self, name: &str) -> Result<Option<u64>, Stop> {
        let key = format!("totals/{name}");
        let versions = data::versions(&self.cluster, &key).await?;
        let sales = (1..=self.sales.load(Ordering::Relaxed)).filter(|sale| item(*sale) == name);
        let mut uncounted = sales.peekable();
        let mut total = 0;
        let mut last_sale = 0;
        for (index, version) in versions.iter().enumerate() {
            let value = version.text.parse::<u64>().ok();
            let before = total;
            let repeated = last_sale;
            let next = uncounted.peek().copied();
            // One write may add several sales.
            while value.is_some_and(|value| total < value)
                && let Some(sale) = uncounted.next()
            {
                total += sale;
                last_sale = sale;
            }
            let change = format!("{key:?} went from {before} to {}", version.text);
            let text = match (value, next) {
                (Some(value), _) if value == total => continue,
                (Some(value), _) if value == before + repeated => {
                    format!("sale {repeated} is counted twice: {change}")
                }
                (Some(value), Some(next)) if value > before => {
                    format!("{change}, but the next sale has the quantity {next}")
                }
                _ => format!("a total is wrong: {change}"),
            };
            return Err(data::wrong_version(&self.cluster, &versions, index, text));
        }
        Ok(uncounted.next())
    }
}

#[tonic::async_trait]
impl Scenario for Totals {
    fn environment(&self, copy: u64) -> Result<Environment, Stop> {
        self.cluster.environment(copy)
    }

    async fn await_start(&self) -> Result<(), Stop> {
        self.cluster.copies.await_connections().await
    }

    async fn work(&self) -> Result<(), Stop> {
        while !self.cluster.run.recovering.is_cancelled() {
            self.sell().await?;
            sleep(PACE).await;
        }
        if self.cluster.drain_groups().await? {
            return Ok(());
        }
        self.check().await?;
        let text = format!("the group still has sales, {DRAIN_LIMIT:?} after the last fault");
        Err(Violation { text, output_of: Some(Actor::Copy(1)), ..Violation::default() }.into())
    }

    async fn inject(&self, step: Step) -> Result<(), Stop> {
        self.cluster.inject(step).await
    }

    async fn check(&self) -> Result<(), Stop> {
        for name in ITEMS {
            self.check_item(name).await?;
        }
        Ok(())
    }

    async fn judge(&self) -> Result<(), Stop> {
        for name in ITEMS {
            if let Some(sale) = self.check_item(name).await? {
                let text =
                    format!("the group is done with sale {sale}, but \"totals/{name}\" lacks it");
                return Err(Violation {
                    text,
                    output_of: Some(Actor::Copy(1)),
                    ..Violation::default()
                }
                .into());
            }
        }
        Ok(())
    }
}
