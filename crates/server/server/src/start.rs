//! Starts a node, and repairs what it can without giving up a promise (decision 60).
//!
//! A start never waits for a repair: it exits with the cause, and the next one examines the files again.

mod damaged;
mod members;

use std::path::Path;

use self::damaged::count_repair;
use crate::{Boxed, Error, Server, ValidConfig};
use quorate_metrics::Metrics;
use quorate_storage::{DataDir, Identity};

impl Server {
    /// Starts a node. It serves requests when this returns; `/readyz` reports whether it is ready.
    /// A node that joins waits until the cluster has responded, and one that has lost its state until
    /// it has copied that of another member.
    ///
    /// # Errors
    /// If an address is in use, certificates are invalid, or the data directory is in use, belongs
    /// to another node or cannot be repaired.
    pub fn start(config: ValidConfig) -> Boxed<'static, Result<Self, Error>> {
        Box::pin(async move {
            let metrics = Metrics::new();
            let started = start_repairing(&config, &metrics).await;
            started.map_err(|error| name_member(error, &config.given.data_dir))
        })
    }
}

async fn start_repairing(config: &ValidConfig, metrics: &Metrics) -> Result<Server, Error> {
    let path = &config.given.data_dir;
    for damage in DataDir::mend(path)? {
        tracing::warn!(damage = damage.without_advice(), "repaired a small file");
        count_repair(metrics, path, "file");
    }
    match DataDir::check_state_exists(path) {
        Err(absent @ quorate_storage::Error::Missing { .. }) => {
            damaged::replace_state(config, metrics, absent.into()).await?;
        }
        checked => checked?,
    }
    let server = match Server::assemble(config.clone(), metrics).await {
        Err(Error::Node(damage)) if damage.is_lost_state() => {
            damaged::replace_state(config, metrics, damage).await?;
            Server::assemble(config.clone(), metrics).await?
        }
        assembled => assembled?,
    };
    server.leaving.spawn("known members", members::record(server.handle().clone(), path.clone()));
    Ok(server)
}

/// Adds the next steps for the member in the directory at `path` to an error of its files.
fn name_member(error: Error, path: &Path) -> Error {
    let (Error::Storage(cause) | Error::Node(quorate_replica::Error::Storage(cause))) = &error
    else {
        return error;
    };
    match Identity::read(path) {
        Ok(Some(identity)) if cause.is_damage() && !identity.node_id.is_zero() => {
            Error::Files { cause: cause.without_advice(), node: identity.node_id }
        }
        _ => error,
    }
}
