//! What a node does for permissions besides authorizing calls: the first token, warnings about an
//! open cluster, and recovery after a lost token.

mod recovery;
mod start;
#[cfg(test)]
mod tests;

pub use recovery::request_recovery;
pub(crate) use recovery::serve_recoveries;
pub(crate) use start::{read_first_token, secure, warn_if_exposed};
