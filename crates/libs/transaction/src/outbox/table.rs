//! The table `quorate_outbox` in each kind of database, and statements on it with a time limit.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Executor as _, Row as _};
use tokio::time::timeout;

use super::error::Error;

/// The time limit of connecting, and of each statement.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(15);

/// The columns that make the event.
pub(super) const EVENT_COLUMNS: &str =
    "event_id, stream, event_key, event_type, data, content_type, tags, metadata";

/// The statements that differ between databases.
pub(super) struct Dialect {
    pub(super) is_postgres: bool,
    /// Creates the table of leases for relays behind a pooler, and the row of this outbox.
    pub(super) create_lease: Option<&'static str>,
    /// An expression for the milliseconds since `create_time`.
    pub(super) age_ms: &'static str,
    /// An expression for the bytes of a row's large columns.
    pub(super) bytes: &'static str,
    /// Whether a statement for several rows waits for uncommitted rows beside them, as in InnoDB.
    locks_neighbours: bool,
}

#[cfg(feature = "postgres")]
const POSTGRES: Dialect = Dialect {
    is_postgres: true,
    // A relay needs no further grant: the view admits the roles that may delete from the outbox, and lets
    // a holder that lost the right release its lease. A constraint alone would let any role lock the row.
    create_lease: Some(
        "DO $$ BEGIN
        PERFORM pg_advisory_xact_lock(hashtext('quorate_outbox'));
        IF NOT has_table_privilege('quorate_outbox', 'DELETE') THEN RETURN; END IF;
        IF to_regclass(quote_ident(current_schema()) || '.quorate_outbox_relay') IS NULL THEN
            CREATE TABLE quorate_outbox_relay (
                outbox REGCLASS PRIMARY KEY,
                holder UUID,
                holder_role TEXT,
                beat BIGINT NOT NULL DEFAULT 2,
                renew_time TIMESTAMPTZ NOT NULL DEFAULT 'epoch',
                CHECK (renew_time = 'epoch' OR has_table_privilege(outbox, 'DELETE')));
            CREATE OR REPLACE VIEW quorate_outbox_lease AS SELECT * FROM quorate_outbox_relay
                WHERE has_table_privilege(outbox, 'DELETE')
                OR holder_role = current_user AND renew_time > clock_timestamp() - interval '10s';
            GRANT SELECT ON quorate_outbox_relay, quorate_outbox_lease TO PUBLIC;
            GRANT UPDATE (holder, holder_role, beat, renew_time) ON quorate_outbox_lease TO PUBLIC;
        END IF;
        IF NOT EXISTS (SELECT FROM quorate_outbox_relay WHERE outbox = 'quorate_outbox'::regclass) THEN
            INSERT INTO quorate_outbox_relay (outbox) VALUES ('quorate_outbox');
        END IF;
        END $$",
    ),
    age_ms: "round(1000 * extract(epoch FROM clock_timestamp() - create_time))",
    bytes: "coalesce(octet_length(data), 0) + octet_length(concat(tags, metadata))",
    locks_neighbours: false,
};

