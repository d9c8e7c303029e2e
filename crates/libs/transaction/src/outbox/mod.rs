//! The transactional outbox: publishes an event exactly if a local database transaction commits.
//!
//! The application inserts a [`Message`] into the table `quorate_outbox`, in its own transaction. A
//! [`Relay`] appends the rows to their streams and deletes them. It keeps no cursor, so it cannot miss a
//! row that commits late, and it never skips a row. `docs/guides/outbox.md` is an introduction.

mod error;
mod message;
mod relay;
mod table;

pub use error::Error;
pub use message::Message;
pub use relay::Relay;
pub use table::{Outbox, Status};
