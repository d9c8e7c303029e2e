//! What a handler knows about its request: the version, the caller, and the admitted call.
//!
//! A request that the node did not admit still reaches its handler, because only that knows where
//! the response has its error codes. Names get the caller's namespace here.

use std::{future::poll_fn, mem::take, pin::Pin, sync::Arc, task::Poll};

use crate::{
    codec::{Decoded, Reader, Writer},
    errors::{Code, Failure, Refused},
    refusals::RefusalLog,
};
use quorate_api::{Api, Call, Memory, Refusal};
use quorate_net::Caller;
use quorate_proto::is_legal_topic;
use quorate_runtime::request_offload;

/// The length of the longest name of a topic or a group, without the namespace, in bytes.
const NAME_BYTES_MAX: usize = 249;

/// Stands for the id of a topic that is named or missing.
pub(crate) const NO_ID: [u8; 16] = [0; 16];

/// The future of a handler. It reads the whole request before it changes anything, and writes the
/// response after the header. It is dropped when its deadline has passed or the node stops; one that
/// [may wait](quorate_api::Kind::Wait) also when the client disconnects.
pub(crate) type HandlerFuture<'a> = Pin<Box<dyn Future<Output = Decoded<()>> + Send + 'a>>;

/// If the work up to the task's next pause is long, lets another thread run the other tasks meanwhile.
pub(crate) async fn offload_if(mut is_long: bool) {
    poll_fn(|task| if take(&mut is_long) { request_offload(task) } else { Poll::Ready(()) }).await;
}

/// How a request refers to a topic. Its response does the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicKey<'a> {
    Name(&'a str),
    Id([u8; 16]),
}

impl<'a> TopicKey<'a> {
    pub(crate) fn decode(is_id: bool, request: &mut Reader<'a>) -> Decoded<Self> {
        if is_id { request.uuid().map(Self::Id) } else { request.string().map(Self::Name) }
    }

    pub(crate) const fn id(self) -> Option<[u8; 16]> {
        if let Self::Id(id) = self { Some(id) } else { None }
    }

    pub(crate) fn write(self, response: &mut Writer) {
        match self {
            Self::Name(name) => response.string(name),
            Self::Id(id) => response.uuid(id),
        }
    }
}

/// The context of one request.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) api: Arc<Api>,
    /// The version of the request, and of its response.
    pub(crate) version: i16,
    /// The client's name for itself.
    pub(crate) client_id: String,
    /// This node's advertised address.
    pub(crate) address: Arc<str>,
    /// The client's connection.
    pub(crate) caller: Caller,
    /// The memory quotas of the connection.
    pub(crate) memory: Memory,
    /// `NAMESPACE/`, or empty if the caller has none.
    pub(crate) prefix: String,
    pub(crate) admitted: Result<Call, Refusal>,
    /// Whether the first batch of a Produce request has passed `admit_batch`.
    pub(crate) has_admitted_batch: bool,
    pub(crate) refusals: Arc<RefusalLog>,
}

impl Context {
    /// The authenticated call, for one step at the request layer.
    ///
    /// # Errors
    /// Why the node did not admit the request.
    pub(crate) fn call(&self) -> Result<Call, Refusal> {
        self.admitted.clone()
    }

    /// Logs why this request of an API has failed, at a bounded rate.
    pub(crate) fn log_refusal(&self, api: &str, refused: &Refused) {
        let user = self.admitted.as_ref().map_or("", |call| call.user());
        self.refusals.log(api, &self.client_id, user, &self.caller, refused);
    }

    /// The client's address as Kafka shows it.
    pub(crate) fn client_host(&self) -> String {
        self.caller.address().map(|ip| format!("/{}", ip.to_canonical())).unwrap_or_default()
    }

    /// The full name of a topic that the client names.
    pub(crate) fn topic(&self, name: &str) -> Result<String, Failure> {
        if is_legal_topic(name) {
            return Ok([&self.prefix, name].concat());
        }
        let hint = if name.contains('/') {
            "; for a topic of a namespace, log in as its user and omit the namespace"
        } else {
            ""
        };
        let message =
            format!("{name:.80?} is not a topic: use 1 to {NAME_BYTES_MAX} of A-Za-z0-9._-{hint}");
        Err(Failure::new(Code::INVALID_TOPIC_EXCEPTION, message))
    }

    /// The full names of topics that the client refers to.
    pub(crate) async fn full_names(&self, keys: &[TopicKey<'_>]) -> Vec<Result<String, Failure>> {
        let ids: Vec<[u8; 16]> = keys.iter().filter_map(|key| key.id()).collect();
        let found = match &self.admitted {
            _ if ids.is_empty() => Ok(Vec::new()),
            Ok(call) => Box::pin(self.api.kafka().topic_names(ids, call)).await,
            Err(refusal) => Err(refusal.clone()),
        };
        let mut found = found.map(Vec::into_iter);
        let full_name = |key: &TopicKey<'_>| match (key, &mut found) {
            (TopicKey::Name(name), _) => self.topic(name),
            (_, Ok(names)) => names.next().expect("each id has a result").map_err(Failure::of_read),
            (_, Err(refusal)) => Err(Failure::of_read(refusal.clone())),
        };
        keys.iter().map(full_name).collect()
    }

    /// The full name of a group that the client names.
    pub(crate) fn group(&self, name: &str) -> Result<String, Code> {
        let is_legal = (1..=NAME_BYTES_MAX).contains(&name.len());
        is_legal.then(|| [&self.prefix, name].concat()).ok_or(Code::INVALID_GROUP_ID)
    }

    /// A full name as the client knows it; `None` if it is not in the caller's namespace.
    pub(crate) fn visible_name<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.strip_prefix(&self.prefix)
    }
}
