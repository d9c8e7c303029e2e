//! Sends the small calls of a busy connection on one stream (decision 81).
//!
//! This lies below the balancer, the breakers and the interceptors, which see each call as a unary
//! one. A call that certainly was not begun is sent as a unary RPC. Nothing here retries any other.

mod connection;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use connection::{Answered, Batchable, Batching, needs_stream, post};
