//! The flags of `run`, and its start and end.

use std::sync::{Arc, Mutex};

use clap::Args;
use quorate_client::Client;
use quorate_proto::cluster::v1::{Archive as Record, StatusRequest};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{Duration, timeout},
};
use tracing::{info, warn};

use super::{
    follow::Follower,
    keep::{Keeper, Schedule},
    report,
    shared::{Progress, Shared, Unreported},
};
use crate::{
    archive::{Archive, persist},
    failure::Failure,
    keys::{Recipients, WriterKeyArgs},
    record,
    settings::Settings,
    signals::{pause, stopped},
    store::Store,
    units,
    warnings::Warnings,
};

/// How long the last entries and the last report may each take after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between two attempts to reach the cluster.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The longest name that the cluster accepts.
const NAME_BYTES_MAX: usize = 128;

/// Follow the cluster's log into an archive, until SIGTERM; needs an administrator
#[derive(Args)]
#[command(after_help = "Example:\n  quorate archive run --to s3://backups/quorate --retention 14d")]
pub(crate) struct RunArgs {
    /// The archive: s3://BUCKET/PREFIX, or a directory
    #[arg(long, env = "QUORATE_ARCHIVE", hide_env_values = true, value_name = "URL")]
    to: String,
    /// The address of an S3 server other than Amazon's; or set AWS_ENDPOINT_URL
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    #[command(flatten)]
    keys: WriterKeyArgs,
    /// How long each moment stays restorable, or `forever`
    #[arg(long, env = "QUORATE_ARCHIVE_RETENTION", hide_env_values = true, default_value = "7d")]
    #[arg(value_name = "DURATION", value_parser = retention)]
    retention: Retention,
    /// Take a base this long after the last one, if anything has changed
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = units::duration)]
    base_every: Duration,
    /// Also take one after this much log, or as much as the last base has if that is more
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = units::bytes)]
    base_after: u64,
    /// Record the hash of the cluster's state this often, for `verify`; one node reads its whole state
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = units::duration)]
    hash_every: Duration,
    /// The archive's name in `quorate status` and in metrics [default: its URL]
    #[arg(long, value_parser = name)]
    name: Option<String>,
}

/// `None` deletes nothing.
#[derive(Clone, Copy)]
struct Retention(Option<Duration>);

fn retention(text: &str) -> Result<Retention, String> {
    Ok(Retention((text != "forever").then(|| units::duration(text)).transpose()?))
}

fn name(text: &str) -> Result<String, String> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
    let wrong = || format!("a name has 1 to {NAME_BYTES_MAX} bytes and no control character");
    is_valid.then(|| text.to_owned()).ok_or_else(wrong)
}

impl RunArgs {
    pub(crate) async fn run(self, settings: &Settings) -> Result<(), Failure> {
        let mut signal = Box::pin(stopped());
        let store = Store::at(&self.to, self.s3_endpoint.as_deref()).map_err(Failure::usage)?;
        let shared = tokio::select! {
            shared = self.connect(settings.client()?, store, self.keys.load()?) => shared?,
            () = &mut signal => return Ok(()),
        };
        let base_every = self.base_every;
        let base_after = self.base_after;
        let schedule = Schedule { retention: self.retention.0, base_every, base_after };
        let (snapshots, opened) = mpsc::channel(1);
        let (stop, is_stopping) = watch::channel(false);
        let mut tasks = JoinSet::new();
        tasks.spawn(Follower::new(shared.clone(), snapshots, is_stopping).run());
        tasks.spawn(Keeper::new(shared.clone(), schedule).run(opened));
        tasks.spawn(report::send_reports(shared.clone()));
        tasks.spawn(report::record_hashes(shared.clone(), self.hash_every));
        // Only `Follower` ends without a failure, and only when it is stopped.
        let ended = tokio::select! {
            ended = tasks.join_next() => ended,
            () = signal => {
                stop.send_replace(true);
                timeout(STOP_TIMEOUT, tasks.join_next()).await.unwrap_or_else(|_| {
                    warn!("stopping before the last entries are archived");
                    None
                })
            }
        };
        // The outer error is a task's panic, and the inner one its failure.
        ended.transpose().map_err(Failure::failed)?.transpose()?;
        let _reported = timeout(STOP_TIMEOUT, shared.report(false)).await;
        info!(index = shared.progress().tip.last.index, "stopped");
        Ok(())
    }

    async fn connect(
        &self,
        client: Client,
        store: Store,
        recipients: Recipients,
    ) -> Result<Arc<Shared>, Failure> {
        let cluster_id = cluster_id(&client).await?;
        let archive =
            persist(|| Archive::create(store.clone(), &cluster_id, recipients.clone())).await?;
        let tip = persist(|| archive.tip()).await?;
        let url = archive.url();
        let encrypted = archive.is_encrypted();
        info!(url, cluster_id, encrypted, after_index = tip.last.index, "archiving");
        let span = |duration| prost_types::Duration::try_from(duration).ok();
        let settings = Record {
            name: self.name.clone().or(name(url).ok()).unwrap_or_else(|| archive.id().to_owned()),
            url: record::url(&archive),
            retention: self.retention.0.and_then(span),
            base_interval: span(self.base_every),
            ..Record::default()
        };
        let progress =
            Mutex::new(Progress { changed_index: tip.last.index, tip, ..Progress::default() });
        let shared = Shared { client, archive, settings, progress };
        match shared.check_name().await {
            Err(error @ Unreported::NameTaken(_)) => Err(Failure::usage(error)),
            // An outage does not prevent the start, because each report checks the name again.
            _ => Ok(Arc::new(shared)),
        }
    }
}

/// Waits for the cluster. A caller that is no administrator is refused before it creates anything.
async fn cluster_id(client: &Client) -> Result<String, Failure> {
    let cluster = client.cluster();
    let mut warnings = Warnings::default();
    loop {
        let status = match cluster.archives().await {
            Ok(_) => cluster.status(StatusRequest { local: true }).await,
            Err(error) => Err(error),
        };
        match status {
            Ok(status) if !status.cluster_id.is_empty() => return Ok(status.cluster_id),
            Err(error) if error.is_denied() || error.tls_fault().is_some() => {
                return Err(error.into());
            }
            Err(error) if warnings.is_due() => warn!(%error, "waiting for the cluster"),
            _ => {}
        }
        pause(RETRY_PAUSE).await;
    }
}
