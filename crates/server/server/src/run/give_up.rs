//! Stops a node that has no disk space for two states, and deletes its state (decision 25).
//!
//! The log, the term and the vote stay. After a crash before the deletion, the node decides again.
//! After the deletion, each start finds the state lost, and copies another before it meets its peers.

use std::path::Path;

use tokio::time::{Instant, sleep};

use crate::{Error, Scope, Server};
use quorate_runtime::aside;
use quorate_storage::{Bootstrap, DataDir};
use quorate_types::{Duration, NodeId};

/// How long the last tasks of the stopped node may keep its directory locked.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Stops the node and deletes its state. The caller starts it again.
///
/// # Errors
/// If the node does not release its directory, or the disk fails.
pub(super) async fn give_up_state(server: Server, directory: &Path) -> Result<(), Error> {
    // A node that is behind cannot report that it leaves, and does not lead.
    server.stop(Scope::Cluster).await;
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    while DataDir::is_in_use(directory) && Instant::now() < deadline {
        sleep(RELEASE_POLL_INTERVAL).await;
    }
    aside(|| DataDir::open(directory, NodeId::ZERO, Bootstrap::No)?.give_up_state())?;
    tracing::warn!("deleted the state; starting again to copy that of another member");
    Ok(())
}
