//! The server side of a peer's streams: delivers messages to the node, and sends the node's
//! responses on the newest stream of the peer. Also keeps the votes that callers wait for.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::{
    select,
    sync::{mpsc, oneshot},
};
use tonic::{Status, Streaming};
use tracing::{debug, warn};

use quorate_proto::raft::v1::{
    AppendEntriesRequest, AppendEntriesResponse, ForwardRequest, ForwardResponse, Identity,
};
use quorate_raft::{AppendResponse, HeartbeatResponse, VoteResponse};
use quorate_replica::{Directory, wire::raft as wire};
use quorate_types::{GroupId, NodeId};

use super::{faults::Way, inbox::Inbox, lanes::numbers, link::lock, transport::Shared};

/// The maximum number of queued responses per stream. Responses to appends are cumulative, so the
/// next one makes up for a lost one.
pub(super) const ANSWERS_MAX: usize = 4096;

type AppendAnswer = Result<AppendEntriesResponse, Status>;

/// The newest stream of each peer and kind, for responses.
#[derive(Debug, Default)]
pub(super) struct Answers {
    streams: AtomicU64,
    appends: Mutex<BTreeMap<(NodeId, Kind), AppendStream>>,
    forwards: Mutex<BTreeMap<NodeId, (u64, mpsc::Sender<ForwardResponse>)>>,
}

/// The kind of messages on a stream of appends, as shown by the first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Heartbeats,
    Entries,
}

#[derive(Debug)]
struct AppendStream {
    number: u64,
    introduced: bool,
    sender: mpsc::Sender<AppendAnswer>,
}

impl Answers {
    /// Responds to an append. Returns `false` if the response is lost.
    pub(super) fn append(
        &self,
        directory: &Directory,
        to: NodeId,
        group: GroupId,
        answer: &AppendResponse,
    ) -> bool {
        self.respond(directory, to, Kind::Entries, |identity| {
            wire::append_response_to_pb(identity, group, answer)
        })
    }

    /// Responds to a heartbeat. Returns `false` if the response is lost.
    pub(super) fn heartbeat(
        &self,
        directory: &Directory,
        to: NodeId,
        group: GroupId,
        answer: &HeartbeatResponse,
    ) -> bool {
        self.respond(directory, to, Kind::Heartbeats, |identity| {
            wire::heartbeat_response_to_pb(identity, group, answer)
        })
    }

    /// Responds to a forwarded request. Returns `false` if the response is lost.
    pub(super) fn forward(&self, to: NodeId, answer: ForwardResponse) -> bool {
        lock(&self.forwards).get(&to).is_some_and(|(_, sender)| sender.try_send(answer).is_ok())
    }

    fn respond(
        &self,
        directory: &Directory,
        to: NodeId,
        kind: Kind,
        answer: impl FnOnce(Identity) -> AppendEntriesResponse,
    ) -> bool {
        let mut streams = lock(&self.appends);
        let Some(stream) = streams.get_mut(&(to, kind)) else { return false };
        let identity =
            if stream.introduced { numbers(directory.node_id, to) } else { directory.identity(to) };
        let sent = stream.sender.try_send(Ok(answer(identity))).is_ok();
        stream.introduced |= sent;
        sent
    }

    fn open_append(&self, from: NodeId, kind: Kind, sender: mpsc::Sender<AppendAnswer>) -> u64 {
        let number = self.streams.fetch_add(1, Ordering::Relaxed);
        let stream = AppendStream { number, introduced: false, sender };
        lock(&self.appends).insert((from, kind), stream);
        number
    }

    fn close_append(&self, from: NodeId, kind: Kind, number: u64) {
        let mut streams = lock(&self.appends);
        if streams.get(&(from, kind)).is_some_and(|stream| stream.number == number) {
            streams.remove(&(from, kind));
        }
    }

    fn open_forward(&self, from: NodeId, sender: mpsc::Sender<ForwardResponse>) -> u64 {
        let number = self.streams.fetch_add(1, Ordering::Relaxed);
        lock(&self.forwards).insert(from, (number, sender));
        number
    }

    fn close_forward(&self, from: NodeId, number: u64) {
        let mut streams = lock(&self.forwards);
        if streams.get(&from).is_some_and(|(newest, _)| *newest == number) {
            streams.remove(&from);
        }
    }
}

