//! Tests of transports over real TCP, each in its own runtime that can be dropped like a killed
//! process, with a recorder instead of the node.

mod awaited;
mod blocking;
mod budget;
mod dialling;
mod displaced;
mod faults;
mod identity;
mod repairs;
#[cfg(feature = "simulated")]
mod simulated;
mod snapshots;

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use tempfile::TempDir;
use tokio::{
    runtime::{Builder, Runtime},
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, timeout},
};
use tonic::{Code, transport::server::TcpIncoming};
use uuid::Uuid;

use crate::{
    LinkLab, PeerOptions, PeerTransport,
    channel::{client, connect, server_builder},
    inbox::{Inbox, SnapshotSink},
};
use quorate_metrics::Metrics;
use quorate_proto::{
    cluster::v1::NodeStatus,
    raft::v1::{
        AppendEntriesRequest, ForwardRequest, ForwardResponse, HandshakeRequest, Identity,
        RequestVoteRequest,
        forward_request::{Propose, ReadIndex},
        forward_response::{Answer, answer},
    },
};
use quorate_raft::{
    AppendRequest, AppendResponse, AppendResult, Heartbeat, HeartbeatResponse, Message, TimeoutNow,
    VoteRequest, VoteResponse,
};
use quorate_replica::{Directory, InstallError, Peer, SnapshotOffer, Transport as _};
use quorate_state_machine::FEATURE_LEVEL;
use quorate_storage::{Bootstrap, DataDir};
use quorate_types::{ClusterId, Duration, Incarnation, LogIndex, LogTime, NodeId, Term};

const DEADLINE: Duration = Duration::from_secs(20);
const ONE: NodeId = NodeId::new(1);
const TWO: NodeId = NodeId::new(2);
const TERM: Term = Term::new(7);
const CLOCK: LogTime = LogTime::from_millis(1_700_000_000_000);
/// The index of a snapshot at which installing panics.
const UNINSTALLABLE: LogIndex = LogIndex::new(66);
/// The index of a snapshot that is refused after its last chunk.
const REFUSED: LogIndex = LogIndex::new(65);
/// The index of a snapshot for which the node gives up its state.
const TOO_LARGE: LogIndex = LogIndex::new(64);

/// The installed snapshots, with their bytes.
type Installed = Arc<Mutex<Vec<(SnapshotOffer, Vec<u8>)>>>;

#[derive(Debug)]
enum Event {
    Message(NodeId, Message),
    Connected(NodeId),
    Disconnected(NodeId),
    SnapshotSent(Option<LogIndex>),
    GivesUpState(SnapshotOffer),
    Forwarded(NodeId, ForwardRequest),
    Answered(ForwardResponse),
    ForwardBroken(NodeId),
    Repair(NodeId, Box<quorate_proto::raft::v1::RepairRequest>),
}

/// Records what arrives, instead of a node.
#[derive(Debug)]
struct Recorder {
    events: mpsc::UnboundedSender<Event>,
    snapshots: Installed,
    wants_snapshot: Mutex<bool>,
}

impl Recorder {
    fn note(&self, event: Event) {
        // A finished test no longer listens.
        let _ = self.events.send(event);
    }
}

/// Records the chunks of a snapshot.
struct Recording {
    offer: SnapshotOffer,
    content: Vec<u8>,
    installed: Installed,
}

#[tonic::async_trait]
impl SnapshotSink for Recording {
    async fn load(&mut self, chunk: Bytes, _: bool) -> Result<(), InstallError> {
        self.content.extend(chunk);
        Ok(())
    }
    async fn finish(self: Box<Self>) -> Result<(), InstallError> {
        if self.offer.index == REFUSED {
            return Err(InstallError::Failed("it is invalid".to_owned()));
        }
        assert!(self.offer.index != UNINSTALLABLE, "as a defect in installing would end");
        self.installed.lock().unwrap().push((self.offer, self.content));
        Ok(())
    }
}

