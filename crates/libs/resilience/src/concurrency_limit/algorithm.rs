//! The algorithms with their state: they calculate the next limit from the current one and the
//! observations.
//!
//! The caller applies the bounds. Latencies are nanoseconds as `f64`; a limit keeps its fraction,
//! so that small steps add up.

use crate::concurrency_limit::{Aimd, Algorithm, Gradient2, Vegas};
use quorate_types::Rng;

/// For this many samples, the long-term average is an arithmetic mean.
const WARM_UP: u32 = 10;

/// The observations for one decision.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    /// The latency in nanoseconds; `None` if there was no response.
    pub(super) latency: Option<f64>,
    /// The number of calls in flight.
    pub(super) in_flight: f64,
    /// Whether the other side dropped a call because of overload.
    pub(super) dropped: bool,
}

/// An algorithm and its state.
#[derive(Clone, Debug)]
pub(super) enum State {
    Fixed,
    Aimd(Aimd),
    Vegas(Vegas, LeastLatency),
    Gradient2(Gradient2, LongLatency),
}

impl State {
    pub(super) fn new(algorithm: Algorithm, mut rng: Rng) -> Self {
        match algorithm {
            Algorithm::Fixed => Self::Fixed,
            Algorithm::Aimd(aimd) => Self::Aimd(aimd),
            Algorithm::Vegas(vegas) => {
                let jitter = LeastLatency::jitter(&mut rng);
                Self::Vegas(vegas, LeastLatency { nanos: None, samples: 0, jitter, rng })
            }
            Algorithm::Gradient2(gradient) => {
                Self::Gradient2(gradient, LongLatency { nanos: 0.0, samples: 0 })
            }
        }
    }

    /// The next limit, before the bounds are applied.
    pub(super) fn next(&mut self, limit: f64, seen: Seen) -> f64 {
        match self {
            Self::Fixed => limit,
            Self::Aimd(aimd) => next_aimd(*aimd, limit, seen),
            Self::Vegas(vegas, least) => next_vegas(*vegas, least, limit, seen),
            Self::Gradient2(gradient, long) => next_gradient(*gradient, long, limit, seen),
        }
    }

    /// The reference latency, in nanoseconds.
    pub(super) const fn baseline(&self) -> Option<f64> {
        match self {
            Self::Fixed | Self::Aimd(_) => None,
            Self::Vegas(_, least) => least.nanos,
            Self::Gradient2(_, long) if long.samples > 0 => Some(long.nanos),
            Self::Gradient2(..) => None,
        }
    }
}

/// Whether too few calls were in flight to justify a higher limit.
fn is_app_limited(limit: f64, seen: Seen) -> bool {
    seen.in_flight * 2.0 < limit.floor()
}

fn next_aimd(aimd: Aimd, limit: f64, seen: Seen) -> f64 {
    let late = seen.latency.is_some_and(|nanos| nanos > aimd.latency_max.as_nanos() as f64);
    if seen.dropped || late {
        let heeded = seen.in_flight >= aimd.heeded_from as f64;
        if heeded { (limit * aimd.backoff).floor() } else { limit }
    } else if is_app_limited(limit, seen) {
        limit
    } else {
        limit + (limit * aimd.growth).max(1.0)
    }
}

/// The minimum latency since the last probe.
#[derive(Clone, Debug)]
pub(super) struct LeastLatency {
    nanos: Option<f64>,
    /// The number of samples since the last probe.
    samples: u64,
    /// A random factor for the distance to the next probe, so that many limits do not probe at
    /// once.
    jitter: f64,
    rng: Rng,
}

impl LeastLatency {
    /// Uniformly distributed from 0.5 to 1.
    fn jitter(rng: &mut Rng) -> f64 {
        0.5 + (rng.next_u64() >> 11) as f64 / (1_u64 << 54) as f64
    }

    /// Records a latency; returns `true` if it is the new minimum, which does not change the limit.
    fn takes(&mut self, nanos: f64, limit: f64, probe: u32) -> bool {
        self.samples += 1;
        let probes = self.jitter * f64::from(probe) * limit <= self.samples as f64;
        if probes {
            self.jitter = Self::jitter(&mut self.rng);
            self.samples = 0;
        }
        let least = probes || self.nanos.is_none_or(|least| nanos < least);
        if least {
            self.nanos = Some(nanos);
        }
        least
    }
}

fn next_vegas(vegas: Vegas, least: &mut LeastLatency, limit: f64, seen: Seen) -> f64 {
    let step = limit.log10().floor().max(1.0);
    let mut queued = 0.0;
    if let Some(nanos) = seen.latency {
        if least.takes(nanos, limit, vegas.probe) && !seen.dropped {
            return limit;
        }
        let least = least.nanos.unwrap_or(nanos);
        queued = (limit * (1.0 - least / nanos)).ceil();
    }
    let next = if seen.dropped {
        limit - step
    } else if is_app_limited(limit, seen) {
        return limit;
    } else if queued <= step {
        limit + vegas.beta * step
    } else if queued < vegas.alpha * step {
        limit + step
    } else if queued > vegas.beta * step {
        limit - step
    } else {
        return limit;
    };
    smooth(limit, next, vegas.smoothing)
}

/// The long-term average of the latency: an arithmetic mean at first, then exponential.
#[derive(Clone, Debug)]
pub(super) struct LongLatency {
    nanos: f64,
    samples: u32,
}

impl LongLatency {
    fn add(&mut self, nanos: f64, window: u32) {
        if self.samples < WARM_UP {
            self.samples += 1;
            self.nanos += (nanos - self.nanos) / f64::from(self.samples);
        } else {
            let weight = 2.0 / (f64::from(window) + 1.0);
            self.nanos += (nanos - self.nanos) * weight;
        }
    }
}

fn next_gradient(gradient: Gradient2, long: &mut LongLatency, limit: f64, seen: Seen) -> f64 {
    const LEAST: f64 = 0.5;
    let mut slope = 1.0;
    if let Some(nanos) = seen.latency {
        long.add(nanos, gradient.long_window);
        slope = (gradient.tolerance * long.nanos / nanos).clamp(LEAST, 1.0);
        // After an overload the long-term average decreases faster, otherwise the limit would grow
        // too far. Not while it is an arithmetic mean.
        if long.samples == WARM_UP && long.nanos / nanos > 2.0 {
            long.nanos *= 0.95;
        }
    }
    let next = if seen.dropped {
        // Without an allowance for a queue, which would raise a small limit.
        limit * LEAST
    } else if is_app_limited(limit, seen) {
        return limit;
    } else {
        limit * slope + f64::from(gradient.queue)
    };
    smooth(limit, next, gradient.smoothing)
}

fn smooth(limit: f64, next: f64, smoothing: f64) -> f64 {
    limit * (1.0 - smoothing) + next * smoothing
}
