//! Connections: what a listener accepts and how a client connects, in plaintext or with TLS.
//!
//! Certificate files may change while a node runs: [`Tls`] holds the last loaded version and
//! reloads it. [`incoming`] accepts connections into a [`Pool`], which limits their number, and the
//! time and memory of those that have not authenticated; [`Dial`] opens outgoing connections. This
//! crate does not depend on gRPC methods or Raft.

mod accept;
mod budget;
mod bundle;
mod caller;
mod client_config;
mod denials;
mod dial;
mod error;
mod expiry;
mod fault;
mod files;
mod limits;
mod memory;
mod meter;
mod probing;
pub mod scram;
mod shares;
pub mod signature;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod validity;
mod x509;

pub use accept::{Connection, Incoming, ListenOptions, Pool, incoming};
pub use budget::{Budget, Full, Permit, Share};
pub use caller::{Caller, Resource};
pub use client_config::{ClientPem, client_config, foreign_client_config, read_client_files};
pub use denials::{Denial, DenialKind, DenialLog};
pub use dial::{Dial, Dialled};
pub use error::Error;
pub use fault::Fault;
pub use files::TlsFiles;
pub use limits::{ConnectionLimits, network_of};
pub use memory::{ConnectionMemory, REFLECTION_SERVICE, call_bytes};
pub use meter::Meter;
pub use probing::{ProbeTrust, probe_config};
pub use shares::Tenant;
pub use tls::Tls;
pub use token::{Token, password, token_sha256};
pub use validity::{is_valid_for, set_time_of_day};
