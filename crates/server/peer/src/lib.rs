//! Communication between nodes: `raft.v1` over tonic.
//!
//! [`PeerTransport`] sends the node's messages. It has several connections to every peer, one per
//! kind of traffic, so that a snapshot never delays a heartbeat. Its service receives messages
//! and delivers them to the node. This crate makes no Raft decisions:
//! messages that cannot be sent are dropped, and requests from nodes outside the cluster are
//! answered but have no effect.

mod batch;
mod calls;
mod channel;
mod dial;
mod faults;
mod forward_read;
mod inbound;
mod inbox;
mod lab;
mod lab_service;
mod lanes;
mod link;
mod listener;
mod members;
mod peers;
mod responses;
mod scrub;
mod serve_read;
mod service;
mod shared;
mod snapshot;
#[cfg(test)]
mod tests;
mod transport;

pub use channel::{ConnectError, connect, text};
pub use lab::LinkLab;
pub use lab_service::Lab;
pub use listener::{PeerRoutes, serve};
pub use shared::PeerOptions;
pub use transport::PeerTransport;
