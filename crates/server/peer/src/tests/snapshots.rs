//! Tests of snapshots: complete, interrupted, refused and damaged.

use std::sync::Condvar;

use tokio::{io::copy_bidirectional, net, task::JoinSet};
use tokio_stream::StreamExt as _;
use tonic::Status;

use super::*;
use quorate_proto::raft::v1::{InstallSnapshotRequest, InstallSnapshotResponse};
use quorate_replica::SnapshotSource;
use quorate_store::StoreError;

pub(super) fn source(
    index: u64,
    chunks: impl IntoIterator<Item = Bytes, IntoIter: Send + 'static>,
) -> SnapshotSource {
    SnapshotSource {
        term: TERM,
        is_repair: false,
        index: LogIndex::new(index),
        last_term: Term::new(6),
        stored_bytes: 123,
        chunks: Box::new(chunks.into_iter().map(Ok)),
    }
}

pub(super) async fn snapshot_end(node: &mut Node) -> Option<LogIndex> {
    node.wait("end of the snapshot", |event| match event {
        Event::SnapshotSent(installed) => Some(installed),
        _ => None,
    })
    .await
}

pub(super) fn counter(node: &Node, name: &str) -> u64 {
    let text = node.transport.shared.options.metrics.encode();
    let start = format!("quorate_snapshot_{name}_total ");
    let path = text.lines().find_map(|path| path.strip_prefix(&start));
    path.unwrap_or_else(|| panic!("no {name}")).parse().unwrap()
}

#[tokio::test]
async fn a_snapshot_arrives_whole() {
    let (mut one, two) = pair().await;
    let chunks = [vec![1; 700_000], vec![2; 3], vec![3; 100_000]].map(Bytes::from);
    let file = chunks.concat();
    one.transport.send_snapshot(TWO, source(50, chunks));
    assert_eq!(snapshot_end(&mut one).await, Some(LogIndex::new(50)));
    let (offer, content) = two.recorder.snapshots.lock().unwrap().pop().expect("one snapshot");
    assert_eq!((offer.from, offer.term, offer.last_term), (ONE, TERM, Term::new(6)));
    assert!(content == file && offer.stored_bytes == 123);
    for (node, name, value) in [
        (&one, "sent_chunks", 3),
        (&one, "sent_bytes", 800_003),
        (&two, "received_chunks", 3),
        (&two, "received_bytes", 800_003),
    ] {
        assert_eq!(counter(node, name), value, "{name}");
    }
}

#[tokio::test]
async fn a_snapshot_that_fails_at_either_end_is_reported() {
    let (mut one, two) = pair().await;
    let damage = StoreError::Failed("a block is damaged".to_owned());
    let chunks = Box::new([Ok("a".into()), Err(damage), Ok("b".into())].into_iter());
    one.transport.send_snapshot(TWO, SnapshotSource { chunks, ..source(50, []) });
    assert_eq!(snapshot_end(&mut one).await, None);
    one.transport.send_snapshot(TWO, source(REFUSED.value(), ["refused".into()]));
    assert_eq!(snapshot_end(&mut one).await, None);
    assert!(two.recorder.snapshots.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_panic_while_installing_is_reported_and_the_next_snapshot_is_taken() {
    let (mut one, two) = pair().await;
    one.transport.send_snapshot(TWO, source(UNINSTALLABLE.value(), ["a".into()]));
    assert_eq!(snapshot_end(&mut one).await, None);
    assert!(!two.transport.shared.incoming.is_busy());
    one.transport.send_snapshot(TWO, source(67, ["b".into()]));
    assert_eq!(snapshot_end(&mut one).await, Some(LogIndex::new(67)));
}

/// Chunks that pause at one of them until released.
#[derive(Debug, Default)]
struct Gate(Mutex<bool>, Condvar);

impl Gate {
    fn open(&self) {
        *self.0.lock().unwrap() = true;
        self.1.notify_all();
    }

    fn pass(&self) {
        drop(self.1.wait_while(self.0.lock().unwrap(), |open| !*open).unwrap());
    }
}

const CHUNKS: usize = 40;
/// The chunk at which the gate is.
const GATE: usize = 20;

/// A snapshot with a gate in the middle, and its bytes.
fn gated() -> (SnapshotSource, Arc<Gate>, Vec<u8>) {
    let chunks: Vec<Bytes> =
        (0..CHUNKS).map(|n| vec![u8::try_from(n).unwrap(); 100_000].into()).collect();
    let content = chunks.concat();
    let gate = Arc::new(Gate::default());
    let passed = Arc::clone(&gate);
    let chunks = chunks.into_iter().enumerate().map(move |(number, chunk)| {
        if number == GATE {
            passed.pass();
        }
        chunk
    });
    (source(50, chunks), gate, content)
}

/// Forwards connections, and can break all of them.
struct Proxy {
    address: SocketAddr,
    cut: tokio::sync::watch::Sender<u32>,
    _task: JoinSet<()>,
}

impl Proxy {
    async fn to(target: SocketAddr) -> Self {
        let listener = net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (cut, cuts) = tokio::sync::watch::channel(0);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut open = JoinSet::new();
            while let Ok((mut inner, _)) = listener.accept().await {
                let mut cuts = cuts.clone();
                cuts.mark_unchanged();
                open.spawn(async move {
                    let Ok(mut outer) = net::TcpStream::connect(target).await else { return };
                    tokio::select! {
                        _ = copy_bidirectional(&mut inner, &mut outer) => {}
                        _ = cuts.changed() => {}
                    }
                });
            }
        });
        Self { address, cut, _task: task }
    }
}

