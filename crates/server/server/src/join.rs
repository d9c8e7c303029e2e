//! How an empty data directory gets its id: by founding a cluster, or by joining one.
//!
//! A node with a list of founders first asks them, so that the same settings serve after a lost disk.
//! Without `--join`, it takes only an id that an operator has reserved for its address: a mistyped
//! address must not add a voter to another cluster. Safety rests on the handshake (rule 20).
//!
//! In a join, the disk's incarnation is durable before the request, and the response before the node
//! sends a Raft message. After a crash in between, the same request gets the same id.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::{Code, transport::Channel};

use crate::{Addresses, Error, ValidConfig};
use quorate_net::Tls;
use quorate_peer::{connect, text};
use quorate_proto::{
    cluster::v1::{ListMembersRequest, MemberState, cluster_service_client::ClusterServiceClient},
    command::v1::Reason,
    raft::v1::{
        CheckFounderRequest, CheckFounderResponse, JoinRequest, JoinResponse,
        raft_service_client::RaftServiceClient,
    },
    status::reason,
};
use quorate_runtime::Clock;
use quorate_state_machine::{FIRST_LEVEL, UPGRADE_STEPS};
use quorate_storage::{Bootstrap, DataDir, Identity, KnownMembers, backup::StandbyDir};
use quorate_types::{ClusterId, Duration, LogLimit, NodeId};

/// The time limit for one address, once it is resolved and connected.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node waits for the responses of the founders.
const FOUNDERS_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay after all addresses were tried.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How often the reasons for waiting are logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The most addresses that are tried.
const ADDRESSES_MAX: usize = 64;

