//! A member that has lost its state, but not its log, copies the state of another (decision 60).
//!
//! It asks each member once. The old file stays until a copy is complete, and the log is only read.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Code, Status, transport::Channel};

use crate::{Error, ValidConfig, admin, auth::Certificates, listeners, supervisor};
use quorate_health::Health;
use quorate_metrics::Metrics;
use quorate_net::{ListenOptions, Tls};
use quorate_peer::{connect, text};
use quorate_proto::raft::v1::{CopyStateRequest, Identity, raft_service_client::RaftServiceClient};
use quorate_runtime::{Clock, aside, boxed};
use quorate_storage::{
    Bootstrap, DataDir, IncomingState, KnownMembers, LoadError, recent_repairs, record_repair,
};
use quorate_types::{Duration, LogIndex, NodeId};

/// The time limit for a response, and for each chunk of a state.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a member has not helped.
enum Failure {
    Transient(String),
    Fatal(Error),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::NotFound => Self::Fatal(Error::Refused(status.message().to_owned())),
            _ => Self::Transient(text(&status)),
        }
    }
}

impl From<quorate_storage::Error> for Failure {
    fn from(error: quorate_storage::Error) -> Self {
        Self::Fatal(error.into())
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Err(Status::deadline_exceeded("no response in time"));
    timeout(RESPONSE_TIMEOUT, call).await.unwrap_or_else(late)
}

/// Replaces the state that a start has found lost, as `damage` reports.
///
/// # Errors
/// If no member provides a state, the log is damaged too, the member was removed, or its disk fails.
pub(super) async fn replace_state(
    config: &ValidConfig,
    metrics: &Metrics,
    damage: quorate_replica::Error,
) -> Result<(), Error> {
    let data = DataDir::open(&config.given.data_dir, NodeId::ZERO, Bootstrap::No)?;
    aside(|| data.check_state_disk())?;
    let log_start = aside(|| data.log_start())?;
    let cause = damage.without_advice();
    // An absent state may only be mounted late. If all members computed theirs beneath the mounts and
    // then cut their logs, none could continue with the states that return.
    let is_damaged = data.has_state();
    if log_start.is_zero() && is_damaged {
        data.switch_state(data.begin_state()?.1)?;
        tracing::warn!(damage = cause, "repaired the state: the log has all entries");
        count_repair(metrics, data.path(), "state_file");
        return Ok(());
    }
    let members = members(config, &data)?;
    if members.is_empty() || data.identity().cluster_id.is_none() {
        return Err(Error::Files { cause, node: data.identity().node_id });
    }
    tracing::warn!(damage = cause, "cannot start: asking the other members for a state");
    let certificates = Certificates::read(config)?;
    let tls = certificates.peer.as_ref();
    let copy = async {
        let mut reasons = Vec::new();
        for address in &members {
            match ask(&data, log_start, address, tls, config.given.min_free_disk).await {
                Ok(()) => return Ok(address),
                Err(Failure::Fatal(error)) => return Err(error),
                Err(Failure::Transient(reason)) => reasons.push(format!("{address}: {reason}")),
            }
        }
        Err(Error::NoState { cause, reasons })
    };
    let options = listeners::admin_options_while_copying(config, metrics, certificates.admin);
    let source = stay_live(config, options, data.identity().node_id, copy).await?;
    tracing::warn!(from = source, "repaired the state: copied that of another member");
    if is_damaged {
        count_repair(metrics, data.path(), "state_file");
    } else {
        // A state that was given up or is mounted late is no reason to replace the disk.
        metrics.record_repair("state_file");
    }
    Ok(())
}

/// Answers the probes and resets systemd's watchdog during `copy`, so that no supervisor ends it.
async fn stay_live<T>(
    config: &ValidConfig,
    options: ListenOptions,
    node: NodeId,
    copy: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let _watchdog = supervisor::reset_watchdog_while_live(Health::new());
    let (listener, _) = listeners::bind(config.admin_listen).await?;
    let stop = CancellationToken::new();
    let probes = admin::serve_while_copying(listener, options, node, stop.clone());
    // The copy blocks its own task while it writes.
    let probes = AbortOnDropHandle::new(tokio::spawn(boxed(probes)));
    let copied = copy.await;
    stop.cancel();
    probes.await.map_err(|error| Error::Start(error.to_string()))?;
    copied
}

/// Counts a repair of the data directory at `path`, also in that directory.
pub(super) fn count_repair(metrics: &Metrics, path: &Path, kind: &'static str) {
    let now = Clock::start().wall();
    metrics.record_repair(kind);
    if let Err(error) = record_repair(path, now) {
        tracing::warn!(%error, "could not record a repair");
    }
    metrics.set_recent_repairs(recent_repairs(path, now).len());
}

/// Every peer address that may be that of another member.
fn members(config: &ValidConfig, data: &DataDir) -> Result<BTreeSet<String>, Error> {
    let joined = data.joined()?.unwrap_or_default();
    let known = KnownMembers::read(data.path())?.peers;
    let mut addresses: BTreeSet<String> = config.join.iter().cloned().collect();
    for (id, address) in config.initial_cluster.iter().chain(&joined).chain(&known) {
        if *id != data.identity().node_id && !address.is_empty() {
            addresses.insert(address.clone());
        }
    }
    Ok(addresses)
}

/// Copies the state of the member at `address`, if that includes the entry at `min_index`.
async fn ask(
    data: &DataDir,
    min_index: LogIndex,
    address: &str,
    tls: Option<&Arc<Tls>>,
    min_free_disk: u64,
) -> Result<(), Failure> {
    let channel =
        connect(address, tls).await.map_err(|error| Failure::Transient(error.to_string()))?;
    let own = data.identity();
    let identity = Some(Identity {
        cluster_id: own.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
        from_node: own.node_id.value(),
        incarnation: own.incarnation.to_string(),
        ..Identity::default()
    });
    let request = CopyStateRequest { identity, min_index: min_index.value() };
    copy_state(data, RaftServiceClient::new(channel), request, min_free_disk).await
}

/// Replaces the state with that of a peer. The old file stays until the copy is complete.
async fn copy_state(
    data: &DataDir,
    mut peer: RaftServiceClient<Channel>,
    request: CopyStateRequest,
    min_free_disk: u64,
) -> Result<(), Failure> {
    let mut chunks = in_time(peer.copy_state(request)).await?.into_inner();
    let failed = |error| match error {
        LoadError::Snapshot(error) => {
            Failure::Transient(format!("cannot store its state: {error}"))
        }
        LoadError::Storage(error) => error.into(),
        // The state of another member is as large.
        error @ LoadError::NoSpace { .. } => Failure::Fatal(Error::Start(error.to_string())),
    };
    let mut state = aside(|| IncomingState::begin(data, min_free_disk)).map_err(failed)?;
    while let Some(response) = in_time(chunks.message()).await? {
        aside(|| state.load(&response.chunk)).map_err(failed)?;
    }
    let loaded = aside(|| state.finish()).map_err(failed)?;
    Ok(aside(|| data.switch_state(loaded.pending))?)
}
