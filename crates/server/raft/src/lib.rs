//! The consensus core of Quorate: Raft without I/O.
//!
//! [`Raft::step`] is the only way in and [`Ready`] the only way out; the fields of `Ready` are in
//! the order in which the driver executes them. The core has no clock and no source of randomness:
//! time and a seed are arguments. "Rule 13" in a comment refers to `docs/internals/rules.md`.

mod commit;
mod config;
mod damage;
mod election;
mod invariants;
mod log;
mod membership;
mod message;
mod partial_links;
mod peers;
mod progress;
pub mod quorum;
mod read_index;
mod ready;
mod replication;
mod role;
mod snapshot;
mod state;
mod step;
mod timeouts;
mod timing;
mod transfer;

pub use config::{Config, ConfigError};
pub use log::entry::{Entry, HardMark, HardState, LogMark, LogStart, Membership, Payload};
pub use log::restored::{Restored, Stored};
pub use message::{
    AppendRequest, AppendResponse, AppendResult, Heartbeat, HeartbeatResponse, Message, Needed,
    Reach, TimeReport, TimeoutNow, VoteRequest, VoteResponse,
};
pub use peers::Peer;
pub use ready::{
    Append, Apply, CampaignReason, Campaigned, Diverged, Held, Input, ProposeOutcome, ReadLog,
    ReadOutcome, Ready, RoleKind, SendSnapshot, Status, Ticket, TransferOutcome,
};
pub use replication::stored::{Need, StoredRange};
pub use state::Raft;
pub use transfer::fitness::TRANSFER_RETRY_INTERVAL;
