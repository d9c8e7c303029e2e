//! The check of PostgreSQL, MySQL and SQLite.

use sqlx::{AssertSqlSafe, Database, Executor, Pool};

use crate::{Check, Outcome};

/// Runs a query through the application's pool, so it also fails if the pool stays exhausted.
#[derive(Debug)]
pub struct Sql<D: Database> {
    pool: Pool<D>,
    query: String,
}

impl<D: Database> Sql<D> {
    /// Runs `SELECT 1`.
    #[must_use]
    pub fn new(pool: Pool<D>) -> Self {
        Self { pool, query: "SELECT 1".to_owned() }
    }

    /// Runs this query instead, and ignores its rows. SQLite reads its file only if the query
    /// names a table.
    #[must_use]
    pub fn query(self, query: impl Into<String>) -> Self {
        Self { query: query.into(), ..self }
    }
}

impl<D: Database> Check for Sql<D>
where
    for<'c> &'c mut D::Connection: Executor<'c, Database = D>,
{
    async fn run(&self) -> Outcome {
        self.pool.execute(AssertSqlSafe(self.query.as_str())).await.map(drop).into()
    }
}
