//! Forwards reads to other nodes. It finds them as instances of the service `quorate` in the local
//! state, and a balancer chooses among them.
//!
//! Connections are opened when the first read needs them, and are then kept.

mod connector;

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use http::Extensions;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout_at},
};
use tonic::{Code, Status};

use quorate_api::{PeerReads, PeerResponse, Principal};
use quorate_balance::{Avoid, Balancer, Endpoint, Error, Picked, Resolver, backoff, outlier};
use quorate_proto::{
    NODE_SERVICE,
    command::v1::{Reason, Refusal},
    discovery::v1::{Instance, InstanceState, ResolveRequest},
    raft::v1::{
        ServeReadRequest, raft_service_client::RaftServiceClient, serve_read_response::Answer,
    },
    refusal,
    status::to_refusal,
};
use quorate_replica::{
    Handle, LAG_ENTRIES_MAX,
    streaming::{Changes, Cursor},
};
use quorate_state_machine::{ChangePosition, Keyspace, View};
use quorate_types::{Duration, KeyRange};

use crate::{
    channel::{MESSAGE_BYTES_MAX, text},
    faults::{Flow, Kind, MessagePath},
    forward_read::connector::{Connector, node_of},
    shared::TransportShared,
};

/// The time limit of one node before the next one is tried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of concurrent forwarded reads; further ones wait, so that a cluster that is
/// only slow does not have to process every read twice.
const FORWARDED_READS_MAX: usize = 64;

/// The delay before the local state is read again after an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The metadata key of a node's address for peers in its registration.
const PEER_ADDRESS: &str = "peer_address";

/// Forwards reads to the other nodes.
pub(crate) struct Reads {
    shared: Arc<TransportShared>,
    node: Handle,
    balance: OnceLock<Balancer>,
    permits: Semaphore,
}

impl Reads {
    pub(crate) const fn new(shared: Arc<TransportShared>, node: Handle) -> Self {
        let permits = Semaphore::const_new(FORWARDED_READS_MAX);
        Self { shared, node, balance: OnceLock::new(), permits }
    }

    fn balance(&self) -> &Balancer {
        self.balance.get_or_init(|| {
            let connect = Connector(Arc::clone(&self.shared));
            let backoff = backoff::Config {
                base: Duration::from_millis(50),
                max: Duration::from_secs(1),
                ..backoff::Config::default()
            };
            // A failure counts only for this read, since the node may have recovered by the next
            // one.
            Balancer::builder()
                .outlier(outlier::Config::off())
                .and_then(|builder| builder.backoff(backoff))
                .expect("the constants are valid")
                .connect(connect)
                .resolve(LocalResolver { node: self.node.clone(), changes: None })
        })
    }

    async fn forward_to_others(
        &self,
        request: ServeReadRequest,
        deadline: Option<Instant>,
    ) -> Option<Result<Bytes, Refusal>> {
        let _permit = self.permits.try_acquire().ok()?;
        let mut hints = Extensions::new();
        let mut asked = Avoid::default();
        loop {
            let limit = Instant::now() + ATTEMPT_TIMEOUT;
            let until = deadline.map_or(limit, |deadline| deadline.min(limit));
            let picked = timeout_at(until, self.balance().pick(&hints)).await.ok()?.ok()?;
            let address: Arc<str> = picked.address().into();
            if asked.0.contains(&address) {
                return None;
            }
            let response = timeout_at(until, self.forward_to_one(picked, &request, until)).await;
            match response.unwrap_or_else(|_| Err("no response in time".to_owned())) {
                Ok(response) => {
                    self.shared.options.metrics.record_read_forwarded();
                    return Some(response);
                }
                Err(reason) => {
                    tracing::debug!(%address, reason, "forwarded read failed");
                }
            }
            asked.0.push(address);
            hints.insert(asked.clone());
        }
    }

    /// Asks one node for its response.
    ///
    /// # Errors
    /// Why there was no useful response; another node may have one.
    async fn forward_to_one(
        &self,
        picked: Picked,
        request: &ServeReadRequest,
        until: Instant,
    ) -> Result<Result<Bytes, Refusal>, String> {
        let shared = &self.shared;
        let peer = node_of(picked.backend().endpoint().id()).ok_or("it is not a node")?;
        if shared.rejects(peer, Flow::To)
            || !shared.hold(MessagePath::to(peer, Kind::Forward)).await
        {
            return Err("the lab dropped the read".to_owned());
        }
        let left = until.saturating_duration_since(Instant::now()).as_millis();
        let request = ServeReadRequest {
            identity: Some(shared.directory.identity(peer)),
            timeout_ms: u32::try_from(left).unwrap_or(u32::MAX).max(1),
            ..request.clone()
        };
        let mut client = RaftServiceClient::new(picked);
        client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
        let response =
            client.serve_read(request).await.map_err(|status| text(&status))?.into_inner();
        shared.expect(peer, response.identity.as_ref())?;
        if !shared.hold(MessagePath::from(peer, Kind::ForwardReply)).await {
            return Err("the lab dropped the response".to_owned());
        }
        match response.answer.ok_or("the response is empty")? {
            Answer::Message(message) => Ok(Ok(message)),
            Answer::Refused(refused) => {
                let code = Code::from_i32(refused.code);
                let status = Status::with_details(code, refused.message, refused.details);
                match to_refusal(&status) {
                    Some(refusal) if is_request_error(code) => Ok(Err(refusal)),
                    _ => Err(text(&status)),
                }
            }
        }
    }
}

impl fmt::Debug for Reads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reads").field("balance", &self.balance).finish_non_exhaustive()
    }
}

