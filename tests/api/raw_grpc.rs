//! Plain gRPC requests to one node, and checks of its refusals. They do not use the client
//! library, so nothing is retried or reworded.

use std::{error::Error as _, fmt::Debug};

use quorate::{
    pb::{
        cluster::v1::{
            StateHashRequest, StateHashResponse, StatusRequest,
            cluster_service_client::ClusterServiceClient,
        },
        discovery::v1::discovery_service_client::DiscoveryServiceClient,
        event::v1::{Event, event_service_client::EventServiceClient},
        kv::v1::{PutRequest, RangeRequest, kv_service_client::KvServiceClient},
        lock::v1::lock_service_client::LockServiceClient,
        session::v1::session_service_client::SessionServiceClient,
    },
    testing::Cluster,
};
use tonic::{
    Code, Response, Status,
    transport::{Channel, Endpoint},
};
use tonic_types::{ErrorInfo, StatusExt as _};

/// Reasons after which a client should retry soon, so the response says when.
const PASSING: [&str; 5] = ["NOT_LEADER", "NO_QUORUM", "DRAINING", "OVERLOADED", "NO_SPACE"];

/// One node.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) kv: KvServiceClient<Channel>,
    pub(crate) lock: LockServiceClient<Channel>,
    pub(crate) discovery: DiscoveryServiceClient<Channel>,
    pub(crate) event: EventServiceClient<Channel>,
    pub(crate) session: SessionServiceClient<Channel>,
    pub(crate) cluster: ClusterServiceClient<Channel>,
}

/// The state that a refused request must not change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Footprint {
    hash: String,
    revision: u64,
    coordination_revision: u64,
    position: u64,
}

impl Node {
    pub(crate) async fn of(cluster: &Cluster, id: u64) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{}", cluster.endpoint(id)));
        let channel = endpoint.expect("an address").connect().await.expect("the node listens");
        // A response may be larger than the default limit of tonic's clients.
        let max = 16 << 20;
        Self {
            kv: KvServiceClient::new(channel.clone()).max_decoding_message_size(max),
            lock: LockServiceClient::new(channel.clone()),
            discovery: DiscoveryServiceClient::new(channel.clone()),
            event: EventServiceClient::new(channel.clone()),
            session: SessionServiceClient::new(channel.clone()),
            cluster: ClusterServiceClient::new(channel),
        }
    }

    /// The current state of the node.
    pub(crate) async fn footprint(&self) -> Footprint {
        let mut cluster = self.cluster.clone();
        let hash = cluster.state_hash(StateHashRequest::default()).await.expect("a hash");
        let StateHashResponse { hash, revision, .. } = hash.into_inner();
        let status = cluster.status(StatusRequest { local: true }).await.expect("a status");
        let node = status.into_inner().nodes.remove(0);
        Footprint {
            hash,
            revision,
            coordination_revision: node.coordination_revision,
            position: node.position,
        }
    }

    /// Writes a key and returns the revision.
    pub(crate) async fn put(&mut self, key: &str, value: &str) -> u64 {
        let request = put(key, value);
        self.kv.put(request).await.expect("written").into_inner().revision
    }

    /// Reads a key, from the local state of the node if `stale`.
    pub(crate) async fn get(&mut self, key: &str, stale: bool) -> Result<Option<String>, Status> {
        let request = RangeRequest { key: key.to_owned().into(), stale, ..Default::default() };
        let found = self.kv.range(request).await?.into_inner();
        assert!(found.revision > 0, "an answer names its revision");
        Ok(found.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
    }
}

/// A request that writes a key.
pub(crate) fn put(key: &str, value: &str) -> PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    PutRequest { key, value, ..Default::default() }
}

/// An event.
pub(crate) fn event(id: &str, r#type: &str) -> Event {
    Event { id: id.to_owned(), r#type: r#type.to_owned(), ..Default::default() }
}

/// A duration in a request.
pub(crate) fn span(seconds: i64, nanos: i32) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos })
}

/// Checks that a response is a refusal with this code and reason, in the documented format.
pub(crate) fn refused<T: Debug>(
    what: &str,
    answer: Result<T, Status>,
    code: Code,
    reason: &str,
) -> ErrorInfo {
    let status = match answer {
        Err(status) => status,
        Ok(answer) => panic!("{what}: not refused, but answered {answer:?}"),
    };
    assert_eq!(status.code(), code, "{what}: {status:?}");
    let details = status.get_error_details();
    let info = details.error_info().unwrap_or_else(|| panic!("{what}: no ErrorInfo: {status:?}"));
    assert_eq!((info.reason.as_str(), info.domain.as_str()), (reason, "quorate"), "{what}");
    let reported = status.message();
    assert!(!reported.is_empty() && !reported.contains('\n'), "{what}: one sentence: {reported:?}");
    let passing = PASSING.contains(&reason);
    assert_eq!(details.retry_info().is_some(), passing, "{what}: RetryInfo where it helps");
    info.clone()
}

/// Whether the machine was too slow for the expected response: it has this code instead, or there
/// is none, because tonic's client gives up a few milliseconds after the node and was faster.
pub(crate) fn was_too_slow<T>(answer: &Result<T, Status>, instead: Code) -> bool {
    answer.as_ref().is_err_and(|status| status.code() == instead || status.source().is_some())
}

/// Reads a stream to its end; its first message may be an error.
pub(crate) async fn drained<T>(
    opened: Result<Response<tonic::Streaming<T>>, Status>,
) -> Result<Vec<T>, Status> {
    let mut stream = opened?.into_inner();
    let mut all = Vec::new();
    while let Some(message) = stream.message().await? {
        all.push(message);
    }
    Ok(all)
}

/// The first message of a stream.
pub(crate) async fn first<T>(
    opened: Result<Response<tonic::Streaming<T>>, Status>,
) -> Result<Option<T>, Status> {
    opened?.into_inner().message().await
}
