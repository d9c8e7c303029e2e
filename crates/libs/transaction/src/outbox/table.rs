//! The table `quorate_outbox` in each kind of database, and statements on it with a time limit.

use std::time::Duration;

use sqlx::{Executor as _, Row as _};
use tokio::time::timeout;

use super::error::Error;

/// The time limit of connecting, and of each statement.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(15);

/// The statements that differ between databases.
pub(super) struct Dialect {
    create: &'static str,
    /// Sets up a relay's session. The server closes it after a minute of silence, so that a frozen relay
    /// loses its lock.
    pub(super) configure: &'static str,
    /// Returns 1 if this session got the lock of the table.
    pub(super) lock: &'static str,
    /// An expression that is above 0 while a session has that lock.
    is_locked: &'static str,
    /// An expression for the milliseconds since `create_time`.
    age_ms: &'static str,
    /// An expression for the bytes of a row's large columns.
    pub(super) bytes: &'static str,
    /// Whether a statement for several rows waits for uncommitted rows beside them, as in InnoDB.
    locks_neighbours: bool,
}

#[cfg(feature = "postgres")]
const POSTGRES: Dialect = Dialect {
    // The lock lets several programs start at once.
    create: "SELECT pg_advisory_xact_lock(hashtext('quorate_outbox'));
        CREATE TABLE IF NOT EXISTS quorate_outbox (
        id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
        event_id UUID NOT NULL DEFAULT gen_random_uuid(),
        stream TEXT CHECK (octet_length(stream) BETWEEN 1 AND 512),
        event_key TEXT CHECK (octet_length(event_key) <= 1024),
        event_type TEXT NOT NULL CHECK (octet_length(event_type) BETWEEN 1 AND 256),
        data BYTEA CHECK (octet_length(data) <= 1048576),
        content_type TEXT CHECK (octet_length(content_type) <= 256),
        tags JSONB CHECK (octet_length(tags::text) <= 65536),
        metadata JSONB CHECK (octet_length(metadata::text) <= 65536),
        create_time TIMESTAMPTZ NOT NULL DEFAULT clock_timestamp(),
        batch BIGINT
    )",
    configure: "SET lock_timeout = '10s'; SET bytea_output = hex;
        SELECT set_config(name, '60s', false) FROM pg_settings WHERE name = 'idle_session_timeout'",
    lock: "SELECT pg_try_advisory_lock(20820, 'quorate_outbox'::regclass::oid::int)::int",
    is_locked: "(SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2
        AND classid = 20820 AND objid = 'quorate_outbox'::regclass
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))",
    age_ms: "round(1000 * extract(epoch FROM clock_timestamp() - create_time))",
    bytes: "coalesce(octet_length(data), 0) + octet_length(concat(tags, metadata))",
    locks_neighbours: false,
};

/// The name of a lock belongs to the whole server, and has at most 64 characters.
#[cfg(feature = "mysql")]
const MYSQL: Dialect = Dialect {
    create: "CREATE TABLE IF NOT EXISTS quorate_outbox (
        id BIGINT AUTO_INCREMENT PRIMARY KEY,
        event_id CHAR(36) NOT NULL DEFAULT (UUID()),
        stream TEXT CHECK (octet_length(stream) BETWEEN 1 AND 512),
        event_key TEXT CHECK (octet_length(event_key) <= 1024),
        event_type TEXT NOT NULL CHECK (octet_length(event_type) BETWEEN 1 AND 256),
        data MEDIUMBLOB CHECK (octet_length(data) <= 1048576),
        content_type TEXT CHECK (octet_length(content_type) <= 256),
        tags JSON CHECK (octet_length(tags) <= 65536),
        metadata JSON CHECK (octet_length(metadata) <= 65536),
        create_time TIMESTAMP(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3),
        batch BIGINT
    ) ENGINE = InnoDB CHARACTER SET utf8mb4",
    configure: "SET SESSION innodb_lock_wait_timeout = 10, wait_timeout = 60, autocommit = 1;
        SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    lock: "SELECT GET_LOCK(concat('quorate_outbox:', left(sha2(database(), 256), 40)), 0)",
    is_locked: "IS_USED_LOCK(concat('quorate_outbox:', left(sha2(database(), 256), 40)))",
    age_ms: "round(1000 * (unix_timestamp(now(3)) - unix_timestamp(create_time)))",
    bytes: "coalesce(octet_length(data), 0) + octet_length(concat_ws('', tags, metadata))",
    locks_neighbours: true,
};

/// The outbox of one database. Create it from a pool, with `Outbox::from`.
#[derive(Clone, Debug)]
pub struct Outbox(Pool);

#[derive(Clone, Debug)]
enum Pool {
    #[cfg(feature = "postgres")]
    Postgres(sqlx::PgPool),
    #[cfg(feature = "mysql")]
    MySql(sqlx::MySqlPool),
}

#[cfg(feature = "postgres")]
impl From<sqlx::PgPool> for Outbox {
    fn from(pool: sqlx::PgPool) -> Self {
        Self(Pool::Postgres(pool))
    }
}

#[cfg(feature = "mysql")]
impl From<sqlx::MySqlPool> for Outbox {
    fn from(pool: sqlx::MySqlPool) -> Self {
        Self(Pool::MySql(pool))
    }
}

