//! A node: the replica, the threads that carry out its jobs, and the handle for services.
//!
//! Each thread owns what it changes. The driver owns the replica, the writer the log on disk, and
//! the applier the state machine; a temporary thread makes the state durable. They communicate with
//! messages. Services use [`Handle`], and peers [`Mailbox`].

mod applier;
pub mod calls;
mod capacity;
mod clock_watch;
pub mod complete;
mod confirm;
mod confirm_grant;
mod damage;
mod directory;
pub mod disk;
mod disk_guard;
pub mod disk_space;
mod driver;
mod error;
mod faults;
mod feed;
pub mod forwards;
pub(crate) mod founding;
#[cfg(test)]
mod fuzz;
pub mod grant;
mod handle;
mod index_limit;
mod inputs;
mod install;
mod lag;
mod lessor;
mod levels;
mod log_clock;
mod log_reader;
mod observe;
mod outages;
mod pending;
mod program;
mod proposal;
mod reconcile;
pub mod replica;
mod restore;
mod scrub;
mod scrub_state;
mod shared;
mod snapshot_space;
pub mod stamps;
pub mod start;
#[cfg(any(test, feature = "simulated"))]
mod stepped;
mod store_status;
pub mod streaming;
mod transport;
mod tuning;
pub mod wal_writer;
pub mod wire;

pub use directory::{Directory, Peer};
pub use error::{Error, RestoreError};
pub use faults::NodeFaults;
pub use feed::{Feed, FeedHead, Published, Sleeper};
pub use founding::MembersError;
pub use handle::Handle;
pub use lag::LAG_ENTRIES_MAX;
pub use levels::Support;
pub use outages::{Needs, Outages};
pub use program::supported_level;
pub use proposal::Proposal;
pub use scrub::ScrubPeers;
pub use snapshot_space::{NoSpace, SnapshotSize};
pub use start::{NodeOptions, Running, start};
pub use store_status::from_store_error;
pub use transport::{Mailbox, SnapshotChunks, SnapshotOffer, SnapshotSource, Transport};
pub use tuning::Tuning;
