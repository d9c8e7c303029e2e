//! What a node does for permissions besides authorizing calls: its certificates, the first token,
//! warnings about an open cluster, and recovery after a lost token.

mod certificates;
mod recovery;
mod start;
#[cfg(test)]
mod tests;

pub(crate) use certificates::Certificates;
pub use recovery::request_recovery;
pub(crate) use recovery::serve_recoveries;
pub(crate) use start::{read_first_token, secure, warn_if_exposed};
