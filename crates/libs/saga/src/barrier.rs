//! The barrier makes repeated, early and empty compensations harmless for a participant.
//!
//! It keeps one row for each step in the table `quorate_barrier`, in the participant's own
//! transaction. It first inserts or locks the row and only then reads it: in the other order, racing
//! calls deadlock on MySQL and violate the key on PostgreSQL. It protects only effects in that
//! transaction. The features `postgres` and `mysql` add the modules of these names; for another
//! store, apply [`decide`] in the same way. The Python client uses the same table.

pub use crate::protocol::{Decision, Mark, decide};

/// Defines the functions for one database.
#[cfg(any(feature = "mysql", feature = "postgres"))]
macro_rules! barrier {
    ($connection:ty) => {
        use std::time::Duration;

        use super::{Decision, Mark, decide};
        use crate::protocol::Call;

        /// Creates the table unless it exists. Call it at the start, outside of a transaction.
        ///
        /// # Errors
        /// Those of the database.
        pub async fn create_table(connection: &mut $connection) -> sqlx::Result<()> {
            sqlx::Executor::execute(connection, CREATE).await.map(drop)
        }

        /// Decides a call. It must be the first statement of the transaction that does the work;
        /// other calls of the step wait until that ends. Commit after [`Decision::Run`] and
        /// [`Decision::Skip`], and only then answer with success.
        ///
        /// # Errors
        /// Those of the database, also a deadlock; or if the call or its row is malformed. Roll back
        /// and answer with HTTP 500, so that the call is repeated.
        pub async fn enter(transaction: &mut $connection, call: &Call) -> sqlx::Result<Decision> {
            call.check().map_err(|error| sqlx::Error::Encode(error.into()))?;
            let queue = call.queue.as_str();
            let id = call.saga_id.as_str();
            let step = call.step.as_str();
            sqlx::query(LOCK).bind(queue).bind(id).bind(step).execute(&mut *transaction).await?;
            let read = sqlx::query_scalar(READ).bind(queue).bind(id).bind(step);
            let stored: String = read.fetch_one(&mut *transaction).await?;
            let mark = Mark::named(&stored).ok_or_else(|| {
                sqlx::Error::Decode(format!("quorate_barrier has the state {stored:?}").into())
            })?;
            let (decision, next) = decide(mark, call.operation);
            if next != mark {
                let update = sqlx::query(UPDATE).bind(next.as_str());
                update.bind(queue).bind(id).bind(step).execute(transaction).await?;
            }
            Ok(decision)
        }

        /// Deletes the rows that have not changed for `age`, 1,000 in each statement, and returns
        /// their number. Choose an age that no saga reaches, not even a stuck one: without its row,
        /// a compensation counts as empty.
        ///
        /// # Errors
        /// Those of the database.
        pub async fn purge(connection: &mut $connection, age: Duration) -> sqlx::Result<u64> {
            // No row is older than a century, and the databases refuse times before their calendar.
            let seconds = age.as_secs().min(100 * 365 * 86_400).cast_signed();
            let mut count = 0;
            loop {
                let result = sqlx::query(PURGE).bind(seconds).execute(&mut *connection).await?;
                if result.rows_affected() == 0 {
                    return Ok(count);
                }
                count += result.rows_affected();
            }
        }
    };
}

/// The barrier in PostgreSQL.
#[cfg(feature = "postgres")]
pub mod postgres {
    /// The statements of [`create_table`], for migrations. The lock lets several programs start at once.
    pub const CREATE: &str = "\
        SELECT pg_advisory_xact_lock(hashtext('quorate_barrier')); \
        CREATE TABLE IF NOT EXISTS quorate_barrier (\
            queue varchar(128) NOT NULL, saga_id varchar(128) NOT NULL, step varchar(128) NOT NULL, \
            state varchar(16) NOT NULL, update_time timestamptz NOT NULL, \
            PRIMARY KEY (queue, saga_id, step))";
    const LOCK: &str = "\
        INSERT INTO quorate_barrier (queue, saga_id, step, state, update_time) \
        VALUES ($1, $2, $3, 'new', now()) \
        ON CONFLICT (queue, saga_id, step) DO UPDATE SET update_time = now()";
    const READ: &str = "\
        SELECT state FROM quorate_barrier WHERE queue = $1 AND saga_id = $2 AND step = $3 FOR UPDATE";
    const UPDATE: &str =
        "UPDATE quorate_barrier SET state = $1 WHERE queue = $2 AND saga_id = $3 AND step = $4";
    const PURGE: &str = "\
        DELETE FROM quorate_barrier WHERE ctid = ANY (ARRAY(\
            SELECT ctid FROM quorate_barrier WHERE update_time < now() - $1 * interval '1 second' \
            LIMIT 1000 FOR UPDATE SKIP LOCKED))";

    barrier!(sqlx::PgConnection);
}

/// The barrier in MySQL and MariaDB.
#[cfg(feature = "mysql")]
pub mod mysql {
    /// The statement of [`create_table`], for migrations. The index keeps a purge from locking all rows.
    pub const CREATE: &str = "\
        CREATE TABLE IF NOT EXISTS quorate_barrier (\
            queue varbinary(128) NOT NULL, saga_id varbinary(128) NOT NULL, \
            step varbinary(128) NOT NULL, state varchar(16) CHARACTER SET ascii NOT NULL, \
            update_time datetime(6) NOT NULL, \
            PRIMARY KEY (queue, saga_id, step), KEY (update_time)) ENGINE = InnoDB";
    const LOCK: &str = "\
        INSERT INTO quorate_barrier (queue, saga_id, step, state, update_time) \
        VALUES (?, ?, ?, 'new', UTC_TIMESTAMP(6)) \
        ON DUPLICATE KEY UPDATE update_time = UTC_TIMESTAMP(6)";
    const READ: &str =
        "SELECT state FROM quorate_barrier WHERE queue = ? AND saga_id = ? AND step = ? FOR UPDATE";
    const UPDATE: &str =
        "UPDATE quorate_barrier SET state = ? WHERE queue = ? AND saga_id = ? AND step = ?";
    const PURGE: &str = "\
        DELETE FROM quorate_barrier WHERE update_time < UTC_TIMESTAMP(6) - INTERVAL ? SECOND \
        ORDER BY update_time LIMIT 1000";

    barrier!(sqlx::MySqlConnection);
}
