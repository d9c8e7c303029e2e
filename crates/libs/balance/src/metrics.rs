//! The metrics of a balancer in the OpenMetrics format, with one row per endpoint.
//!
//! Each scrape reads the existing statistics. The rows of removed endpoints disappear.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::MetricType,
};

use crate::{Balancer, Connectivity, load::LATENCY_BOUNDS, snapshot::MemberStatus};

/// A label and its value.
type Label<'a> = (&'static str, &'a str);

/// The metrics of balancers, for a registry of `prometheus-client`.
///
/// ```no_run
/// # fn example(prices: quorate_balance::Balancer, stock: quorate_balance::Balancer) {
/// use prometheus_client::registry::Registry;
///
/// let mut registry = Registry::default();
/// registry.register_collector(Box::new(prices.metrics("prices").and(stock.metrics("stock"))));
/// # }
/// ```
#[derive(Debug, Default)]
#[must_use]
pub struct Metrics(Vec<(String, Balancer)>);

impl Balancer {
    /// The metrics of this balancer, with `target` as a label to distinguish it from others. They
    /// keep the balancer alive.
    pub fn metrics(&self, target: impl Into<String>) -> Metrics {
        Metrics(vec![(target.into(), self.clone())])
    }
}

impl Metrics {
    /// One collector for both, because a page must describe each metric only once.
    pub fn and(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }
}

/// The endpoints of all balancers, with their labels.
struct Endpoints<'a>(Vec<([Label<'a>; 2], &'a MemberStatus)>);

impl Endpoints<'_> {
    fn counter(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        count: impl Fn(&MemberStatus) -> u64,
    ) -> fmt::Result {
        let mut rows = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, member) in &self.0 {
            rows.encode_family(labels)?
                .encode_counter::<NoLabelSet, _, u64>(&count(member), None)?;
        }
        Ok(())
    }

    fn gauge(
        &self,
        encoder: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        value: impl Fn(&MemberStatus) -> f64,
    ) -> fmt::Result {
        let mut rows = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, member) in &self.0 {
            rows.encode_family(labels)?.encode_gauge(&value(member))?;
        }
        Ok(())
    }

    fn calls(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let name = "quorate_client_calls";
        let help = "Calls completed by an endpoint";
        let mut rows = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for &([target, endpoint], member) in &self.0 {
            let ends = [("ok", member.load.successes()), ("failed", member.load.failures())];
            for (result, count) in ends {
                let labels = [target, endpoint, ("result", result)];
                rows.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
            }
        }
        Ok(())
    }

    fn state(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let name = "quorate_client_endpoint_state";
        let help = "1 for the current connection state of an endpoint";
        let mut rows = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for &([target, endpoint], member) in &self.0 {
            for state in Connectivity::LIVING {
                let name = state.to_string();
                let labels = [target, endpoint, ("state", name.as_str())];
                let value = u32::from(member.state == state);
                rows.encode_family(&labels)?.encode_gauge(&value)?;
            }
        }
        Ok(())
    }

    fn latency(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let name = "quorate_client_latency_seconds";
        let help = "Time to the first byte of a response";
        let mut rows = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (labels, member) in &self.0 {
            let (counts, sum) = member.load.latencies();
            let bounds = LATENCY_BOUNDS.iter().map(std::time::Duration::as_secs_f64);
            let buckets: Vec<_> = bounds.chain([f64::MAX]).zip(counts).collect();
            let all = counts.iter().sum();
            rows.encode_family(labels)?.encode_histogram::<NoLabelSet>(
                sum.as_secs_f64(),
                all,
                &buckets,
                None,
            )?;
        }
        Ok(())
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let snapshots = self.0.iter().map(|(target, balancer)| (target, balancer.snapshot()));
        let snapshots: Vec<_> = snapshots.collect();
        let mut endpoints = Endpoints(Vec::new());
        for (target, snapshot) in &snapshots {
            for member in &snapshot.members {
                let address = member.endpoint.address();
                endpoints.0.push(([("target", target.as_str()), ("endpoint", address)], member));
            }
        }
        let name = "quorate_client_picks";
        let help = "Calls for which an endpoint was chosen";
        endpoints.counter(&mut encoder, name, help, |member| member.load.picks())?;
        endpoints.calls(&mut encoder)?;
        let name = "quorate_client_ejections";
        let help = "Ejections of an endpoint";
        endpoints.counter(&mut encoder, name, help, |member| member.ejections)?;
        let name = "quorate_client_in_flight";
        let help = "Calls in flight at an endpoint";
        endpoints.gauge(&mut encoder, name, help, |member| member.load.in_flight().into())?;
        let name = "quorate_client_ejected";
        let help = "1 while an endpoint is ejected";
        endpoints.gauge(&mut encoder, name, help, |member| f64::from(u8::from(member.ejected)))?;
        endpoints.state(&mut encoder)?;
        endpoints.latency(&mut encoder)
    }
}
