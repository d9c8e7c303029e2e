//! Deadlines as tower layers for clients and servers, based on [`crate::deadline`].
//!
//! The client sends the remaining time in `grpc-timeout`, and ends the call and its stream at the
//! deadline. The server passes the deadline to the handler as a [`Due`], and ends late calls. The
//! calls of a handler inherit its deadline minus a margin. Both sides return DEADLINE_EXCEEDED,
//! whereas tonic's own timeout returns CANCELLED and does not apply to streams.

mod body;
mod client;
mod due;
mod server;
mod stats;
#[cfg(test)]
mod tests;

pub use body::Held;
pub use client::{GrpcDeadline, GrpcDeadlineLayer};
pub use due::{Due, timeout_in};
pub use server::{GrpcServerDeadline, GrpcServerDeadlineLayer};
pub use stats::Stats;
