//! Converts the core's messages to protobuf and back.

#[cfg(test)]
mod fuzz;
pub mod raft;
