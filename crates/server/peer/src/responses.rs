//! Routes the node's responses: the newest stream of each peer, and the calls that wait for a vote.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use quorate_proto::raft::v1::{AppendEntriesResponse, ForwardResponse, Identity};
use quorate_raft::{AppendResponse, HeartbeatResponse, VoteResponse};
use quorate_replica::{Directory, wire::raft as wire};
use quorate_types::{NodeId, lock};

pub(crate) type AppendResult = Result<AppendEntriesResponse, Status>;

/// The newest stream of each peer and kind, for responses.
///
/// A stream that is displaced ends. It may be the one that the peer uses, because the first message
/// of an abandoned stream can arrive late; the peer would then wait indefinitely for responses.
#[derive(Debug, Default)]
pub(crate) struct ResponseStreams {
    streams: AtomicU64,
    appends: Mutex<BTreeMap<(NodeId, Kind), AppendStream>>,
    forwards: Mutex<BTreeMap<NodeId, (u64, mpsc::Sender<ForwardResponse>)>>,
}

/// The kind of messages on a stream of appends, as shown by the first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Heartbeats,
    Entries,
}

#[derive(Debug)]
struct AppendStream {
    number: u64,
    introduced: bool,
    sender: mpsc::Sender<AppendResult>,
}

impl ResponseStreams {
    /// Responds to an append. Returns `false` if the response is lost.
    pub(crate) fn append(
        &self,
        directory: &Directory,
        to: NodeId,
        response: &AppendResponse,
    ) -> bool {
        self.respond(directory, to, Kind::Entries, |identity| {
            wire::append_response_to_pb(identity, response)
        })
    }

    /// Responds to a heartbeat. Returns `false` if the response is lost.
    pub(crate) fn heartbeat(
        &self,
        directory: &Directory,
        to: NodeId,
        response: &HeartbeatResponse,
    ) -> bool {
        self.respond(directory, to, Kind::Heartbeats, |identity| {
            wire::heartbeat_response_to_pb(identity, response)
        })
    }

    /// Responds to a forwarded request. Returns `false` if the response is lost.
    pub(crate) fn forward(&self, to: NodeId, response: ForwardResponse) -> bool {
        lock(&self.forwards).get(&to).is_some_and(|(_, sender)| sender.try_send(response).is_ok())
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
        let identity = if stream.introduced {
            short_identity(directory.node_id, to)
        } else {
            directory.identity(to)
        };
        let sent = stream.sender.try_send(Ok(answer(identity))).is_ok();
        stream.introduced |= sent;
        sent
    }

    pub(crate) fn open_append(
        &self,
        from: NodeId,
        kind: Kind,
        sender: mpsc::Sender<AppendResult>,
    ) -> u64 {
        let number = self.streams.fetch_add(1, Ordering::Relaxed);
        let stream = AppendStream { number, introduced: false, sender };
        if let Some(displaced) = lock(&self.appends).insert((from, kind), stream) {
            // A peer that reads no responses loses its connection anyway.
            let _ = displaced.sender.try_send(Err(Status::aborted("another stream has begun")));
        }
        number
    }

    pub(crate) fn close_append(&self, from: NodeId, kind: Kind, number: u64) {
        let mut streams = lock(&self.appends);
        if streams.get(&(from, kind)).is_some_and(|stream| stream.number == number) {
            streams.remove(&(from, kind));
        }
    }

    pub(crate) fn open_forward(&self, from: NodeId, sender: mpsc::Sender<ForwardResponse>) -> u64 {
        let number = self.streams.fetch_add(1, Ordering::Relaxed);
        lock(&self.forwards).insert(from, (number, sender));
        number
    }

    pub(crate) fn close_forward(&self, from: NodeId, number: u64) {
        let mut streams = lock(&self.forwards);
        if streams.get(&from).is_some_and(|(newest, _)| *newest == number) {
            streams.remove(&from);
        }
    }
}

/// The short identity for later messages of a stream.
pub(crate) fn short_identity(from: NodeId, to: NodeId) -> Identity {
    Identity { from_node: from.value(), to_node: to.value(), ..Default::default() }
}

/// The votes that callers wait for.
#[derive(Debug, Default)]
pub(crate) struct Votes {
    calls: AtomicU64,
    pub(crate) waiting: Mutex<BTreeMap<u64, oneshot::Sender<VoteResponse>>>,
}

impl Votes {
    /// Registers a waiting call. Dropping the result removes it.
    pub(crate) fn park(&self) -> ParkedVote<'_> {
        let (sender, response) = oneshot::channel();
        let call = self.calls.fetch_add(1, Ordering::Relaxed) + 1;
        lock(&self.waiting).insert(call, sender);
        ParkedVote { votes: self, call, answer: response }
    }

    /// Completes the call that the vote names. Returns `false` if no call waits.
    pub(crate) fn answer(&self, vote: VoteResponse) -> bool {
        lock(&self.waiting).remove(&vote.call).is_some_and(|sender| sender.send(vote).is_ok())
    }
}

/// A call that waits for a vote.
#[derive(Debug)]
pub(crate) struct ParkedVote<'a> {
    votes: &'a Votes,
    /// The number of the call.
    pub(crate) call: u64,
    /// Receives the vote once it is on disk.
    pub(crate) answer: oneshot::Receiver<VoteResponse>,
}

impl Drop for ParkedVote<'_> {
    fn drop(&mut self) {
        lock(&self.votes.waiting).remove(&self.call);
    }
}
