//! A node: the replica, the threads that execute its jobs, and the handle for services.
//!
//! Each thread owns what it changes. The driver owns the replica, the writer the log on disk, and
//! the applier the state machine; a temporary thread makes the state durable. They communicate with
//! messages. Services use [`Handle`], and peers [`Mailbox`].

pub mod calls;
mod error;
mod faults;
mod feed;
#[cfg(test)]
mod fuzz;
mod handle;
pub mod limits;
mod mailbox;
mod members;
mod observe;
mod outages;
mod read_error;
pub mod repair;
pub mod replica;
mod scrub;
pub mod start;
pub mod streaming;
pub mod threads;
mod time;
mod transport;
mod tuning;
pub mod wire;

pub use error::{Error, RestoreError};
pub use faults::NodeFaults;
pub use feed::{Feed, FeedHead, Published, Sleeper};
pub use handle::Handle;
pub use handle::proposal::Proposal;
pub use limits::lag::LAG_ENTRIES_MAX;
pub use mailbox::{InstallError, Installation, Mailbox};
pub use members::directory::{Directory, Peer};
pub use members::founding::MembersError;
pub use members::identity_error::IdentityError;
pub use members::levels::Support;
pub use members::program::{machine_config, supported_level};
pub use outages::{Needs, Outages};
pub use read_error::{awaits_repair, to_refusal};
pub use scrub::ScrubPeers;
pub use start::{NodeOptions, Running, start};
pub use threads::shared::MonitorReport;
pub use transport::{SnapshotChunks, SnapshotOffer, SnapshotSource, Transport};
pub use tuning::Tuning;
