//! Connections: what a listener accepts and how a client connects, in plaintext or with TLS.
//!
//! Certificate files may change while a node runs: [`Tls`] holds the last loaded version and
//! reloads it. [`incoming`] limits the number of connections and how long each may take before its
//! first request; [`Dial`] opens outgoing connections. This crate does not depend on gRPC methods
//! or Raft.

mod authority;
mod bundle;
mod client_config;
mod dial;
mod error;
mod expiry;
mod fault;
mod files;
mod first_bytes;
mod gather;
mod incoming;
mod limits;
mod listener;
mod meter;
mod probing;
mod quota;
pub mod scram;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod validity;
mod x509;

pub use client_config::{ClientPem, client_config, read_client_files};
pub use dial::{Dial, Dialled};
pub use error::Error;
pub use fault::Fault;
pub use files::TlsFiles;
pub use incoming::{Connection, Incoming, incoming};
pub use limits::ConnectionLimits;
pub use listener::ListenOptions;
pub use meter::Meter;
pub use probing::{ProbeTrust, probe_config};
pub use quota::{Caller, Full, Permit, Quota, Resource, Share, stalled};
pub use tls::Tls;
pub use token::{Token, token_sha256};
pub use validity::is_valid_for;
