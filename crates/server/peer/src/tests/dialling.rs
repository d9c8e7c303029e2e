//! Tests that members stay connected while names resolve wrongly, or only one of them can dial.

use tokio_stream::StreamExt as _;

use super::*;
use crate::{
    channel::names::fake,
    faults::{Flow, Rule},
};
use quorate_proto::{
    cluster::v1::FailingLink,
    raft::v1::{AwaitCallbacksRequest, TunnelRequest},
};

/// An address that refuses connections.
const DEAD: &str = "127.0.0.1:1";
const NEVER: Duration = Duration::from_secs(3_600);

fn dead() -> SocketAddr {
    DEAD.parse().unwrap()
}

/// The directory of a node of a pair, with these addresses.
fn named(id: NodeId, names: [&str; 2]) -> Directory {
    let peers = [ONE, TWO].into_iter().zip(names).map(|(node, name)| {
        let incarnation = Some(disk(node.value().into()));
        (node, Peer { peer_address: name.to_owned(), incarnation, ..Default::default() })
    });
    let own = names[usize::from(id == TWO)].to_owned();
    let incarnation = disk(id.value().into());
    Directory::new(id, incarnation, String::new(), own, Some(cluster_id(1)), peers.collect())
}

/// A pair of which the second node dials the first, and has this address.
fn pair_named(name: &str, lab: impl Fn() -> Option<Arc<LinkLab>>) -> (Node, Node) {
    let first = listener();
    let address = first.local_addr().unwrap().to_string();
    let one = Node::start_with(named(ONE, [&address, name]), first, 0, lab());
    (one, Node::start_with(named(TWO, [&address, name]), listener(), 0, lab()))
}

/// Checks each kind of connection from the first node to the second.
async fn carries_everything(one: &mut Node, two: &mut Node) {
    one.connected(TWO).await;
    one.append_lane_stands(two).await;
    let beat = Message::Heartbeat(Heartbeat { term: TERM, ..Default::default() });
    one.transport.send(TWO, beat.clone());
    while two.message().await != (ONE, beat.clone()) {}
    let read = ForwardRequest { reads: vec![ReadIndex::default()], ..Default::default() };
    until("forward lane", || one.transport.forward(TWO, read.clone())).await;
    two.wait("forward", |event| matches!(event, Event::Forwarded(ONE, _)).then_some(())).await;
    one.transport.node_status(TWO, Instant::now() + DEADLINE).await.unwrap();
    let source = snapshots::source(50, (0..4_u8).map(|number| vec![number; 200_000].into()));
    one.transport.send_snapshot(TWO, source);
    let is_sent = |event| matches!(event, Event::SnapshotSent(Some(_))).then_some(());
    one.wait("end of the snapshot", is_sent).await;
    assert_eq!(two.recorder.snapshots.lock().unwrap()[0].1.len(), 4 * 200_000);
}

async fn reports(node: &Node, connected: bool, words: &str) {
    let fits = |link: &FailingLink| link.connected == connected && link.reason.contains(words);
    until(words, || node.transport.shared.directory.failing_links().iter().any(fits)).await;
}

#[tokio::test]
async fn all_traffic_reaches_a_peer_that_cannot_be_dialled() {
    // This address accepts connections and never answers, like a firewall that drops packets.
    let mute = listener();
    for (address, words) in [(dead(), "refused"), (mute.local_addr().unwrap(), "no response")] {
        let (mut one, mut two) = pair_named(&address.to_string(), || None);
        carries_everything(&mut one, &mut two).await;
        reports(&one, true, words).await;
        two.kill();
        one.disconnected(TWO).await;
        reports(&one, false, words).await;
    }
}

#[tokio::test]
async fn no_failure_of_dns_keeps_a_node_from_a_peer_that_has_dialled_it() {
    let others = [(NodeId::new(3), 1), (TWO, 2)].map(|(id, cluster)| {
        Node::start(directory(id, cluster, &[dead(), dead(), dead()]), listener())
    });
    let case = async |name: &str, delay, addresses: &[SocketAddr], words| {
        fake::set(name, delay, addresses);
        let (mut one, mut two) = pair_named(name, || None);
        carries_everything(&mut one, &mut two).await;
        reports(&one, true, words).await;
        assert_eq!(*one.transport.shared.refused.borrow(), None);
        if delay.is_zero() {
            fake::set(name, delay, &[two.address]);
            let directory = &one.transport.shared.directory;
            until("end of the report", || directory.failing_links().is_empty()).await;
        }
    };
    let [stale, member, foreign] = [[dead()], [others[0].address], [others[1].address]];
    tokio::join!(
        case("stale.test:1", Duration::ZERO, &stale, "refused"),
        case("member.test:1", Duration::ZERO, &member, "this is node 3"),
        case("foreign.test:1", Duration::ZERO, &foreign, "belongs to cluster"),
        case("unknown.test:1", Duration::ZERO, &[], "cannot resolve unknown.test:1: no such name"),
        case("hanging.test:1", NEVER, &[], "DNS does not answer"),
    );
}