/// Two nodes; the first one reaches the second through a proxy. It cannot be dialled, so that no
/// tunnel avoids the proxy.
async fn proxied_pair() -> (Node, Node, Proxy) {
    let (first, second) = (listener(), listener());
    let own = SocketAddr::from(([127, 0, 0, 1], 1));
    let proxy = Proxy::to(second.local_addr().unwrap()).await;
    let addresses = [own, proxy.address];
    let mut one = Node::start(directory(ONE, 1, &addresses), first);
    let mut two = Node::start(directory(TWO, 1, &addresses), second);
    one.connected(TWO).await;
    two.connected(ONE).await;
    (one, two, proxy)
}

#[tokio::test]
async fn a_stream_that_breaks_leaves_nothing_and_the_next_one_starts_again() {
    let (mut one, two, proxy) = proxied_pair().await;
    let (broken, gate, _) = gated();
    one.transport.send_snapshot(TWO, broken);
    // The last chunk before the gate is held back, because it might be the last of all.
    until("chunks", || counter(&two, "received_chunks") == GATE as u64 - 1).await;
    proxy.cut.send_replace(1);
    assert_eq!(snapshot_end(&mut one).await, None);
    gate.open();
    until("the end at the receiver", || !two.transport.shared.incoming.is_busy()).await;
    let link = one.transport.shared.link(TWO).expect("it is a peer");
    // Like the core, this repeats a transfer that fails because the link is not back yet.
    let repeat = async {
        loop {
            until("a connection", || link.control().is_some()).await;
            one.transport.send_snapshot(TWO, source(50, ["again".into()]));
            if snapshot_end(&mut one).await.is_some() {
                return;
            }
        }
    };
    timeout(DEADLINE, repeat).await.expect("a transfer succeeds");
    assert!(two.recorder.snapshots.lock().unwrap().pop().expect("one snapshot").1 == b"again");
}

/// The core keeps the log after a snapshot until its end is reported.
#[tokio::test]
async fn a_snapshot_stays_in_flight_while_its_receiver_copies_a_state() {
    let (mut one, mut two) = pair().await;
    one.transport.send_snapshot(TWO, source(TOO_LARGE.value(), ["rows".into()]));
    let gives_up = |event| match event {
        Event::GivesUpState(offer) => Some(offer),
        _ => None,
    };
    two.wait("offer", gives_up).await;
    let offer = two.wait("repeated offer", gives_up).await;
    two.recorder.snapshots.lock().unwrap().push((offer, Vec::new()));
    assert_eq!(snapshot_end(&mut one).await, Some(TOO_LARGE));
}

