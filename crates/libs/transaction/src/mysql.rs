//! Branches in MySQL and MariaDB: XA with the transaction's id as `gtrid` and `RESOURCE:NUMBER` as `bqual`.
//!
//! These servers prepare the rest of a branch after a failed statement, so the application's statements
//! pass through [`MySqlBranch`], which remembers failures. The library's own use the text protocol.

use std::{any::Any, ops::Deref};

use async_trait::async_trait;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use sqlx::{
    AssertSqlSafe, Describe, Either, Execute, Executor, MySqlPool, Row as _, SqlStr,
    mysql::{MySqlDatabaseError, MySqlQueryResult, MySqlRow, MySqlStatement, MySqlTypeInfo},
};
use uuid::Uuid;

use crate::{
    database::{Database, Resource},
    driver::{Connection, DatabaseError, Driver, Finding, Inspection, Operation, Xid},
    error::Error,
    pooled::{Pooled, failed},
    transaction::Transaction,
};
use quorate_client::Client;

/// The `formatID` of our XIDs: "QT".
const FORMAT: &str = "20820";

/// The server's error numbers.
const TABLE_ACCESS_DENIED: u16 = 1142;
const NO_SUCH_TABLE: u16 = 1146;
const XAER_NOTA: u16 = 1397;
const XA_RBROLLBACK: u16 = 1402;

const CANCELLED: &str = "a statement was dropped before its result";

/// A MySQL or MariaDB database that takes part in transactions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MySql(Resource);

impl MySql {
    /// Opens the resource `name`, whose branches take their connections from `pool`.
    ///
    /// # Errors
    /// As [`Database::open`].
    pub async fn open(client: &Client, name: &str, pool: MySqlPool) -> Result<Self, Error> {
        Database::mysql(name, pool).open(client).await.map(Self)
    }

    /// Sets up and registers the resource if necessary, and opens it.
    ///
    /// # Errors
    /// As [`Database::init`] without `adopt`.
    pub async fn init(client: &Client, name: &str, pool: MySqlPool) -> Result<Self, Error> {
        Database::mysql(name, pool).init(client, false).await.map(Self)
    }
}

impl Deref for MySql {
    type Target = Resource;

    fn deref(&self) -> &Resource {
        &self.0
    }
}

impl Database {
    /// The MySQL or MariaDB database behind a pool, as the resource `name`.
    #[must_use]
    pub fn mysql(name: &str, pool: MySqlPool) -> Self {
        Self::new(name, Source(pool))
    }
}

impl Transaction {
    /// The executor of this transaction's branch in MySQL or MariaDB, which begins at the first call.
    /// A statement that fails, or is dropped before its result, aborts the whole transaction.
    ///
    /// # Errors
    /// As [`Transaction::branch`].
    pub async fn mysql(&mut self, resource: &MySql) -> Result<&mut MySqlBranch, Error> {
        let connection: &mut dyn Any = self.branch(&resource.0).await?;
        Ok(connection.downcast_mut().expect("the resource has this driver"))
    }
}

#[derive(Debug)]
struct Source(MySqlPool);

#[async_trait]
impl Driver for Source {
    async fn connect(&self) -> Result<Box<dyn Connection>, DatabaseError> {
        let connection = Pooled::acquire(&self.0).await?;
        Ok(Box::new(MySqlBranch { connection, statements: Statements::default() }))
    }
}

/// A branch in MySQL or MariaDB. `&mut MySqlBranch` is an executor of sqlx, like a connection.
#[derive(Debug)]
pub struct MySqlBranch {
    connection: Pooled<sqlx::MySql>,
    statements: Statements,
}

/// What is known about the application's statements.
#[derive(Debug, Default)]
struct Statements {
    failure: Option<String>,
    /// How many have no result yet. sqlx may take their responses for those of later statements.
    unanswered: usize,
}

impl Statements {
    fn record(&mut self, error: Option<&sqlx::Error>) {
        if let Some(error) = error {
            self.failure.get_or_insert_with(|| format!("a statement has failed: {error}"));
        }
    }

