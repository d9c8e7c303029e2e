//! The guarantees of `BatchService.Exchange`, with plain gRPC, so that nothing is retried.

use std::{collections::BTreeSet, time::Duration};

use prost::Message as _;
use quorate::{
    client::{Append, Token},
    pb::{
        CLUSTER_ID_KEY, Unary,
        auth::v1::{CreateNamespaceRequest, DeleteUserRequest},
        batch::v1::{
            Answer, Call, ExchangeRequest, ExchangeResponse,
            batch_service_client::BatchServiceClient,
        },
        batching::CALLS_MAX,
        event::v1::RedactEventRequest,
        kv::v1::{RangeRequest, RangeResponse},
        lab::v1::NodeFault,
    },
    testing::Cluster,
};
use tokio::{
    sync::mpsc::{UnboundedSender, unbounded_channel},
    time::timeout,
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use super::{completed, nodes, streams, sum};
use crate::{
    LIMIT, eventually,
    limits::{
        shares::user,
        unread::{closed_window, framed, send},
    },
    raw_grpc::{put, refused, span},
};

struct Exchange {
    requests: UnboundedSender<ExchangeRequest>,
    responses: Streaming<ExchangeResponse>,
}

impl Exchange {
    async fn open(cluster: &Cluster, id: u64, token: Option<&Token>) -> Self {
        let header = token.map(|token| ("authorization", format!("Bearer {}", token.expose())));
        Self::open_with(cluster, id, header).await
    }

    async fn open_with(cluster: &Cluster, id: u64, header: Option<(&'static str, String)>) -> Self {
        let (requests, queue) = unbounded_channel();
        let mut request = Request::new(UnboundedReceiverStream::new(queue));
        if let Some((key, value)) = header {
            request.metadata_mut().insert(key, value.parse().expect("it is ASCII"));
        }
        let stub = BatchServiceClient::connect(format!("http://{}", cluster.endpoint(id))).await;
        let response = stub.expect("the node listens").exchange(request).await;
        Self { requests, responses: response.expect("it is admitted").into_inner() }
    }

    fn send(&self, calls: impl IntoIterator<Item = Call>) {
        // The node may have ended the stream.
        let _sent = self.requests.send(ExchangeRequest { calls: Vec::from_iter(calls) });
    }

    async fn next(&mut self) -> Result<Option<ExchangeResponse>, Status> {
        timeout(LIMIT, self.responses.message()).await.expect("the node responds")
    }

    /// Reads until so many calls have ended. Returns their answers with whole responses, by id.
    async fn answers(&mut self, count: usize) -> Vec<Answer> {
        let (mut ended, mut parts) = (Vec::new(), Vec::<Answer>::new());
        while ended.len() < count {
            let response = self.next().await.expect("it is open").expect("it is open");
            for answer in response.answers {
                if answer.more {
                    parts.push(answer);
                    continue;
                }
                let own = parts.iter().filter(|part| part.id == answer.id).chain([&answer]);
                let whole = Vec::from_iter(own.map(|part| &part.response[..])).concat();
                ended.push(Answer { response: whole.into(), ..answer });
            }
        }
        ended.sort_by_key(|answer| answer.id);
        ended
    }

    /// Reads to the end, which must follow `closed`. Returns the answers and the status.
    async fn end(mut self) -> (Vec<Answer>, Result<Option<ExchangeResponse>, Status>) {
        let mut answers = Vec::new();
        loop {
            let response = self.next().await.expect("it is closed first").expect("it is open");
            answers.extend(response.answers);
            if response.closed {
                return (answers, self.next().await);
            }
        }
    }
}

fn call<R: Unary>(id: u64, request: &R) -> Call {
    let (method, request) = (R::METHOD.path.to_owned(), request.encode_to_vec().into());
    Call { id, method, request, ..Call::default() }
}

/// A read that needs neither the leader nor the disk.
fn get(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), stale: true, ..Default::default() }
}

fn codes(answers: &[Answer]) -> Vec<Code> {
    answers.iter().map(|answer| answer.code.into()).collect()
}

fn status(answer: &Answer) -> Result<(), Status> {
    Err(Status::with_details(answer.code.into(), &answer.message, answer.details.clone()))
}

/// Keeps all writes of the first node open.
async fn stall_the_log(cluster: &Cluster) {
    let (lab, lease) = (cluster.client_at(1).lab(), Duration::from_secs(600));
    let fault = NodeFault { sync_delay_ms: 60_000, ..Default::default() };
    lab.add_node_fault(fault, lease).await.expect("it is a laboratory");
}

#[tokio::test]
async fn patient_calls_wait_unread_and_do_not_fill_the_queue_of_the_node() {
    // One connection may have 2,500 calls in the queue.
    let cluster = nodes(1).lab().settings("calls_max = 256\nstreams_max = 10000").start().await;
    let slow = NodeFault { sync_delay_ms: 100, ..Default::default() };
    let lab = cluster.client().lab();
    lab.add_node_fault(slow, Duration::from_secs(600)).await.expect("it is a laboratory");
    let mut exchange = Exchange::open(&cluster, 1, None).await;
    let calls = Vec::from_iter((0..5_000).map(|id| call(id, &put("key", "value"))));
    calls.chunks(CALLS_MAX).for_each(|calls| exchange.send(calls.to_vec()));
    let answers = exchange.answers(calls.len()).await;
    assert_eq!(answers.iter().find(|answer| answer.code != Code::Ok as i32), None);
}

