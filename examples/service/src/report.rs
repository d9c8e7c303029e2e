//! A fenced write to PostgreSQL or SQLite: only the newest leader can change the report.
//!
//! The row stores the largest token that has written it. One statement compares the token and
//! writes, so a leader that was paused between its last renewal and its write changes nothing.

use std::time::Duration;

use sqlx::{AnyPool, any::AnyPoolOptions};

/// Connects to a database, and creates the table.
pub async fn open(url: &str) -> sqlx::Result<AnyPool> {
    sqlx::any::install_default_drivers();
    let second = Duration::from_secs(1);
    // Connections are short-lived, so that SQLite notices when the tour takes its file away.
    let pool =
        AnyPoolOptions::new().max_lifetime(second).acquire_timeout(5 * second).connect(url).await?;
    let create = "CREATE TABLE IF NOT EXISTS report (id INTEGER PRIMARY KEY, token BIGINT NOT NULL, text TEXT NOT NULL)";
    // In PostgreSQL, the first attempt fails if another instance is just creating the table.
    if sqlx::query(create).execute(&pool).await.is_err() {
        sqlx::query(create).execute(&pool).await?;
    }
    Ok(pool)
}

/// Writes the report. Returns `false` if a leader with a larger token has written it before.
pub async fn write(pool: &AnyPool, token: u64, text: &str) -> sqlx::Result<bool> {
    let write = "INSERT INTO report (id, token, text) VALUES (1, $1, $2)
                 ON CONFLICT (id) DO UPDATE SET token = excluded.token, text = excluded.text
                 WHERE report.token <= excluded.token";
    let done = sqlx::query(write).bind(token.cast_signed()).bind(text).execute(pool).await?;
    Ok(done.rows_affected() == 1)
}

/// The last report.
pub async fn read(pool: &AnyPool) -> sqlx::Result<Option<String>> {
    sqlx::query_scalar("SELECT text FROM report").fetch_optional(pool).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_former_leader_cannot_overwrite_the_report() {
        let folder = tempfile::tempdir().unwrap();
        let sqlite = format!("sqlite://{}/db?mode=rwc", folder.path().display());
        for url in [sqlite].into_iter().chain(std::env::var("QUORATE_TEST_POSTGRES")) {
            let pool = open(&url).await.unwrap();
            sqlx::query("DELETE FROM report").execute(&pool).await.unwrap();
            for (token, text, accepted) in
                [(7, "old", true), (9, "new", true), (9, "newer", true), (7, "late", false)]
            {
                assert_eq!(write(&pool, token, text).await.unwrap(), accepted, "{url}: {text}");
            }
            assert_eq!(read(&pool).await.unwrap().as_deref(), Some("newer"));
        }
    }
}
