//! Two-phase commit over PostgreSQL, MySQL and Quorate, with the decision in Quorate's log.
//!
//! A [`Coordinator`] begins a [`Transaction`], which has branches in databases and may write keys and
//! append events. A [`Resolver`] completes the branches of clients that crashed. A [`Database`] is set
//! up once, and then opened as a [`Resource`]. The features `postgres` and `mysql` add the drivers.
//!
//! [`protocol`] makes all decisions, without I/O. `docs/guides/transaction.md` is an introduction.

mod context;
mod coordinator;
mod database;
pub mod driver;
mod error;
mod finisher;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(any(feature = "mysql", feature = "postgres"))]
pub mod outbox;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod pooled;
#[cfg(feature = "postgres")]
mod postgres;
pub mod protocol;
mod resolver;
mod resolver_check;
mod run;
mod step;
mod transaction;

pub use coordinator::{Coordinator, CoordinatorBuilder};
pub use database::{Database, Resource, Settlement};
pub use driver::Finding;
pub use error::Error;
#[cfg(feature = "mysql")]
pub use mysql::{MySql, MySqlBranch};
#[cfg(feature = "postgres")]
pub use postgres::Postgres;
pub use resolver::{Resolver, Round};
pub use step::{Step, UnknownStep};
pub use transaction::Transaction;

pub use quorate_client as client;
pub use quorate_proto::transaction::v1::BranchId;
