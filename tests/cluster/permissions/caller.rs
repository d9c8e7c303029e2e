//! Calls any RPC by its name, such as `kv/Put`, with a request in protobuf's text format, and keeps
//! everything that the node sends back. etcd's RPCs have names such as `etcd/Put`.

use std::{collections::BTreeMap, net::SocketAddr, sync::LazyLock};

use bytes::{Buf as _, Bytes};
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor, SerializeOptions};
use serde_json::Value;
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::{Instant, timeout},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    transport::Channel,
};
use tonic_types::StatusExt as _;

use super::{batch, gateway};
use crate::LIMIT;

/// The RPCs of all listeners, by name.
pub(super) static RPCS: LazyLock<BTreeMap<String, MethodDescriptor>> = LazyLock::new(|| {
    let mut pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("they are generated");
    for set in [
        quorate_health::pb::DESCRIPTORS,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        quorate_etcd_proto::DESCRIPTORS,
    ] {
        pool.decode_file_descriptor_set(set).expect("they are generated");
    }
    let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    methods
        .map(|method| (format!("{}/{}", area(method.full_name()), method.name()), method))
        .collect()
});

/// The `kv` of `quorate.kv.v1.PutRequest`, or `etcd`.
pub(super) fn area(full_name: &str) -> &str {
    match full_name.split('.').collect::<Vec<_>>()[..] {
        ["quorate" | "grpc", area, ..] => area,
        _ => "etcd",
    }
}

/// The gRPC path of an RPC.
pub(super) fn path(rpc: &str) -> String {
    format!("/{}/{}", RPCS[rpc].parent_service().full_name(), RPCS[rpc].name())
}

/// Whether a stream of etcd has sent everything that exists. A watch is followed by a request for
/// progress, whose answer has the id -1.
pub(super) fn ends_etcd_stream(rpc: &str, last: &Value) -> bool {
    rpc == "etcd/Observe"
        || rpc == "etcd/Watch" && (last["watch_id"] == -1 || last["canceled"] == true)
}

pub(super) fn parse(rpc: &str, text: &str) -> DynamicMessage {
    let request = DynamicMessage::parse_text_format(RPCS.get(rpc).expect(rpc).input(), text);
    request.unwrap_or_else(|error| panic!("{rpc} {text}: {error}"))
}

/// What a node has sent in one call.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    /// The responses as JSON.
    pub(crate) messages: Vec<Value>,
    /// The headers, the encoded responses, the trailers and the status with its details.
    pub(crate) wire: String,
    /// The message and the metadata of an error.
    pub(crate) error: String,
    /// `OK`, the reason of an error, or its code; empty while the call is open.
    pub(super) reason: String,
}

impl Answer {
    fn add(&mut self, rpc: &str, part: Part) {
        match part {
            Part::Metadata(text) => self.wire += &text,
            Part::Message(bytes) => {
                self.wire += &String::from_utf8_lossy(&bytes);
                let message = DynamicMessage::decode(RPCS[rpc].output(), bytes);
                self.messages.push(json(&message.expect("it fits the proto")));
            }
            Part::End(status) => {
                let details = String::from_utf8_lossy(status.details());
                self.wire += &format!("{}{details}{:?}", status.message(), status.metadata());
                let info = status.get_details_error_info();
                let metadata: BTreeMap<_, _> =
                    info.iter().flat_map(|info| &info.metadata).collect();
                self.error = format!("{} {metadata:?}", status.message());
                if let Some(sentence) = status.metadata().get("quorate-message") {
                    self.error += sentence.to_str().expect("it is printable");
                }
                let code = || format!("{:?}", status.code()).to_uppercase();
                self.reason = info.map_or_else(code, |info| info.reason);
            }
        }
    }

    /// Ends a call that is still open. etcd refuses a watch in a response.
    pub(super) fn conclude(mut self) -> Self {
        if let Some(last) = self.messages.last().filter(|last| last["canceled"] == true) {
            (self.reason, self.error) = ("CANCELED".to_owned(), last["cancel_reason"].to_string());
        } else if self.reason.is_empty() {
            self.reason = "OK".to_owned();
        }
        self
    }
}

enum Part {
    Metadata(String),
    Message(Bytes),
    End(Status),
}

