//! The SQL catalog and the state of persistent queries (decision 22).
//!
//! Nothing here parses SQL or runs a query: statements are texts, and checkpoints are bytes.
//! `catalog.rs` has the definitions, `roster.rs` the node that owns each query, and `commit.rs` what
//! owners store. `inputs.rs` records what was removed from their input.

mod catalog;
mod commit;
pub(crate) mod inputs;
mod quota;
pub(crate) mod roster;
mod status;
#[cfg(test)]
mod tests;

pub use catalog::{MEMBERS_MAX, SQL_BYTES_MAX, definition_not_found, kind_name};
pub use commit::QueryRow;
pub(crate) use commit::sweep;
pub(crate) use quota::resume_waiting;
pub use roster::{Assignment, OFFER_TTL, QueryShare};
pub use status::REASON_BYTES_MAX;
pub(crate) use status::pause_if_refused;
