//! Compares the sets of orders in the stores with each other, and with what the clients reported.
//!
//! It reads the databases with plain SQL, never through the library that it checks.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
};

use quorate_client::{Client, EventsOf, Filter};
use quorate_proto::transaction::v1::{
    BranchInDoubt, DescribeRequest, DescribeResponse, ListRequest,
};
use sqlx::{Executor as _, MySqlPool, PgPool, Row as _, query_scalar};

use super::process::eventually;
use crate::Result;

/// The number of items. Consecutive orders take different ones, so a prepared branch blocks few others.
pub(crate) const ITEMS: i64 = 1_000;
/// The first stock of each item.
pub(crate) const PIECES: i64 = 1_000;
/// The most ids that an error names.
const SHOWN_MAX: usize = 10;

/// What is known about an order without a look at the stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Placed,
    Aborted,
    Unknown,
}

/// Hands out the ids of orders, and remembers their outcomes.
#[derive(Default)]
pub(crate) struct Ledger {
    last_id: Cell<i64>,
    placed: RefCell<BTreeSet<i64>>,
    aborted: RefCell<BTreeSet<i64>>,
}

impl Ledger {
    /// A new order's id, and its item.
    pub(crate) fn next_order(&self) -> (i64, i64) {
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        (id, id % ITEMS)
    }

    /// Records an outcome. Two that contradict each other make the books fail.
    pub(crate) fn record(&self, id: i64, outcome: Outcome) {
        let set = match outcome {
            Outcome::Placed => &self.placed,
            Outcome::Aborted => &self.aborted,
            Outcome::Unknown => return,
        };
        set.borrow_mut().insert(id);
    }

    /// How many orders are known to be placed.
    pub(crate) fn placed(&self) -> usize {
        self.placed.borrow().len()
    }

    /// The numbers of all outcomes, as text.
    pub(crate) fn summary(&self) -> String {
        let (all, aborted) = (self.last_id.get(), self.aborted.borrow().len());
        format!(
            "of {all} attempts, {} were known as placed and {aborted} as aborted",
            self.placed()
        )
    }
}

/// Connections to the three stores, and the ledger.
pub(crate) struct Books {
    pub(crate) client: Client,
    pub(crate) orders: PgPool,
    pub(crate) stock: MySqlPool,
    pub(crate) ledger: Ledger,
}

impl Books {
    /// Checks all orders and the stock, and returns the number of orders. No client may be running.
    pub(crate) async fn check(&self) -> Result<usize> {
        let count = self.check_orders(None).await?;
        let wrong = "SELECT item FROM stock \
            LEFT JOIN (SELECT item, COUNT(*) AS taken FROM reservations GROUP BY item) r USING (item) \
            WHERE available + COALESCE(taken, 0) <> ? LIMIT 1";
        let wrong: Option<i64> =
            query_scalar(wrong).bind(PIECES).fetch_optional(&self.stock).await?;
        match wrong {
            Some(item) => Err(format!("the stock of item {item} differs from its orders").into()),
            None => Ok(count),
        }
    }

    /// Checks one order or all, and returns how many exist.
    pub(crate) async fn check_orders(&self, only: Option<i64>) -> Result<usize> {
        let (first, last) = only.map_or((0, i64::MAX), |id| (id, id));
        let lists = eventually(async || {
            let orders = query_scalar("SELECT id FROM orders WHERE id BETWEEN $1 AND $2");
            let orders: Vec<i64> = orders.bind(first).bind(last).fetch_all(&self.orders).await?;
            let stock =
                query_scalar("SELECT order_id FROM reservations WHERE order_id BETWEEN ? AND ?");
            let stock: Vec<i64> = stock.bind(first).bind(last).fetch_all(&self.stock).await?;
            Ok([
                ("PostgreSQL", orders),
                ("MariaDB", stock),
                ("the keys", self.keys(only).await?),
                ("the events", self.events("OrderPlaced", only).await?),
            ])
        })
        .await?;
        let all = agree(&lists)?;
        let placed = self.ledger.placed.borrow();
        let lost = placed.range(first..=last).filter(|&id| !all.contains(id));
        expect_none("orders that were placed are missing", lost)?;
        expect_none(
            "orders that were aborted exist",
            self.ledger.aborted.borrow().intersection(&all),
        )?;
        Ok(all.len())
    }