/// Reads one stream of appends or heartbeats until it ends. `named` is the node that opened it
/// according to its metadata; only the lab uses it.
pub(super) async fn appends(
    shared: Arc<Shared>,
    inbox: Arc<dyn Inbox>,
    named: Option<NodeId>,
    mut requests: Streaming<AppendEntriesRequest>,
    answers: mpsc::Sender<AppendAnswer>,
) {
    let Some(first) = next(&shared, named, &mut requests).await else { return };
    let from = match shared.directory.check(first.identity.as_ref()) {
        Ok(from) => from,
        Err(reason) => {
            refuse(&shared, &*inbox, first.identity.as_ref(), reason, &answers).await;
            return;
        }
    };
    if shared.turns_away(from, Way::From) {
        return;
    }
    let kind = if first.heartbeat { Kind::Heartbeats } else { Kind::Entries };
    let number = shared.answers.open_append(from, kind, answers.clone());
    let mut request = first;
    loop {
        let sender = request.identity.as_ref().map(|identity| identity.from_node);
        let parsed = if sender == Some(from.value()) {
            wire::append_request_from_pb(&request)
        } else {
            Err(format!("the stream of node {from} contains a message from another node"))
        };
        match parsed {
            Ok((group, message)) => shared.deliver(&inbox, from, group, message),
            Err(reason) => {
                refuse(&shared, &*inbox, request.identity.as_ref(), reason, &answers).await;
                break;
            }
        }
        match next(&shared, Some(from), &mut requests).await {
            Some(next) => request = next,
            None => break,
        }
    }
    shared.answers.close_append(from, kind, number);
}

/// Sends the reason why this stream is no longer read; the stream then ends.
async fn refuse(
    shared: &Shared,
    inbox: &dyn Inbox,
    identity: Option<&Identity>,
    reason: String,
    answers: &mpsc::Sender<AppendAnswer>,
) {
    let from = NodeId::new(identity.map_or(0, |identity| identity.from_node));
    // A successor listens at its predecessor's address, to which the leader still sends for a while.
    let (directory, peers) = (&shared.directory, shared.directory.peers());
    let meant = identity.map(|it| NodeId::new(it.to_node)).filter(|to| *to != directory.node_id);
    let was_here = |to| peers.get(&to).is_none_or(|it| it.peer_address == directory.peer_address);
    if !meant.is_some_and(was_here) && shared.is_news(from.value(), &reason) {
        warn!(node = %shared.directory.node_id, peer = %from, reason, "append rejected");
    }
    let mut answer = wire::append_refusal_to_pb(shared.directory.identity(from), reason);
    answer.term = inbox.status().term;
    // If the peer has already left, there is no receiver.
    let _ = answers.send(Ok(answer)).await;
}

/// Reads forwarded requests until the stream ends. The first message was already checked.
pub(super) async fn forwards(
    shared: Arc<Shared>,
    inbox: Arc<dyn Inbox>,
    from: NodeId,
    first: ForwardRequest,
    mut requests: Streaming<ForwardRequest>,
    answers: mpsc::Sender<ForwardResponse>,
) {
    let number = shared.answers.open_forward(from, answers);
    let mut request = first;
    loop {
        request.identity = None;
        if request != ForwardRequest::default() {
            match &shared.options.lab {
                None => inbox.forwarded(from, request),
                Some(lab) => lab.forwarded(&inbox, from, request),
            }
        }
        match next(&shared, Some(from), &mut requests).await {
            Some(next) => request = next,
            None => break,
        }
    }
    shared.answers.close_forward(from, number);
}

/// The next message; `None` if the stream ends or breaks, the transport stops, or the lab cuts the
/// link to the sender.
pub(super) async fn next<T>(
    shared: &Shared,
    from: Option<NodeId>,
    requests: &mut Streaming<T>,
) -> Option<T> {
    let message = async {
        let Some(from) = from.filter(|_| shared.options.lab.is_some()) else {
            return Some(requests.message().await);
        };
        select! {
            () = shared.cut(from, Way::From) => None,
            message = requests.message() => Some(message),
        }
    };
    match shared.stop.run_until_cancelled(message).await?? {
        Ok(message) => message,
        Err(status) => {
            debug!(node = %shared.directory.node_id, %status, "stream broke");
            None
        }
    }
}

/// The votes that callers wait for.
#[derive(Debug, Default)]
pub(super) struct Votes {
    calls: AtomicU64,
    pub(super) waiting: Mutex<BTreeMap<u64, oneshot::Sender<VoteResponse>>>,
}

impl Votes {
    /// Registers a waiting call. Dropping the result removes it.
    pub(super) fn park(&self) -> ParkedVote<'_> {
        let (sender, answer) = oneshot::channel();
        let call = self.calls.fetch_add(1, Ordering::Relaxed) + 1;
        lock(&self.waiting).insert(call, sender);
        ParkedVote { votes: self, call, answer }
    }

    /// Completes the call that the vote names. Returns `false` if no call waits.
    pub(super) fn answer(&self, vote: VoteResponse) -> bool {
        lock(&self.waiting).remove(&vote.call).is_some_and(|sender| sender.send(vote).is_ok())
    }
}

/// A call that waits for a vote.
#[derive(Debug)]
pub(super) struct ParkedVote<'a> {
    votes: &'a Votes,
    /// The number of the call.
    pub(super) call: u64,
    /// Receives the vote once it is on disk.
    pub(super) answer: oneshot::Receiver<VoteResponse>,
}

impl Drop for ParkedVote<'_> {
    fn drop(&mut self) {
        lock(&self.votes.waiting).remove(&self.call);
    }
}