    fn watch<'e, T: Send + 'e>(
        &'e mut self,
        statement: BoxFuture<'e, Result<T, sqlx::Error>>,
    ) -> BoxFuture<'e, Result<T, sqlx::Error>> {
        self.unanswered += 1;
        let watched = statement.inspect(move |result| {
            self.unanswered -= 1;
            self.record(result.as_ref().err());
        });
        watched.boxed()
    }
}

impl<'c> Executor<'c> for &'c mut MySqlBranch {
    type Database = sqlx::MySql;

    fn fetch_many<'e, 'q: 'e, E>(
        self,
        query: E,
    ) -> BoxStream<'e, Result<Either<MySqlQueryResult, MySqlRow>, sqlx::Error>>
    where
        'c: 'e,
        E: 'q + Execute<'q, sqlx::MySql>,
    {
        let MySqlBranch { connection, statements } = self;
        let mut results = connection.get().fetch_many(query);
        let mut is_answered = false;
        statements.unanswered += 1;
        Box::pin(stream::poll_fn(move |context| {
            results.poll_next_unpin(context).map(|result| {
                if !std::mem::replace(&mut is_answered, true) {
                    statements.unanswered -= 1;
                }
                statements.record(result.as_ref().and_then(|result| result.as_ref().err()));
                result
            })
        }))
    }

    fn fetch_optional<'e, 'q: 'e, E>(
        self,
        query: E,
    ) -> BoxFuture<'e, Result<Option<MySqlRow>, sqlx::Error>>
    where
        'c: 'e,
        E: 'q + Execute<'q, sqlx::MySql>,
    {
        self.statements.watch(self.connection.get().fetch_optional(query))
    }

    fn prepare_with<'e>(
        self,
        sql: SqlStr,
        parameters: &'e [MySqlTypeInfo],
    ) -> BoxFuture<'e, Result<MySqlStatement, sqlx::Error>>
    where
        'c: 'e,
    {
        self.statements.watch(self.connection.get().prepare_with(sql, parameters))
    }

    fn describe<'e>(self, sql: SqlStr) -> BoxFuture<'e, Result<Describe<sqlx::MySql>, sqlx::Error>>
    where
        'c: 'e,
    {
        self.statements.watch(self.connection.get().describe(sql))
    }
}

impl MySqlBranch {
    async fn send(&mut self, sql: &str) -> Result<(), sqlx::Error> {
        self.connection.get().execute(AssertSqlSafe(sql)).await.map(drop)
    }

    /// The rows of a query as text; NULL is empty. The XIDs of other programs may be binary.
    async fn rows<const N: usize>(&mut self, sql: &str) -> Result<Vec<[String; N]>, sqlx::Error> {
        let mut rows = Vec::new();
        for row in self.connection.get().fetch_all(AssertSqlSafe(sql)).await? {
            let mut cells = [const { String::new() }; N];
            for (at, cell) in cells.iter_mut().enumerate() {
                let bytes = row.try_get_unchecked::<Option<Vec<u8>>, _>(at)?.unwrap_or_default();
                *cell = String::from_utf8_lossy(&bytes).into_owned();
            }
            rows.push(cells);
        }
        Ok(rows)
    }

    /// Whether InnoDB has more old transactions without a connection than `XA RECOVER` lists. It reads
    /// them before and after the list, so that one that ends meanwhile does not count.
    async fn has_hidden_branch(&mut self) -> Result<bool, sqlx::Error> {
        let sql = "SELECT trx_id FROM information_schema.innodb_trx WHERE trx_mysql_thread_id = 0 \
                   AND trx_rows_modified > 0 AND trx_started < NOW() - INTERVAL 5 SECOND";
        let before = self.rows::<1>(sql).await?;
        let listed = self.rows::<1>("XA RECOVER").await?.len();
        let after = self.rows::<1>(sql).await?;
        Ok(before.iter().filter(|id| after.contains(id)).count() > listed)
    }

    async fn row<const N: usize>(&mut self, sql: &str) -> Result<[String; N], DatabaseError> {
        let row = self.rows(sql).await.map_err(failed)?.pop();
        row.ok_or_else(|| failed(sqlx::Error::RowNotFound))
    }
}