/// A call in flight. Dropping it cancels the call.
pub(super) struct Call {
    pub(super) rpc: String,
    pub(super) answer: Answer,
    requests: Option<UnboundedSender<DynamicMessage>>,
    parts: UnboundedReceiver<Part>,
    _task: AbortOnDropHandle<()>,
}

impl Call {
    /// Sends another request, if the RPC takes a stream of them.
    pub(super) fn send(&self, text: &str) {
        // The call may have ended.
        let _sent = self.requests.as_ref().map(|requests| requests.send(parse(&self.rpc, text)));
    }

    /// Receives until `is_enough` holds or the call has ended.
    pub(super) async fn until(&mut self, is_enough: impl Fn(&Answer) -> bool) -> &Answer {
        let answer = &mut self.answer;
        while answer.reason.is_empty() && !is_enough(answer) {
            let Ok(part) = timeout(LIMIT, self.parts.recv()).await else {
                panic!("{} is still open: {answer:?}", self.rpc);
            };
            answer.add(&self.rpc, part.expect("the task sends the end"));
        }
        answer
    }
}

pub(super) fn json(message: &DynamicMessage) -> Value {
    let options =
        SerializeOptions::new().use_proto_field_name(true).stringify_64_bit_integers(false);
    message.serialize_with_options(serde_json::value::Serializer, &options).expect("it is valid")
}

/// A connection to one node, and a credential.
#[derive(Clone)]
pub(crate) struct Caller {
    channel: Channel,
    /// The node's etcd listener, if the test uses it.
    etcd: Option<(SocketAddr, Channel)>,
    /// Whether etcd's RPCs are sent through the JSON gateway.
    uses_gateway: bool,
    /// Whether a call is sent in a batch, if a batch may carry it.
    pub(super) uses_batch: bool,
    pub(super) token: Option<String>,
}

impl Caller {
    /// A caller without a credential.
    pub(crate) fn new(endpoint: &str) -> Self {
        let endpoint = Channel::from_shared(format!("http://{endpoint}")).expect("an address");
        Self {
            channel: endpoint.connect_lazy(),
            etcd: None,
            uses_gateway: false,
            uses_batch: false,
            token: None,
        }
    }

    pub(crate) fn connect_etcd(&mut self, address: SocketAddr) {
        self.etcd = Some((address, Self::new(&address.to_string()).channel));
    }

    /// This caller for each protocol that has an RPC: gRPC, the JSON gateway, and a batch.
    pub(super) fn in_each_protocol(&self, rpc: &str) -> Vec<Self> {
        let json = gateway::route(rpc).map(|_| Self { uses_gateway: true, ..self.clone() });
        let is_unary = !RPCS[rpc].is_client_streaming() && !RPCS[rpc].is_server_streaming();
        let is_native = path(rpc).starts_with("/quorate.");
        let batched = (is_unary && is_native).then(|| Self { uses_batch: true, ..self.clone() });
        [self.clone()].into_iter().chain(json).chain(batched).collect()
    }

    /// The same credential at another node.
    pub(super) fn at(&self, endpoint: &str) -> Self {
        Self { token: self.token.clone(), ..Self::new(endpoint) }
    }

    /// Another credential on the same connection, so that a node cannot keep one for a connection.
    pub(crate) fn with(&self, token: Option<&str>) -> Self {
        Self { token: token.map(str::to_owned), ..self.clone() }
    }