impl PeerReads for Reads {
    fn is_needed(&self) -> bool {
        let leader = self.node.leader();
        let own_id = self.shared.directory.node_id;
        let reached = leader.is_some_and(|leader| {
            let open = |link: Arc<crate::link::Link>| link.forwards.is_open();
            leader == own_id || self.shared.link(leader).is_some_and(open)
        });
        !reached
            || self.node.apply_lag() > LAG_ENTRIES_MAX
            || self.node.is_far_behind()
            || self.shared.incoming.is_busy()
    }

    fn ask(
        &self,
        method: &'static str,
        message: Bytes,
        client: Principal,
        deadline: Option<Instant>,
    ) -> PeerResponse<'_> {
        let mut request =
            ServeReadRequest { method: method.to_owned(), message, ..Default::default() };
        match client {
            Principal::Token(sha256) => request.token_sha256 = Bytes::copy_from_slice(&sha256),
            Principal::Subject(jwt) => {
                request.jwt = prost::Message::encode_to_vec(jwt.identity()).into()
            }
            Principal::Password { user_id, password_id } => {
                request.user_id = user_id;
                request.password_id = password_id;
            }
            Principal::Certificate(names) => request.identities = names.to_vec(),
            _ => {}
        }
        Box::pin(self.forward_to_others(request, deadline))
    }
}

/// Whether a refusal concerns the read and not the node.
const fn is_request_error(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::OutOfRange
            | Code::PermissionDenied
            | Code::Unauthenticated
    )
}

/// The other nodes as registered in the local state. Needs no request, which a node that is cut
/// off could not send.
#[derive(Debug)]
struct LocalResolver {
    node: Handle,
    changes: Option<Cursor<Changes>>,
}

impl LocalResolver {
    async fn wait_and_read(&mut self) -> Result<Vec<Endpoint>, Refusal> {
        match &mut self.changes {
            Some(changes) => drop(changes.next().await?),
            None => {
                let view = self.node.view();
                let revision = view
                    .head()
                    .map_err(quorate_replica::to_refusal)?
                    .revision_of(Keyspace::Instances);
                let range = KeyRange::prefix(format!("{NODE_SERVICE}\0").as_bytes());
                let changes = Changes::new(self.node.clone(), Keyspace::Instances, range);
                let head = self.node.feed().subscribe();
                self.changes =
                    Some(Cursor::caught_up(changes, head, ChangePosition::after(revision)));
            }
        }
        let view = self.node.view();
        let own_id = self.node.directory().node_id;
        let read = quorate_runtime::blocking(move || instances(&view)).await;
        let instances = read.map_err(|error| refusal(Reason::Internal, error.to_string()))??;
        let others = instances.iter().filter_map(endpoint_of);
        Ok(others.filter(|endpoint| node_of(endpoint.id()) != Some(own_id)).collect())
    }
}

impl Resolver for LocalResolver {
    async fn next(&mut self) -> Result<Vec<Endpoint>, Error> {
        match self.wait_and_read().await {
            Ok(endpoints) => Ok(endpoints),
            Err(refusal) => {
                self.changes = None;
                sleep(RETRY_DELAY).await;
                Err(Error::Unresolved(refusal.message))
            }
        }
    }
}

fn instances(view: &View) -> Result<Vec<Instance>, Refusal> {
    let request = ResolveRequest { service: NODE_SERVICE.to_owned(), ..Default::default() };
    let resolved = view.resolve(&request);
    Ok(resolved.map_err(quorate_replica::to_refusal)?.instances)
}

/// The address of a node for its peers.
fn endpoint_of(instance: &Instance) -> Option<Endpoint> {
    node_of(&instance.instance_id)?;
    let endpoint = Endpoint::new(instance.metadata.get(PEER_ADDRESS)?).ok()?;
    Some(
        endpoint
            .with_id(&instance.instance_id)
            .in_zone(&instance.zone)
            .with_weight(instance.weight)
            .draining(instance.state() == InstanceState::Draining),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::NodeId;

    fn instance(id: &str, peer_address: Option<&str>) -> Instance {
        let metadata =
            peer_address.map(|address| (PEER_ADDRESS.to_owned(), address.to_owned())).into_iter();
        Instance {
            instance_id: id.to_owned(),
            address: "h1:7401".to_owned(),
            metadata: metadata.collect(),
            ..Instance::default()
        }
    }

    #[test]
    fn a_node_is_called_where_its_peers_reach_it() {
        let endpoint = endpoint_of(&instance("node-3", Some("h3:7402"))).expect("it is a node");
        assert_eq!((endpoint.address(), endpoint.is_draining()), ("h3:7402", false));
        assert_eq!(node_of(endpoint.id()), Some(NodeId::new(3)));
        let state = InstanceState::Draining.into();
        let draining = Instance { state, ..instance("node-3", Some("h3:7402")) };
        assert!(endpoint_of(&draining).expect("it is a node").is_draining());
        for (id, address) in
            [("node-3", None), ("node-3", Some("nowhere")), ("mine", Some("h:1")), ("node-x", None)]
        {
            assert_eq!(endpoint_of(&instance(id, address)), None, "{id} at {address:?}");
        }
    }

    #[test]
    fn only_a_verdict_on_the_read_is_handed_to_the_client() {
        for verdict in [Code::InvalidArgument, Code::OutOfRange, Code::NotFound] {
            assert!(is_request_error(verdict), "{verdict:?}");
        }
        for other in
            [Code::Unavailable, Code::DeadlineExceeded, Code::ResourceExhausted, Code::Internal]
        {
            assert!(!is_request_error(other), "{other:?}");
        }
    }
}