#[tokio::test]
async fn one_snapshot_at_a_time_goes_to_a_peer_and_its_end_is_reported() {
    let (mut one, two) = pair().await;
    let (first, gate, file) = gated();
    one.transport.send_snapshot(TWO, first);
    one.transport.send_snapshot(TWO, source(60, ["later".into()]));
    gate.open();
    assert_eq!(snapshot_end(&mut one).await, Some(LogIndex::new(50)));
    let taken: Vec<_> = std::mem::take(&mut *two.recorder.snapshots.lock().unwrap());
    assert!(taken.len() == 1 && taken[0].1 == file);
    // Then the next one may start.
    one.transport.send_snapshot(TWO, source(60, ["later".into()]));
    assert_eq!(snapshot_end(&mut one).await, Some(LogIndex::new(60)));
}

#[tokio::test]
async fn a_limited_rate_changes_nothing_about_what_arrives() {
    let (first, second) = (listener(), listener());
    let addresses = [first.local_addr().unwrap(), second.local_addr().unwrap()];
    let mut one = Node::start_with(directory(ONE, 1, &addresses), first, 4 << 20, None);
    let two = Node::start(directory(TWO, 1, &addresses), second);
    one.connected(TWO).await;
    let chunks: Vec<Bytes> = (0..9).map(|n| vec![n; 256 << 10].into()).collect();
    let file = chunks.concat();
    one.transport.send_snapshot(TWO, source(50, chunks));
    assert_eq!(snapshot_end(&mut one).await, Some(LogIndex::new(50)));
    assert!(two.recorder.snapshots.lock().unwrap().pop().expect("one snapshot").1 == file);
}

fn head() -> InstallSnapshotRequest {
    InstallSnapshotRequest {
        identity: Some(identity_of_two()),
        leader_id: 2,
        last_included_index: 5,
        ..Default::default()
    }
}

fn chunk(sequence: u64) -> InstallSnapshotRequest {
    InstallSnapshotRequest {
        sequence,
        data: "chunk".into(),
        crc32c: crc32c::crc32c(b"chunk"),
        done: sequence == 2,
        ..Default::default()
    }
}

/// The last response of node one to node two, or the error.
async fn offer(
    one: &Node,
    messages: Vec<InstallSnapshotRequest>,
) -> Result<InstallSnapshotResponse, Status> {
    let mut client = client(connect(&one.address.to_string(), None).await.unwrap());
    let responses = client.install_snapshot(tokio_stream::iter(messages)).await.unwrap();
    let responses: Vec<_> =
        timeout(DEADLINE, responses.into_inner().collect()).await.expect("an end");
    responses.into_iter().next_back().expect("an answer")
}

#[tokio::test]
async fn a_damaged_or_missing_chunk_ends_the_transfer() {
    let (one, _two) = pair().await;
    let damaged = InstallSnapshotRequest { data: "chunc".into(), ..chunk(1) };
    let cases = [
        (vec![head(), chunk(0), damaged, chunk(2)], Code::DataLoss, "damaged"),
        (vec![head(), chunk(1)], Code::DataLoss, "received chunk 1 instead of chunk 0"),
        (vec![head(), chunk(0)], Code::Aborted, "ended before its last chunk"),
    ];
    for (messages, code, words) in cases {
        let status = offer(&one, messages).await.expect_err("it is not whole");
        assert!(status.code() == code && status.message().contains(words), "{status}");
    }
    assert!(one.recorder.snapshots.lock().unwrap().is_empty());
    let end = offer(&one, vec![head(), chunk(0), chunk(1), chunk(2)]).await;
    assert!(end.expect("an answer").installed);
    let (offer, content) = one.recorder.snapshots.lock().unwrap().pop().expect("one snapshot");
    assert_eq!(offer.index, LogIndex::new(5));
    assert_eq!(content, b"chunkchunkchunk");
}

#[tokio::test]
async fn the_snapshot_of_a_stranger_is_refused() {
    let (one, _two) = pair().await;
    for (stranger, words) in [
        (InstallSnapshotRequest { identity: None, ..head() }, "identity"),
        (InstallSnapshotRequest { leader_id: 3, ..head() }, "on behalf of node 3"),
    ] {
        let response = offer(&one, vec![stranger, chunk(0)]).await.expect("an answer");
        assert!(!response.installed && response.reason.contains(words), "{response:?}");
        assert_eq!(response.term, TERM.value());
    }
}
