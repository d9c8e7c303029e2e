//! Outlier detection: ejects hosts that fail more often than the others, for a limited time.
//!
//! Implements gRFC A50's detection by success rate and by failure percentage, at intervals, and
//! Envoy's detection by consecutive failures, which is immediate. The maximum percentage of
//! ejected hosts applies to all. Calls are counted in a [`Tally`] behind `&self`, which the
//! [`Detector`] reads at each sweep. The caller defines what a failure is. Deterministic: this
//! module does not wait or read a clock.
//!
//! Sources: gRPC proposal A50, "gRPC xDS outlier detection support"; Envoy, "Outlier detection".

mod config;
mod detector;
mod sweep;
mod tally;

#[cfg(test)]
mod tests;

pub use config::{Config, ConsecutiveFailures, FailurePercentage, SuccessRate};
pub use detector::{Detector, EjectionCause, Event};
pub use tally::Tally;
