//! Connects `quorate-sql` with the replicated state (`docs/guides/sql-persistent-queries.md`,
//! decision 22).
//!
//! [`Definitions`] checks statements against the catalog and turns them into commands. An [`Owner`]
//! runs one persistent query. Both are deterministic, so the simulator runs them too; both block,
//! so a node never calls them on a worker of its runtime.

mod convert;
mod definitions;
mod options;
mod outbox;
mod owner;
mod run;
#[cfg(test)]
mod tests;

pub use convert::{columns, event, headers, invalid_sql, progress};
pub use definitions::{Definitions, at_start, kind, message};
pub use outbox::EntrySize;
pub use owner::{Owner, OwnerStep};
pub use run::Batch;
