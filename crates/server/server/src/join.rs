//! `quorate node --join`: asks a cluster to bind an empty data directory to a member's id.
//!
//! The disk's incarnation is durable before the request, and the answer before the node sends a Raft
//! message. After a crash in between, the same request gets the same id.

use std::{collections::BTreeSet, sync::Arc};

use tokio::time::{Instant, sleep_until, timeout};
use tonic::Code;

use crate::{Addresses, Error, ValidConfig};
use quorate_net::Tls;
use quorate_peer::{connect, text};
use quorate_proto::{
    cluster::v1::{ListMembersRequest, MemberState, cluster_service_client::ClusterServiceClient},
    command::v1::Reason,
    raft::v1::{JoinRequest, JoinResponse, raft_service_client::RaftServiceClient},
    status::reason,
};
use quorate_storage::DataDir;
use quorate_types::{ClusterId, Duration, NodeId};

/// The time limit for one address.
const ATTEMPT: Duration = Duration::from_secs(5);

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
