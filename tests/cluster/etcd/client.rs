//! A connection to the etcd port of one node, with short forms of the common calls.

use quorate::testing::Cluster;
use quorate_etcd_proto::{
    etcdserverpb::{
        DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
        RangeResponse, RequestOp, ResponseHeader, WatchCancelRequest, WatchCreateRequest,
        WatchProgressRequest, WatchRequest, WatchResponse, kv_client::KvClient,
        lease_client::LeaseClient, request_op, watch_client::WatchClient,
        watch_request::RequestUnion,
    },
    mvccpb::{Event, KeyValue},
};
use quorate_types::KeyRange;
use tokio::{
    sync::mpsc::{UnboundedSender, unbounded_channel},
    time::timeout,
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{
    Code, Request, Status, Streaming,
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

use crate::LIMIT;

pub(super) type Service = InterceptedService<Channel, Etcd>;

#[derive(Clone)]
pub(super) struct Etcd {
    channel: Channel,
    /// Sent with each call.
    metadata: Option<(&'static str, String)>,
}

impl Interceptor for Etcd {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some((name, value)) = &self.metadata {
            request.metadata_mut().insert(*name, value.parse().expect("it is ASCII"));
        }
        Ok(request)
    }
}

pub(super) fn endpoint(cluster: &Cluster, id: u64) -> Endpoint {
    let uri = format!("http://{}", cluster.etcd_address(id));
    Endpoint::from_shared(uri).expect("it is an address").timeout(LIMIT)
}

impl Etcd {
    pub(super) const fn over(channel: Channel) -> Self {
        Self { channel, metadata: None }
    }

    pub(super) fn at(cluster: &Cluster, id: u64) -> Self {
        Self::over(endpoint(cluster, id).connect_lazy())
    }

    pub(super) fn with(&self, name: &'static str, value: &str) -> Self {
        Self { channel: self.channel.clone(), metadata: Some((name, value.to_owned())) }
    }

    pub(super) fn service(&self) -> Service {
        InterceptedService::new(self.channel.clone(), self.clone())
    }

    pub(super) fn kv(&self) -> KvClient<Service> {
        KvClient::new(self.service()).max_decoding_message_size(usize::MAX)
    }

    pub(super) fn leases(&self) -> LeaseClient<Service> {
        LeaseClient::new(self.service())
    }

    /// Returns the revision, as the other changes do.
    pub(super) async fn put(&self, request: PutRequest) -> i64 {
        revision(self.kv().put(request).await.expect("it is written").get_ref().header)
    }

    pub(super) async fn delete(&self, range: RangeRequest) -> i64 {
        let request =
            DeleteRangeRequest { key: range.key, range_end: range.range_end, prev_kv: false };
        revision(self.kv().delete_range(request).await.expect("it is deleted").get_ref().header)
    }

    pub(super) async fn range(&self, request: RangeRequest) -> RangeResponse {
        self.kv().range(request).await.expect("it is read").into_inner()
    }

    pub(super) async fn get(&self, name: &str) -> Option<KeyValue> {
        self.range(key(name)).await.kvs.pop()
    }

    /// Grants a lease that outlasts the test.
    pub(super) async fn grant(&self, id: i64) {
        self.leases().lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.expect("it is granted");
    }

    pub(super) async fn revoke(&self, id: i64) {
        self.leases().lease_revoke(LeaseRevokeRequest { id }).await.expect("it is revoked");
    }

    pub(super) async fn watches(&self) -> Watches {
        self.try_watches().await.expect("it opens")
    }

    pub(super) async fn try_watches(&self) -> Result<Watches, Status> {
        let (requests, queue) = unbounded_channel();
        let mut client = WatchClient::new(self.service()).max_decoding_message_size(usize::MAX);
        let opened = client.watch(UnboundedReceiverStream::new(queue)).await;
        Ok(Watches { requests: Some(requests), responses: opened?.into_inner() })
    }
}

/// A stream of watches.
pub(super) struct Watches {
    pub(super) requests: Option<UnboundedSender<WatchRequest>>,
    pub(super) responses: Streaming<WatchResponse>,
}

impl Watches {
    fn send(&self, request: RequestUnion) {
        let requests = self.requests.as_ref().expect("it is not half closed");
        requests.send(WatchRequest { request_union: Some(request) }).expect("it is open");
    }

    pub(super) fn ask_for_progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    pub(super) fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    pub(super) fn request(&self, request: WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(request));
    }

    /// Returns the id, or the reason of the refusal. The answer must be the next response.
    pub(super) async fn create(&mut self, request: WatchCreateRequest) -> Result<i64, String> {
        self.request(request);
        let answer = self.next().await;
        assert!(answer.created && answer.canceled == (answer.watch_id == -1), "{answer:?}");
        if answer.canceled { Err(answer.cancel_reason) } else { Ok(answer.watch_id) }
    }

    pub(super) async fn next(&mut self) -> WatchResponse {
        next(&mut self.responses).await.expect("the stream stays")
    }

    /// All events up to the answer to a request for progress, by watch, and the revision of that.
    pub(super) async fn until_progress(&mut self) -> (Vec<(i64, Event)>, i64) {
        self.ask_for_progress();
        let mut events = Vec::new();
        loop {
            let response = self.next().await;
            assert!(!response.created && !response.canceled, "{response:?}");
            if response.watch_id == -1 {
                events.sort_by_key(|(id, _)| *id);
                return (events, revision(response.header));
            }
            events.extend(response.events.into_iter().map(|event| (response.watch_id, event)));
        }
    }
}

/// The next message of a stream that ends only with an error.
pub(super) async fn next<T>(stream: &mut Streaming<T>) -> Result<T, Status> {
    let next = timeout(LIMIT, stream.message()).await.expect("a response comes");
    next.map(|message| message.expect("the stream has no regular end"))
}

pub(super) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("each response has a header").revision
}

pub(super) fn kv_of(event: &Event) -> &KeyValue {
    event.kv.as_ref().expect("each event has a key")
}

pub(super) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

pub(super) const fn put_op(put: PutRequest) -> RequestOp {
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

pub(super) fn key(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

pub(super) fn prefix(prefix: &str) -> RangeRequest {
    let (key, range_end) = KeyRange::prefix(prefix.as_bytes()).into_wire();
    RangeRequest { key, range_end, ..Default::default() }
}

/// A watch of a prefix.
pub(super) fn watch(text: &str) -> WatchCreateRequest {
    let RangeRequest { key, range_end, .. } = prefix(text);
    WatchCreateRequest { key, range_end, ..Default::default() }
}

#[track_caller]
pub(super) fn assert_error<T>(result: Result<T, Status>, code: Code, text: &str) {
    let Err(status) = result else { panic!("no error, but expected {text:?}") };
    assert_eq!((status.code(), status.message()), (code, text));
}
