//! Reports the archive to the cluster, and records the cluster's hashes in the archive.

use std::sync::Arc;

use tokio::time::{Duration, Instant};
use tracing::{info, warn};

use super::shared::{Shared, Unreported, is_other_cluster};
use crate::{failure::Failure, signals::pause, snapshot::state_hash, warnings::Warnings};

/// A report without news writes nothing.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// How often it checks whether a hash is due.
const TICK: Duration = Duration::from_millis(200);

/// The pause after a hash is at least this many times as long as the hash took.
const HASH_PAUSE_FACTOR: u32 = 20;

/// The longest pause after a hash that failed.
const HASH_RETRY_PAUSE: Duration = Duration::from_secs(60);

/// Returns only for a cluster with another history, or with another archive of this name.
pub(super) async fn send_reports(shared: Arc<Shared>) -> Result<(), Failure> {
    let mut warnings = Warnings::default();
    loop {
        pause(REPORT_INTERVAL).await;
        match shared.report(false).await {
            Ok(()) if warnings.clear() => info!("reporting to the cluster again"),
            Err(Unreported::Cluster(error)) if is_other_cluster(&error) => {
                return Err(shared.other_history(error));
            }
            Err(error @ Unreported::NameTaken(_)) => return Err(Failure::usage(error)),
            Err(error) if warnings.is_due() => {
                warn!(%error, "cannot report to the cluster, which may not keep its log; retrying");
            }
            _ => {}
        }
    }
}

/// Records a hash after each base, and after each interval with a change. Never returns.
pub(super) async fn record_hashes(shared: Arc<Shared>, interval: Duration) -> Result<(), Failure> {
    let mut hashed_index = 0;
    let mut hashed_base = 0;
    let mut due = Instant::now();
    let mut earliest = Instant::now();
    let mut warnings = Warnings::default();
    loop {
        pause(TICK).await;
        let (base, changed_index) = {
            let progress = shared.progress();
            let base = progress.contents.as_ref().and_then(|contents| contents.bases.last());
            (base.map_or(0, |base| base.at.index), progress.changed_index)
        };
        let began = Instant::now();
        let is_due = base > hashed_base || (began >= due && changed_index > hashed_index);
        if base == 0 || !is_due || began < earliest {
            continue;
        }
        match record_hash(&shared).await {
            Ok((index, took)) => {
                hashed_index = index;
                hashed_base = base;
                due = began + interval;
                earliest = began + took * HASH_PAUSE_FACTOR;
            }
            Err(error) => {
                earliest = Instant::now() + interval.min(HASH_RETRY_PAUSE);
                if warnings.is_due() {
                    warn!(%error, "cannot record a hash; retrying");
                }
            }
        }
    }
}

/// Returns its index, and how long the node took.
async fn record_hash(shared: &Shared) -> Result<(u64, Duration), Failure> {
    let Shared { client, archive, .. } = shared;
    let began = Instant::now();
    let hash = state_hash(client, archive).await?;
    let took = began.elapsed();
    // For a reader, a hash beyond the end of the chain means that log objects are lost.
    while shared.progress().tip.last.index < hash.applied_index {
        pause(TICK).await;
    }
    archive.record_hash(hash.applied_index, hash.full_hash).await?;
    Ok((hash.applied_index, took))
}
