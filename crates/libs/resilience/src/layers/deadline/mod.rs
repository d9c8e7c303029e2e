//! Deadlines as tower layers for clients and servers, based on [`crate::deadline`].
//!
//! The client sends the remaining time in `grpc-timeout`, and ends the call and its stream at the
//! deadline. The server passes the deadline to the handler as a [`Due`], and ends late calls. The
//! calls of a handler inherit its deadline minus a margin. Both sides return DEADLINE_EXCEEDED,
//! whereas tonic's own timeout returns CANCELLED and does not apply to streams. A response timeout
//! is a default limit for calls without a deadline, which ends no stream.

mod body;
#[cfg(feature = "all-layers")]
mod client;
pub(crate) mod due;
#[cfg(feature = "all-layers")]
mod response;
#[cfg(feature = "all-layers")]
mod server;
mod stats;
#[cfg(all(test, feature = "all-layers"))]
mod tests;

pub use body::Held;
pub(super) use body::end_at;
#[cfg(feature = "all-layers")]
pub use client::{GrpcDeadline, GrpcDeadlineLayer};
pub use due::{Due, timeout_in};
#[cfg(feature = "all-layers")]
pub use response::{GrpcResponseTimeout, GrpcResponseTimeoutLayer};
#[cfg(feature = "all-layers")]
pub use server::{GrpcServerDeadline, GrpcServerDeadlineLayer};
pub use stats::Stats;
