//! A node inside the test's process, on its own runtime.
//!
//! The runtime makes it possible to kill the node: shutting it down drops all tasks of the node
//! immediately, as a crash would, and leaves the data directory unchanged.

use tokio::{runtime::Runtime, time::Instant};

use quorate_server::{Scope, Server, ValidConfig};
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
    pub(super) async fn start(config: ValidConfig) -> Result<Self, String> {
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
                Err(_) => tokio::time::sleep_until(Instant::now() + RETRY_INTERVAL).await,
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