#[tokio::test]
async fn a_slow_name_with_several_addresses_is_found_and_survives_a_restart_without_dns() {
    let name = "slow.test:1";
    let second = TcpListener::bind("[::1]:0").unwrap_or_else(|_| listener());
    let foreign = Node::start(directory(TWO, 2, &[dead(), dead()]), listener());
    // The second node cannot dial, so the first depends on the name.
    let two = Node::start(named(TWO, [DEAD, name]), second);
    fake::set(name, Duration::from_millis(1_500), &[dead(), foreign.address, two.address]);
    let dir = TempDir::new().unwrap();
    let data = DataDir::open(dir.path(), ONE, Bootstrap::Yes).unwrap();
    let start = || Node::start_on(named(ONE, [DEAD, name]), listener(), 0, None, data.downgrade());
    let mut one = start();
    one.connected(TWO).await;
    until("record", || data.peer_addresses().unwrap().get(&TWO) == Some(&two.address)).await;
    one.kill();
    fake::set(name, NEVER, &[]);
    start().connected(TWO).await;
}

#[tokio::test]
async fn another_cluster_at_the_remembered_addresses_stops_no_node() {
    let foreign = Node::start(directory(TWO, 2, &[dead(), dead()]), listener());
    let dir = TempDir::new().unwrap();
    let data = DataDir::open(dir.path(), ONE, Bootstrap::Yes).unwrap();
    data.record_peer_addresses(&[(TWO, foreign.address)].into()).unwrap();
    let directory = named(ONE, [DEAD, "gone.test:1"]);
    let one = Node::start_on(directory, listener(), 0, None, data.downgrade());
    reports(&one, false, "belongs to cluster").await;
    assert!(one.transport.shared.refusals.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_stranger_is_never_asked_to_dial_back_and_opens_no_tunnel() {
    let (mut one, mut two) = pair_named(DEAD, || None);
    let mut client = client(connect(&one.address.to_string(), None).await.unwrap());
    let foreign = Identity { cluster_id: cluster_id(2).to_string(), ..identity_of_two() };
    let wiped = Identity { incarnation: disk(22).to_string(), ..identity_of_two() };
    let unknown = Identity { from_node: 9, ..identity_of_two() };
    let tunnel = |identity| {
        let first = TunnelRequest { identity, token: 7, ..Default::default() };
        tokio_stream::once(first).chain(tokio_stream::pending())
    };
    for identity in [None, Some(foreign), Some(wiped), Some(unknown)] {
        let request = AwaitCallbacksRequest { identity: identity.clone() };
        let refusals = [
            client.await_callbacks(request).await.unwrap_err(),
            client.tunnel(tunnel(identity)).await.unwrap_err(),
        ];
        assert_eq!(refusals.map(|status| status.code()), [Code::FailedPrecondition; 2]);
    }
    let unrequested = client.tunnel(tunnel(Some(identity_of_two()))).await.unwrap_err();
    assert_eq!(unrequested.code(), Code::NotFound);
    carries_everything(&mut one, &mut two).await;
}

#[tokio::test]
async fn a_cut_of_the_lab_also_cuts_a_tunnel_and_only_in_its_direction() {
    for at_the_sender in [true, false] {
        let (mut one, two) = pair_named(DEAD, || Some(Arc::default()));
        one.connected(TWO).await;
        let (node, peer, flow) =
            if at_the_sender { (&one, TWO, Flow::To) } else { (&two, ONE, Flow::From) };
        let lab = node.transport.shared.options.lab.clone().unwrap();
        lab.add(Rule { cut: true, ..faults::rule(peer, flow, &[]) }, DEADLINE * 3).unwrap();
        one.disconnected(TWO).await;
        reports(&one, false, "the lab cut the link").await;
        two.append_lane_stands(&mut one).await;
        lab.clear(&[]);
        one.connected(TWO).await;
    }
}