    /// Checks that exactly these orders have a parcel, a shipment and one event.
    pub(crate) async fn check_shipments(&self, completed: &[i64]) -> Result<()> {
        let parcels = query_scalar("SELECT order_id FROM parcels");
        let parcels: Vec<i64> = parcels.fetch_all(&self.stock).await?;
        let shipments = query_scalar("SELECT order_id FROM shipments");
        let shipments: Vec<i64> = shipments.fetch_all(&self.orders).await?;
        agree(&[
            ("the completed sagas", completed.to_vec()),
            ("the parcels", parcels),
            ("the shipments", shipments),
            ("the events of the outbox", self.events("OrderShipped", None).await?),
        ])
        .map(drop)
    }

    async fn keys(&self, only: Option<i64>) -> Result<Vec<i64>> {
        let keys = match only {
            Some(id) => Vec::from_iter(self.client.kv().get(format!("orders/{id}")).await?),
            None => self.client.kv().list("orders/").await?,
        };
        keys.iter().map(|stored| number(&stored.key["orders/".len()..])).collect()
    }

    async fn events(&self, kind: &str, only: Option<i64>) -> Result<Vec<i64>> {
        let mut filter = Filter::default().kind(kind);
        if let Some(id) = only {
            filter = filter.tag(format!("order:{id}"));
        }
        let mut read = self.client.events().read(EventsOf::all().matching(filter));
        let mut ids = Vec::new();
        while let Some(batch) = read.next().await? {
            for event in batch.events {
                ids.push(number(event.key())?);
            }
        }
        Ok(ids)
    }

    /// The XIDs that are prepared in either database.
    pub(crate) async fn prepared(&self) -> Result<Vec<String>> {
        let gids = query_scalar("SELECT gid FROM pg_prepared_xacts");
        let mut xids: Vec<String> = gids.fetch_all(&self.orders).await?;
        for row in self.stock.fetch_all("XA RECOVER").await? {
            xids.push(String::from_utf8(row.try_get_unchecked::<Vec<u8>, _>(3)?)?);
        }
        Ok(xids)
    }

    /// The branches that the cluster lists as in doubt. With few clients, they fit into one page.
    pub(crate) async fn listed(&self) -> Result<Vec<BranchInDoubt>> {
        Ok(self.client.transactions().list(ListRequest::default()).await?.branches)
    }

    /// What the cluster knows about a transaction.
    pub(crate) async fn describe(&self, transaction: &str) -> Result<DescribeResponse> {
        let request = DescribeRequest { transaction_id: transaction.to_owned(), stale: false };
        Ok(self.client.transactions().describe(request).await?)
    }

    /// Waits until each branch that is prepared or listed now is neither (rule T5).
    pub(crate) async fn wait_until_resolved(&self) -> Result<()> {
        let before = eventually(async || self.in_doubt().await).await?;
        eventually(async || {
            let now = self.in_doubt().await?;
            expect_none("branches are still in doubt", now.intersection(&before))
        })
        .await
    }

    async fn in_doubt(&self) -> Result<BTreeSet<String>> {
        let mut all = BTreeSet::from_iter(self.prepared().await?);
        for found in self.listed().await? {
            let transaction = found.branch.unwrap_or_default().transaction_id;
            all.insert(format!("{transaction} in {}", found.resource));
        }
        Ok(all)
    }
}

/// The ids that all lists have, each once. It fails if they differ.
fn agree(lists: &[(&str, Vec<i64>)]) -> Result<BTreeSet<i64>> {
    let all: BTreeSet<i64> = lists.iter().flat_map(|(_, ids)| ids).copied().collect();
    for (store, ids) in lists {
        let mut own = BTreeSet::new();
        expect_none(
            &format!("orders are twice in {store}"),
            ids.iter().filter(|id| !own.insert(**id)),
        )?;
        expect_none(&format!("orders are missing in {store}"), all.difference(&own))?;
    }
    Ok(all)
}

fn expect_none(problem: &str, found: impl Iterator<Item: ToString>) -> Result<()> {
    let found: Vec<String> = found.map(|one| one.to_string()).collect();
    if found.is_empty() {
        return Ok(());
    }
    let shown = found[..found.len().min(SHOWN_MAX)].join(", ");
    Err(format!("{problem}: {shown} ({} in all)", found.len()).into())
}

fn number(text: &[u8]) -> Result<i64> {
    Ok(str::from_utf8(text)?.parse()?)
}
