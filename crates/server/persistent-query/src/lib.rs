//! Connects `quorate-sql` with the replicated state (`docs/guides/sql-persistent-queries.md`,
//! decision 22).
//!
//! [`Definitions`] checks statements against the catalog and turns them into commands. An [`Owner`]
//! runs one persistent query. Both are deterministic, so the simulator runs them too; both block,
//! so a node never calls them on a worker of its runtime.

mod batch;
mod convert;
mod definitions;
mod events;
mod options;
mod outbox;
mod owner;
mod partitions;
mod run;
mod since;
mod state_rows;
#[cfg(test)]
mod tests;
mod view_changes;
#[cfg(test)]
mod view_tests;

pub use batch::{Batch, Item, ViewReader, ViewUpdate};
pub use convert::{argument, columns, invalid_sql, progress, with_event};
pub use definitions::{Definitions, at_start, kind, message, stored_view};
pub use events::EventReader;
pub use outbox::EntrySize;
pub use owner::{Owner, OwnerStep};
pub use partitions::Partitions;
pub use since::start_after;
