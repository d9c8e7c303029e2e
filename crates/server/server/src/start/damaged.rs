//! A member whose state or log is too damaged to start asks the others for help (decision 60).
//!
//! It changes neither until they have answered, because its files may be the last copy. Meanwhile it is
//! live but not ready, says why, and has no other port open, so that clients and peers do not wait for it.

use std::{collections::BTreeSet, sync::Arc};

use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status, transport::Channel};

use crate::{
    Error, ValidConfig, admin, auth::Certificates, join, listeners,
    start::succession::count_repair, supervisor,
};
use quorate_health::{Health, Options, Outcome, Thresholds};
use quorate_metrics::Metrics;
use quorate_net::Tls;
use quorate_peer::{connect, text};
use quorate_proto::raft::v1::{
    CopyStateRequest, Identity, JoinRequest, ReplaceSelfRequest,
    raft_service_client::RaftServiceClient,
};
use quorate_replica::{start::Remedy, succession};
use quorate_runtime::{Clock, aside, boxed};
use quorate_state_machine::SnapshotLoader;
use quorate_storage::{Bootstrap, DataDir, KnownMembers};
use quorate_types::{Duration, LogIndex, LogLimit, NodeId};

/// The time limit for a response, and for each chunk of a state.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay after all members were tried is as long as that took, within these bounds.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3);
/// How often a node checks whether its admin port is free again.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the reasons for waiting are logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// A node whose start has failed.
pub(crate) struct Node<'a> {
    pub(crate) config: &'a ValidConfig,
    pub(crate) metrics: &'a Metrics,
    /// Its addresses for clients and for peers.
    pub(crate) advertised: (String, String),
    pub(crate) owns_process: bool,
}

/// What a node needs from another member.
#[derive(Clone, Copy)]
enum Need {
    /// A state that includes this entry.
    State(LogIndex),
    Successor,
}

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

