//! Converts the core's messages to protobuf and back.

mod error;
#[cfg(test)]
mod fuzz;
pub mod raft;

pub use error::DecodeError;
