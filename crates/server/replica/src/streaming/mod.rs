//! Streams of applied changes for watchers.
//!
//! A [`Cursor`] follows a [`Source`]: first history from the state, then live changes from the
//! node's feed. It stores only a position. A slow reader therefore costs a few responses of bounded
//! size, returns to history when it falls behind, and never slows down writers. [`CursorCore`]
//! decides what comes next; the simulator runs it on the same sources.

mod changes;
mod cursor;
mod events;
mod opening;
mod queue;
mod response;
mod steps;
mod subscription;
mod updates;

pub use changes::{Changes, gather};
pub use cursor::{Cursor, catch_up, for_tenant};
pub use events::{EventPosition, Events};
pub use opening::follow_rows;
pub use queue::{Queue, Slot};
pub use steps::{CursorCore, CursorStep, Local, Piece, Source, Update};
pub use subscription::{Delivered, Subscription, SubscriptionPosition};
pub use updates::{Guard, StreamScope, Updates, follow, starved, updates};
