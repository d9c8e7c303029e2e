//! Places an order by two-phase commit: in PostgreSQL, MariaDB and Quorate, or in none of them.

use quorate_client::{Append, Put};
use quorate_proto::event::v1::Event;
use quorate_transaction::{Coordinator, MySql, Postgres};
use serde_json::json;
use sqlx::query;

use crate::{Error, Result};

/// The table in PostgreSQL.
pub const POSTGRES_TABLES: &str =
    "CREATE TABLE orders (id BIGINT PRIMARY KEY, item BIGINT NOT NULL)";

/// The tables in MariaDB.
pub const MYSQL_TABLES: &str = "
    CREATE TABLE stock (item BIGINT PRIMARY KEY, available BIGINT NOT NULL);
    CREATE TABLE reservations (order_id BIGINT PRIMARY KEY, item BIGINT NOT NULL)";

/// What a process needs to place orders. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Shop {
    /// Begins the transactions.
    pub coordinator: Coordinator,
    /// The database with the orders.
    pub orders: Postgres,
    /// The database with the stock.
    pub stock: MySql,
}

impl Shop {
    /// Orders one piece of an item.
    ///
    /// # Errors
    /// After an error the order is not placed, unless [`is_unknown`] is true of it.
    pub async fn place(&self, id: i64, item: i64) -> Result<()> {
        // An early return drops the transaction, which rolls it back.
        let mut tx = self.coordinator.begin().await?;

        let insert = query("INSERT INTO orders (id, item) VALUES ($1, $2)").bind(id).bind(item);
        insert.execute(tx.postgres(&self.orders).await?).await?;

        let take =
            query("UPDATE stock SET available = available - 1 WHERE item = ? AND available > 0");
        if take.bind(item).execute(tx.mysql(&self.stock).await?).await?.rows_affected() == 0 {
            tx.rollback().await;
            return Err(format!("item {item} is out of stock").into());
        }
        let reserve = query("INSERT INTO reservations (order_id, item) VALUES (?, ?)");
        reserve.bind(id).bind(item).execute(tx.mysql(&self.stock).await?).await?;

        // The log entry that decides the transaction also writes these.
        tx.put(Put::new(format!("orders/{id}"), "placed"));
        tx.append(Append::to("orders").push(placed(id, item)));
        tx.commit().await?;
        Ok(())
    }
}

/// The event of a new order.
pub fn placed(id: i64, item: i64) -> Event {
    Event {
        r#type: "OrderPlaced".into(),
        key: Some(id.to_string().into()),
        tags: vec![format!("order:{id}")],
        data: Some(json!({ "order": id, "item": item }).to_string().into()),
        ..Event::default()
    }
}

/// Whether the order may be placed in spite of this error. Repeat it only with the same id, so that
/// the primary key refuses a second copy.
pub fn is_unknown(error: &Error) -> bool {
    matches!(error.downcast_ref(), Some(quorate_transaction::Error::Unknown { .. }))
}
