//! The SQL catalog, and the state of persistent queries and materialized views (decision 22).
//!
//! Nothing here parses SQL or runs a query: statements are texts, and state and rows are bytes.
//! `catalog.rs` has the definitions, `roster.rs` the node that owns each query, and `commit.rs` what
//! owners store. `inputs.rs` records what happens to their input. A materialized view is a query
//! whose output is rows by key (`view_rows.rs`), with a log of their changes (`view_log.rs`).

mod catalog;
mod commit;
mod definitions;
mod dependants;
pub(crate) mod inputs;
mod omissions;
mod pause;
mod query_row;
mod quota;
pub(crate) mod roster;
pub(crate) mod sources;
mod status;
#[cfg(test)]
mod tests;
mod versions;
mod view_commit;
mod view_log;
mod view_rows;
mod view_state;

pub use catalog::{MEMBERS_MAX, SQL_BYTES_MAX, definition_not_found, kind_name};
pub use commit::SHARED_COMMITS_MAX;
pub use omissions::SKIPPED_POSITIONS_KEPT;
pub(crate) use pause::{Pause, pause};
pub use query_row::QueryRow;
pub(crate) use query_row::{has_dropped_rows, remove, sweep, sweep_view};
pub(crate) use quota::resume_waiting;
pub use roster::{Assignment, OFFER_TTL, QueryShare};
pub use status::REASON_BYTES_MAX;
pub(crate) use status::{pause_for, pause_if_refused};
pub use view_log::ChunkWriter;
pub(crate) use view_rows::recount;
pub use view_rows::{VIEW_CHANGES_MAX, VIEW_KEY_BYTES_MAX, ViewPage};
pub use view_state::ViewState;
