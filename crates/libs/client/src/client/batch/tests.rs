//! The outcomes of two calls that have left on a stream, for each way in which a node may respond.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use tokio::{runtime::Handle, time::Instant};
use tonic::{Status, body::Body};

use super::stream::BatchStream;
use quorate_balance::{CallError, MessageOutcome as Outcome};
use quorate_proto::{
    batch::v1::{Answer, Call, ExchangeResponse},
    batching::framed,
    command::v1::Reason,
    refusal,
    status::{from_refusal, to_refusal},
};
use quorate_resilience::BoxFuture;
use quorate_types::Duration;

/// The size of the largest response that the callers accept.
const RESPONSE_BYTES_MAX: usize = 8;

/// Sends the calls 1 and 2, and describes their outcomes after this response.
async fn outcomes(response: Result<Response<Body>, CallError>) -> Vec<String> {
    let open = |mut requests: Body| -> BoxFuture<Result<Response<Body>, CallError>> {
        Box::pin(async move {
            requests.frame().await.expect("the calls leave").expect("they are encoded");
            response
        })
    };
    let until = Instant::now() + Duration::from_secs(600);
    let stream = BatchStream::open(open, until, &Handle::current());
    let add = || Arc::clone(&stream).add(Call::default(), None, RESPONSE_BYTES_MAX);
    let mut outcomes = Vec::new();
    for ticket in [add(), add()] {
        outcomes.push(match ticket.expect("the stream is open").outcome().await {
            Outcome::Response(message, _) => String::from_utf8_lossy(&message).into_owned(),
            Outcome::Status(status) => format!("{:?}", status.code()),
            Outcome::Unknown(status) => {
                assert!(to_refusal(&status).is_none(), "it reads as a refusal: {status:?}");
                "unknown".to_owned()
            }
            Outcome::NotBegun => "not begun".to_owned(),
        });
    }
    outcomes
}

/// A response with one message and this status.
fn streamed(message: &[u8], status: &Status) -> Response<Body> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("it is valid");
    let data = Full::new(framed(message).expect("it is small"));
    Response::new(Body::new(data.with_trailers(ready(Some(Ok(trailers))))))
}

fn answered(answers: Vec<Answer>, closed: bool, status: &Status) -> Response<Body> {
    streamed(&ExchangeResponse { answers, closed }.encode_to_vec(), status)
}

fn answer(id: u64, response: &'static str, more: bool) -> Answer {
    Answer { id, response: Bytes::from(response), more, ..Answer::default() }
}

fn overloaded() -> Status {
    from_refusal(refusal(Reason::Overloaded, "full"))
}

#[tokio::test]
async fn only_closed_proves_that_an_unanswered_call_was_not_begun() {
    for status in [Status::ok(""), overloaded(), Status::unauthenticated("revoked")] {
        for (closed, second) in [(false, "unknown"), (true, "not begun")] {
            let response = answered(vec![answer(1, "one", false)], closed, &status);
            assert_eq!(outcomes(Ok(response)).await, ["one", second], "{status}");
        }
    }
}

#[tokio::test]
async fn a_refused_stream_has_begun_no_call_and_a_failed_one_may_have() {
    for (status, expected) in [
        (overloaded(), "not begun"),
        (Status::unimplemented(""), "not begun"),
        (Status::unavailable("a proxy has lost its upstream"), "unknown"),
        (Status::resource_exhausted("a proxy is full"), "unknown"),
    ] {
        assert_eq!(outcomes(Ok(status.into_http())).await, [expected; 2]);
    }
    assert_eq!(outcomes(Err(CallError::Broken("reset".into()))).await, ["unknown"; 2]);
}

#[tokio::test]
async fn parts_are_joined_by_their_ids_and_a_refusal_ends_only_its_call() {
    let refused = Answer { id: 2, code: 9, ..Answer::default() };
    let answers = vec![answer(1, "a", true), answer(2, "x", true), refused, answer(1, "b", false)];
    let response = answered(answers, true, &Status::ok(""));
    assert_eq!(outcomes(Ok(response)).await, ["ab", "FailedPrecondition"]);
}

#[tokio::test]
async fn malformed_answers_never_become_a_response() {
    let ok = Status::ok("");
    assert_eq!(outcomes(Ok(streamed(b"\xff", &ok))).await, ["unknown"; 2]);
    for (answers, expected) in [
        (vec![answer(3, "stray", false), answer(1, "half", true)], ["unknown", "unknown"]),
        (vec![answer(1, "one", false), answer(1, "again", false)], ["one", "unknown"]),
        (vec![answer(1, "12345", true), answer(1, "6789", false)], ["OutOfRange", "unknown"]),
    ] {
        assert_eq!(outcomes(Ok(answered(answers, false, &ok))).await, expected);
    }
}

#[tokio::test]
async fn a_stream_stays_below_the_limits_of_nginx_and_of_the_smallest_node() {
    let (sender, sizes) = tokio::sync::oneshot::channel();
    let open = |mut requests: Body| -> BoxFuture<Result<Response<Body>, CallError>> {
        Box::pin(async move {
            let mut sizes = Vec::new();
            while let Some(frame) = requests.frame().await {
                sizes.push(frame.expect("it is encoded").into_data().expect("it is data").len());
            }
            sender.send(sizes).expect("the test waits");
            Ok(answered(Vec::new(), true, &Status::ok("")))
        })
    };
    let until = Instant::now() + Duration::from_secs(600);
    let stream = BatchStream::open(open, until, &Handle::current());
    let call = Call { request: vec![7; 16 << 10].into(), ..Call::default() };
    let add = |_| Arc::clone(&stream).add(call.clone(), Some(until), RESPONSE_BYTES_MAX);
    let tickets = Vec::from_iter((0..100).map_while(add));
    assert!(stream.is_full() && tickets.len() > 50);
    let sizes = sizes.await.unwrap();
    assert!(sizes.iter().sum::<usize>() < 1 << 20 && sizes.iter().all(|size| *size < 64 << 10));
    for ticket in tickets {
        ticket.outcome().await;
    }
    assert!(!stream.is_accepted(), "a proxy that buffers requests responds only after their end");
}
