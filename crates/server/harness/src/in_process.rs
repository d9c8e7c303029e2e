//! A node inside the test's process, on its own runtime.
//!
//! The runtime makes it possible to kill the node: shutting it down drops all tasks of the node
//! immediately, as a crash would, and leaves the data directory unchanged.

use std::path::PathBuf;

use tokio::{runtime::Runtime, time::Instant};

use crate::node::{certificates::NodeFiles, process::NodeSpec};
use quorate_server::{Config, Scope, Server, Settings};
use quorate_types::Duration;

/// The time limit for starting a node; a killed one may still hold its locks and ports for a
/// moment.
const START_LIMIT: Duration = Duration::from_secs(10);

/// The pause between attempts to start.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The number of worker threads per node.
const THREADS: usize = 2;

/// A node that runs in this process. Dropping it kills it.
#[derive(Debug)]
pub(super) struct InProcess {
    server: Option<Box<Server>>,
    runtime: Option<Runtime>,
}

impl InProcess {
    /// Starts a node. Retries while the previous one still holds its locks or ports.
    pub(super) async fn start(spec: &NodeSpec, settings: &Settings) -> Result<Self, String> {
        let config = config(spec, settings).validate().map_err(|error| error.to_string())?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name(format!("node-{}", config.id()))
            .enable_all()
            .build()
            .map_err(|error| format!("no runtime: {error}"))?;
        let give_up = Instant::now() + START_LIMIT;
        let mut node = Self { server: None, runtime: Some(runtime) };
        loop {
            let runtime = node.runtime.as_ref().expect("it was just put there");
            let started = runtime.spawn(Server::start(config.clone())).await;
            match started.map_err(|error| format!("the start panicked: {error}"))? {
                Ok(server) => {
                    node.server = Some(Box::new(server));
                    return Ok(node);
                }
                Err(error) if Instant::now() > give_up => return Err(error.to_string()),
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Drains the node.
    pub(super) async fn stop(mut self) {
        if let (Some(server), Some(runtime)) = (self.server.take(), self.runtime.as_ref()) {
            let stopped = runtime.spawn(server.stop(Scope::Node)).await;
            stopped.expect("a drain does not panic");
        }
    }
}

impl Drop for InProcess {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Dropped within the runtime, because the server may spawn tasks when it is dropped.
            let entered = runtime.enter();
            drop(self.server.take());
            drop(entered);
            runtime.shutdown_background();
        }
    }
}

fn config(spec: &NodeSpec, settings: &Settings) -> Config {
    let members: Vec<_> =
        spec.members.iter().map(|(id, address)| format!("{id}={address}")).collect();
    let own = |file: fn(&NodeFiles) -> &PathBuf| spec.tls.as_ref().map(file).cloned();
    let cert = own(|files| &files.cert);
    let key = own(|files| &files.key);
    let lines = spec
        .addresses
        .adapters()
        .map(|(adapter, address)| format!("{}_listen = '{address}'\n", adapter.info().name));
    let adapters = Settings::from_toml(&String::from_iter(lines));
    let restore = if spec.bootstrap { spec.restore.clone() } else { None };
    let given = Settings {
        tls_cert: cert.clone(),
        tls_key: key.clone(),
        peer_tls_cert: cert,
        peer_tls_key: key,
        peer_tls_ca: own(|files| &files.ca),
        ..adapters.expect("each adapter has its setting")
    };
    Config {
        id: spec.id,
        data_dir: spec.dir.clone(),
        listen: spec.addresses.client.to_string(),
        peer_listen: spec.addresses.peer.to_string(),
        admin_listen: spec.addresses.admin.to_string(),
        bootstrap: spec.bootstrap,
        restore: restore.unwrap_or_default(),
        initial_cluster: members.join(","),
        join: spec.join.join(","),
        ..given.over(settings.clone()).over_defaults()
    }
}
