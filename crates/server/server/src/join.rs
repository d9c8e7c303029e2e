//! How an empty data directory gets its id: by founding a cluster, or by joining one.
//!
//! A founder first asks the other nodes whether its id is taken, so that the same settings serve
//! after a lost disk. That is a convenience: safety rests on the handshake (rule 20).
//!
//! In a join, the disk's incarnation is durable before the request, and the answer before the node sends a Raft
//! message. After a crash in between, the same request gets the same id.

use std::{collections::BTreeSet, sync::Arc};

use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};
use tonic::Code;

use crate::{Addresses, Error, ValidConfig};
use quorate_net::Tls;
use quorate_peer::{connect, text};
use quorate_proto::{
    cluster::v1::{ListMembersRequest, MemberState, cluster_service_client::ClusterServiceClient},
    command::v1::Reason,
    raft::v1::{
        CheckFounderRequest, JoinRequest, JoinResponse, raft_service_client::RaftServiceClient,
    },
    status::reason,
};
use quorate_storage::{Bootstrap, DataDir, Identity};
use quorate_types::{ClusterId, Duration, NodeId};

/// The time limit for one address.
const ATTEMPT: Duration = Duration::from_secs(5);

/// How long a founder waits for objections.
const OBJECTION_WAIT: Duration = Duration::from_secs(2);

/// The pause after all addresses were tried.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How often the reasons for waiting are logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The most addresses that are tried.
const ADDRESSES_MAX: usize = 64;

/// What a member answers, unless the request must be repeated.
enum Answer {
    Joined(JoinResponse),
    Refused(String),
    /// The address is one for clients, and these are for peers.
    Peers(Vec<String>),
}

/// The addresses at which clients and peers reach this node.
pub(crate) fn advertised(config: &ValidConfig, bound: Addresses) -> (String, String) {
    let peer = config.peer_advertise.as_ref().or_else(|| config.initial_cluster.get(&config.id));
    (
        config.advertise.clone().unwrap_or_else(|| bound.client.to_string()),
        peer.cloned().unwrap_or_else(|| bound.peer.to_string()),
    )
}

/// The id that the data directory must have; 0 for any. A founder's id stays in the settings when
/// its successor has joined.
pub(crate) fn expected_id(config: &ValidConfig) -> NodeId {
    let succeeds = config.founds && DataDir::has_joined(&config.given.data_dir);
    if succeeds { NodeId::ZERO } else { config.id }
}

/// Opens the data directory. If its id is then 0, the node has to [`join`].
pub(crate) async fn open(
    config: &mut ValidConfig,
    tls: Option<&Arc<Tls>>,
) -> Result<DataDir, Error> {
    let path = config.given.data_dir.clone();
    let disk = Identity::read(&path)?;
    let may_found = config.founds && disk.is_none_or(|disk| disk.cluster_id.is_none());
    let objector = if may_found { objector(config, disk, tls).await } else { None };
    if let Some(member) = &objector {
        if config.restore.is_some() {
            return Err(Error::Start(format!(
                "a cluster is running at {member}: stop it and restore again, or remove --restore \
                 to join it"
            )));
        }
        tracing::info!(member, "the cluster exists, so this node joins it");
        if disk.is_some_and(|disk| !disk.node_id.is_zero()) {
            DataDir::discard_founding(&path)?;
        }
    }
    let founds = may_found && objector.is_none();
    if !founds {
        config.id = if objector.is_some() { NodeId::ZERO } else { expected_id(config) };
    }
    let bootstrap = match (founds, config.join.is_empty()) {
        (true, _) => Bootstrap::Yes,
        (false, false) => Bootstrap::Join,
        (false, true) => Bootstrap::No,
    };
    Ok(DataDir::open(&path, config.id, bootstrap)?)
}

