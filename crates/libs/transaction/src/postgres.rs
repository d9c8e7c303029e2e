//! Branches in PostgreSQL: `PREPARE TRANSACTION` under the name `quorate:TRANSACTION:RESOURCE:NUMBER`.
//!
//! All statements use the simple protocol, so that their unique texts stay out of the statement cache.

use std::{any::Any, ops::Deref};

use async_trait::async_trait;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, PgPool, Row as _};
use uuid::Uuid;

use crate::{
    database::{Database, Resource},
    driver::{Connection, DatabaseError, Driver, Finding, Inspection, Operation, Xid},
    error::Error,
    pooled::{Pooled, failed},
    transaction::Transaction,
};
use quorate_client::Client;

/// The setting lasts exactly as long as the transaction that this began.
const BEGIN: &str = "BEGIN; SET LOCAL quorate.branch = 'open'";

/// Precedes the prepare, which reports no error if the transaction has failed or ended. This fails in
/// both cases: in the second, because the text is no number.
const GUARD: &str = "SELECT (CASE current_setting('quorate.branch', true) WHEN 'open' THEN '1' \
                     ELSE 'quorate: ended' END)::int";

/// Identifies the server and the database; a dump that is restored elsewhere has another origin.
const ORIGIN: &str =
    "(SELECT system_identifier FROM pg_control_system()) || '/' || current_database()";

/// The server's SQLSTATEs.
const INVALID_TEXT_REPRESENTATION: &str = "22P02";
const IN_FAILED_SQL_TRANSACTION: &str = "25P02";
const INSUFFICIENT_PRIVILEGE: &str = "42501";
const UNDEFINED_OBJECT: &str = "42704";
const OUT_OF_MEMORY: &str = "53200";
const OBJECT_BUSY: &str = "55000";

/// A PostgreSQL database that takes part in transactions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Postgres(Resource);

impl Postgres {
    /// Opens the resource `name`, whose branches take their connections from `pool`.
    ///
    /// # Errors
    /// As [`Database::open`].
    pub async fn open(client: &Client, name: &str, pool: PgPool) -> Result<Self, Error> {
        Database::postgres(name, pool).open(client).await.map(Self)
    }

    /// Sets up and registers the resource if necessary, and opens it.
    ///
    /// # Errors
    /// As [`Database::init`] without `adopt`.
    pub async fn init(client: &Client, name: &str, pool: PgPool) -> Result<Self, Error> {
        Database::postgres(name, pool).init(client, false).await.map(Self)
    }
}

impl Deref for Postgres {
    type Target = Resource;

    fn deref(&self) -> &Resource {
        &self.0
    }
}

impl Database {
    /// The PostgreSQL database behind a pool, as the resource `name`.
    #[must_use]
    pub fn postgres(name: &str, pool: PgPool) -> Self {
        Self::new(name, Source(pool))
    }
}

impl Transaction {
    /// The connection of this transaction's branch in PostgreSQL, which begins at the first call.
    ///
    /// A failed statement aborts the whole transaction, unless you roll back to a savepoint. Do not send
    /// `COMMIT` or `ROLLBACK`, and do not use sqlx's `begin`: the transaction then aborts, but PostgreSQL
    /// keeps what was committed.
    ///
    /// # Errors
    /// As [`Transaction::branch`].
    pub async fn postgres(&mut self, resource: &Postgres) -> Result<&mut PgConnection, Error> {
        let connection: &mut dyn Any = self.branch(&resource.0).await?;
        let connection = connection.downcast_mut::<PostgresConnection>();
        Ok(connection.expect("the resource has this driver").pooled.get())
    }
}

#[derive(Debug)]
struct Source(PgPool);

#[async_trait]
impl Driver for Source {
    async fn connect(&self) -> Result<Box<dyn Connection>, DatabaseError> {
        Ok(Box::new(PostgresConnection { pooled: Pooled::acquire(&self.0).await?, origin: None }))
    }
}

struct PostgresConnection {
    pooled: Pooled<sqlx::Postgres>,
    /// The origin that the last inspection found.
    origin: Option<String>,
}