/// A member's response to a join, unless the request must be retried.
enum JoinReply {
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

/// The id that the data directory must have; 0 for any. A founder's id may stay in the settings when
/// its successor has joined.
pub(crate) fn expected_id(config: &ValidConfig) -> NodeId {
    let path = &config.given.data_dir;
    if config.id.is_zero() {
        let disk = DataDir::inspect(path).ok().flatten();
        let listed_at = disk.and_then(|disk| config.initial_cluster.get(&disk.node_id));
        let is_listed_elsewhere = listed_at.is_some_and(|address| *address != own_address(config));
        return match listed_id(config) {
            Some(listed) if is_listed_elsewhere => listed,
            _ => NodeId::ZERO,
        };
    }
    let is_listed = config.initial_cluster.contains_key(&config.id);
    if is_listed && DataDir::has_joined(path) { NodeId::ZERO } else { config.id }
}

/// The peer address in this node's settings.
fn own_address(config: &ValidConfig) -> String {
    config.peer_advertise.clone().unwrap_or_else(|| config.peer_listen.to_string())
}

/// The id that the list of founders has for this node's address.
fn listed_id(config: &ValidConfig) -> Option<NodeId> {
    let own = own_address(config);
    config.initial_cluster.iter().find(|(_, address)| **address == own).map(|(id, _)| *id)
}

/// Refuses the directory of a cluster of one in the place of a listed cluster's member. Such a
/// directory needs no peer to lead, so no handshake would stop it from serving that cluster's clients.
async fn check_lone_member(
    config: &ValidConfig,
    disk: Option<Identity>,
    tls: Option<&Arc<Tls>>,
) -> Result<(), Error> {
    let path = &config.given.data_dir;
    if !KnownMembers::read(path).is_ok_and(|known| known.peers.is_empty()) {
        return Ok(());
    }
    match query_founders(config, disk, tls).await {
        Some((member, response)) if response.taken && response.member_id != 0 => {
            Err(Error::Refused(format!(
                "the cluster at {member} knows another disk than {} for node {} at this address: \
                 mount that; if this node belongs elsewhere, correct --initial-cluster and --join",
                path.display(),
                response.member_id
            )))
        }
        _ => Ok(()),
    }
}

/// Opens the data directory. If its id is then 0, the node has to [`join`].
pub(crate) async fn open(
    config: &mut ValidConfig,
    tls: Option<&Arc<Tls>>,
) -> Result<DataDir, Error> {
    let path = config.given.data_dir.clone();
    let disk = DataDir::inspect(&path)?;
    let has_id = disk.is_some_and(|disk| !disk.node_id.is_zero());
    let is_new = disk.is_none_or(|disk| disk.cluster_id.is_none());
    // No other founder can have its state, so the cluster would never have a quorum.
    if is_new && config.initial_cluster.len() > 1 && StandbyDir::is_promoted(&path) {
        return Err(Error::Start(format!(
            "{} is a promoted standby, which founds its cluster alone: list only this node in \
             --initial-cluster, and then run `quorate cluster add` for the others",
            path.display()
        )));
    }
    if !is_new {
        check_lone_member(config, disk, tls).await?;
    }
    let is_foreign = has_id && disk.is_some_and(|disk| disk.node_id != config.id);
    let checks_founders = is_new && (config.founds || config.join.is_empty());
    let response = if checks_founders && (config.id.is_zero() || !is_foreign) {
        query_founders(config, disk, tls).await
    } else {
        None
    };
    if has_id {
        config.id = expected_id(config);
    }
    let bootstrap = match response {
        Some((member, _)) if config.restore.is_some() => {
            return Err(Error::Start(format!(
                "a cluster is running at {member}: stop it and restore again, or remove --restore"
            )));
        }
        Some((member, response)) if response.supported_level < FIRST_LEVEL => {
            return Err(Error::Refused(obsolete_cluster(&member)));
        }
        // A disk with an id is discarded only if the cluster has another one in its place.
        Some((member, response)) if response.reserved_id != 0 && (response.taken || !has_id) => {
            if has_id {
                DataDir::discard_founding(&path)?;
            }
            config.id = NodeId::new(response.reserved_id);
            config.join.push(member);
            config.join.extend(config.initial_cluster.values().cloned());
            Bootstrap::Join
        }
        Some((member, response)) if response.taken => {
            let next = match response.member_id {
                0 => "run `quorate cluster add` with its peer address".to_owned(),
                id => format!("run `quorate cluster replace {id}`"),
            };
            return Err(Error::Refused(format!(
                "the data directory {} is empty or new, and the cluster at {member} knows another \
                 disk for this node: mount that; if it is lost, {next} and start again; if this \
                 node belongs elsewhere, correct --initial-cluster",
                path.display()
            )));
        }
        _ if config.founds => Bootstrap::Yes,
        _ if config.join.is_empty() => Bootstrap::No,
        _ => Bootstrap::Join,
    };
    Ok(DataDir::open(&path, config.id, bootstrap)?)
}

/// Why this node cannot enter the cluster of a member of an earlier release.
fn obsolete_cluster(member: &str) -> String {
    format!("{member} is in a cluster of release 0.1 or 0.2: {UPGRADE_STEPS}")
}

/// The address and answer of a member that has reserved an id for this node, or else of one that
/// knows another disk under its id.
async fn query_founders(
    config: &ValidConfig,
    disk: Option<Identity>,
    tls: Option<&Arc<Tls>>,
) -> Option<(String, CheckFounderResponse)> {
    let own = own_address(config);
    let ids = [disk.map(|disk| disk.node_id), Some(config.id), listed_id(config)];
    let node = ids.into_iter().flatten().find(|id| !id.is_zero());
    let request = CheckFounderRequest {
        node_id: node.map_or(0, NodeId::value),
        incarnation: disk.map(|disk| disk.incarnation.to_string()).unwrap_or_default(),
        peer_address: own.clone(),
    };
    let others =
        config.initial_cluster.values().chain(&config.join).filter(|address| **address != own);
    let mut asked = JoinSet::new();
    for address in BTreeSet::from_iter(others) {
        let address = address.clone();
        let request = request.clone();
        let tls = tls.cloned();
        asked.spawn(async move {
            let mut client = RaftServiceClient::new(connect(&address, tls.as_ref()).await.ok()?);
            let response = timeout(FOUNDERS_TIMEOUT, client.check_founder(request)).await.ok()?;
            Some((address, response.ok()?.into_inner()))
        });
    }
    let responses = asked.join_all().await.into_iter().flatten();
    let responses = responses.filter(|(_, response)| response.taken || response.reserved_id != 0);
    responses.max_by_key(|(_, response)| (response.reserved_id, response.member_id))
}

/// Asks the members in turn until the cluster accepts or refuses, and records the response.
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
    let clock = Clock::start();
    let log_limit = LogLimit::every(REPORT_INTERVAL);
    loop {
        addresses
            .retain(|address| ![&request.peer_address, &request.client_address].contains(&address));
        if addresses.is_empty() {
            return Err(Error::Start("--join names no other node than this one".to_owned()));
        }
        let mut reasons = Vec::new();
        for address in addresses.clone() {
            let reply = match connect(&address, tls).await {
                Ok(channel) => {
                    timeout(ATTEMPT_TIMEOUT, request_join(&address, &request, channel)).await
                }
                Err(error) => Ok(Err(error.to_string())),
            };
            match reply {
                Ok(Ok(JoinReply::Joined(response))) => return record(data, response),
                Ok(Ok(JoinReply::Refused(why))) => return Err(Error::Refused(why)),
                Ok(Ok(JoinReply::Peers(peers))) => {
                    let free = ADDRESSES_MAX.saturating_sub(addresses.len());
                    addresses
                        .extend(peers.into_iter().filter(|address| !address.is_empty()).take(free));
                }
                Ok(Err(why)) => reasons.push(why),
                Err(_) => reasons.push(format!("no response from {address}")),
            }
        }
        if !reasons.is_empty() && log_limit.pass(clock.now()).is_some() {
            let reason = reasons.join("; ");
            tracing::warn!(
                reason,
                "cannot join yet; --join needs a peer address of a cluster with a leader"
            );
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn request_join(
    address: &str,
    request: &JoinRequest,
    channel: Channel,
) -> Result<JoinReply, String> {
    let mut peer = RaftServiceClient::new(channel.clone());
    // An empty check only asks for the member's feature level.
    let joined = match peer.check_founder(CheckFounderRequest::default()).await {
        // Its cluster would add this node as a member, and could then never talk to it.
        Ok(response) if response.get_ref().supported_level < FIRST_LEVEL => {
            return Ok(JoinReply::Refused(obsolete_cluster(address)));
        }
        Ok(_) => peer.join(request.clone()).await,
        Err(status) => Err(status),
    };
    let status = match joined {
        Ok(response) => return Ok(JoinReply::Joined(response.into_inner())),
        Err(status) => status,
    };
    if let Some(Reason::MemberExists | Reason::MembershipConflict | Reason::InvalidArgument) =
        reason(&status)
    {
        return Ok(JoinReply::Refused(status.message().to_owned()));
    }
    if status.code() != Code::Unimplemented {
        return Err(format!("{address}: {}", text(&status)));
    }
    // The address has no service for peers, so it may be a member's address for clients.
    match ClusterServiceClient::new(channel).list_members(ListMembersRequest { stale: true }).await
    {
        Ok(list) => Ok(JoinReply::Peers(
            list.into_inner().members.into_iter().map(|member| member.peer_address).collect(),
        )),
        Err(status) if status.code() == Code::Unimplemented => {
            Err(format!("{address} is another program"))
        }
        Err(status) => Err(format!("{address}: {}", text(&status))),
    }
}

fn record(data: &DataDir, response: JoinResponse) -> Result<(), Error> {
    let (node, cluster, peers) = parse(response)?;
    data.join(node, cluster, &peers)?;
    tracing::info!(%node, %cluster, "joined");
    Ok(())
}

/// The node's id, the cluster's id, and the members' peer addresses.
fn parse(response: JoinResponse) -> Result<(NodeId, ClusterId, BTreeMap<NodeId, String>), Error> {
    let node = NodeId::new(response.node_id);
    let cluster = match ClusterId::parse(&response.cluster_id) {
        Some(cluster) if !node.is_zero() => cluster,
        _ => return Err(Error::Start("the answer to a join is malformed".to_owned())),
    };
    let members =
        response.members.into_iter().filter(|member| member.state() != MemberState::Reserved);
    let peers = members.map(|member| (NodeId::new(member.node_id), member.peer_address));
    Ok((node, cluster, peers.collect()))
}
