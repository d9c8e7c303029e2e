//! The caller's side of a handshake: introduces this node, and checks who has answered.

use tokio::time::timeout;
use tonic::{Code, Status, transport::Channel};

use quorate_proto::raft::v1::HandshakeRequest;
use quorate_replica::Support;
use quorate_state_machine::UPGRADE_STEPS;
use quorate_types::{Duration, NodeId, lock};

use crate::{
    channel::{client, text},
    faults::{Kind, MessagePath},
    inbox::Inbox,
    link::Link,
    shared::TransportShared,
};

/// The time limit for a handshake and for opening a stream.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a connection does not lead to the peer, or the peer does not accept this node.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) reason: String,
    /// The response, if it rejects this node's identity.
    pub(crate) refusal: Option<Box<Status>>,
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self { reason, refusal: None }
    }
}

/// Why a peer of an earlier release is refused.
pub(crate) fn obsolete_peer(peer: NodeId) -> String {
    format!(
        "node {peer} runs release 0.1 or 0.2, whose cluster moves only by a backup: {UPGRADE_STEPS}"
    )
}

/// Introduces this node and checks the peer's identity.
pub(crate) async fn introduce(
    shared: &TransportShared,
    inbox: &dyn Inbox,
    link: &Link,
    channel: Channel,
) -> Result<(), Failure> {
    let announced_before = *lock(&link.announcements);
    let directory = &shared.directory;
    let peer = link.peer;
    let request = HandshakeRequest {
        identity: Some(directory.identity(peer)),
        client_address: directory.client_address.clone(),
        peer_address: directory.peer_address.clone(),
        levels: Some(inbox.levels()),
    };
    if !shared.hold(MessagePath::to(peer, Kind::Control)).await {
        return Err("the lab dropped the handshake".to_owned().into());
    }
    let response = match timeout(OPEN_TIMEOUT, client(channel).handshake(request)).await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) => {
            let reason = text(&status);
            let refusal = (status.code() == Code::FailedPrecondition).then(|| Box::new(status));
            return Err(Failure { reason, refusal });
        }
        Err(_) => return Err("no response to the handshake".to_owned().into()),
    };
    let support = Support::from(response.levels);
    if support.is_obsolete() {
        return Err(obsolete_peer(peer).into());
    }
    shared.expect(peer, response.identity.as_ref())?;
    // A handshake that the peer has sent meanwhile may be newer than this response.
    let announcements = lock(&link.announcements);
    if *announcements == announced_before {
        inbox.announced(peer, support);
    }
    drop(announcements);
    shared.identity_accepted(peer);
    learn_client_address(shared, peer, &response.client_address);
    Ok(())
}

/// Records the client address of a member whose identity was checked.
pub(crate) fn learn_client_address(shared: &TransportShared, peer: NodeId, address: &str) {
    let known = shared.directory.peers();
    let changed = known.get(&peer).is_none_or(|known| known.client_address != address);
    if changed && !address.is_empty() {
        shared.directory.learn(peer, |known| address.clone_into(&mut known.client_address));
    }
}