impl PostgresConnection {
    /// The rows of a query as text; NULL is empty.
    async fn rows<const N: usize>(&mut self, sql: &str) -> Result<Vec<[String; N]>, sqlx::Error> {
        let mut rows = Vec::new();
        for row in self.pooled.get().fetch_all(AssertSqlSafe(sql)).await? {
            let mut cells = [const { String::new() }; N];
            for (at, cell) in cells.iter_mut().enumerate() {
                *cell = row.try_get_unchecked::<Option<String>, _>(at)?.unwrap_or_default();
            }
            rows.push(cells);
        }
        Ok(rows)
    }

    async fn row<const N: usize>(&mut self, sql: &str) -> Result<[String; N], DatabaseError> {
        let row = self.rows(sql).await.map_err(failed)?.pop();
        row.ok_or_else(|| failed(sqlx::Error::RowNotFound))
    }
}

#[async_trait]
impl Connection for PostgresConnection {
    async fn begin(&mut self, _: &Xid) -> Result<(), DatabaseError> {
        self.pooled.get().execute(BEGIN).await.map(drop).map_err(failed)
    }

    async fn execute(&mut self, operation: Operation, xid: &Xid) -> Result<(), DatabaseError> {
        let gid = format!("'quorate:{}:{}'", xid.transaction, xid.qualifier());
        let sql = match operation {
            Operation::Prepare => format!("{GUARD}; PREPARE TRANSACTION {gid}"),
            Operation::Commit => format!("COMMIT PREPARED {gid}"),
            Operation::Rollback => format!("ROLLBACK PREPARED {gid}"),
            Operation::Discard => "ROLLBACK".to_owned(),
        };
        let Err(error) = self.pooled.get().execute(AssertSqlSafe(sql)).await else { return Ok(()) };
        let refused = |why: &str| DatabaseError::Refused(why.to_owned());
        Err(match (operation, code(&error).as_deref()) {
            (Operation::Prepare, Some(IN_FAILED_SQL_TRANSACTION)) => {
                refused("a statement of the branch has failed")
            }
            // PostgreSQL quotes the text that `GUARD` has failed to convert.
            (Operation::Prepare, Some(INVALID_TEXT_REPRESENTATION))
                if error.to_string().contains("quorate: ended") =>
            {
                refused("the application sent COMMIT or ROLLBACK in the branch; remove it")
            }
            (Operation::Prepare, Some(OUT_OF_MEMORY)) => {
                refused(&format!("{}; raise max_prepared_transactions", failed(error)))
            }
            // A branch is busy while another connection is completing it.
            (Operation::Commit | Operation::Rollback, Some(UNDEFINED_OBJECT | OBJECT_BUSY)) => {
                DatabaseError::UnknownXid
            }
            _ => failed(error),
        })
    }

    async fn scan(&mut self) -> Result<Vec<Xid>, DatabaseError> {
        // A pooler may send each statement to another server, so this one identifies its own.
        let sql = format!(
            "SELECT gid, {ORIGIN}, pg_is_in_recovery() FROM (SELECT) always \
             LEFT JOIN pg_prepared_xacts ON database = current_database()"
        );
        let rows = self.rows::<3>(&sql).await.map_err(failed)?;
        if let Some([_, origin, is_standby]) = rows.first()
            && let Some(inspected) = &self.origin
            && (origin != inspected || is_standby == "t")
        {
            let why =
                "the scan reached a standby or another server; let the pooler use only the primary";
            return Err(DatabaseError::Refused(why.to_owned()));
        }
        let xids = rows.iter().filter_map(|[gid, ..]| {
            let (transaction, qualifier) = gid.strip_prefix("quorate:")?.split_once(':')?;
            Xid::parse(transaction, qualifier)
        });
        Ok(xids.collect())
    }

