//! Health checks for any service; no Quorate server is needed. `docs/guides/health.md` is the
//! guide.
//!
//! [`Health`] runs [`checks`] in the background, and reports their last results as HTTP probes,
//! `grpc.health.v1` and metrics. A [`Check`] and its state machine, [`Tracker`], also work alone.

mod check;
pub mod checks;
mod grpc;
mod metrics;
pub mod pb;
mod probes;
mod registry;
mod report;
mod state;
#[cfg(test)]
mod tests;

pub use check::{Check, Error, Local, Options};
pub use registry::{Change, Health, Reporter};
pub use report::{CheckStatus, Probe, Report, Snapshot};
pub use state::{Outcome, State, Thresholds, Tracker, Verdict};

/// The version of axum whose routers [`Health::router`] returns.
pub use axum;
#[cfg(feature = "tls")]
pub use tokio_rustls::rustls;
