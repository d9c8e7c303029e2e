//! Sends the small calls of a busy connection on one stream (decision 81).
//!
//! This lies below the balancer and the breakers, which count each call. Nothing here retries one.

mod connection;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use connection::{Batching, needs_stream, post};
