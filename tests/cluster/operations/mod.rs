//! What operators do and see: members, upgrades, deployment, logs and traces.

pub(crate) mod deploy;
pub(crate) mod gate;
pub(crate) mod member_changes;
pub(crate) mod members;
pub(crate) mod memory;
pub(crate) mod monitoring;
pub(crate) mod runbook;
pub(crate) mod slow_requests;
#[cfg(feature = "otel")]
pub(crate) mod spans;
pub(crate) mod tour;
pub(crate) mod up;
pub(crate) mod upgrades;