    /// Starts a call. A stream of requests stays open.
    pub(super) fn open(&self, rpc: &str, request: DynamicMessage) -> Call {
        let method = &RPCS[rpc];
        let (requests, queue) = unbounded_channel();
        requests.send(request).expect("the receiver is here");
        let mut request = Request::new(UnboundedReceiverStream::new(queue));
        if let Some(token) = &self.token {
            let header = format!("Bearer {token}").trim_end().parse().expect("a token is ASCII");
            request.metadata_mut().insert("authorization", header);
        }
        let etcd = self.etcd.as_ref().filter(|_| rpc.starts_with("etcd/"));
        let mut grpc = Grpc::new(etcd.map_or(&self.channel, |(_, channel)| channel).clone());
        let path = path(rpc);
        let (sender, parts) = unbounded_channel();
        let task = tokio::spawn(async move {
            let send = |part| drop(sender.send(part));
            let called = async {
                grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
                let response = grpc.streaming(request, path.parse().expect("a path"), Raw).await?;
                send(Part::Metadata(format!("{:?}", response.metadata())));
                let mut responses = response.into_inner();
                while let Some(bytes) = responses.message().await? {
                    send(Part::Message(bytes));
                }
                send(Part::Metadata(format!("{:?}", responses.trailers().await?)));
                Ok::<_, Status>(())
            };
            send(Part::End(called.await.err().unwrap_or_else(|| Status::ok(""))));
        });
        Call {
            rpc: rpc.to_owned(),
            answer: Answer::default(),
            requests: method.is_client_streaming().then_some(requests),
            parts,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Makes a call. A stream without an end is `OK` once it has sent everything that exists.
    pub(super) async fn send(&self, rpc: &str, request: DynamicMessage) -> Answer {
        // A node waits only a second for the leader to confirm a denial.
        let is_confirmed = |answer: &Answer| !answer.error.contains("to confirm its permissions");
        let give_up = Instant::now() + LIMIT;
        loop {
            let answer = self.attempt(rpc, request.clone()).await;
            if is_confirmed(&answer) || Instant::now() > give_up {
                return answer;
            }
        }
    }

    async fn attempt(&self, rpc: &str, request: DynamicMessage) -> Answer {
        if let Some((address, _)) = self.etcd.as_ref().filter(|_| self.uses_gateway) {
            return gateway::send(*address, self.token.as_deref(), rpc, &request).await;
        }
        if self.uses_batch
            && let Some(answer) = self.attempt_in_batch(rpc, &request).await
        {
            return answer;
        }
        let is_endless = rpc != "sql/Execute" || request.to_text_format().contains("EMIT CHANGES");
        let mut call = self.open(rpc, request);
        if rpc == "etcd/Watch" {
            call.send("progress_request<>");
        }
        call.requests = None;
        let has_caught_up = |last: &Value| {
            ["election/Observe", "health/Watch"].contains(&rpc)
                || ends_etcd_stream(rpc, last)
                || last["caught_up"] == true
                || is_endless && last["progress"]["caught_up"] == true
        };
        call.until(|answer| answer.messages.last().is_some_and(has_caught_up)).await;
        call.answer.conclude()
    }

    /// `None` if no batch may carry the RPC.
    async fn attempt_in_batch(&self, rpc: &str, request: &DynamicMessage) -> Option<Answer> {
        let (channel, token) = (self.channel.clone(), self.token.as_deref());
        let sent = batch::send(channel, token, path(rpc), request.encode_to_vec());
        let mut answer = Answer::default();
        match timeout(LIMIT, sent).await.expect("the batch ends") {
            Ok((message, metadata)) => {
                answer.add(rpc, Part::Metadata(format!("{metadata:?}")));
                answer.add(rpc, Part::Message(message));
            }
            Err(status) if status.message().starts_with("a batch cannot carry") => return None,
            Err(status) => answer.add(rpc, Part::End(status)),
        }
        Some(answer.conclude())
    }

    pub(crate) async fn call(&self, rpc: &str, text: &str) -> Answer {
        self.send(rpc, parse(rpc, text)).await
    }

    /// Makes a call that must end with this reason.
    pub(crate) async fn gets(&self, reason: &str, rpc: &str, text: &str) -> Answer {
        let answer = self.call(rpc, text).await;
        assert_eq!(answer.reason, reason, "{rpc} {text}: {answer:?}");
        answer
    }

    /// The first response of a call that must succeed.
    pub(crate) async fn ok(&self, rpc: &str, text: &str) -> Value {
        self.gets("OK", rpc, text).await.messages.into_iter().next().unwrap_or_default()
    }

    pub(crate) async fn is_denied(&self, rpc: &str, text: &str) {
        let answer = self.gets("PERMISSION_DENIED", rpc, text).await;
        assert!(answer.messages.is_empty(), "{rpc} {text}: {answer:?}");
    }
}

/// Leaves responses encoded, so that a field that the proto lacks is searched too.
struct Raw;

impl Codec for Raw {
    type Encode = DynamicMessage;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