/// What waits in an outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The number of committed rows.
    pub rows: u64,
    /// The id of the first row, and the time since it was inserted.
    pub oldest: Option<(i64, Duration)>,
    /// Whether a relay holds the table's lock. A relay releases it after a failure.
    pub has_relay: bool,
}

impl Outbox {
    /// Creates the table, unless it exists.
    ///
    /// # Errors
    /// If the database cannot be reached or refuses.
    pub async fn create(&self) -> Result<(), Error> {
        let mut connection = self.connect().await?;
        let create = connection.dialect().create;
        connection.query(create).await?;
        connection.close().await;
        Ok(())
    }

    /// Counts the rows that wait.
    ///
    /// # Errors
    /// If the database cannot be reached or refuses; [`Error::NoTable`].
    pub async fn status(&self) -> Result<Status, Error> {
        let mut connection = self.connect().await?;
        let Dialect { is_locked, age_ms, .. } = connection.dialect();
        let select = format!(
            "SELECT count(*), min(id), (SELECT {age_ms} FROM quorate_outbox ORDER BY id LIMIT 1),
            {is_locked} FROM quorate_outbox"
        );
        let row = connection.query(&select).await?.pop().expect("a count returns a row");
        connection.close().await;
        let count = |column| row.number(column).unwrap_or(0).max(0).cast_unsigned();
        let oldest = row.number(1).map(|id| (id, Duration::from_millis(count(2))));
        Ok(Status { rows: count(0), oldest, has_relay: count(3) > 0 })
    }

    /// A connection that never returns to the pool, because it may hold the lock.
    pub(super) async fn connect(&self) -> Result<Connection, Error> {
        Ok(match &self.0 {
            #[cfg(feature = "postgres")]
            Pool::Postgres(pool) => {
                Connection::Postgres(Box::new(limited(pool.acquire()).await?.detach()))
            }
            #[cfg(feature = "mysql")]
            Pool::MySql(pool) => {
                Connection::MySql(Box::new(limited(pool.acquire()).await?.detach()))
            }
        })
    }
}

/// A row of a result. Its values are text, except for binary columns.
pub(super) struct Row(Vec<Option<Vec<u8>>>);

impl Row {
    pub(super) fn number(&self, column: usize) -> Option<i64> {
        str::from_utf8(self.0[column].as_ref()?).ok()?.parse().ok()
    }

    pub(super) fn take(&mut self, column: usize) -> Option<Vec<u8>> {
        self.0[column].take()
    }
}

/// A connection to either database. After an error it must be dropped.
pub(super) enum Connection {
    #[cfg(feature = "postgres")]
    Postgres(Box<sqlx::PgConnection>),
    #[cfg(feature = "mysql")]
    MySql(Box<sqlx::MySqlConnection>),
}

impl Connection {
    pub(super) const fn dialect(&self) -> &'static Dialect {
        match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(_) => &POSTGRES,
            #[cfg(feature = "mysql")]
            Self::MySql(_) => &MYSQL,
        }
    }

    /// Runs statements without parameters, for which both databases return text.
    pub(super) async fn query(&mut self, statements: &str) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::new();
        match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(connection) => {
                for row in limited(connection.fetch_all(statements)).await? {
                    let values = (0..row.len()).map(|column| {
                        // Only a binary column can be read as bytes.
                        row.try_get::<Option<Vec<u8>>, _>(column).or_else(|_| {
                            let text = row.try_get_unchecked::<Option<String>, _>(column);
                            text.map(|text| text.map(String::into_bytes))
                        })
                    });
                    rows.push(Row(values.collect::<Result<_, sqlx::Error>>()?));
                }
            }
            #[cfg(feature = "mysql")]
            Self::MySql(connection) => {
                for row in limited(connection.fetch_all(statements)).await? {
                    let values = (0..row.len())
                        .map(|column| row.try_get_unchecked::<Option<Vec<u8>>, _>(column));
                    rows.push(Row(values.collect::<Result<_, sqlx::Error>>()?));
                }
            }
        }
        Ok(rows)
    }

    /// Runs an UPDATE or DELETE on these rows, atomically.
    pub(super) async fn change(&mut self, statement: &str, ids: &[i64]) -> Result<(), Error> {
        let statements = if self.dialect().locks_neighbours {
            let each = Vec::from_iter(ids.iter().map(|id| format!("{statement} WHERE id = {id}")));
            format!("BEGIN; {}; COMMIT", each.join("; "))
        } else {
            format!("{statement} WHERE id IN ({})", list(ids))
        };
        self.query(&statements).await.map(drop)
    }

    /// Ends the session without a warning in the server's log.
    pub(super) async fn close(self) {
        let _closed = match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(connection) => limited(sqlx::Connection::close(*connection)).await,
            #[cfg(feature = "mysql")]
            Self::MySql(connection) => limited(sqlx::Connection::close(*connection)).await,
        };
    }
}

/// Ids with commas between them.
pub(super) fn list(ids: &[i64]) -> String {
    Vec::from_iter(ids.iter().map(i64::to_string)).join(", ")
}

async fn limited<T>(call: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, Error> {
    Ok(timeout(STATEMENT_TIMEOUT, call).await.map_err(|_| Error::Timeout(STATEMENT_TIMEOUT))??)
}
