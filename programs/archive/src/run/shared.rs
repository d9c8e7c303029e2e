//! What the archiver's tasks share.

use std::{
    fmt::Display,
    sync::{Arc, Mutex, MutexGuard},
};

use quorate_client::{Client, Error, Reason};
use quorate_proto::cluster::v1::{Archive as Record, ReportArchiveRequest, StatusRequest};
use tokio::time::{Duration, Instant, timeout};

use crate::{
    archive::{Archive, Contents, Tip},
    failure::Failure,
    record,
    snapshot::Snapshot,
};

/// A followed log reports the cluster's clock each second. After this time without it, the cluster
/// is asked, and has as long to answer.
const CLOCK_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) archive: Archive,
    /// The parts of a report that come from flags.
    pub(super) settings: Record,
    pub(super) progress: Mutex<Progress>,
}

#[derive(Default)]
pub(super) struct Progress {
    pub(super) tip: Tip,
    /// The newest cut that a write has seen.
    pub(super) start: u64,
    /// No entry after this one is a change; the archiver's own calls are none.
    pub(super) changed_index: u64,
    /// The cluster's clock in its last response; it is paused during an outage.
    pub(super) cluster_ms: u64,
    /// When that response arrived.
    pub(super) cluster_ms_at: Option<Instant>,
    /// `None` until they were read.
    pub(super) contents: Option<Arc<Contents>>,
    /// The newest cut whose objects are all deleted.
    pub(super) swept: u64,
}

impl Progress {
    pub(super) fn set_cluster_ms(&mut self, clock_ms: u64) {
        self.cluster_ms = clock_ms;
        self.cluster_ms_at = Some(Instant::now());
    }
}

/// Why a report was not recorded.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreported {
    #[error(transparent)]
    Cluster(#[from] Error),
    #[error(
        "the cluster has another archive named {:?}, at {}; pass another --name, or retire that one with `quorate archive forget {}`",
        .0.name, .0.url, .0.name
    )]
    NameTaken(Box<Record>),
}

impl Shared {
    pub(super) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no holder panics")
    }

    /// The cluster merges all reports of one name, which would hide an archive's lag and erased data.
    pub(super) async fn check_name(&self) -> Result<(), Unreported> {
        let all = self.client.cluster().archives().await?;
        let mut records = all.into_iter().filter_map(|known| known.archive);
        match records.find(|known| known.name == self.settings.name) {
            Some(known) if !record::is_of(&known, &self.archive) => {
                Err(Unreported::NameTaken(Box::new(known)))
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn report(&self, begins_base: bool) -> Result<(), Unreported> {
        // Each time, because another archiver may have started together with this one.
        self.check_name().await?;
        let record = {
            let Progress { contents, tip, swept, .. } = &*self.progress();
            match contents {
                Some(contents) => record::describe(&self.settings, contents, tip, *swept),
                None if begins_base => self.settings.clone(),
                None => return Ok(()),
            }
        };
        let cluster_id = self.archive.cluster_id().to_owned();
        let request = ReportArchiveRequest { archive: Some(record), cluster_id, begins_base };
        Ok(self.client.cluster().report_archive(request).await?)
    }

    /// The cluster's clock, or its last known time. The follower reads nothing while the store is
    /// full, so the retention cannot rely on its responses alone.
    pub(super) async fn cluster_ms(&self) -> u64 {
        let known_at = self.progress().cluster_ms_at;
        if known_at.is_none_or(|then| then.elapsed() >= CLOCK_INTERVAL)
            && let Ok(Ok(clock_ms)) = timeout(CLOCK_INTERVAL, self.ask_for_clock()).await
        {
            self.progress().set_cluster_ms(clock_ms);
        }
        self.progress().cluster_ms
    }

    /// Follows the log from its end, for one response. A node's status has only its own wall clock.
    async fn ask_for_clock(&self) -> Result<u64, Error> {
        let cluster = self.client.cluster();
        let status = cluster.status(StatusRequest { local: true }).await?;
        let end = status.nodes.iter().map(|node| node.applied_index).max().unwrap_or_default();
        Ok(cluster.follow_log(self.archive.cluster_id(), end).next().await?.clock_ms)
    }

    /// Asks the members to keep the log from now on, and then for a snapshot.
    pub(super) async fn open_snapshot(&self, tip: &Tip) -> Result<Snapshot, Failure> {
        // The periodic report logs why it fails. The members usually have enough log without it.
        let _reported = self.report(true).await;
        Snapshot::open(&self.client, &self.archive, tip).await
    }

    /// The refusal of a cluster with the archive's id, but another log.
    pub(super) fn other_history(&self, evidence: impl Display) -> Failure {
        Failure::failed(format!(
            "the cluster does not continue the archive at {}: {evidence}. Check --endpoints; after a restore, start an archive at a new URL",
            self.archive.url(),
        ))
    }
}

pub(super) fn is_other_cluster(error: &Error) -> bool {
    error.reason() == Some(Reason::WrongIdentity)
}