/// The address of a member that knows another disk under this founder's id, if one answers.
async fn objector(
    config: &ValidConfig,
    disk: Option<Identity>,
    tls: Option<&Arc<Tls>>,
) -> Option<String> {
    // The directory of another node is refused later, and stays as it is.
    if disk.is_some_and(|disk| ![NodeId::ZERO, config.id].contains(&disk.node_id)) {
        return None;
    }
    let incarnation = disk.map(|disk| disk.incarnation.to_string()).unwrap_or_default();
    let request = CheckFounderRequest { node_id: config.id.value(), incarnation };
    let own = [config.peer_advertise.as_ref(), config.initial_cluster.get(&config.id)];
    let mut asked = JoinSet::new();
    for address in BTreeSet::from_iter(config.join.iter().filter(|it| !own.contains(&Some(it)))) {
        let (address, request, tls) = (address.clone(), request.clone(), tls.cloned());
        asked.spawn(timeout(OBJECTION_WAIT, async move {
            let channel = connect(&address, tls.as_ref()).await.ok()?;
            let answer = RaftServiceClient::new(channel).check_founder(request).await.ok()?;
            answer.into_inner().taken.then_some(address)
        }));
    }
    while let Some(answer) = asked.join_next().await {
        if let Ok(Ok(Some(address))) = answer {
            return Some(address);
        }
    }
    None
}

/// Asks the members in turn until the cluster accepts or refuses, and records the answer.
pub(crate) async fn join(
    config: &ValidConfig,
    data: &DataDir,
    bound: Addresses,
    tls: Option<&Arc<Tls>>,
) -> Result<(), Error> {
    let (client_address, peer_address) = advertised(config, bound);
    let request = JoinRequest {
        node_id: config.id.value(),
        incarnation: data.identity().incarnation.to_string(),
        peer_address,
        client_address,
        feature_level: quorate_replica::supported_level(),
    };
    let mut addresses: BTreeSet<String> = config.join.iter().cloned().collect();
    let mut report_at = Instant::now();
    loop {
        addresses.retain(|it| ![&request.peer_address, &request.client_address].contains(&it));
        if addresses.is_empty() {
            return Err(Error::Start("--join names no other node than this one".to_owned()));
        }
        let mut reasons = Vec::new();
        for address in addresses.clone() {
            match timeout(ATTEMPT, ask(&address, &request, tls)).await {
                Ok(Ok(Answer::Joined(answer))) => return record(data, answer),
                Ok(Ok(Answer::Refused(why))) => return Err(Error::Refused(why)),
                Ok(Ok(Answer::Peers(peers))) => {
                    let free = ADDRESSES_MAX.saturating_sub(addresses.len());
                    addresses.extend(peers.into_iter().filter(|it| !it.is_empty()).take(free));
                }
                Ok(Err(why)) => reasons.push(why),
                Err(_) => reasons.push(format!("no response from {address}")),
            }
        }
        if !reasons.is_empty() && Instant::now() >= report_at {
            report_at = Instant::now() + REPORT_INTERVAL;
            let reason = reasons.join("; ");
            tracing::warn!(
                reason,
                "cannot join yet; --join needs a peer address of a cluster with a leader"
            );
        }
        sleep_until(Instant::now() + RETRY_INTERVAL).await;
    }
}

async fn ask(
    address: &str,
    request: &JoinRequest,
    tls: Option<&Arc<Tls>>,
) -> Result<Answer, String> {
    let channel = connect(address, tls).await?;
    let status = match RaftServiceClient::new(channel.clone()).join(request.clone()).await {
        Ok(answer) => return Ok(Answer::Joined(answer.into_inner())),
        Err(status) => status,
    };
    if let Some(Reason::MemberExists | Reason::MembershipConflict | Reason::InvalidArgument) =
        reason(&status)
    {
        return Ok(Answer::Refused(status.message().to_owned()));
    }
    if status.code() != Code::Unimplemented {
        return Err(format!("{address}: {}", text(&status)));
    }
    match ClusterServiceClient::new(channel).list_members(ListMembersRequest { stale: true }).await
    {
        Ok(list) => Ok(Answer::Peers(
            list.into_inner().members.into_iter().map(|it| it.peer_address).collect(),
        )),
        Err(status) if status.code() == Code::Unimplemented => {
            Err(format!("{address} is another program, or a version that cannot add members"))
        }
        Err(status) => Err(format!("{address}: {}", text(&status))),
    }
}

fn record(data: &DataDir, answer: JoinResponse) -> Result<(), Error> {
    let node = NodeId::new(answer.node_id);
    let cluster = ClusterId::parse(&answer.cluster_id).filter(|_| !node.is_zero());
    let cluster =
        cluster.ok_or_else(|| Error::Start("the answer to --join is malformed".to_owned()))?;
    let members = answer.members.into_iter().filter(|it| it.state() != MemberState::Reserved);
    data.join(
        node,
        cluster,
        &members.map(|it| (NodeId::new(it.node_id), it.peer_address)).collect(),
    )?;
    tracing::info!(%node, %cluster, "joined");
    Ok(())
}
