//! The registry as Prometheus metrics, computed at each scrape.

use std::fmt;

use axum::{Router, routing::get};
use http::header;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, text},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use crate::{CheckStatus, Health, Probe, Snapshot, State};

const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

impl Health {
    /// The metrics as OpenMetrics text without the final `# EOF`, to put before other metrics.
    /// `Health` is also a collector for a registry of `prometheus-client`.
    #[must_use]
    pub fn metrics(&self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self.clone()));
        let mut page = String::new();
        text::encode_registry(&mut page, &registry).expect("writing to a string does not fail");
        page
    }

    /// `/metrics`, for a service that has no other metrics.
    pub fn metrics_router<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        let health = self.clone();
        let page = move || {
            std::future::ready((
                [(header::CONTENT_TYPE, CONTENT_TYPE)],
                health.metrics() + "# EOF\n",
            ))
        };
        Router::new().route("/metrics", get(page))
    }
}

impl Collector for Health {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let snapshot = self.watch().borrow().clone();

        let help = "1 while a probe succeeds";
        let mut family =
            encoder.encode_descriptor("quorate_health_probe_ok", help, None, MetricType::Gauge)?;
        for (name, probe) in [
            ("liveness", Probe::Liveness),
            ("readiness", Probe::Readiness),
            ("startup", Probe::Startup),
        ] {
            let value = i64::from(snapshot.report(probe).ok);
            family.encode_family(&[("probe", name)])?.encode_gauge(&value)?;
        }

        let help = "1 for the state of a check";
        let mut family = encoder.encode_descriptor(
            "quorate_health_check_state",
            help,
            None,
            MetricType::Gauge,
        )?;
        for (name, check) in &snapshot.checks {
            for state in [State::Starting, State::Passing, State::Degraded, State::Failing] {
                let labels = [("check", name.as_str()), ("state", state.name())];
                family.encode_family(&labels)?.encode_gauge(&i64::from(check.state == state))?;
            }
        }

        let name = "quorate_health_check_runs";
        let help = "Results of a check";
        per_check(&mut encoder, &snapshot, name, help, |check| ConstCounter::new(check.runs))?;
        let name = "quorate_health_check_failures";
        let help = "Failed runs of a check";
        per_check(&mut encoder, &snapshot, name, help, |check| ConstCounter::new(check.failures))?;
        let name = "quorate_health_check_changes";
        let help = "Changes of the state of a check";
        per_check(&mut encoder, &snapshot, name, help, |check| ConstCounter::new(check.changes))?;
        let name = "quorate_health_check_duration_seconds";
        let help = "Duration of the last run of a check";
        per_check(&mut encoder, &snapshot, name, help, |check| {
            ConstGauge::new(check.duration_seconds)
        })
    }
}

fn per_check<M: EncodeMetric>(
    encoder: &mut DescriptorEncoder<'_>,
    snapshot: &Snapshot,
    name: &str,
    help: &str,
    metric: fn(&CheckStatus) -> M,
) -> fmt::Result {
    let Some(first) = snapshot.checks.values().next() else { return Ok(()) };
    let mut family = encoder.encode_descriptor(name, help, None, metric(first).metric_type())?;
    for (name, check) in &snapshot.checks {
        metric(check).encode(family.encode_family(&[("check", name.as_str())])?)?;
    }
    Ok(())
}
