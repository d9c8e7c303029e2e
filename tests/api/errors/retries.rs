//! Tests of the responses to retries, of the effects of an ended session, and of what only nodes
//! may change.

use quorate::pb::{
    discovery::v1::{
        DeregisterRequest, InstanceState, RegisterRequest, RenewRequest, ResolveRequest,
        SetInstanceStateRequest,
    },
    kv::v1::PutRequest,
    lock::v1::{AcquireRequest, ReleaseRequest},
    session::v1::{CloseSessionRequest, KeepAliveRequest, OpenSessionRequest},
};
use tonic::Code;
use uuid::{Builder, Uuid};

use crate::{
    raw_grpc::{Node, put, refused, span},
    settled,
};

#[tokio::test]
async fn a_retry_never_gets_a_lock_that_another_holds() {
    let cluster = settled().await;
    let (mut node, mut other) = (Node::of(&cluster, 1).await, Node::of(&cluster, 2).await);
    let request = AcquireRequest {
        name: "x".to_owned(),
        ttl: span(1, 0),
        request_id: Uuid::new_v4().to_string(),
        ..Default::default()
    };
    let first = node.lock.acquire(request.clone()).await.expect("granted").into_inner();
    let again = other.lock.acquire(request.clone()).await.expect("in force").into_inner();
    assert_eq!(again, first);
    // Waits until the first grant has expired.
    let next = AcquireRequest { name: "x".to_owned(), ttl: span(60, 0), ..Default::default() };
    let next = other.lock.acquire(next).await.expect("granted").into_inner();
    assert!(next.fencing_token > first.fencing_token);

    for node in [&mut node, &mut other] {
        let answer = node.lock.acquire(request.clone()).await;
        let info = refused("acquire", answer, Code::FailedPrecondition, "GRANT_ENDED");
        assert_eq!(info.metadata["lock"], "x");
        assert_eq!(info.metadata["fencing_token"], first.fencing_token.to_string());
    }
    let (name, fencing_token) = ("x".to_owned(), next.fencing_token);
    let release = ReleaseRequest { name, fencing_token, ..Default::default() };
    node.lock.release(release).await.expect("the other one holds it still");
}

#[tokio::test]
async fn of_a_large_answer_a_retry_learns_the_revision() {
    let cluster = settled().await;
    let mut node = Node::of(&cluster, 1).await;
    node.put("k", &"x".repeat(1 << 20)).await;
    let request_id = Builder::from_unix_timestamp_millis(1, &[7; 10]).into_uuid().to_string();
    let replace = PutRequest { prev_kv: true, request_id, ..put("k", "2") };
    let done = node.kv.put(replace.clone()).await.expect("written").into_inner();
    node.put("k", "3").await;
    let answer = node.kv.put(replace).await;
    let info = refused("put", answer, Code::AlreadyExists, "RESULT_NOT_KEPT");
    assert_eq!(info.metadata["revision"], done.revision.to_string());
    assert_eq!(node.get("k", false).await.expect("read").as_deref(), Some("3"));
}

#[tokio::test]
async fn a_session_that_is_gone_leaves_the_others_on_its_stream_alive() {
    let cluster = settled().await;
    let mut node = Node::of(&cluster, 1).await;
    let opened = node.session.open_session(OpenSessionRequest::default()).await.expect("opened");
    let alive = opened.into_inner().session_id;
    let renewals = [alive, 9_999_999, alive]
        .map(|session_id| KeepAliveRequest { session_id, ..Default::default() });
    let answers = node.session.keep_alive(tokio_stream::iter(renewals)).await.expect("a stream");
    let mut answers = answers.into_inner();
    let mut reported = Vec::new();
    while let Some(answer) = answers.message().await.expect("the stream ends well") {
        reported.push((answer.session_id, answer.ttl.is_some(), answer.expired));
    }
    assert_eq!(reported, [(alive, true, false), (9_999_999, false, true), (alive, true, false)]);
}

#[tokio::test]
async fn only_the_nodes_change_the_instances_of_their_service() {
    let cluster = settled().await;
    let mut node = Node::of(&cluster, 1).await;
    let service = "quorate".to_owned();
    let resolve = ResolveRequest { service: service.clone(), ..Default::default() };
    let found = node.discovery.resolve(resolve.clone()).await.expect("found").into_inner();
    let registered = found.instances.first().expect("three instances").clone();
    let before = node.footprint().await;

    let malformed = "INVALID_ARGUMENT";
    for instance_id in ["", "x", &*registered.instance_id] {
        let instance_id = instance_id.to_owned();
        let register = RegisterRequest {
            service: service.clone(),
            instance_id: instance_id.clone(),
            address: "127.0.0.1:1".to_owned(),
            metadata: [("peer_address".to_owned(), "127.0.0.1:1".to_owned())].into(),
            ..Default::default()
        };
        let answer = node.discovery.register(register).await;
        refused("register", answer, Code::InvalidArgument, malformed);
        let drain = SetInstanceStateRequest {
            service: service.clone(),
            instance_id: instance_id.clone(),
            state: InstanceState::Draining.into(),
            ..Default::default()
        };
        let answer = node.discovery.set_instance_state(drain).await;
        refused("set state", answer, Code::InvalidArgument, malformed);
        let renew = RenewRequest {
            service: service.clone(),
            instance_id: instance_id.clone(),
            registration_id: 0,
        };
        refused("renew", node.discovery.renew(renew).await, Code::InvalidArgument, malformed);
        let gone =
            DeregisterRequest { service: service.clone(), instance_id, ..Default::default() };
        let answer = node.discovery.deregister(gone).await;
        refused("deregister", answer, Code::InvalidArgument, malformed);
    }
    // The session that keeps a node registered cannot be used either.
    let session_id = registered.session_id;
    let close = CloseSessionRequest { session_id, ..Default::default() };
    let answer = node.session.close_session(close).await;
    refused("close", answer, Code::NotFound, "SESSION_NOT_FOUND");
    let bound = AcquireRequest { name: "x".to_owned(), session_id, ..Default::default() };
    refused("acquire", node.lock.acquire(bound).await, Code::NotFound, "SESSION_NOT_FOUND");
    let renewal = tokio_stream::once(KeepAliveRequest { session_id, ..Default::default() });
    let mut answers = node.session.keep_alive(renewal).await.expect("a stream").into_inner();
    assert!(answers.message().await.expect("an answer").is_some_and(|answer| answer.expired));

    assert_eq!(node.footprint().await, before, "refusals changed something");
    let found = node.discovery.resolve(resolve).await.expect("found").into_inner();
    assert!(found.instances.contains(&registered));
}