#[async_trait]
impl Connection for MySqlBranch {
    async fn begin(&mut self, xid: &Xid) -> Result<(), DatabaseError> {
        self.send(&format!("XA START {}", literal(xid))).await.map_err(failed)
    }

    async fn execute(&mut self, operation: Operation, xid: &Xid) -> Result<(), DatabaseError> {
        if self.statements.unanswered > 0 {
            return Err(DatabaseError::Unreachable(CANCELLED.to_owned()));
        }
        let xid = literal(xid);
        let sql = match operation {
            Operation::Prepare => format!("XA END {xid}; XA PREPARE {xid}"),
            Operation::Commit => format!("XA COMMIT {xid}"),
            Operation::Rollback => format!("XA ROLLBACK {xid}"),
            Operation::Discard => {
                // This is refused after a deadlock and after a failed prepare; the rollback still works.
                match self.send(&format!("XA END {xid}")).await {
                    Ok(()) | Err(sqlx::Error::Database(_)) => format!("XA ROLLBACK {xid}"),
                    Err(error) => return Err(failed(error)),
                }
            }
        };
        let Err(error) = self.send(&sql).await else { return Ok(()) };
        match (operation, number(&error)) {
            // MariaDB ends a branch without writes in this way once its connection has closed.
            (Operation::Commit | Operation::Rollback, Some(XAER_NOTA | XA_RBROLLBACK)) => {
                Err(DatabaseError::UnknownXid)
            }
            _ => Err(failed(error)),
        }
    }

    fn failure(&self) -> Option<&str> {
        let cancelled = (self.statements.unanswered > 0).then_some(CANCELLED);
        self.statements.failure.as_deref().or(cancelled)
    }

    async fn scan(&mut self) -> Result<Vec<Xid>, DatabaseError> {
        let rows = self.rows::<4>("XA RECOVER").await.map_err(|error| match failed(error) {
            DatabaseError::Refused(why) => DatabaseError::Refused(format!(
                "XA RECOVER was refused ({why}); run GRANT XA_RECOVER_ADMIN ON *.* for this user"
            )),
            other => other,
        })?;
        let xids = rows.iter().filter_map(|[format, length, _, data]| {
            let (transaction, qualifier) = data.split_at_checked(length.parse().ok()?)?;
            if format == FORMAT { Xid::parse(transaction, qualifier) } else { None }
        });
        Ok(xids.collect())
    }

    async fn inspect(&mut self) -> Result<Inspection, DatabaseError> {
        let sql = "SELECT DATABASE(), VERSION(), @@global.read_only";
        let [origin, version, read_only] = self.row::<3>(sql).await?;
        let mut problems = Vec::from_iter(too_old(&version));
        if !["0", "OFF"].contains(&read_only.as_str()) {
            problems.push(
                "the server has read_only set, like a replica; connect to the primary".into(),
            );
        }
        if origin.is_empty() {
            problems.push("the URL names no database; end it with /DATABASE".into());
            return Ok(Inspection { origin, rows: Vec::new(), problems });
        }
        let sql = "SELECT resource_id, name, origin FROM quorate_resource LIMIT 2";
        let rows = match self.rows::<3>(sql).await {
            Err(error) if number(&error) == Some(NO_SUCH_TABLE) => Vec::new(),
            Err(error) if number(&error) == Some(TABLE_ACCESS_DENIED) => {
                let problem = "the user may not read its resource's id; run GRANT SELECT ON \
                               quorate_resource";
                problems.push(problem.into());
                Vec::new()
            }
            rows => rows.map_err(failed)?,
        };
        Ok(Inspection { origin, rows, problems })
    }

