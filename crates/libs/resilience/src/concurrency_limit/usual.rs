//! The usual latency of each method, so that the choices of callers do not look like overload.
//!
//! A method that is always slow is no sign of load, and neither is a call whose caller left before
//! the usual time. Overload makes calls slower than is usual for their own method.

use std::collections::BTreeMap;

use crate::hang::Method;
use quorate_types::{Duration, Instant};

/// The maximum number of methods; the latencies of further ones count as they are.
const METHODS_MAX: usize = 1_024;

/// The time over which the usual latency is averaged.
const MEMORY: Duration = Duration::from_secs(30);

/// The number of answers that determine the weight of a method.
const WEIGHED_ANSWERS: u32 = 16;

/// An answer is prompt within this factor of the usual latency.
const PROMPT: f64 = 2.0;

/// An unanswered call is late from this factor of the usual latency.
const LATE: f64 = 4.0;

/// How long a prompt answer outweighs calls that are late by their callers' deadlines.
const PROMPT_LASTS: Duration = Duration::from_secs(1);

/// The usual latencies of the methods behind one limit.
#[derive(Debug, Default)]
pub(crate) struct Usual {
    methods: BTreeMap<Method, Mean>,
    /// The usual latency of the first method that was answered: the scale of all samples.
    first: Option<(Method, f64)>,
    prompt_at: Option<Instant>,
}

#[derive(Debug)]
struct Mean {
    seconds: f64,
    answers: u32,
    updated: Instant,
    weight: f64,
}

impl Usual {
    /// Records an answer. Returns its latency on a scale on which all methods are usually equal.
    pub(crate) fn answered(&mut self, method: Method, latency: Duration, now: Instant) -> Duration {
        if self.methods.len() >= METHODS_MAX && !self.methods.contains_key(&method) {
            return latency;
        }
        // A coarse clock may measure zero.
        let seconds = latency.as_secs_f64().max(1e-6);
        let new = || Mean { seconds, answers: 0, updated: now, weight: 1.0 };
        let mean = self.methods.entry(method).or_insert_with(new);
        if seconds <= PROMPT * mean.seconds {
            self.prompt_at = Some(now);
        }
        mean.answers = mean.answers.saturating_add(1);
        let by_time = now.since(mean.updated).div_duration_f64(MEMORY).min(0.5);
        mean.seconds += (seconds - mean.seconds) * by_time.max(1.0 / f64::from(mean.answers));
        mean.updated = now;
        let (first, scale) = self.first.get_or_insert((method, seconds));
        if *first == method {
            *scale = mean.seconds;
            return latency;
        }
        if mean.answers <= WEIGHED_ANSWERS {
            mean.weight = *scale / mean.seconds;
        }
        Duration::try_from_secs_f64(seconds * mean.weight).unwrap_or(latency)
    }

    /// Whether a call without an answer after `waited` shows overload: it was late by the owner's
    /// time limit or by its method's usual latency, and no other call was answered promptly.
    pub(crate) fn is_overload(
        &self,
        method: Method,
        waited: Duration,
        is_own_limit: bool,
        now: Instant,
    ) -> bool {
        let is_late = |mean: &Mean| waited.as_secs_f64() >= LATE * mean.seconds;
        let span = if is_own_limit { waited } else { waited.max(PROMPT_LASTS) };
        (is_own_limit || self.methods.get(&method).is_some_and(is_late))
            && self.prompt_at.is_none_or(|at| now.since(at) >= span)
    }
}
