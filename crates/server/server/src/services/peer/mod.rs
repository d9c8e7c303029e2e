//! Communication between nodes: `raft.v1` over tonic.
//!
//! [`PeerTransport`] sends the node's messages. It has several connections to every peer, one per
//! kind of traffic, so that a snapshot never delays a heartbeat. [`PeerService`] receives messages
//! and delivers them to an [`Inbox`], which is the node. This module makes no Raft decisions:
//! messages that cannot be sent are dropped, and requests from nodes outside the cluster are
//! answered but have no effect.

mod batch;
mod calls;
mod channel;
pub(crate) mod faults;
mod forward_read;
mod inbound;
mod inbox;
mod lab;
mod lanes;
mod link;
mod members;
mod scrub;
mod serve_read;
mod service;
mod snapshot_chunks;
mod snapshot_in;
mod snapshot_out;
mod snapshot_pace;
mod transport;

#[cfg(test)]
mod tests;

pub(crate) use channel::{connect, server_builder};
pub(crate) use lab::LinkLab;
pub(crate) use lanes::text;
pub(crate) use transport::{PeerOptions, PeerTransport};
