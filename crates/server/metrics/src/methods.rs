//! The metrics of each gRPC method. The server looks up a method's counters once; a request then
//! costs a few atomic additions.

use std::{
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
};

use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::MetricType,
};

use crate::histogram::{Histogram, TIMES};
use quorate_types::{Duration, lock};

/// The gRPC codes by number.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The numbers of the codes that are the node's fault.
const INTERNAL: usize = 13;
const DATA_LOSS: usize = 15;

/// The counters of a method. Clones share their values.
#[derive(Clone)]
pub struct MethodMetrics {
    core: Arc<Core>,
}

struct Core {
    service: Arc<str>,
    method: Arc<str>,
    started: AtomicU64,
    open: AtomicI64,
    ended: [AtomicU64; CODES.len()],
    duration: Histogram,
}

impl MethodMetrics {
    fn new(service: &str, method: &str) -> Self {
        let core = Core {
            service: service.into(),
            method: method.into(),
            started: AtomicU64::new(0),
            open: AtomicI64::new(0),
            ended: [const { AtomicU64::new(0) }; CODES.len()],
            duration: Histogram::new(&TIMES),
        };
        Self { core: Arc::new(core) }
    }

    /// The full name of the service, such as `quorate.lock.v1.LockService`.
    #[must_use]
    pub fn service(&self) -> &str {
        &self.core.service
    }

    /// The method's name, such as `Acquire`.
    #[must_use]
    pub fn method(&self) -> &str {
        &self.core.method
    }

    /// Records the start of a request; call [`MethodMetrics::closed`] at its end.
    pub fn opened(&self) {
        self.core.started.fetch_add(1, Ordering::Relaxed);
        self.core.open.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the end of a request with this gRPC code and duration.
    pub fn closed(&self, code: usize, duration: Duration) {
        let core = &*self.core;
        core.open.fetch_sub(1, Ordering::Relaxed);
        core.ended[code.min(CODES.len() - 1)].fetch_add(1, Ordering::Relaxed);
        core.duration.observe_time(duration, 1);
    }

    /// The numbers of completed requests, by gRPC code.
    pub(crate) fn ended(&self) -> [u64; CODES.len()] {
        self.core.ended.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    /// The number of requests that have begun. It never decreases.
    pub(crate) fn started(&self) -> u64 {
        self.core.started.load(Ordering::Relaxed)
    }

    pub(crate) fn durations(&self) -> &Histogram {
        &self.core.duration
    }

    /// The name of a gRPC code as in its specification.
    #[must_use]
    pub const fn code_name(code: usize) -> &'static str {
        if code < CODES.len() { CODES[code] } else { "UNKNOWN" }
    }
}

impl fmt::Debug for MethodMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.core.service, self.core.method)
    }
}

/// All registered methods.
#[derive(Clone, Debug, Default)]
pub(crate) struct Methods(Arc<Mutex<Vec<MethodMetrics>>>);

impl Methods {
    /// The counters of a method; the same ones for each call.
    pub(crate) fn of(&self, service: &str, method: &str) -> MethodMetrics {
        let mut all = lock(&self.0);
        let same = |m: &&MethodMetrics| m.service() == service && m.method() == method;
        if let Some(known) = all.iter().find(same) {
            return known.clone();
        }
        let fresh = MethodMetrics::new(service, method);
        all.push(fresh.clone());
        fresh
    }

    /// The requests of all methods that ended with `INTERNAL` or `DATA_LOSS`.
    pub(crate) fn internal_errors(&self) -> u64 {
        let all = lock(&self.0);
        all.iter().map(MethodMetrics::ended).map(|ended| ended[INTERNAL] + ended[DATA_LOSS]).sum()
    }

    fn all(&self) -> Vec<MethodMetrics> {
        lock(&self.0).clone()
    }
}

/// Completed requests, by method and code. Combinations that never occurred have no row.
#[derive(Debug)]
pub(crate) struct Completed(pub(crate) Methods);

impl EncodeMetric for Completed {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for each in self.0.all() {
            for (name, count) in CODES.iter().zip(&each.core.ended) {
                let count = count.load(Ordering::Relaxed);
                if count > 0 {
                    let labels =
                        [("service", each.service()), ("method", each.method()), ("code", *name)];
                    encoder
                        .encode_family(&labels)?
                        .encode_counter::<NoLabelSet, _, u64>(&count, None)?;
                }
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Counter
    }
}

/// The duration of requests, by method.
#[derive(Debug)]
pub(crate) struct Durations(pub(crate) Methods);

impl EncodeMetric for Durations {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for each in self.0.all().iter().filter(|each| each.core.duration.count() > 0) {
            let labels = [("service", each.service()), ("method", each.method())];
            each.core.duration.encode_row(&mut encoder, &labels)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// Requests in flight, by method.
#[derive(Debug)]
pub(crate) struct InFlight(pub(crate) Methods);

impl EncodeMetric for InFlight {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for each in self.0.all() {
            let open = each.core.open.load(Ordering::Relaxed);
            if open != 0 || each.core.duration.count() > 0 {
                let labels = [("service", each.service()), ("method", each.method())];
                encoder.encode_family(&labels)?.encode_gauge(&open)?;
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}