impl Node<'_> {
    /// Repairs the data directory, however long that takes.
    ///
    /// # Errors
    /// The `damage` itself if no other member can help, or if the settings forbid it. If the member
    /// was removed, or its disk fails.
    pub(crate) async fn repair(
        &self,
        remedy: Remedy,
        damage: quorate_replica::Error,
    ) -> Result<(), Error> {
        let data = DataDir::open(&self.config.given.data_dir, NodeId::ZERO, Bootstrap::No)?;
        let need = match (remedy == Remedy::CopyState).then(|| aside(|| data.log_start())) {
            Some(Ok(start)) => Need::State(start),
            Some(Err(error)) if !error.is_damage() => return Err(error.into()),
            Some(Err(_)) | None => Need::Successor,
        };
        let found = damage.without_advice();
        if matches!(need, Need::State(start) if start.is_zero()) {
            data.replace_lost_state(data.begin_state()?.1)?;
            tracing::warn!(damage = found, "repaired the state: the log has all entries");
            count_repair(self.metrics, data.path(), "state_file");
            return Ok(());
        }
        let is_forbidden =
            matches!(need, Need::Successor) && self.config.given.self_replace_interval.is_zero();
        let members = self.members(&data)?;
        if is_forbidden || members.is_empty() || data.identity().cluster_id.is_none() {
            return Err(damage.into());
        }
        tracing::warn!(damage = found, "cannot start: asking the other members for a repair");
        self.wait_for_help(&data, need, &members).await
    }

    /// Every peer address that may be that of another member.
    fn members(&self, data: &DataDir) -> Result<BTreeSet<String>, Error> {
        let config = self.config;
        let mut addresses: BTreeSet<String> =
            config.initial_cluster.values().chain(&config.join).cloned().collect();
        addresses.extend(KnownMembers::read(data.path())?.peers.into_values());
        addresses.extend(data.joined()?.unwrap_or_default().into_values());
        addresses.retain(|address| !address.is_empty() && *address != self.advertised.1);
        Ok(addresses)
    }

    async fn wait_for_help(
        &self,
        data: &DataDir,
        need: Need,
        members: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let Certificates { peer: tls, admin: admin_tls, .. } = Certificates::read(self.config)?;
        let health = Health::new();
        let node = data.identity().node_id;
        let thresholds = Thresholds { failures: 1, successes: 1 };
        let options = Options { thresholds, startup: false, ..Options::default() };
        let mut reporter = health.reporter("member", options).expect("it is new");
        let problem = match need {
            Need::State(_) => "this node has lost its state, and copies that of another member",
            Need::Successor => {
                "this node's log is damaged, and it waits to become its own successor"
            }
        };
        reporter.report(Outcome::failing(problem));
        let (listener, admin_address) = listeners::bind(self.config.admin_listen).await?;
        let options = listeners::admin_options(&self.config.connections, self.metrics, admin_tls);
        let pages =
            admin::serve_waiting(listener, options, health.clone(), self.metrics.clone(), node);
        let pages = AbortOnDropHandle::new(tokio::spawn(boxed(pages)));
        let _watchdog = self.owns_process.then(|| supervisor::started(&health));

        self.metrics.set_repairing(true);
        let clock = Clock::start();
        let log_limit = LogLimit::every(REPORT_INTERVAL);
        'repair: loop {
            let began = Instant::now();
            let mut reasons = Vec::new();
            for address in members {
                match self.ask(data, need, address, tls.as_ref()).await {
                    Ok(()) => break 'repair,
                    Err(Failure::Fatal(error)) => return Err(error),
                    Err(Failure::Transient(reason)) => reasons.push(format!("{address}: {reason}")),
                }
            }
            let reason = reasons.join("; ");
            reporter.report(Outcome::failing(format!("{problem}: {reason}")));
            if log_limit.pass(clock.now()).is_some() {
                tracing::warn!(%node, problem, reason, "no repair yet; see docs/operations/recovery.md");
            }
            let delay = began.elapsed().clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
            sleep(delay).await;
        }
        self.metrics.set_repairing(false);
        // The next attempt binds the same port, which an aborted task releases only when it runs again.
        drop(pages);
        let until = Instant::now() + RESPONSE_TIMEOUT;
        while listeners::bind(admin_address).await.is_err() && Instant::now() < until {
            sleep(RELEASE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn ask(
        &self,
        data: &DataDir,
        need: Need,
        address: &str,
        tls: Option<&Arc<Tls>>,
    ) -> Result<(), Failure> {
        let channel =
            connect(address, tls).await.map_err(|error| Failure::Transient(error.to_string()))?;
        let peer = RaftServiceClient::new(channel);
        let own = data.identity();
        let identity = Some(Identity {
            cluster_id: own.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
            from_node: own.node_id.value(),
            incarnation: own.incarnation.to_string(),
            ..Identity::default()
        });
        match need {
            Need::State(index) => {
                copy_state(data, peer, CopyStateRequest { identity, min_index: index.value() })
                    .await?;
                tracing::warn!(from = address, "repaired the state: copied that of another member");
                count_repair(self.metrics, data.path(), "state_file");
                Ok(())
            }
            Need::Successor => self.ask_for_successor(data, peer, identity).await,
        }
    }

    async fn ask_for_successor(
        &self,
        data: &DataDir,
        mut peer: RaftServiceClient<Channel>,
        identity: Option<Identity>,
    ) -> Result<(), Failure> {
        let pending = data.request_successor()?;
        let old = data.identity().node_id;
        let interval = self.config.given.self_replace_interval;
        let now = Clock::start().wall();
        let delay = succession::delay(pending.time, now, interval);
        let (client_address, peer_address) = self.advertised.clone();
        let join = Some(JoinRequest {
            node_id: 0,
            incarnation: pending.disk.to_string(),
            peer_address,
            client_address,
            feature_level: quorate_replica::supported_level(),
        });
        let request = ReplaceSelfRequest { identity, join, only_if_reserved: !delay.is_zero() };
        let response = match in_time(peer.replace_self(request)).await {
            Err(status) if status.code() != Code::NotFound && !delay.is_zero() => {
                return Err(Failure::Transient(format!(
                    "it was replaced recently, so it waits {} s more (--self-replace-interval): \
                     replace its disk, or run `quorate cluster replace {old}`",
                    delay.as_secs() + 1
                )));
            }
            response => response?.into_inner().joined.unwrap_or_default(),
        };
        let (successor, _, peers) = join::parse(response).map_err(Failure::Fatal)?;
        data.accept_successor(successor, &peers, now)?;
        tracing::warn!(node = %old, %successor, "became its own successor");
        Ok(())
    }
}

/// Replaces the state with that of a peer. The old file stays until the copy is complete.
async fn copy_state(
    data: &DataDir,
    mut peer: RaftServiceClient<Channel>,
    request: CopyStateRequest,
) -> Result<(), Failure> {
    let mut chunks = in_time(peer.copy_state(request)).await?.into_inner();
    let (store, pending) = data.begin_state()?;
    let mut loader = SnapshotLoader::new(store.as_ref());
    let failed = |error| Failure::Transient(format!("cannot store its state: {error}"));
    while let Some(response) = in_time(chunks.message()).await? {
        aside(|| loader.feed(&response.chunk)).map_err(failed)?;
    }
    aside(|| loader.finish()).map_err(failed)?;
    Ok(aside(|| data.replace_lost_state(pending))?)
}