#[cfg(feature = "mysql")]
const MYSQL: Dialect = Dialect {
    is_postgres: false,
    create_lease: None,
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

impl Outbox {
    /// A connection that never returns to the pool, because it may hold the lock.
    pub(super) async fn connect(&self) -> Result<Connection, Error> {
        Ok(match &self.0 {
            #[cfg(feature = "postgres")]
            Pool::Postgres(pool) => {
                Connection::Postgres(Box::new(detached(pool).await?), String::new())
            }
            #[cfg(feature = "mysql")]
            Pool::MySql(pool) => Connection::MySql(Box::new(detached(pool).await?)),
        })
    }
}

/// A row of a result. Its values are text, except for binary columns.
pub(super) struct Row(Vec<Option<Vec<u8>>>);

impl Row {
    pub(super) fn number(&self, column: usize) -> Option<i64> {
        str::from_utf8(self.0[column].as_ref()?).ok()?.parse().ok()
    }

    pub(super) fn text(&self, column: usize) -> Option<String> {
        self.0[column].as_deref().map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }

    pub(super) fn take(&mut self, column: usize) -> Option<Vec<u8>> {
        self.0[column].take()
    }
}

/// A connection to either database. After an error other than a refusal it must be dropped.
pub(super) enum Connection {
    /// With the statements that begin each transaction.
    #[cfg(feature = "postgres")]
    Postgres(Box<sqlx::PgConnection>, String),
    #[cfg(feature = "mysql")]
    MySql(Box<sqlx::MySqlConnection>),
}

impl Connection {
    pub(super) const fn dialect(&self) -> &'static Dialect {
        match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(..) => &POSTGRES,
            #[cfg(feature = "mysql")]
            Self::MySql(_) => &MYSQL,
        }
    }

    pub(super) const fn is_postgres(&self) -> bool {
        self.dialect().is_postgres
    }

    /// What precedes a statement that must use an index. PostgreSQL's statistics omit the deleted rows
    /// that a scan would pass.
    pub(super) const fn by_index(&self) -> &'static str {
        if self.is_postgres() { "SET LOCAL enable_seqscan = off; SET LOCAL jit = off;" } else { "" }
    }

    /// Any text as an expression, whatever a backslash means to the session.
    pub(super) fn literal(&self, text: &str) -> String {
        let bytes = text.bytes().filter(|byte| *byte != 0);
        let hex = String::from_iter(bytes.map(|byte| format!("{byte:02x}")));
        if self.is_postgres() {
            format!("convert_from(decode('{hex}', 'hex'), 'UTF8')")
        } else {
            format!("convert(x'{hex}' USING utf8mb4)")
        }
    }

    /// Precedes each later call in PostgreSQL with these statements, in the same transaction. A pooler
    /// may run each call in another session.
    pub(super) fn begin_each_with(&mut self, statements: String) {
        match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(_, settings) => *settings = statements,
            #[cfg(feature = "mysql")]
            Self::MySql(_) => drop(statements),
        }
    }

    /// Runs a query that has one row.
    pub(super) async fn row(&mut self, select: &str) -> Result<Row, Error> {
        self.query(select).await?.pop().ok_or(Error::Database(sqlx::Error::RowNotFound))
    }

    /// Runs statements without parameters, for which both databases return text.
    pub(super) async fn query(&mut self, statements: &str) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::new();
        match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(connection, settings) => {
                let statements = format!("{settings}{statements}");
                for row in limited(connection.fetch_all(AssertSqlSafe(statements))).await? {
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
                for row in limited(connection.fetch_all(AssertSqlSafe(statements))).await? {
                    let values = (0..row.len())
                        .map(|column| row.try_get_unchecked::<Option<Vec<u8>>, _>(column));
                    rows.push(Row(values.collect::<Result<_, sqlx::Error>>()?));
                }
            }
        }
        Ok(rows)
    }

    /// Runs statements, and returns the number of rows that they have changed.
    pub(super) async fn execute(&mut self, statements: &str) -> Result<u64, Error> {
        Ok(match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(connection, settings) => {
                let statements = format!("{settings}{statements}");
                limited(connection.execute(AssertSqlSafe(statements))).await?.rows_affected()
            }
            #[cfg(feature = "mysql")]
            Self::MySql(connection) => {
                limited(connection.execute(AssertSqlSafe(statements))).await?.rows_affected()
            }
        })
    }

    /// Runs an UPDATE or DELETE on these rows, atomically, and returns how many it has found.
    pub(super) async fn change(&mut self, statement: &str, ids: &[i64]) -> Result<u64, Error> {
        let statements = if self.dialect().locks_neighbours {
            let each = Vec::from_iter(ids.iter().map(|id| format!("{statement} WHERE id = {id}")));
            format!("BEGIN; {}; COMMIT", each.join("; "))
        } else {
            format!("{} {statement} WHERE id IN ({})", self.by_index(), list(ids))
        };
        self.execute(&statements).await
    }

    /// Selects columns of the rows with these ids, in their order.
    pub(super) async fn select(&mut self, columns: &str, ids: &[i64]) -> Result<Vec<Row>, Error> {
        let hint = if self.is_postgres() { "" } else { "FORCE INDEX (PRIMARY)" };
        let select = format!(
            "{} SELECT {columns} FROM quorate_outbox {hint} WHERE id IN ({}) ORDER BY id",
            self.by_index(),
            list(ids)
        );
        self.query(&select).await
    }

    /// Ends the session without a warning in the server's log.
    pub(super) async fn close(self) {
        let _closed = match self {
            #[cfg(feature = "postgres")]
            Self::Postgres(connection, _) => limited(sqlx::Connection::close(*connection)).await,
            #[cfg(feature = "mysql")]
            Self::MySql(connection) => limited(sqlx::Connection::close(*connection)).await,
        };
    }
}

/// Ids with commas between them.
pub(super) fn list(ids: &[i64]) -> String {
    Vec::from_iter(ids.iter().map(i64::to_string)).join(", ")
}

/// A connection that leaves its pool.
async fn detached<D: sqlx::Database>(pool: &sqlx::Pool<D>) -> Result<D::Connection, Error> {
    // This future has 16 KiB, of which a debug build keeps several copies on the stack of each caller.
    Ok(limited(Box::pin(pool.acquire())).await?.detach())
}

async fn limited<T>(call: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, Error> {
    Ok(timeout(STATEMENT_TIMEOUT, call).await.map_err(|_| Error::Timeout(STATEMENT_TIMEOUT))??)
}
