//! A connection of an sqlx pool that returns to it only on request.

use sqlx::{Database, Pool, pool::PoolConnection};

use crate::driver::DatabaseError;

/// Closes its socket when it is dropped. sqlx would return it to the pool with its branch.
#[derive(Debug)]
pub(crate) struct Pooled<DB: Database>(Option<PoolConnection<DB>>);

impl<DB: Database> Pooled<DB> {
    pub(crate) async fn acquire(pool: &Pool<DB>) -> Result<Self, DatabaseError> {
        match pool.acquire().await {
            Ok(connection) => Ok(Self(Some(connection))),
            Err(error) => Err(DatabaseError::Unreachable(format!("cannot connect: {error}"))),
        }
    }

    pub(crate) fn get(&mut self) -> &mut DB::Connection {
        self.0.as_deref_mut().expect("only `release` takes it")
    }

    pub(crate) fn release(mut self) {
        drop(self.0.take());
    }
}

impl<DB: Database> Drop for Pooled<DB> {
    fn drop(&mut self) {
        drop(self.0.take().map(PoolConnection::detach));
    }
}

/// Only an answer of the database leaves the connection usable.
pub(crate) fn failed(error: sqlx::Error) -> DatabaseError {
    match error {
        sqlx::Error::Database(error) => DatabaseError::Refused(error.message().to_owned()),
        error => DatabaseError::Unreachable(error.to_string()),
    }
}