    async fn audit(&mut self) -> Result<Vec<Finding>, DatabaseError> {
        let mut findings = Vec::new();
        match self.scan().await {
            Ok(_) => {}
            Err(DatabaseError::Refused(why)) => findings.push(Finding::error(why)),
            Err(error) => return Err(error),
        }
        let warning = match self.has_hidden_branch().await.map_err(failed) {
            Ok(is_hidden) => is_hidden.then_some(
                "InnoDB has a transaction without a connection that XA RECOVER omits, as after a lost \
                 commit; if it stays, restart the server",
            ),
            // The user lacks PROCESS, which nothing else needs.
            Err(DatabaseError::Refused(_)) => None,
            Err(error) => return Err(error),
        };
        findings.extend(warning.map(Finding::warning));
        let sql = "SHOW GLOBAL VARIABLES WHERE Variable_name IN \
                   ('innodb_flush_log_at_trx_commit', 'log_bin', 'sync_binlog', 'wsrep_on')";
        let settings = self.rows::<2>(sql).await.map_err(failed)?;
        let is = |name: &str, value: &str| settings.iter().any(|setting| *setting == [name, value]);
        if is("wsrep_on", "ON") {
            findings.push(Finding::error(
                "Galera does not support XA; use a server with wsrep_on = OFF",
            ));
        }
        let risk = |setting: &str| {
            Finding::warning(format!("a power loss can lose prepared branches; set {setting} = 1"))
        };
        if !is("innodb_flush_log_at_trx_commit", "1") && !is("innodb_flush_log_at_trx_commit", "3")
        {
            findings.push(risk("innodb_flush_log_at_trx_commit"));
        }
        if is("log_bin", "ON") && !is("sync_binlog", "1") {
            findings.push(risk("sync_binlog"));
        }
        let sql = "SELECT COUNT(*), MIN(t.table_name) FROM information_schema.tables t \
                   JOIN information_schema.engines e ON e.engine = t.engine \
                   WHERE t.table_schema = DATABASE() AND e.xa <> 'YES'";
        let [count, table] = self.row::<2>(sql).await?;
        if count != "0" {
            findings.push(Finding::warning(format!(
                "tables whose engine has no XA never roll back ({count}, such as {table}); use \
                 ALTER TABLE ... ENGINE = InnoDB"
            )));
        }
        Ok(findings)
    }

    async fn store(&mut self, id: Uuid, name: &str, replace: bool) -> Result<(), DatabaseError> {
        let sql = if replace {
            format!(
                "UPDATE quorate_resource SET resource_id = '{id}', name = '{name}', origin = DATABASE()"
            )
        } else {
            format!(
                "CREATE TABLE IF NOT EXISTS quorate_resource (\
                 singleton TINYINT PRIMARY KEY DEFAULT 1 CHECK (singleton = 1), \
                 resource_id CHAR(36) NOT NULL, name VARCHAR(128) NOT NULL, \
                 origin VARCHAR(255) NOT NULL) ENGINE = InnoDB CHARACTER SET utf8mb4; \
                 INSERT IGNORE INTO quorate_resource (resource_id, name, origin) \
                 VALUES ('{id}', '{name}', DATABASE())"
            )
        };
        self.send(&sql).await.map_err(failed)
    }

    fn release(self: Box<Self>) {
        self.connection.release();
    }
}

fn literal(xid: &Xid) -> String {
    format!("'{}','{}',{FORMAT}", xid.transaction, xid.qualifier())
}

/// The server's number of an error; `None` if it is not the server's.
fn number(error: &sqlx::Error) -> Option<u16> {
    let error =
        error.as_database_error().and_then(|error| error.try_downcast_ref::<MySqlDatabaseError>());
    error.map(MySqlDatabaseError::number)
}

/// Older servers roll back a prepared branch when its connection closes.
fn too_old(version: &str) -> Option<String> {
    let (least, name) = if version.contains("MariaDB") {
        ([10, 5, 2], "MariaDB 10.5.2")
    } else {
        ([5, 7, 7], "MySQL 5.7.7")
    };
    let numbers = version.split(['.', '-']).map_while(|part| part.parse::<u32>().ok());
    numbers.lt(least).then(|| {
        format!("version {version} loses prepared branches at a disconnect; use {name} or later")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_lose_prepared_branches_are_refused() {
        for version in ["10.4.34-MariaDB", "10.5.1-MariaDB-log", "5.6.51"] {
            assert!(too_old(version).is_some(), "{version}");
        }
        for version in ["10.5.2-MariaDB", "10.11.19-MariaDB-0+deb12u1", "5.7.44-log", "9.6.0"] {
            assert_eq!(too_old(version), None);
        }
    }
}