    async fn inspect(&mut self) -> Result<Inspection, DatabaseError> {
        let sql = format!(
            "SELECT {ORIGIN}, current_setting('max_prepared_transactions'), pg_is_in_recovery(), \
             to_regclass('quorate_resource')"
        );
        let [origin, prepared_max, is_standby, table] = self.row::<4>(&sql).await?;
        let mut problems = Vec::new();
        if prepared_max == "0" {
            let problem = "prepared transactions are off; set max_prepared_transactions to at \
                           least max_connections, and restart PostgreSQL";
            problems.push(problem.to_owned());
        }
        if is_standby == "t" {
            problems.push("the server is a standby; connect to the primary".to_owned());
        }
        let mut rows = Vec::new();
        if !table.is_empty() {
            let sql = "SELECT resource_id, name, origin FROM quorate_resource LIMIT 2";
            rows = match self.rows::<3>(sql).await {
                Err(error) if code(&error).as_deref() == Some(INSUFFICIENT_PRIVILEGE) => {
                    let problem = "the role may not read its resource's id; run GRANT SELECT ON \
                                   quorate_resource";
                    problems.push(problem.to_owned());
                    Vec::new()
                }
                rows => rows.map_err(failed)?,
            };
        }
        self.origin = Some(origin.clone());
        Ok(Inspection { origin, rows, problems })
    }

    async fn audit(&mut self) -> Result<Vec<Finding>, DatabaseError> {
        let sql = "SELECT current_setting('max_prepared_transactions'), \
                   current_setting('max_connections'), current_setting('fsync'), \
                   (SELECT min(owner::text) FROM pg_prepared_xacts WHERE gid LIKE 'quorate:%' \
                    AND database = current_database() AND owner <> current_user \
                    AND current_setting('is_superuser') = 'off'), \
                   (SELECT min(oid::regclass::text) FROM pg_class \
                    WHERE relkind = 'r' AND relpersistence = 'u')";
        let [prepared_max, connections_max, fsync, owner, unlogged] = self.row::<5>(sql).await?;
        let mut findings = Vec::new();
        if !owner.is_empty() {
            findings.push(Finding::error(format!(
                "this role cannot complete the prepared branches of {owner:?}; connect as that role"
            )));
        }
        let number = |text: &str| text.parse::<u32>().unwrap_or_default();
        if (1..number(&connections_max)).contains(&number(&prepared_max)) {
            findings.push(Finding::warning(format!(
                "only {prepared_max} transactions can be prepared at once; raise \
                 max_prepared_transactions to max_connections ({connections_max})"
            )));
        }
        if fsync != "on" {
            findings
                .push(Finding::warning("a power loss can lose prepared branches; set fsync = on"));
        }
        if !unlogged.is_empty() {
            findings.push(Finding::warning(format!(
                "a crash empties unlogged tables, such as {unlogged}; use ALTER TABLE ... SET LOGGED"
            )));
        }
        Ok(findings)
    }

    async fn store(&mut self, id: Uuid, name: &str, replace: bool) -> Result<(), DatabaseError> {
        let change = if replace {
            format!(
                "UPDATE quorate_resource SET resource_id = '{id}', name = '{name}', origin = {ORIGIN}"
            )
        } else {
            format!(
                "INSERT INTO quorate_resource (resource_id, name, origin) SELECT '{id}', '{name}', \
                 {ORIGIN} WHERE NOT EXISTS (SELECT FROM quorate_resource)"
            )
        };
        // The lock orders concurrent calls, which would otherwise both create the table.
        let sql = format!(
            "SELECT pg_advisory_xact_lock(hashtext('quorate_resource')); \
             CREATE TABLE IF NOT EXISTS quorate_resource (\
             singleton boolean PRIMARY KEY DEFAULT true CHECK (singleton), \
             resource_id uuid NOT NULL, name text NOT NULL, origin text NOT NULL); {change}"
        );
        self.pooled.get().execute(AssertSqlSafe(sql)).await.map(drop).map_err(failed)
    }

    fn release(self: Box<Self>) {
        self.pooled.release();
    }
}

/// The SQLSTATE of an error; `None` if it is not the database's.
fn code(error: &sqlx::Error) -> Option<String> {
    Some(error.as_database_error()?.code()?.into_owned())
}
