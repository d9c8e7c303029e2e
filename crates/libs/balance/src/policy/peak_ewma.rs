//! Chooses the one of two random endpoints with the lower expected latency.

use std::sync::Arc;

use super::{Backend, Candidates, PickInfo, Picker, Policy};
use quorate_types::Instant;

/// Compares two random endpoints and chooses the one with the lower product of latency and calls
/// in flight. The latency is a moving average that follows peaks immediately. (Finagle's "Peak
/// EWMA"; linkerd2-proxy.)
///
/// A failure counts as a response after 5 s, so that failing fast does not attract calls. An
/// endpoint without any data gets one call, and more after its response.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeakEwma;

impl Policy for PeakEwma {
    fn name(&self) -> &'static str {
        "peak_ewma"
    }

    fn picker(&self, _: &Candidates<'_>) -> Box<dyn Picker> {
        Box::new(Two)
    }
}

fn cost(backend: &Backend, now: Instant) -> f64 {
    let load = backend.load();
    if load.in_flight() == 0 && load.is_unknown() {
        return 0.0;
    }
    load.latency(now).as_secs_f64() * f64::from(load.in_flight() + 1)
}

#[derive(Debug)]
struct Two;

impl Picker for Two {
    fn pick(&self, ready: &[Arc<Backend>], call: &PickInfo) -> usize {
        call.lesser_of_two(ready, cost)
    }
}
