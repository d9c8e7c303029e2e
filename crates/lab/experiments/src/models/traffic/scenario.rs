//! The parameters of the model `traffic`.

use serde::Deserialize;

use super::check::Check;
use crate::models::parameters::{Span, exists, few, millis, within};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Traffic {
    pub(super) seed: u64,
    /// For how long calls arrive. They arrive at random, however slow the backends are.
    #[serde(deserialize_with = "within::<_, 1, 30_000>")]
    pub(super) duration_ms: u64,
    #[serde(deserialize_with = "within::<_, 1, 1_000>")]
    pub(super) calls_per_second: u64,
    /// Each works on one request at a time, in the order of arrival.
    #[serde(deserialize_with = "within::<_, 1, 8>")]
    pub(super) backends: u64,
    #[serde(deserialize_with = "within::<_, 1, 1_000>")]
    pub(super) work_ms: u64,
    /// How long a caller waits for each attempt.
    #[serde(deserialize_with = "within::<_, 1, 5_000>")]
    pub(super) timeout_ms: u64,
    pub(super) policy: Balancing,
    /// How often the gateway learns the lengths of the queues; 0 is before every pick.
    #[serde(default, deserialize_with = "millis")]
    pub(super) report_every_ms: u64,
    #[serde(default, deserialize_with = "within::<_, 0, 5>")]
    pub(super) retries: u64,
    /// The retries that 100 calls earn; 0 is no budget.
    #[serde(default, deserialize_with = "within::<_, 0, 1_000>")]
    pub(super) retry_budget_percent: u64,
    /// The consecutive timeouts that eject a backend; 0 is never.
    #[serde(default, deserialize_with = "within::<_, 0, 1_000>")]
    pub(super) eject_after: u64,
    #[serde(default)]
    pub(super) propagate_deadline: bool,
    #[serde(default)]
    pub(super) slow: Slow,
    pub(super) check: Check,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Balancing {
    Random,
    /// The shorter of two random queues.
    LeastRequests,
    /// The shortest of all queues. Quorate has no such policy.
    ShortestQueue,
}

/// Backends that need longer for a while.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Slow {
    #[serde(deserialize_with = "few")]
    pub(super) backends: Vec<u64>,
    #[serde(deserialize_with = "within::<_, 1, 5_000>")]
    pub(super) work_ms: u64,
    pub(super) during: Span,
}

impl Traffic {
    pub(in crate::models) fn validated(self) -> Result<Self, String> {
        self.slow.backends.iter().try_for_each(|&n| exists("slow.backends", n, self.backends))?;
        Ok(self)
    }
}
