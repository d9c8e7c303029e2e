//! The Prometheus collector of channels, servers, breakers and limiters. Each scrape reads their
//! existing statistics.

use std::{fmt, sync::atomic::Ordering::Relaxed};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::MetricType::{self, Counter, Gauge},
};

use crate::{Channel, ServerLayer};
use quorate_resilience::{Breaker, Limiter, breaker::State, limiter};

/// A collector for a registry of `prometheus-client`. Each row has the label `service`.
///
/// Add all parts of a program to one collector, because a page must describe each metric only once.
///
/// ```no_run
/// use quorate_service::{Channel, ServerLayer, prometheus_client::registry::Registry};
///
/// # fn example(server: &ServerLayer, prices: &Channel, stock: &Channel) {
/// let mut registry = Registry::default();
/// registry.register_collector(Box::new(server.metrics().channel(prices).channel(stock)));
/// # }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Metrics {
    channels: Vec<Channel>,
    servers: Vec<ServerLayer>,
    breakers: Vec<Breaker>,
    limiters: Vec<Limiter>,
}

impl Channel {
    /// A Prometheus collector for its breaker, limit, retries and endpoints.
    pub fn metrics(&self) -> Metrics {
        Metrics::default().channel(self)
    }
}

impl ServerLayer {
    /// A Prometheus collector for its limit, expired calls and panics.
    pub fn metrics(&self) -> Metrics {
        Metrics::default().server(self)
    }
}

impl Metrics {
    /// Adds a channel with its breaker, limit, retries and endpoints, and keeps it alive.
    pub fn channel(mut self, channel: &Channel) -> Self {
        self.channels.push(channel.clone());
        self.breaker(channel.circuit_breaker())
    }

    /// Adds a server.
    pub fn server(mut self, server: &ServerLayer) -> Self {
        self.servers.push(server.clone());
        self
    }

    /// Adds a breaker of your own.
    pub fn breaker(mut self, breaker: &Breaker) -> Self {
        self.breakers.push(breaker.clone());
        self
    }

    /// Adds a limiter of your own.
    pub fn limiter(mut self, limiter: &Limiter) -> Self {
        self.limiters.push(limiter.clone());
        self
    }

    fn encode_breakers(&self, page: &mut Page<'_, '_>) -> fmt::Result {
        let rows = |value: fn(&Breaker) -> u64| {
            self.breakers.iter().map(move |breaker| Row::new(breaker.service(), value(breaker)))
        };
        let is_open = rows(|breaker| u64::from(breaker.state() != State::Closed));
        page.add("client_breaker_open", Gauge, "1 while a breaker is not closed", is_open)?;
        let opened = rows(|breaker| breaker.stats().opened);
        page.add("client_breaker_opened", Counter, "Openings of a breaker", opened)?;
        let calls = self.breakers.iter().flat_map(|breaker| {
            let stats = breaker.stats();
            let results = [
                ("success", stats.successes),
                ("failure", stats.failures),
                ("neutral", stats.neutral),
                ("refused", stats.refused),
            ];
            results.map(|(result, count)| Row::new(breaker.service(), count).result(result))
        });
        page.add("client_breaker_calls", Counter, "Calls at a breaker", calls)
    }

    fn encode_clients(&self, page: &mut Page<'_, '_>) -> fmt::Result {
        let channels = self.channels.iter();
        let limits: Vec<_> = channels
            .clone()
            .map(|channel| (channel.service(), channel.concurrency_limit().stats()))
            .chain(self.limiters.iter().map(|limiter| (limiter.service(), limiter.stats())))
            .collect();
        page.add_limits("client", &limits)?;
        let retries = channels.map(|channel| Row::new(channel.service(), channel.retries()));
        page.add("client_retries", Counter, "Attempts after the first of a call", retries)
    }

    fn encode_servers(&self, page: &mut Page<'_, '_>) -> fmt::Result {
        let servers = self.servers.iter();
        let limits: Vec<_> = servers
            .clone()
            .map(|server| (server.service(), server.concurrency_limit().stats()))
            .collect();
        page.add_limits("server", &limits)?;
        let rows = |value: fn(&ServerLayer) -> u64| {
            servers.clone().map(move |server| Row::new(server.service(), value(server)))
        };
        let expired = rows(|server| server.0.expired.load(Relaxed));
        page.add("server_expired_calls", Counter, "Calls ended at their deadline", expired)?;
        let panics = rows(|server| server.0.lifecycle.faults.panics());
        page.add("server_panics", Counter, "Calls that panicked", panics)
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page(&mut encoder);
        self.encode_breakers(&mut page)?;
        self.encode_clients(&mut page)?;
        self.encode_servers(&mut page)?;
        let balancers =
            self.channels.iter().map(|channel| channel.balancer().metrics(channel.service()));
        balancers.reduce(quorate_balance::Metrics::and).map_or(Ok(()), |all| all.encode(encoder))
    }
}

/// One time series.
struct Row<'a> {
    labels: Vec<(&'static str, &'a str)>,
    value: u64,
}

impl<'a> Row<'a> {
    fn new(service: &'a str, value: u64) -> Self {
        Self { labels: vec![("service", service)], value }
    }

    fn result(mut self, result: &'static str) -> Self {
        self.labels.push(("result", result));
        self
    }
}

struct Page<'a, 'b>(&'a mut DescriptorEncoder<'b>);

impl Page<'_, '_> {
    /// Adds the metric `quorate_{name}`, unless it has no rows.
    fn add<'a>(
        &mut self,
        name: &str,
        kind: MetricType,
        help: &str,
        rows: impl Iterator<Item = Row<'a>>,
    ) -> fmt::Result {
        let mut rows = rows.peekable();
        if rows.peek().is_none() {
            return Ok(());
        }
        let name = format!("quorate_{name}");
        let mut metric = self.0.encode_descriptor(&name, help, None, kind)?;
        for Row { labels, value } in rows {
            let mut series = metric.encode_family(&labels)?;
            match kind {
                Counter => series.encode_counter::<NoLabelSet, _, u64>(&value, None)?,
                _ => series.encode_gauge(&value)?,
            }
        }
        Ok(())
    }

    /// Adds the metrics of the concurrency limits on one `side`: client or server.
    fn add_limits(&mut self, side: &str, limits: &[(&str, limiter::Stats)]) -> fmt::Result {
        let mut gauge = |name, help, value: fn(&limiter::Stats) -> usize| {
            let rows = limits.iter().map(|(service, stats)| Row::new(service, value(stats) as u64));
            self.add(&format!("{side}_limit_{name}"), Gauge, help, rows)
        };
        gauge("permits", "The concurrency limit", |stats| stats.limit)?;
        gauge("in_flight", "Calls that hold a permit", |stats| stats.in_flight)?;
        gauge("queued", "Calls that wait for a permit", |stats| stats.queued)?;
        let calls = limits.iter().flat_map(|(service, stats)| {
            let results = [("admitted", stats.admitted), ("refused", stats.refused)];
            results.map(|(result, count)| Row::new(service, count).result(result))
        });
        self.add(&format!("{side}_limit_calls"), Counter, "Calls that asked for a permit", calls)
    }
}
