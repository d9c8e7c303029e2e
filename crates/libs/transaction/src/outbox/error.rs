//! Why an outbox cannot be read, or its rows cannot be relayed.

use std::time::Duration;

/// The SQLSTATEs for a missing privilege.
const POSTGRES_DENIED: &str = "42501";
const MYSQL_DENIED: &str = "42000";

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
    #[error(
        "the table quorate_outbox does not exist; create it with `quorate outbox init`, or correct the URL or the search_path"
    )]
    NoTable,
    /// Another relay works on this table.
    #[error("another relay works on this outbox")]
    Busy,
    /// The cluster cannot be reached, or takes no events now.
    #[error("cannot append: {0}")]
    Append(quorate_client::Error),
    /// A row cannot be appended, and all later rows wait for it.
    #[error(
        "row {id} of quorate_outbox blocks the relay: {reason}; remove the cause, or set the row aside with `quorate outbox park {id}`"
    )]
    Row {
        /// The row's `id`.
        id: i64,
        /// What is wrong with it.
        reason: String,
    },
    /// The connection cannot see or change all rows, as on a standby, or the table has an old layout.
    /// The text says what to change.
    #[error("{0}")]
    Unfit(String),
    /// The tables beside the outbox are missing.
    #[error(
        "the outbox is not set up completely; run `quorate outbox init` as the owner of quorate_outbox"
    )]
    Outdated,
    /// The user may not use the tables beside the outbox, so a blocking row can be neither shown nor parked.
    #[error(
        "this user lacks a grant to show or park a blocking row; grant it SELECT, INSERT, UPDATE and DELETE on quorate_outbox_parked and quorate_outbox_state, or run `quorate outbox init` if they are missing"
    )]
    NoGrant,
}

impl Error {
    /// Whether the database has answered, so that the connection can still be used.
    pub(super) const fn is_refusal(&self) -> bool {
        matches!(self, Self::NoTable | Self::Database(sqlx::Error::Database(_)))
    }

    /// Adds a remedy if the database has refused a statement for lack of a privilege.
    pub(super) fn if_denied(self, remedy: &str) -> Self {
        match &self {
            Self::Database(sqlx::Error::Database(error))
                if matches!(error.code().as_deref(), Some(POSTGRES_DENIED | MYSQL_DENIED)) =>
            {
                Self::Unfit(format!("{}; {remedy}", error.message()))
            }
            _ => self,
        }
    }
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        let state = error.as_database_error().and_then(|error| error.code());
        // The SQLSTATE of an unknown table in PostgreSQL and in MySQL.
        let has_no_table = state.is_some_and(|state| state == "42P01" || state == "42S02");
        if has_no_table { Self::NoTable } else { Self::Database(error) }
    }
}