#[tonic::async_trait]
impl Inbox for Recorder {
    fn deliver(&self, from: NodeId, message: Message) {
        self.note(Event::Message(from, message));
    }
    fn connected(&self, peer: NodeId) {
        self.note(Event::Connected(peer));
    }
    fn disconnected(&self, peer: NodeId) {
        self.note(Event::Disconnected(peer));
    }
    fn snapshot_sent(&self, _: NodeId, installed: Option<LogIndex>) {
        self.note(Event::SnapshotSent(installed));
    }
    async fn begin_snapshot(
        &self,
        offer: SnapshotOffer,
    ) -> Result<Option<Box<dyn SnapshotSink>>, InstallError> {
        if offer.index == TOO_LARGE {
            self.note(Event::GivesUpState(offer));
            return Err(InstallError::GivesUpState);
        }
        let installed = Arc::clone(&self.snapshots);
        Ok(Some(Box::new(Recording { offer, content: Vec::new(), installed })))
    }
    fn forwarded(&self, from: NodeId, request: ForwardRequest) {
        self.note(Event::Forwarded(from, request));
    }
    fn answered(&self, _: NodeId, response: ForwardResponse) {
        self.note(Event::Answered(response));
    }
    fn repair(&self, from: NodeId, message: quorate_proto::raft::v1::RepairRequest) {
        self.note(Event::Repair(from, message.into()));
    }
    fn wants_snapshot(&self) -> bool {
        *self.wants_snapshot.lock().unwrap()
    }
    fn forward_broken(&self, leader: NodeId) {
        self.note(Event::ForwardBroken(leader));
    }
    fn status(&self) -> NodeStatus {
        let installed = self.snapshots.lock().unwrap();
        let applied_index = installed.last().map_or(0, |(offer, _)| offer.index.value());
        NodeStatus {
            node_id: 99,
            term: TERM.value(),
            applied_index,
            supported_feature_level: FEATURE_LEVEL,
            ..Default::default()
        }
    }
}

/// A node that can be killed.
struct Node {
    id: NodeId,
    address: SocketAddr,
    runtime: Option<Runtime>,
    transport: Arc<PeerTransport>,
    recorder: Arc<Recorder>,
    events: mpsc::UnboundedReceiver<Event>,
}

impl Node {
    fn start(directory: Directory, listener: TcpListener) -> Self {
        Self::start_with(directory, listener, 0, None)
    }

    fn start_with(
        directory: Directory,
        listener: TcpListener,
        snapshot_rate: u64,
        lab: Option<Arc<LinkLab>>,
    ) -> Self {
        Self::start_on(directory, listener, snapshot_rate, lab, Default::default())
    }

    fn start_on(
        directory: Directory,
        listener: TcpListener,
        snapshot_rate: u64,
        lab: Option<Arc<LinkLab>>,
        data: quorate_storage::WeakDataDir,
    ) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (sender, events) = mpsc::unbounded_channel();
        let recorder = Arc::new(Recorder {
            events: sender,
            snapshots: Installed::default(),
            wants_snapshot: false.into(),
        });
        let metrics = Metrics::new();
        let options = PeerOptions { snapshot_rate, metrics, tls: None, lab, data };
        let (id, address) = (directory.node_id, listener.local_addr().unwrap());
        let transport = PeerTransport::new(Arc::new(directory), options);

