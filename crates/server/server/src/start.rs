//! Starts a node, and between its attempts repairs the files that keep it from starting (decision 60).

mod damaged;
mod succession;

use self::succession::count_repair;
use crate::{Boxed, Error, Server, ValidConfig};
use quorate_metrics::Metrics;
use quorate_replica::start::Remedy;
use quorate_storage::DataDir;

impl Server {
    /// Starts a node. It serves requests when this returns; `/readyz` reports whether it is ready.
    /// A node that joins waits until the cluster has responded. So does one that needs the other
    /// members to repair its files; it serves only its admin port meanwhile.
    ///
    /// # Errors
    /// If an address is in use, certificates are invalid, or the data directory is in use, belongs
    /// to another node or cannot be repaired.
    pub fn start(config: ValidConfig) -> Boxed<'static, Result<Self, Error>> {
        start(config, false)
    }
}

/// [`Server::start`]. A node that `owns_process` notifies its supervisor while it waits for a repair.
pub(crate) fn start(
    config: ValidConfig,
    owns_process: bool,
) -> Boxed<'static, Result<Server, Error>> {
    Box::pin(async move {
        let metrics = Metrics::new();
        let mut tried = Vec::new();
        loop {
            for damage in DataDir::mend(&config.given.data_dir)? {
                tracing::warn!(damage = damage.without_advice(), "repaired a small file");
                count_repair(&metrics, &config.given.data_dir, "file");
            }
            // `assemble` sets these addresses before it opens the log, so a repair can use them.
            let mut advertised = Default::default();
            let damage = match Server::assemble(config.clone(), &metrics, &mut advertised).await {
                Err(Error::Node(error)) => error,
                Err(error) => return Err(error),
                Ok(server) => {
                    succession::spawn(&server, &config.given.data_dir, config.id);
                    return Ok(server);
                }
            };
            // A disk that damages the repaired files at once is beyond repair.
            let Some(remedy) = Remedy::of(&damage).filter(|remedy| !tried.contains(remedy)) else {
                return Err(damage.into());
            };
            tried.push(remedy);
            let node =
                damaged::Node { config: &config, metrics: &metrics, advertised, owns_process };
            node.repair(remedy, damage).await?;
        }
    })
}
