//! The commands of `lab` that use the web page: the faults of its buttons, and playing a recording.
//!
//! Only the page's server owns the nodes' processes, so `kill` and `pause` must ask it.

use std::{fs, net::SocketAddr, path::PathBuf};

use clap::Args;
use serde_json::{Value, json};
use tokio::net::lookup_host;

use crate::{
    cli::{Error, child::Signals, context::Context, output::Show},
    local::up::open_in_browser,
};
use quorate_harness::http::Request;
use quorate_proto::cluster::v1::NodeStatus;
use quorate_types::Duration;
use quorate_web::{Access, Listener};

/// Flags of `lab play`.
#[derive(Debug, Args)]
pub struct PlayArgs {
    /// Report of `lab test`, or the file of a recording
    #[arg(value_name = "DIR|FILE", default_value = "lab-report")]
    path: PathBuf,
    /// Port of the page [default: any free one]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Do not open the page in a browser
    #[arg(long)]
    no_open: bool,
}

impl PlayArgs {
    pub(crate) async fn run(self, show: Show) -> Result<(), Error> {
        let file = if self.path.is_dir() { self.path.join("scene.jsonl") } else { self.path };
        let recording = fs::read_to_string(&file)
            .map_err(|error| Error::Usage(format!("{}: {error}", file.display())))?;
        let address = SocketAddr::from(([127, 0, 0, 1], self.port));
        let listener = Listener::bind(address, Access::default()).await;
        let listener = listener
            .map_err(|error| Error::failed(format!("cannot listen on {address}: {error}")))?;
        let mut signals = Signals::listen()?;
        show.line(&format!("Web page: {}\nCtrl-C stops it.", listener.url()))?;
        if !self.no_open {
            tokio::spawn(open_in_browser(listener.url().to_owned()));
        }
        tokio::select! {
            () = listener.play(recording) => {}
            _ = signals.next() => {}
        }
        Ok(())
    }
}

/// Asks the page of a laboratory for a fault. `nodes` are those of its cluster.
pub(super) async fn inject(
    context: &Context,
    nodes: &[NodeStatus],
    kind: &str,
    node: u64,
    span: Duration,
) -> Result<(), Error> {
    let hint = "start the cluster with `quorate lab` or `quorate up --lab`, without --expose";
    let Some(page) = page_of(nodes).await else {
        return Err(Error::with_hint("the cluster has no laboratory's page on this machine", hint));
    };
    let token = context.token()?.map(|token| format!("Quorate-Token: {}\r\n", token.expose()));
    let headers = format!("Content-Type: application/json\r\n{}", token.unwrap_or_default());
    let body = json!({"kind": kind, "node": node, "for_ms": span.as_millis()}).to_string();
    let response = Request { headers: &headers, body: &body, ..Request::new("POST /api/faults") }
        .fetch(page)
        .await;
    let response = response.map_err(|error| {
        Error::with_hint(format!("the web page at {page} does not answer: {error}"), hint)
    })?;
    let answer: Value = serde_json::from_str(&response.body).unwrap_or_default();
    let why = answer["error"].as_str().unwrap_or("the web page has refused the fault");
    match response.status {
        200 if context.show.is_json() => context.show.json(&answer),
        200 => {
            context.show.line(&format!("node {node}, fault {}: {kind} for {span:?}", answer["id"]))
        }
        400 if why.starts_with("for_ms") => {
            Err(Error::Usage("--for must be between 1ms and 10m".to_owned()))
        }
        400 => Err(Error::Usage(why.to_owned())),
        _ => Err(Error::failed(why)),
    }
}

/// `up` serves node N at its base port plus N, and the page at the base port. The page gets the caller's token in
/// plaintext, so it must be on loopback, and say that it is a laboratory's.
async fn page_of(nodes: &[NodeStatus]) -> Option<SocketAddr> {
    let node = nodes.iter().find(|node| !node.client_address.is_empty())?;
    let mut address = lookup_host(&node.client_address).await.ok()?.next()?;
    address.set_port(address.port().checked_sub(node.node_id.try_into().ok()?)?);
    if !address.ip().is_loopback() {
        return None;
    }
    let info = Request::new("GET /api/info").fetch(address).await.ok()?;
    let info: Value = serde_json::from_str(&info.body).ok()?;
    if info["faults"] == true { Some(address) } else { None }
}
