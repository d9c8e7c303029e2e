//! Tests that only members have an effect, and that a node learns when it is none.

use super::*;
use quorate_proto::raft::v1::FeatureLevels;
use quorate_state_machine::UPGRADE_STEPS;

#[tokio::test]
async fn a_stranger_is_answered_truthfully_and_changes_nothing() {
    let (mut one, _two) = pair().await;
    let mut client = client(connect(&one.address.to_string(), None).await.unwrap());
    let foreign = Identity { cluster_id: cluster_id(2).to_string(), ..identity_of_two() };
    let wiped = Identity { incarnation: disk(22).to_string(), ..identity_of_two() };
    let unknown = Identity { from_node: 9, cluster_id: String::new(), ..identity_of_two() };
    for identity in [None, Some(foreign), Some(wiped), Some(unknown)] {
        let candidate_id = identity.as_ref().map_or(0, |identity| identity.from_node);
        let vote = RequestVoteRequest {
            identity: identity.clone(),
            term: 900,
            candidate_id,
            ..Default::default()
        };
        let response = client.request_vote(vote).await.unwrap().into_inner();
        assert!(!response.vote_granted && !response.reason.is_empty(), "{response:?}");
        assert_eq!(response.term, TERM.value());

        let append = AppendEntriesRequest {
            identity,
            term: 900,
            leader_id: candidate_id,
            ..Default::default()
        };
        let stream = tokio_stream::iter([append]);
        let mut responses = client.append_entries(stream).await.unwrap().into_inner();
        let response = responses.message().await.unwrap().expect("one answer");
        assert!(!response.success && !response.reason.is_empty(), "{response:?}");
        assert_eq!(response.term, TERM.value());
        assert_eq!(responses.message().await.unwrap(), None);
    }
    assert!(one.nothing_arrived());
}

#[tokio::test]
async fn a_stream_speaks_for_one_node_only() {
    let (mut one, _two) = pair().await;
    let mut client = client(connect(&one.address.to_string(), None).await.unwrap());
    let request = |from| AppendEntriesRequest {
        identity: Some(Identity { from_node: from, ..identity_of_two() }),
        leader_id: from,
        heartbeat: true,
        ..Default::default()
    };
    let stream = tokio_stream::iter([request(2), request(3), request(2)]);
    let mut responses = client.append_entries(stream).await.unwrap().into_inner();
    let response = responses.message().await.unwrap().expect("one answer");
    assert!(response.reason.contains("from another node"), "{response:?}");
    assert_eq!(responses.message().await.unwrap(), None);
    assert!(matches!(one.message().await, (TWO, Message::Heartbeat(_))));
    assert!(one.nothing_arrived());
}

#[tokio::test]
async fn a_node_whose_disk_was_wiped_hears_of_it() {
    let (first, second) = (listener(), listener());
    let addresses = [first.local_addr().unwrap(), second.local_addr().unwrap()];
    let known = directory(TWO, 1, &addresses);
    let (client, peers) = (known.client_address.clone(), known.peers());
    let own = known.peer_address.clone();
    let wiped = Directory::new(TWO, disk(22), client, own, None, BTreeMap::clone(&peers));
    let _one = Node::start(directory(ONE, 1, &addresses), first);
    let two = Node::start(wiped, second);
    let words = timeout(DEADLINE, two.transport.refused()).await.expect("a refusal");
    assert!(words.starts_with("node 1 rejects this node: node 2 is registered"), "{words}");
}

#[tokio::test]
async fn rule_20_an_introduction_is_refused_until_the_disk_is_recorded() {
    let dir = TempDir::new().unwrap();
    let data = DataDir::open(dir.path(), ONE, Bootstrap::Yes).unwrap();
    let transport = blocking::transport_of(&data);
    let two = Identity { from_node: 2, incarnation: disk(2).to_string(), ..Identity::default() };
    // The file cannot be replaced by a directory's name.
    let blocked = dir.path().join("disks.new");
    std::fs::create_dir(&blocked).unwrap();
    for _ in 0..2 {
        transport.shared.meet(&two).expect_err("it cannot be written");
    }
    std::fs::remove_dir(&blocked).unwrap();
    transport.shared.meet(&two).expect("it is recorded");
    assert_eq!(data.disks().met, [(TWO, disk(2))].into());
}

#[tokio::test]
async fn one_stray_node_does_not_stop_a_healthy_one() {
    let (first, second, third) = (listener(), listener(), listener());
    let addresses = [&first, &second, &third].map(|listener| listener.local_addr().unwrap());
    let one = Node::start(directory(ONE, 1, &addresses), first);
    let _stray = Node::start(directory(TWO, 2, &addresses), second);
    let shared = &one.transport.shared;
    until("refusal", || !shared.refusals.lock().unwrap().is_empty()).await;
    assert_eq!(*shared.refused.borrow(), None);

    let _stray = Node::start(directory(NodeId::new(3), 2, &addresses), third);
    let words = timeout(DEADLINE, one.transport.refused()).await.expect("a majority refuses");
    assert!(words.contains("belongs to cluster"), "{words}");
}

#[tokio::test]
async fn a_handshake_that_went_astray_blames_neither_side() {
    let (one, _two) = pair().await;
    let mut client = client(connect(&one.address.to_string(), None).await.unwrap());
    let identity = Some(Identity { to_node: 3, ..identity_of_two() });
    let request = HandshakeRequest { identity, ..Default::default() };
    assert_eq!(client.handshake(request).await.unwrap_err().code(), Code::NotFound);
    let response = client.handshake(handshake_of_two(FEATURE_LEVEL)).await.unwrap().into_inner();
    assert_eq!(response.client_address, "client-of-1:1");
}

#[tokio::test]
async fn a_member_of_an_old_release_is_refused_with_the_steps_to_take() {
    let (one, _two) = pair().await;
    let mut client = client(connect(&one.address.to_string(), None).await.unwrap());
    for level in [0, 1, 2] {
        let status = client.handshake(handshake_of_two(level)).await.unwrap_err();
        assert!(status.message().contains(UPGRADE_STEPS), "{status}");
    }
}

fn handshake_of_two(level: u32) -> HandshakeRequest {
    let levels = FeatureLevels { supported: level, allowed: level };
    HandshakeRequest {
        identity: Some(identity_of_two()),
        levels: Some(levels),
        ..Default::default()
    }
}
