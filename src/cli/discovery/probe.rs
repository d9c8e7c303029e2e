//! The flags of a probe.

use std::collections::BTreeMap;

use clap::Args;

use crate::cli::{
    Error,
    common::{Input, parse_address, parse_duration},
    lock::to_proto,
};
use quorate_proto::discovery::v1::Probe;
use quorate_types::Duration;

/// The largest file of CAs or headers, in bytes.
const FILE_BYTES_MAX: u64 = 16 << 10;

/// The flags of a probe.
#[derive(Debug, Args)]
pub(super) struct ProbeArgs {
    /// Let the nodes check the instance: tcp, `http[:PATH]`, `https[:PATH]` or `grpc[:SERVICE]`
    #[arg(long, value_parser = probe)]
    probe: Option<Probe>,
    /// Address to probe, if the nodes' --probe-targets permit it [default: --address]
    #[arg(long, value_name = "HOST:PORT", requires = "probe", value_parser = parse_address)]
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
    /// Header of an HTTP or gRPC probe, or @FILE with one in each line; may be repeated
    #[arg(long, value_name = "NAME:VALUE", requires = "probe")]
    probe_header: Vec<String>,
    /// Probe over TLS; the other --probe-tls flags imply it
    #[arg(long, requires = "probe")]
    probe_tls: bool,
    /// CAs of the instance's certificate, in PEM [default: the system CAs of the nodes]
    #[arg(long, value_name = "FILE", requires = "probe")]
    probe_tls_ca: Option<Input>,
    /// Name that the certificate must be valid for [default: the probed host]
    #[arg(long, value_name = "NAME", requires = "probe")]
    probe_tls_server_name: Option<String>,
    /// Accept any certificate
    #[arg(long, requires = "probe", conflicts_with = "probe_tls_ca")]
    probe_tls_skip_verify: bool,
}

impl ProbeArgs {
    pub(super) fn into_probe(self) -> Result<Option<Probe>, Error> {
        let Some(probe) = self.probe else { return Ok(None) };
        let ca = self.probe_tls_ca.map(|file| text_of("--probe-tls-ca", &file)).transpose()?;
        Ok(Some(Probe {
            headers: headers(&self.probe_header)?,
            tls: probe.tls
                || self.probe_tls
                || self.probe_tls_skip_verify
                || self.probe_tls_server_name.is_some()
                || ca.is_some(),
            tls_ca: ca.unwrap_or_default(),
            tls_server_name: self.probe_tls_server_name.unwrap_or_default(),
            tls_skip_verify: self.probe_tls_skip_verify,
            address: self.probe_address.unwrap_or_default(),
            interval: self
                .probe_interval
                .map(|interval| to_proto(interval, "--probe-interval"))
                .transpose()?,
            timeout: self
                .probe_timeout
                .map(|timeout| to_proto(timeout, "--probe-timeout"))
                .transpose()?,
            failure_threshold: self.probe_failures.unwrap_or_default(),
            success_threshold: self.probe_successes.unwrap_or_default(),
            ..probe
        }))
    }
}

/// An empty file is an error, because it would silently mean the default.
fn text_of(flag: &str, file: &Input) -> Result<String, Error> {
    let why = match file.text(FILE_BYTES_MAX) {
        Ok(text) if !text.trim().is_empty() => return Ok(text),
        Ok(_) => "it is empty".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Error::Usage(format!("{flag}: cannot use {file}: {why}")))
}

/// Not a parser for clap, whose errors would quote the secret values.
fn headers(arguments: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let wrong = |why: &str| Error::Usage(format!("--probe-header: {why}"));
    let mut headers = BTreeMap::new();
    for argument in arguments {
        let file = argument.strip_prefix('@').map(|name| text_of("--probe-header", &name.into()));
        let file = file.transpose()?;
        let lines: Vec<&str> = match &file {
            Some(text) => text.lines().filter(|line| !line.trim().is_empty()).collect(),
            None => vec![argument.as_str()],
        };
        for line in lines {
            let (name, value) = line.split_once(':').ok_or_else(|| wrong("use 'NAME: VALUE'"))?;
            if headers.insert(name.to_owned(), value.trim().to_owned()).is_some() {
                return Err(wrong("a name is given twice; join its values with commas"));
            }
        }
    }
    Ok(headers)
}

fn probe(text: &str) -> Result<Probe, &'static str> {
    match text.split_once(':').unwrap_or((text, "")) {
        ("tcp", "") => Ok(Probe::tcp()),
        // A URL would be taken for a path.
        ("http", path) if !path.starts_with("//") => Ok(Probe::http(path)),
        ("https", path) if !path.starts_with("//") => Ok(Probe::http(path).with_tls()),
        ("grpc", service) => Ok(Probe::grpc(service)),
        _ => Err("use tcp, http[:PATH], https[:PATH] or grpc[:SERVICE], such as http:/readyz"),
    }
}