        let entered = runtime.enter();
        listener.set_nonblocking(true).unwrap();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let server = server_builder().add_routes(transport.routes());
        runtime.spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        transport.start_into(Arc::clone(&recorder) as Arc<dyn Inbox>);
        drop(entered);
        Self { id, address, runtime: Some(runtime), transport, recorder, events }
    }

    /// Ends everything at once; the kernel closes the connections, as for a killed process.
    fn kill(&mut self) {
        self.runtime.take().expect("is killed once").shutdown_background();
    }

    /// Waits for an event that `pick` accepts; others are skipped.
    async fn wait<T>(&mut self, what: &str, mut pick: impl FnMut(Event) -> Option<T>) -> T {
        let search = async {
            loop {
                let event = self.events.recv().await.expect("the recorder lives");
                if let Some(picked) = pick(event) {
                    return picked;
                }
            }
        };
        timeout(DEADLINE, search).await.unwrap_or_else(|_| panic!("no {what} arrived"))
    }

    async fn connected(&mut self, peer: NodeId) {
        self.wait("connection", |event| {
            matches!(event, Event::Connected(id) if id == peer).then_some(())
        })
        .await;
    }

    async fn disconnected(&mut self, peer: NodeId) {
        let is_it = |event| matches!(event, Event::Disconnected(id) if id == peer).then_some(());
        self.wait("disconnection", is_it).await;
    }

    async fn message(&mut self) -> (NodeId, Message) {
        self.wait("message", |event| match event {
            Event::Message(from, message) => Some((from, message)),
            _ => None,
        })
        .await
    }

    /// Sends appends until one arrives, so that the lane is open.
    async fn append_lane_stands(&self, peer: &mut Self) {
        for round in 0..10 {
            let link = self.transport.shared.link(peer.id).unwrap();
            until("append lane", || link.appends.offer(append(round))).await;
            let latest = async { while peer.message().await.1 != append(round) {} };
            // A lane that took too long to open is closed again, and its messages are lost.
            if timeout(DEADLINE / 10, latest).await.is_ok() {
                return;
            }
        }
        panic!("ten lanes in a row carried nothing");
    }

    fn nothing_arrived(&mut self) -> bool {
        std::iter::from_fn(|| self.events.try_recv().ok()).all(|event| {
            matches!(event, Event::Connected(_) | Event::Disconnected(_) | Event::ForwardBroken(_))
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let poll = async {
        let mut ticks = interval(Duration::from_millis(2));
        // Otherwise a slow condition would leave no time for what it waits for.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !holds() {
            ticks.tick().await;
        }
    };
    timeout(DEADLINE, poll).await.unwrap_or_else(|_| panic!("no {what} in time"));
}

fn cluster_id(number: u128) -> ClusterId {
    ClusterId::new(Uuid::from_u128(number))
}

fn disk(number: u128) -> Incarnation {
    Incarnation::new(Uuid::from_u128(number))
}

fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

/// The directory of `id`; the disk of node `n` is `n` unless it was wiped.
fn directory(id: NodeId, cluster: u128, addresses: &[SocketAddr]) -> Directory {
    let peers: BTreeMap<NodeId, Peer> = (1_u64..)
        .zip(addresses)
        .map(|(number, address)| {
            let peer_address = address.to_string();
            let incarnation = Some(disk(number.into()));
            let peer = Peer { peer_address, incarnation, ..Default::default() };
            (NodeId::new(number), peer)
        })
        .collect();
    let own = addresses[usize::try_from(id.value()).unwrap() - 1].to_string();
    let client = format!("client-of-{id}:1");
    Directory::new(id, disk(id.value().into()), client, own, Some(cluster_id(cluster)), peers)
}

async fn pair() -> (Node, Node) {
    pair_with(|| None).await
}

async fn pair_with(lab: impl Fn() -> Option<Arc<LinkLab>>) -> (Node, Node) {
    let (first, second) = (listener(), listener());
    let addresses = [first.local_addr().unwrap(), second.local_addr().unwrap()];
    let mut one = Node::start_with(directory(ONE, 1, &addresses), first, 0, lab());
    let mut two = Node::start_with(directory(TWO, 1, &addresses), second, 0, lab());
    one.connected(TWO).await;
    two.connected(ONE).await;
    (one, two)
}

fn identity_of_two() -> Identity {
    Identity {
        cluster_id: cluster_id(1).to_string(),
        from_node: 2,
        to_node: 1,
        incarnation: disk(2).to_string(),
        ..Identity::default()
    }
}

fn append(round: u64) -> Message {
    Message::AppendRequest(AppendRequest {
        term: TERM,
        prev_index: LogIndex::ZERO,
        prev_term: Term::ZERO,
        entries: Vec::new(),
        commit: LogIndex::ZERO,
        round,
    })
}

#[tokio::test]
async fn each_lane_keeps_its_order_and_answers_come_back() {
    let (mut one, mut two) = pair().await;
    one.append_lane_stands(&mut two).await;
    for round in 1..=200 {
        one.transport.send(TWO, append(round));
    }
    for round in 1..=200 {
        assert_eq!(two.message().await, (ONE, append(round)));
    }
    let beat = Message::Heartbeat(Heartbeat { term: TERM, round: 1, ..Default::default() });
    one.transport.send(TWO, beat.clone());
    assert_eq!(two.message().await, (ONE, beat));

    let result = AppendResult::Matched { match_index: LogIndex::new(4) };
    let matched = Message::AppendResponse(AppendResponse { term: TERM, round: 200, result });
    let alive = Message::HeartbeatResponse(HeartbeatResponse {
        term: TERM,
        round: 1,
        clock: CLOCK,
        unfit: false,
        disk_stalled: false,
        damaged: false,
        reach: quorate_raft::Reach::WithLeader,
    });
    for response in [matched, alive] {
        two.transport.send(ONE, response.clone());
        assert_eq!(one.message().await, (TWO, response));
    }
}

#[tokio::test]
async fn a_killed_peer_is_reported_at_once_and_found_again() {
    let (mut one, mut two) = pair().await;
    let killed = Instant::now();
    two.kill();
    one.disconnected(TWO).await;
    let noticed = killed.elapsed();
    println!("noticed after {noticed:?}");
    // Keep-alives alone would take twice as long.
    assert!(noticed < Duration::from_secs(3), "noticed only after {noticed:?}");

    let addresses = [one.address, two.address];
    let mut again = None;
    until("free port", || {
        again = TcpListener::bind(two.address).ok();
        again.is_some()
    })
    .await;
    let mut two = Node::start(directory(TWO, 1, &addresses), again.unwrap());
    two.connected(ONE).await;
    one.connected(TWO).await;
}

#[tokio::test]
async fn a_vote_is_answered_when_the_voter_answers() {
    let (mut one, mut two) = pair().await;
    let request = VoteRequest {
        committed: Default::default(),
        term: TERM,
        last_index: LogIndex::new(9),
        last_term: Term::new(6),
        pre_vote: true,
        leader_lost: true,
        transfer: false,
        call: 41,
    };
    one.transport.send(TWO, Message::VoteRequest(request.clone()));
    let (from, arrived) = two.message().await;
    let Message::VoteRequest(arrived) = arrived else { panic!("{arrived:?}") };
    assert_eq!((from, VoteRequest { call: 41, ..arrived.clone() }), (ONE, request));

    let vote = VoteResponse {
        unverified: false,
        outranks: false,
        time: Default::default(),
        committed: Default::default(),
        term: TERM,
        granted: true,
        pre_vote: true,
        reason: "",
        call: arrived.call,
        clock: CLOCK,
    };
    two.transport.send(ONE, Message::VoteResponse(vote.clone()));
    let response = Message::VoteResponse(VoteResponse { call: 41, ..vote });
    assert_eq!(one.message().await, (TWO, response));

    one.transport.send(TWO, Message::TimeoutNow(TimeoutNow { term: TERM }));
    assert_eq!(two.message().await, (ONE, Message::TimeoutNow(TimeoutNow { term: TERM })));
}

#[tokio::test]
async fn a_vote_that_waits_for_a_slow_disk_still_reaches_the_candidate() {
    let (mut one, mut two) = pair().await;
    let request = VoteRequest {
        committed: Default::default(),
        term: TERM,
        last_index: LogIndex::ZERO,
        last_term: Term::ZERO,
        pre_vote: false,
        leader_lost: false,
        transfer: false,
        call: 0,
    };
    one.transport.send(TWO, Message::VoteRequest(request));
    let (_, arrived) = two.message().await;
    let Message::VoteRequest(arrived) = arrived else { panic!("{arrived:?}") };
    // This is the voter's disk.
    tokio::time::sleep(crate::calls::CALL_TIMEOUT).await;
    let vote = VoteResponse {
        unverified: false,
        outranks: false,
        time: Default::default(),
        committed: Default::default(),
        term: TERM,
        granted: true,
        pre_vote: false,
        reason: "",
        call: arrived.call,
        clock: CLOCK,
    };
    two.transport.send(ONE, Message::VoteResponse(vote.clone()));
    assert_eq!(one.message().await, (TWO, Message::VoteResponse(VoteResponse { call: 0, ..vote })));
}

#[tokio::test]
async fn a_vote_that_is_not_decided_in_time_is_no_refusal() {
    let (one, _two) = pair().await;
    let mut client = client(connect(&one.address.to_string(), None).await.unwrap());
    let request = RequestVoteRequest {
        identity: Some(identity_of_two()),
        term: 9,
        candidate_id: 2,
        pre_vote: true,
        ..Default::default()
    };
    let status = client.request_vote(request).await.unwrap_err();
    assert_eq!(status.code(), Code::DeadlineExceeded);
    assert!(one.transport.shared.votes.waiting.lock().unwrap().is_empty(), "no call is parked");
}

#[tokio::test]
async fn what_is_forwarded_arrives_once_and_is_answered() {
    let (mut one, mut two) = pair().await;
    let propose = |sequence| ForwardRequest {
        proposals: vec![Propose { sequence, command: "c".into(), expected_term: 7 }],
        reads: vec![ReadIndex { sequence: sequence + 1_000, term: 1 }],
        ..Default::default()
    };
    let mut sent = 0;
    until("forward lane", || one.transport.forward(TWO, propose(0))).await;
    while sent < 100 && one.transport.forward(TWO, propose(sent + 1)) {
        sent += 1;
    }
    let (mut proposals, mut reads) = (Vec::new(), Vec::new());
    while reads.len() < 101 {
        let request = two
            .wait("forward", |event| match event {
                Event::Forwarded(ONE, request) => Some(request),
                _ => None,
            })
            .await;
        proposals.extend(request.proposals.iter().map(|propose| propose.sequence));
        reads.extend(request.reads.iter().map(|read| read.sequence - 1_000));
    }
    assert_eq!(proposals, (0..=100).collect::<Vec<_>>());
    assert_eq!(reads, proposals);

    let result = Some(answer::Result::ReadIndex(5));
    let responses = vec![Answer { sequence: 3, result, expected_term: 1, ..Answer::default() }];
    two.transport.answer(ONE, ForwardResponse { answers: responses.clone() });
    let is_answer = |event| match event {
        Event::Answered(response) => Some(response.answers),
        _ => None,
    };
    assert_eq!(one.wait("answer", is_answer).await, responses);

    two.kill();
    one.wait("break", |event| matches!(event, Event::ForwardBroken(TWO)).then_some(())).await;
    assert!(!one.transport.forward(TWO, propose(1)), "certainly not sent");
}

#[tokio::test]
async fn a_peer_reports_its_state_until_it_is_gone() {
    let (mut one, mut two) = pair().await;
    let status = one.transport.node_status(TWO, Instant::now() + DEADLINE).await.unwrap();
    assert_eq!((status.node_id, status.term), (99, TERM.value()));
    two.kill();
    one.disconnected(TWO).await;
    let error = one.transport.node_status(TWO, Instant::now() + DEADLINE).await.unwrap_err();
    assert!(error.starts_with("no connection to node 2"), "{error}");
}

#[tokio::test]
async fn a_shutdown_ends_the_streams_of_both_sides() {
    let (one, mut two) = pair().await;
    timeout(DEADLINE, one.transport.shutdown()).await.expect("tasks end");
    two.disconnected(ONE).await;
    one.transport.send(TWO, append(1));
    assert!(!one.transport.forward(TWO, ForwardRequest::default()));
}
