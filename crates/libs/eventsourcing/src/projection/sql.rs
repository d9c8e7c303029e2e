//! Views in SQLite and PostgreSQL. The position is in the table `quorate_views` of the same database.

use async_trait::async_trait;
use sqlx::{Error, Row as _, Transaction, error::ErrorKind};

use crate::{BoxError, Progress, ViewError, Views};

const CREATE: &str = "CREATE TABLE IF NOT EXISTS quorate_views (
    name TEXT NOT NULL,
    version BIGINT NOT NULL,
    position BIGINT NOT NULL,
    active BOOLEAN NOT NULL,
    PRIMARY KEY (name, version)
)";
/// Locks the view, so that another process that runs the same projection waits.
const LOCK: &str = "UPDATE quorate_views SET position = position WHERE name = $1 AND version = $2";
const READ: &str = "SELECT version, position, active FROM quorate_views WHERE name = $1";
/// Changes no row if another process has created it in the meantime and has applied events.
const SAVE: &str = "INSERT INTO quorate_views (name, version, position, active)
    VALUES ($1, $2, $3, FALSE)
    ON CONFLICT (name, version) DO UPDATE SET position = excluded.position
    WHERE quorate_views.position <= excluded.position";
const ACTIVATE: &str = "UPDATE quorate_views SET active = (version = $2) WHERE name = $1
    AND NOT EXISTS (SELECT 1 FROM quorate_views AS newer
        WHERE newer.name = $1 AND newer.version > $2 AND newer.active)";

/// Whether the table does not exist yet.
fn is_new(error: &Error) -> bool {
    let Error::Database(error) = error else { return false };
    error.code().as_deref() == Some("42P01") || error.message().starts_with("no such table")
}

/// The error of a transaction that cannot be committed.
fn not_committed(error: Error) -> ViewError {
    // A deferred constraint does not hold.
    let refused = matches!(&error, Error::Database(error) if error.kind() != ErrorKind::Other);
    if refused { ViewError::Refused(error.into()) } else { ViewError::Other(error.into()) }
}

macro_rules! views {
    ($pool:ty, $database:ty) => {
        #[async_trait]
        impl Views for $pool {
            type Transaction = Transaction<'static, $database>;

            async fn begin(
                &self,
                name: &str,
                version: u32,
            ) -> Result<(Self::Transaction, Progress), BoxError> {
                let mut transaction = self.begin().await?;
                let lock = sqlx::query(LOCK).bind(name).bind(i64::from(version));
                if let Err(error) = lock.execute(&mut *transaction).await {
                    if !is_new(&error) {
                        return Err(error.into());
                    }
                    transaction.rollback().await?;
                    sqlx::query(CREATE).execute(self).await?;
                    transaction = self.begin().await?;
                }
                let mut progress = Progress::default();
                for row in sqlx::query(READ).bind(name).fetch_all(&mut *transaction).await? {
                    let (other, position): (i64, i64) = (row.try_get(0)?, row.try_get(1)?);
                    let position = u64::try_from(position)?;
                    progress.highest = progress.highest.max(position);
                    progress.active |= other >= i64::from(version) && row.try_get(2)?;
                    if other == i64::from(version) {
                        progress.position = Some(position);
                    }
                }
                Ok((transaction, progress))
            }

            async fn commit(
                &self,
                name: &str,
                version: u32,
                mut transaction: Self::Transaction,
                position: u64,
                activate: bool,
            ) -> Result<(), ViewError> {
                let (version, position) = (i64::from(version), i64::try_from(position));
                let position = position.map_err(BoxError::from)?;
                let save = sqlx::query(SAVE).bind(name).bind(version).bind(position);
                let saved = save.execute(&mut *transaction).await.map_err(BoxError::from)?;
                if saved.rows_affected() == 0 {
                    return Err(ViewError::Superseded);
                }
                if activate {
                    let activate = sqlx::query(ACTIVATE).bind(name).bind(version);
                    activate.execute(&mut *transaction).await.map_err(BoxError::from)?;
                }
                transaction.commit().await.map_err(not_committed)
            }
        }
    };
}

#[cfg(feature = "postgres")]
views!(sqlx::PgPool, sqlx::Postgres);
#[cfg(feature = "sqlite")]
views!(sqlx::SqlitePool, sqlx::Sqlite);
