//! The flags of a probe.

use clap::Args;

use crate::{
    cli::{Error, lock::to_proto},
    server::parse_duration,
};
use quorate_proto::discovery::v1::Probe;
use quorate_types::Duration;

/// The flags of a probe.
#[derive(Debug, Args)]
pub(super) struct ProbeArgs {
    /// Let the nodes check the instance: tcp, `http[:PATH]` or `grpc[:SERVICE]`
    #[arg(long, value_parser = probe)]
    probe: Option<Probe>,
    /// Address to probe, if the nodes' --probe-targets permit it [default: --address]
    #[arg(long, value_name = "HOST:PORT", requires = "probe")]
    probe_address: Option<String>,
    /// Pause between two probes; 100ms to 1h [default: 5s]
    #[arg(long, value_name = "DURATION", requires = "probe", value_parser = parse_duration)]
    probe_interval: Option<Duration>,
    /// Time limit of a probe; 10ms to 10s [default: 2s]
    #[arg(long, value_name = "DURATION", requires = "probe", value_parser = parse_duration)]
    probe_timeout: Option<Duration>,
    /// Consecutive failures that make the instance critical [default: 3]
    #[arg(long, value_name = "N", requires = "probe", value_parser = clap::value_parser!(u32).range(1..=100))]
    probe_failures: Option<u32>,
    /// Consecutive successes that make it passing again [default: 1]
    #[arg(long, value_name = "N", requires = "probe", value_parser = clap::value_parser!(u32).range(1..=100))]
    probe_successes: Option<u32>,
}

impl ProbeArgs {
    pub(super) fn into_probe(self) -> Result<Option<Probe>, Error> {
        let Some(probe) = self.probe else { return Ok(None) };
        Ok(Some(Probe {
            address: self.probe_address.unwrap_or_default(),
            interval: self.probe_interval.map(|it| to_proto(it, "--probe-interval")).transpose()?,
            timeout: self.probe_timeout.map(|it| to_proto(it, "--probe-timeout")).transpose()?,
            failure_threshold: self.probe_failures.unwrap_or_default(),
            success_threshold: self.probe_successes.unwrap_or_default(),
            ..probe
        }))
    }
}

fn probe(text: &str) -> Result<Probe, &'static str> {
    match text.split_once(':').unwrap_or((text, "")) {
        ("tcp", "") => Ok(Probe::tcp()),
        // A URL would be taken for a path.
        ("http", path) if !path.starts_with("//") => Ok(Probe::http(path)),
        ("grpc", service) => Ok(Probe::grpc(service)),
        _ => Err("use tcp, http[:PATH] or grpc[:SERVICE], such as http:/readyz"),
    }
}
