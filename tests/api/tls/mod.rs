//! Tests of TLS from outside: every listener, with valid and invalid certificates.

mod clients;
mod distance;
mod identities;
mod limits;
mod peers;
mod pki;
mod probes;
mod sagas;
mod web;

use std::net::SocketAddr;

use quorate::testing::Cluster;
use quorate_harness::http::Request;

use crate::{cli::Cli, eventually};

/// The command line over TLS; `flags` precede every command.
#[derive(Clone, Debug)]
struct SecureCli {
    cli: Cli,
    flags: Vec<String>,
}

impl SecureCli {
    fn of(cluster: &Cluster, ca: impl Into<String>) -> Self {
        Self { cli: Cli::of(cluster), flags: vec!["--tls-ca".to_owned(), ca.into()] }
    }

    /// Uses this certificate.
    fn showing(mut self, pair: &pki::Pair) -> Self {
        self.flags.extend(["--tls-client-cert".to_owned(), pair.cert()]);
        self.flags.extend(["--tls-client-key".to_owned(), pair.key()]);
        self
    }

    fn args<'a>(&'a self, args: &[&'a str]) -> Vec<&'a str> {
        self.flags.iter().map(String::as_str).chain(args.iter().copied()).collect()
    }

    async fn ok(&self, args: &[&str]) -> String {
        self.cli.ok(&self.args(args)).await
    }

    async fn fails(&self, args: &[&str], code: i32) -> String {
        self.cli.fails(&self.args(args), code).await
    }
}

/// Waits until a node has logged one line about a refusal for this reason at this listener.
async fn logged(cluster: &Cluster, node: u64, listener: &str, reason: &str) -> String {
    let (listener, reason) = (format!("listener=\"{listener}\""), format!("reason=\"{reason}\""));
    eventually(&format!("node {node} to log {listener} {reason}"), async || {
        let log = cluster.log(node);
        let reported = |line: &&str| {
            line.contains("WARN") && line.contains(&listener) && line.contains(&reason)
        };
        log.lines().find(reported).map(str::to_owned)
    })
    .await
}

/// The metrics of a node.
pub(crate) async fn metrics(admin: SocketAddr) -> String {
    Request::new("GET /metrics").fetch(admin).await.expect("the node answers").to_string()
}

/// Waits until a counter of a node is at least one.
async fn counted(cluster: &Cluster, node: u64, name: &str) {
    eventually(&format!("node {node} to count {name}"), async || {
        let metrics = metrics(cluster.admin_address(node)).await;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.filter(|count: &u64| *count > 0).map(drop)
    })
    .await;
}