#[tokio::test]
async fn calls_share_a_stream_and_each_has_its_own_outcome_and_metrics() {
    let cluster = nodes(1).start().await;
    let mut exchange = Exchange::open(&cluster, 1, None).await;
    let unknown = Call { id: 5, method: "/no.Such/Method".into(), ..Call::default() };
    let puts = [call(1, &put("a", "1")), call(2, &put("", "1")), call(3, &put("b", "1"))];
    exchange.send(puts.into_iter().chain([call(4, &get("a")), unknown]));
    let answers = exchange.answers(5).await;
    let expected = [Code::Ok, Code::InvalidArgument, Code::Ok, Code::Ok, Code::Unimplemented];
    assert_eq!(codes(&answers), expected);
    refused("an empty key", status(&answers[1]), Code::InvalidArgument, "INVALID_ARGUMENT");
    for (labels, count) in [
        (r#"method="Put",code="OK""#, 2),
        (r#"method="Put",code="INVALID_ARGUMENT""#, 1),
        (r#"method="Range",code="OK""#, 1),
    ] {
        eventually(labels, async || (completed(&cluster, labels).await == count).then_some(()))
            .await;
    }
    assert_eq!(streams(&cluster).await, 1);
}

#[tokio::test]
async fn the_cluster_id_of_a_stream_guards_each_call_that_has_none() {
    let cluster = nodes(1).start().await;
    let client = cluster.client();
    client.events().append(Append::to("s").event("T", "1")).await.unwrap();
    let header = (CLUSTER_ID_KEY, uuid::Uuid::new_v4().to_string());
    let mut exchange = Exchange::open_with(&cluster, 1, Some(header)).await;
    let redact = RedactEventRequest { stream: "s".into(), version: 1, ..Default::default() };
    let own = [(CLUSTER_ID_KEY.to_owned(), client.cluster_id().unwrap())].into();
    exchange.send([call(1, &redact), Call { metadata: own, ..call(2, &redact) }]);
    assert_eq!(codes(&exchange.answers(2).await), [Code::FailedPrecondition, Code::Ok]);
}

#[tokio::test]
async fn a_batch_carries_no_renewal_no_waiting_call_no_stream_and_not_too_many_calls() {
    let cluster = nodes(1).start().await;
    let mut exchange = Exchange::open(&cluster, 1, None).await;
    for name in [
        "lock.v1.LockService/Renew",
        "discovery.v1.DiscoveryService/Renew",
        "session.v1.SessionService/KeepAlive",
        "lock.v1.LockService/Acquire",
        "group.v1.GroupService/Fetch",
        "kv.v1.KvService/Watch",
        "batch.v1.BatchService/Exchange",
    ] {
        exchange.send([Call { method: format!("/quorate.{name}"), ..Call::default() }]);
        let answer = exchange.answers(1).await.remove(0);
        refused(name, status(&answer), Code::InvalidArgument, "INVALID_ARGUMENT");
        assert!(answer.message.contains("cannot carry"), "{name}: {answer:?}");
    }
    exchange.send(vec![call(1, &put("k", "1")); CALLS_MAX + 1]);
    let (answers, end) = exchange.end().await;
    refused("too many calls", end, Code::InvalidArgument, "TOO_LARGE");
    assert!(answers.is_empty() && cluster.client().kv().get("k").await.unwrap().is_none());
}

#[tokio::test]
async fn each_call_keeps_its_deadline_and_a_slow_one_delays_no_other() {
    let cluster = nodes(1).lab().start().await;
    let mut exchange = Exchange::open(&cluster, 1, None).await;
    stall_the_log(&cluster).await;
    let hasty = Call { timeout: span(0, 100_000_000), ..call(2, &put("b", "1")) };
    exchange.send([call(1, &put("a", "1")), hasty, call(3, &get("a"))]);
    let answers = exchange.answers(2).await;
    assert_eq!(Vec::from_iter(answers.iter().map(|answer| answer.id)), [2, 3]);
    assert_eq!(codes(&answers), [Code::DeadlineExceeded, Code::Ok]);
}

#[tokio::test]
async fn a_full_node_rejects_single_calls_and_keeps_the_stream() {
    let cluster = nodes(1).lab().settings("calls_max = 4\nstreams_max = 3").start().await;
    let mut exchange = Exchange::open(&cluster, 1, None).await;
    stall_the_log(&cluster).await;
    // Four calls run, and at most two wait beside the stream.
    for round in [0, 100] {
        exchange.send((round..round + 12).map(|id| call(id, &put("k", "1"))));
        for answer in exchange.answers(6).await {
            refused("a put", status(&answer), Code::ResourceExhausted, "OVERLOADED");
            assert_ne!(answer.id, 0, "the first call is admitted");
        }
    }
}

#[tokio::test]
async fn each_call_is_authorized_by_itself_and_none_after_a_revocation() {
    let cluster = nodes(1).auth().start().await;
    let admin = cluster.client();
    let shop = CreateNamespaceRequest { name: "shop".into(), ..Default::default() };
    admin.auth().create_namespace(shop).await.unwrap();
    let token = user(&cluster, "shop/a", &["shop/writer"]).await;
    let mut exchange = Exchange::open(&cluster, 1, Some(&token)).await;
    let of_admin = format!("Bearer {}", Token::from_file(&cluster.token_file()).unwrap().expose());
    let metadata = [("authorization".to_owned(), of_admin)].into();
    let smuggled = Call { metadata, ..call(3, &put("bank/k", "1")) };
    exchange.send([call(1, &put("shop/k", "1")), call(2, &put("bank/k", "1")), smuggled]);
    let expected = [Code::Ok, Code::PermissionDenied, Code::InvalidArgument];
    assert_eq!(codes(&exchange.answers(3).await), expected);

    let user = DeleteUserRequest { name: "shop/a".into(), ..Default::default() };
    admin.auth().delete_user(user).await.unwrap();
    exchange.send([call(4, &put("shop/late", "1")), call(5, &get("shop/k"))]);
    let (answers, end) = exchange.end().await;
    assert!(codes(&answers).iter().all(|code| *code == Code::Unauthenticated), "{answers:?}");
    assert_eq!(end.unwrap_err().code(), Code::Unauthenticated);
    assert!(admin.kv().get("shop/late").await.unwrap().is_none());
}

#[tokio::test]
async fn large_responses_arrive_whole_beside_small_ones() {
    let cluster = nodes(1).start().await;
    let value = Vec::from_iter((0..=250_u8).cycle().take(1_000_000));
    cluster.client().kv().set("large", value.clone()).await.unwrap();
    let mut exchange = Exchange::open(&cluster, 1, None).await;
    exchange.send((0..12).map(|id| call(id, &get(if id % 3 == 0 { "large" } else { "absent" }))));
    for answer in exchange.answers(12).await {
        assert_eq!(answer.code, 0, "{}", answer.message);
        let kvs = RangeResponse::decode(answer.response).unwrap().kvs;
        assert_eq!(kvs.len(), usize::from(answer.id % 3 == 0));
        assert!(kvs.iter().all(|kv| kv.value == value), "call {}", answer.id);
    }
}

#[tokio::test]
async fn a_drain_answers_each_call_that_it_has_begun_and_makes_none_unknown() {
    let settings = "election_timeout_min = '1s'\nelection_timeout_max = '1200ms'";
    let mut cluster = nodes(3).settings(settings).start().await;
    let leader = cluster.wait_for_leader().await;
    let follower = leader % 3 + 1;
    let mut exchange = Exchange::open(&cluster, follower, None).await;
    let write = |id: u64| call(id, &put(&format!("k/{id}"), "1"));
    exchange.send((0..16).map(write));
    let load = async {
        let (mut next, mut written) = (16, BTreeSet::new());
        loop {
            let response = exchange.next().await.expect("it is closed first").expect("it is open");
            for answer in response.answers {
                match Code::from(answer.code) {
                    Code::Ok => assert!(written.insert(format!("k/{}", answer.id))),
                    code => assert_eq!(code, Code::Unavailable, "{answer:?}"),
                }
                exchange.send([write(next)]);
                next += 1;
            }
            if response.closed {
                return written;
            }
        }
    };
    let stop = async {
        let kv = cluster.client_at(leader).kv();
        eventually("the first write", async || kv.get("k/0").await.ok()?).await;
        cluster.stop(follower).await;
    };
    let (written, ()) = tokio::join!(load, stop);
    refused("the stream", exchange.next().await, Code::Unavailable, "DRAINING");
    let stored = cluster.client_at(leader).kv().list("k/").await.unwrap();
    let stored = stored.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned());
    assert_eq!(BTreeSet::from_iter(stored), written);
}

#[tokio::test]
async fn a_client_that_reads_no_answers_holds_no_slots_of_the_overload_limit() {
    let cluster = nodes(1).start().await;
    cluster.client().kv().set("large", vec![7; 1_000_000]).await.unwrap();
    let reads = (0..4).map(|id| call(id, &get("large")));
    let calls = reads.chain((4..8).map(|id| call(id, &put("k", "1")))).collect();
    let (connection, _runs) = closed_window(&cluster).await;
    let (method, message) = ("batch.v1.BatchService/Exchange", framed(&ExchangeRequest { calls }));
    let (response, _body) = send(&connection, method, &message, false).await;
    let _unread = response.await.expect("it answers");
    eventually("the calls to release their slots", async || {
        let has_ended = completed(&cluster, r#"method="Put""#).await >= 5;
        let in_flight = sum(&cluster, "quorate_overload_in_flight ", "").await;
        let is_open = sum(&cluster, "quorate_grpc_open_requests{", "Exchange").await == 1;
        (has_ended && in_flight == 0 && is_open).then_some(())
    })
    .await;
}
