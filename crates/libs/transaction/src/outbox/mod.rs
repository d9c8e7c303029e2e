//! The transactional outbox: publishes an event exactly if a local database transaction commits.
//!
//! The application inserts a [`Message`] into the table `quorate_outbox`, in its own transaction. A
//! [`Relay`] appends the rows to their streams and deletes them. It misses no row that commits late,
//! and it never skips a row. `docs/guides/outbox.md` is an introduction.

mod access;
mod error;
mod lock;
mod message;
mod parked;
mod relay;
mod rules;
mod schema;
mod state;
mod status;
mod table;
mod window;

pub use error::Error;
pub use message::Message;
pub use parked::Parked;
pub use relay::Relay;
pub use status::Status;
pub use table::Outbox;
