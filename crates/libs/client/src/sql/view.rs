//! Reads the rows of a materialized view by their key.

use std::time::SystemTime;

use bytes::Bytes;

use crate::{
    Client, Error,
    call::Limit,
    sql::{row::SqlRow, statement::SqlValue},
};
use quorate_proto::sql::v1::{ChangeKind, Column, GetRowsRequest};

/// The rows of a materialized view whose key begins with some values, for [`Client::sql_get`].
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Lookup(GetRowsRequest);

impl Lookup {
    /// All rows of the view with this name.
    pub fn view(name: impl Into<String>) -> Self {
        Self(GetRowsRequest { view: name.into(), ..Default::default() })
    }

    /// Only the rows with this value in the next column of the key.
    pub fn key(mut self, value: impl Into<SqlValue>) -> Self {
        self.0.key.push(value.into().into());
        self
    }

    /// Waits until the view includes the event at this position, such as the `last_position` of an append.
    pub const fn min_position(mut self, position: u64) -> Self {
        self.0.min_position = position;
        self
    }

    /// Reads the local state of the node that responds, which may be old, without asking the leader.
    pub const fn stale(mut self) -> Self {
        self.0.stale = true;
        self
    }

    /// Continues with the `next_page_token` of an earlier page.
    pub fn page(mut self, token: Bytes) -> Self {
        self.0.page_token = token;
        self
    }
}

impl From<Lookup> for GetRowsRequest {
    fn from(lookup: Lookup) -> Self {
        lookup.0
    }
}

/// A page of the rows of a materialized view, all of one position.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ViewRows {
    /// The view's columns, in order.
    pub columns: Vec<Column>,
    /// The rows, in the order of their key; at most 1,000, and about 1 MiB.
    pub rows: Vec<SqlRow>,
    /// The rows are the result of the events up to and including this position.
    pub position: u64,
    /// The log time at which that result held.
    pub log_time: Option<SystemTime>,
    /// What the reader should know, such as why the view is paused.
    pub notes: Vec<String>,
    /// For [`Lookup::page`]; empty if there are no further rows.
    pub next_page_token: Bytes,
}

#[cfg(feature = "serde")]
impl ViewRows {
    /// The row of a whole key; `None` if the view has none.
    ///
    /// # Errors
    /// As [`SqlRow::parse`]; INVALID_ARGUMENT if there are several rows.
    pub fn one<T: serde::de::DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        if self.rows.len() > 1 || !self.next_page_token.is_empty() {
            return Err(Error::invalid("the lookup has several rows; give all columns of the key"));
        }
        self.rows.first().map(SqlRow::parse).transpose()
    }

    /// All rows of the lookup.
    ///
    /// # Errors
    /// As [`SqlRow::parse`]; INVALID_ARGUMENT if they do not fit into one page.
    pub fn all<T: serde::de::DeserializeOwned>(&self) -> Result<Vec<T>, Error> {
        if !self.next_page_token.is_empty() {
            return Err(Error::invalid(format!(
                "the lookup has more than {} rows; use a SELECT, or read `rows` page by page",
                self.rows.len()
            )));
        }
        self.rows.iter().map(SqlRow::parse).collect()
    }
}

impl Client {
    /// Reads the row of a materialized view with a key, or a page of the rows with the first columns of a
    /// key. Any node answers, and reads only those rows.
    ///
    /// Cancel-safe.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), quorate_client::Error> {
    /// # let cluster = quorate::testing::Cluster::start(1).await;
    /// # let client = cluster.client();
    /// use quorate_client::{Append, Lookup};
    ///
    /// client.sql("CREATE SOURCE orders (who STRING) FROM STREAM 'orders'").await?;
    /// client.sql("CREATE MATERIALIZED VIEW counts AS SELECT who, COUNT(*) AS n FROM orders GROUP BY who").await?;
    /// let appended = client.events().append(Append::to("orders").event("Placed", r#"{"who":"ada"}"#)).await?;
    /// let found = client.sql_get(Lookup::view("counts").key("ada").min_position(appended.last_position)).await?;
    /// assert_eq!(found.one::<serde_json::Value>()?.expect("it includes the order")["n"], 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// NOT_FOUND without such a view; INVALID_ARGUMENT if a value does not fit its column; `VIEW_BEHIND`
    /// with the view's lag if it does not include the position within the client's timeout.
    pub async fn sql_get(&self, lookup: impl Into<GetRowsRequest>) -> Result<ViewRows, Error> {
        let request = lookup.into();
        // A node that waits for the view is not silent, and no other would answer sooner.
        let limit = if request.min_position > 0 { Limit::Waiting } else { Limit::Within };
        let page = self.call_within(limit(self.timeout), request, |_| None, &mut |_| ()).await?;
        let row = |json| SqlRow { kind: ChangeKind::Insert, json };
        Ok(ViewRows {
            columns: page.columns,
            rows: page.rows.into_iter().map(row).collect(),
            position: page.position,
            log_time: page.log_time.and_then(|time| time.try_into().ok()),
            notes: page.notes,
            next_page_token: page.next_page_token,
        })
    }
}
