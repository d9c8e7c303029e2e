//! What transactions and resolvers need of a database, and the names of branches in it.
//!
//! Applications use `Postgres` and `MySql`, which implement this with sqlx. Implement it for another
//! database or another client library. A driver runs statements; it makes no decision of the protocol.

use std::{any::Any, fmt, time::Duration};

use async_trait::async_trait;
use uuid::Uuid;

use quorate_proto::transaction::v1::BranchId;
use quorate_types::TransactionId;

pub use crate::protocol::commit::Operation;

/// The default time limit of each statement that this library sends.
pub const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// A source of connections to one database.
#[async_trait]
pub trait Driver: fmt::Debug + Send + Sync {
    /// Returns a connection without a transaction, or fails within a limited time.
    async fn connect(&self) -> Result<Box<dyn Connection>, DatabaseError>;
}

/// A connection. Dropping it must close it, because it may have an open or a prepared branch.
#[async_trait]
pub trait Connection: Any + Send + Sync {
    /// Begins a branch.
    async fn begin(&mut self, xid: &Xid) -> Result<(), DatabaseError>;

    /// Runs an operation on this connection's branch, or on a prepared one of another connection.
    async fn execute(&mut self, operation: Operation, xid: &Xid) -> Result<(), DatabaseError>;

    /// The first failure of the application's statements, if the database does not remember it.
    fn failure(&self) -> Option<&str> {
        None
    }

    /// Lists the prepared branches of all resources that this connection can see.
    async fn scan(&mut self) -> Result<Vec<Xid>, DatabaseError>;

    /// Reads what each client and each scan must check. It takes few statements.
    async fn inspect(&mut self) -> Result<Inspection, DatabaseError>;

    /// Looks for further problems: privileges, durability and tables.
    async fn audit(&mut self) -> Result<Vec<Finding>, DatabaseError>;

    /// Creates the table `quorate_resource`, and its row with this server as its origin. An existing row
    /// is changed only if `replace` is set. `name` consists of letters, digits and `_.-/`.
    async fn store(&mut self, id: Uuid, name: &str, replace: bool) -> Result<(), DatabaseError>;

    /// Makes the connection available for other work. It has no branch.
    fn release(self: Box<Self>);
}

/// The name of a branch in its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Xid {
    /// Its transaction.
    pub transaction: TransactionId,
    /// The id of its resource.
    pub resource: Uuid,
    /// Its number in the transaction.
    pub number: u32,
}

impl Xid {
    /// The part after the transaction's id: `RESOURCE:NUMBER`, 32 hexadecimal digits and a decimal number.
    #[must_use]
    pub fn qualifier(&self) -> String {
        format!("{}:{}", self.resource.simple(), self.number)
    }

    /// Parses the two parts; `None` unless this library would write exactly them.
    #[must_use]
    pub fn parse(transaction: &str, qualifier: &str) -> Option<Self> {
        let (resource, number) = qualifier.split_once(':')?;
        let xid = Self {
            transaction: transaction.parse().ok()?,
            resource: Uuid::try_parse(resource).ok()?,
            number: number.parse().ok()?,
        };
        (xid.qualifier() == qualifier).then_some(xid)
    }

    pub(crate) fn branch_id(&self) -> BranchId {
        BranchId { transaction_id: self.transaction.to_string(), number: self.number }
    }
}

/// What a database says about itself.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// Identifies this server and database, so that a copy of the row is recognised elsewhere.
    pub origin: String,
    /// The rows of `quorate_resource` as id, name and origin; none if there is no such table.
    pub rows: Vec<[String; 3]>,
    /// Why it cannot take part in transactions, each with the setting to change.
    pub problems: Vec<String>,
}

/// A problem that a check has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Whether transactions or resolvers cannot work. Otherwise it is a warning about a risk.
    pub is_error: bool,
    /// What is wrong, and what to change.
    pub message: String,
}

impl Finding {
    /// A problem with which transactions or resolvers cannot work.
    #[must_use]
    pub fn error(message: impl Into<String>) -> Self {
        Self { is_error: true, message: message.into() }
    }

    /// A risk.
    #[must_use]
    pub fn warning(message: impl Into<String>) -> Self {
        Self { is_error: false, message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", if self.is_error { "error" } else { "warning" }, self.message)
    }
}

/// A statement that has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseError {
    /// The database has answered with an error.
    #[error("{0}")]
    Refused(String),
    /// The database does not know the branch. That does not prove that it has ended.
    #[error("the branch is not prepared, or the connection that prepared it is still open")]
    UnknownXid,
    /// There was no response; the statement may have taken effect, and the connection is unusable.
    #[error("{0}")]
    Unreachable(String),
}

/// Limits the time of a statement.
pub(crate) async fn within<T>(
    limit: Duration,
    statement: impl Future<Output = Result<T, DatabaseError>>,
) -> Result<T, DatabaseError> {
    tokio::time::timeout(limit, statement).await.unwrap_or_else(|_| {
        Err(DatabaseError::Unreachable(format!("the database did not respond within {limit:?}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_takes_only_names_that_lead_back_to_the_same_branch() {
        let transaction = "0f1d7b1e00004000800000000000000a-2a-7";
        let resource = "ab1d7b1e00004000800000000000000b";
        let xid = Xid::parse(transaction, &format!("{resource}:12")).unwrap();
        assert_eq!(xid.branch_id(), BranchId { transaction_id: transaction.into(), number: 12 });
        for other in [
            format!("{resource}:012"),
            format!("{resource}:+1"),
            format!("{}:1", resource.to_uppercase()),
            resource.to_owned(),
        ] {
            assert_eq!(Xid::parse(transaction, &other), None, "{other}");
        }
        assert_eq!(Xid::parse("order-7'", &xid.qualifier()), None);
    }
}
