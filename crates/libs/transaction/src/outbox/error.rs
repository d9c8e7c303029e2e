//! Why an outbox cannot be read, or its rows cannot be relayed.

use std::time::Duration;

/// A failure of an outbox. No row is lost by any of them.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The database cannot be reached, or refused a statement.
    #[error(transparent)]
    Database(sqlx::Error),
    /// The database did not respond within this time.
    #[error("the database did not respond within {0:?}")]
    Timeout(Duration),
    /// The database has no outbox.
    #[error("the table quorate_outbox does not exist; create it with `quorate outbox init`")]
    NoTable,
    /// Another relay works on this table.
    #[error("another relay works on this outbox")]
    Busy,
    /// The cluster cannot be reached, or takes no events now.
    #[error("cannot append: {0}")]
    Append(quorate_client::Error),
    /// A row cannot be appended, and all later rows wait for it.
    #[error(
        "row {id} of quorate_outbox blocks the relay: {reason}; remove the cause, or delete the row"
    )]
    Row {
        /// The row's `id`.
        id: i64,
        /// What is wrong with it.
        reason: String,
    },
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        let state = error.as_database_error().and_then(|error| error.code());
        // The SQLSTATE of an unknown table in PostgreSQL and in MySQL.
        let has_no_table = state.is_some_and(|state| state == "42P01" || state == "42S02");
        if has_no_table { Self::NoTable } else { Self::Database(error) }
    }
}
