//! Moves a row that blocks into `quorate_outbox_parked`, and back.
//!
//! Each move is one transaction, and needs no relay to stop. A row keeps its event id, so the cluster
//! recognises it if a relay has already appended it.

use super::{
    error::Error,
    table::{Connection, EVENT_COLUMNS, Outbox},
};

/// A row in the table `quorate_outbox_parked`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Parked {
    /// The id that it had in the outbox.
    pub id: i64,
    /// Its stream; `None` is the relay's stream.
    pub stream: Option<String>,
    /// Its type.
    pub event_type: String,
    /// Why it blocked the relay, if it did.
    pub reason: Option<String>,
}

impl Outbox {
    /// Moves a row into the table `quorate_outbox_parked`, so that later rows pass it. Returns whether the
    /// outbox had the row.
    ///
    /// # Errors
    /// If the database cannot be reached or refuses; [`Error::Outdated`].
    pub async fn park(&self, id: i64) -> Result<bool, Error> {
        let columns = format!("id, {EVENT_COLUMNS}, create_time");
        let reason = format!("(SELECT reason FROM quorate_outbox_state WHERE blocked_id = {id})");
        let insert = format!(
            "INSERT INTO quorate_outbox_parked ({columns}, reason) SELECT {columns}, {reason}"
        );
        self.move_row("quorate_outbox", id, &insert).await
    }

    /// Moves a parked row to the end of the outbox, where it gets a new `id`. Returns whether it was parked.
    ///
    /// # Errors
    /// If the database cannot be reached, or the row still breaks a constraint; [`Error::Outdated`].
    pub async fn unpark(&self, id: i64) -> Result<bool, Error> {
        let insert = format!("INSERT INTO quorate_outbox ({EVENT_COLUMNS}) SELECT {EVENT_COLUMNS}");
        self.move_row("quorate_outbox_parked", id, &insert).await
    }

    /// Lists the parked rows by their ids.
    ///
    /// # Errors
    /// If the database cannot be reached or refuses; [`Error::Outdated`].
    pub async fn parked(&self) -> Result<Vec<Parked>, Error> {
        let mut connection = self.connect().await?;
        let select = "SELECT id, stream, event_type, reason FROM quorate_outbox_parked ORDER BY id";
        let rows = connection.query(select).await;
        connection.close().await;
        let rows = rows.map_err(with_remedy)?.into_iter().map(|row| Parked {
            id: row.number(0).unwrap_or_default(),
            stream: row.text(1),
            event_type: row.text(2).unwrap_or_default(),
            reason: row.text(3),
        });
        Ok(rows.collect())
    }

    async fn move_row(&self, from: &str, id: i64, insert: &str) -> Result<bool, Error> {
        let mut connection = self.connect().await?;
        let statements = if connection.is_postgres() {
            format!(
                "WITH moved AS (DELETE FROM {from} WHERE id = {id} RETURNING *) {insert} FROM moved"
            )
        } else {
            format!(
                "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN;
                {insert} FROM {from} WHERE id = {id} FOR UPDATE; SET @moved = ROW_COUNT();
                DELETE FROM {from} WHERE id = {id} AND @moved = 1; COMMIT"
            )
        };
        let changed = connection.execute(&statements).await;
        connection.close().await;
        Ok(changed.map_err(with_remedy)? > 0)
    }
}

/// Removes rows that were parked while a relay appended them, given their ids and event ids.
pub(super) async fn forget(
    connection: &mut Connection,
    rows: impl Iterator<Item = (&i64, &str)>,
) -> Result<(), Error> {
    // The cluster has accepted each event id as a UUID.
    let rows = rows.map(|(id, event_id)| format!("id = {id} AND event_id = '{event_id}'"));
    let delete =
        format!("DELETE FROM quorate_outbox_parked WHERE {}", Vec::from_iter(rows).join(" OR "));
    match connection.execute(&delete).await {
        Ok(0) => {}
        Ok(rows) => tracing::warn!(rows, "parked rows were already appended, and are removed"),
        // A relay must also work if this table is missing, or if it has no grant for it.
        Err(error) if error.is_refusal() => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Adds the remedy to a failure that a missing table or grant has caused.
fn with_remedy(error: Error) -> Error {
    let remedy = "grant this user SELECT, INSERT, UPDATE and DELETE on quorate_outbox, \
                  quorate_outbox_parked and quorate_outbox_state";
    if matches!(error, Error::NoTable) { Error::Outdated } else { error.if_denied(remedy) }
}
