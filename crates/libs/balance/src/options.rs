//! The options of a balancer.

use std::sync::Arc;

use crate::{Connect, Interceptors, Policy, outlier};
use quorate_resilience::backoff::Backoff;
use quorate_types::Duration;

/// Gives an endpoint that has just connected fewer calls at first.
///
/// Its share of the calls grows linearly with the time since it connected, from `share_min` to the
/// full share after `window`. (Envoy's slow start, aggression 1.)
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SlowStart {
    /// The duration. Zero disables slow start.
    pub window: Duration,
    /// The initial fraction of the full share, from 0 to 1. Less and NaN count as 0, more as 1.
    pub share_min: f64,
}

impl SlowStart {
    /// Over `window`, starting at a tenth.
    #[must_use]
    pub const fn over(window: Duration) -> Self {
        Self { window, share_min: 0.1 }
    }

    /// The fraction of its full share that an endpoint gets when it has been connected for
    /// `ready_for`.
    #[must_use]
    pub fn share(&self, ready_for: Duration) -> f64 {
        if ready_for >= self.window {
            return 1.0;
        }
        let passed = ready_for.as_secs_f64() / self.window.as_secs_f64();
        passed.max(self.share_min).min(1.0)
    }
}

/// The options of a balancer besides its policy.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) policy: Arc<dyn Policy>,
    pub(crate) connect: Arc<dyn Connect>,
    /// Each endpoint gets a clone.
    pub(crate) backoff: Backoff,
    /// It is valid.
    pub(crate) outlier: outlier::Config,
    pub(crate) panic_threshold: f64,
    pub(crate) slow_start: Option<SlowStart>,
    pub(crate) health: Option<Arc<str>>,
    pub(crate) wait_for_ready: bool,
    pub(crate) interceptors: Interceptors,
    pub(crate) seed: u64,
}
