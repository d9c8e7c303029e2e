//! Views in SQLite and PostgreSQL. Their positions are in the table `quorate_views` of the same
//! database, and the rest of their checkpoints in `quorate_view_origins` and `quorate_view_streams`.

use std::collections::BTreeMap;

use async_trait::async_trait;
use sqlx::{Error, Transaction, error::ErrorKind};

use crate::{BoxError, Checkpoint, Origin, Progress, ViewError, Views};

/// How many versions of streams one statement reads.
const READ_STREAMS_MAX: usize = 500;

/// Release 0.1 had only `quorate_views`. The table that [`READ`] misses is created last.
const CREATE: [&str; 3] = [
    "CREATE TABLE IF NOT EXISTS quorate_views (
        name TEXT NOT NULL,
        version BIGINT NOT NULL,
        position BIGINT NOT NULL,
        active BOOLEAN NOT NULL,
        PRIMARY KEY (name, version)
    )",
    "CREATE TABLE IF NOT EXISTS quorate_view_streams (
        name TEXT NOT NULL,
        version BIGINT NOT NULL,
        stream TEXT NOT NULL,
        last_version BIGINT NOT NULL,
        PRIMARY KEY (name, version, stream)
    )",
    "CREATE TABLE IF NOT EXISTS quorate_view_origins (
        name TEXT NOT NULL,
        version BIGINT NOT NULL,
        position BIGINT NOT NULL,
        origin TEXT NOT NULL,
        PRIMARY KEY (name, version)
    )",
];
/// Locks the view, so that another process that runs the same projection waits.
const LOCK: &str = "UPDATE quorate_views SET position = position WHERE name = $1 AND version = $2";
/// An origin with another position is outdated: release 0.1 has continued the view.
const READ: &str = "SELECT v.version, v.position, v.active, o.origin FROM quorate_views AS v
    LEFT JOIN quorate_view_origins AS o
        ON o.name = v.name AND o.version = v.version AND o.position = v.position
    WHERE v.name = $1";
/// Changes no row if another process has created it in the meantime and has applied events.
const SAVE: &str = "INSERT INTO quorate_views (name, version, position, active)
    VALUES ($1, $2, $3, FALSE)
    ON CONFLICT (name, version) DO UPDATE SET position = excluded.position
    WHERE quorate_views.position <= excluded.position OR $4";
const SAVE_ORIGIN: &str = "INSERT INTO quorate_view_origins VALUES ($1, $2, $3, $4)
    ON CONFLICT (name, version) DO UPDATE SET position = excluded.position, origin = excluded.origin";
const SAVE_STREAM: &str = "INSERT INTO quorate_view_streams VALUES ($1, $2, $3, $4)
    ON CONFLICT (name, version, stream) DO UPDATE SET last_version = excluded.last_version";
const READ_STREAMS: &str = "SELECT stream, last_version FROM quorate_view_streams
    WHERE name = $1 AND version = $2 AND stream IN";
/// For a view that is built again after its row in `quorate_views` was deleted.
const FORGET_STREAMS: &str = "DELETE FROM quorate_view_streams WHERE name = $1 AND version = $2";
const ACTIVATE: &str = "UPDATE quorate_views SET active = (version = $2) WHERE name = $1
    AND NOT EXISTS (SELECT 1 FROM quorate_views AS newer
        WHERE newer.name = $1 AND newer.version > $2 AND newer.active)";

/// The progress of a version, from the rows of [`READ`].
fn progress(rows: Vec<(i64, i64, bool, Option<String>)>, own: i64) -> Result<Progress, BoxError> {
    let mut progress = Progress::default();
    for (version, position, active, origin) in rows {
        let position = u64::try_from(position)?;
        let origin: Option<Origin> = origin.as_deref().map(serde_json::from_str).transpose()?;
        // After a restore, the positions of an obsolete version belong to events that it never got.
        if !origin.as_ref().is_some_and(|origin| origin.is_obsolete) {
            progress.highest = progress.highest.max(position);
        }
        progress.active |= version >= own && active;
        if version == own {
            progress.position = Some(position);
            progress.origin = origin;
        }
    }
    Ok(progress)
}

/// Whether a table does not exist yet.
fn is_missing_table(error: &Error) -> bool {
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
                let version = i64::from(version);
                // Missing tables are created once, and then the transaction begins again.
                let mut creates = true;
                let (mut transaction, rows) = loop {
                    let mut transaction = self.begin().await?;
                    let read = async {
                        let lock = sqlx::query(LOCK).bind(name).bind(version);
                        lock.execute(&mut *transaction).await?;
                        sqlx::query_as(READ).bind(name).fetch_all(&mut *transaction).await
                    };
                    match read.await {
                        Err(error) if is_missing_table(&error) && std::mem::take(&mut creates) => {
                            transaction.rollback().await?;
                            for table in CREATE {
                                sqlx::query(table).execute(self).await?;
                            }
                        }
                        rows => break (transaction, rows?),
                    }
                };
                let progress = progress(rows, version)?;
                if progress.position.is_none() {
                    let forget = sqlx::query(FORGET_STREAMS).bind(name).bind(version);
                    forget.execute(&mut *transaction).await?;
                }
                Ok((transaction, progress))
            }

            async fn commit(
                &self,
                name: &str,
                version: u32,
                mut transaction: Self::Transaction,
                checkpoint: Checkpoint,
            ) -> Result<(), ViewError> {
                let query = |text| sqlx::query(text).bind(name).bind(i64::from(version));
                let position = i64::try_from(checkpoint.position).map_err(BoxError::from)?;
                let save = query(SAVE).bind(position).bind(checkpoint.rewinds);
                let saved = save.execute(&mut *transaction).await.map_err(BoxError::from)?;
                if saved.rows_affected() == 0 {
                    return Err(ViewError::Superseded);
                }
                let origin = serde_json::to_string(&checkpoint.origin).map_err(BoxError::from)?;
                let save = query(SAVE_ORIGIN).bind(position).bind(origin);
                save.execute(&mut *transaction).await.map_err(BoxError::from)?;
                for (stream, last) in checkpoint.stream_versions {
                    let last = i64::try_from(last).map_err(BoxError::from)?;
                    let save = query(SAVE_STREAM).bind(stream).bind(last);
                    save.execute(&mut *transaction).await.map_err(BoxError::from)?;
                }
                if checkpoint.activate {
                    query(ACTIVATE).execute(&mut *transaction).await.map_err(BoxError::from)?;
                }
                transaction.commit().await.map_err(not_committed)
            }

            async fn stream_versions(
                &self,
                name: &str,
                version: u32,
                streams: &[String],
            ) -> Result<BTreeMap<String, u64>, BoxError> {
                let mut found = BTreeMap::new();
                for streams in streams.chunks(READ_STREAMS_MAX) {
                    // `$1` and `$2` are the name and the version.
                    let numbers = Vec::from_iter((0..streams.len()).map(|n| format!("${}", n + 3)));
                    let text = format!("{READ_STREAMS} ({})", numbers.join(", "));
                    let read = sqlx::query_as::<_, (String, i64)>(sqlx::AssertSqlSafe(text));
                    let read = read.bind(name).bind(i64::from(version));
                    let read = streams.iter().fold(read, |read, stream| read.bind(stream));
                    for (stream, last) in read.fetch_all(self).await? {
                        found.insert(stream, u64::try_from(last)?);
                    }
                }
                Ok(found)
            }
        }
    };
}

#[cfg(feature = "postgres")]
views!(sqlx::PgPool, sqlx::Postgres);
#[cfg(feature = "sqlite")]
views!(sqlx::SqlitePool, sqlx::Sqlite);
