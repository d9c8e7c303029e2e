//! Tests of which reads are forwarded, and their results; the node and its peers are fakes.

use std::sync::Mutex;

use tokio::time::timeout;

use super::*;
use crate::{Admission, Arrival, Class, Drain, Kind, Limits, Operation};
use quorate_proto::kv::v1::{RangeRequest, RangeResponse};

const RANGE: &str = "/quorate.kv.v1.KvService/Range";

/// The peers.
#[derive(Debug, Default)]
struct Others {
    needed: bool,
    answers: Mutex<Vec<Option<Result<Bytes, Refusal>>>>,
    asked: Mutex<Vec<(&'static str, Bytes)>>,
}

impl Others {
    fn new(needed: bool, mut responses: Vec<Option<Result<Bytes, Refusal>>>) -> Self {
        responses.reverse();
        Self { needed, answers: Mutex::new(responses), asked: Mutex::default() }
    }

    fn asked(&self) -> usize {
        self.asked.lock().unwrap().len()
    }
}

impl PeerReads for Others {
    fn is_needed(&self) -> bool {
        self.needed
    }

    fn ask(
        &self,
        method: &'static str,
        message: Bytes,
        _: Principal,
        _: Option<Instant>,
    ) -> PeerResponse<'_> {
        self.asked.lock().unwrap().push((method, message));
        let response = self.answers.lock().unwrap().pop().flatten();
        Box::pin(async move { response })
    }
}

fn call() -> Call {
    static READ: Operation =
        Operation::new(RANGE, Kind::Read, Class::Keys, crate::Permission::OfRequest);
    let metrics = quorate_metrics::Metrics::new();
    let admission =
        Admission::new(&Limits::default(), Drain::default(), Default::default(), &metrics);
    let arrival = Arrival {
        operation: &READ,
        principal: Principal::Anonymous,
        connection: None,
        timeout: None,
    };
    Call { deadline: None, ..admission.admit(arrival).unwrap().0.0 }
}

fn range() -> RangeRequest {
    RangeRequest { key: "a".into(), ..RangeRequest::default() }
}

fn peer_response() -> RangeResponse {
    RangeResponse { count: 1, revision: 9, ..RangeResponse::default() }
}

fn given() -> Option<Result<Bytes, Refusal>> {
    Some(Ok(peer_response().encode_to_vec().into()))
}

fn refused_locally() -> Refusal {
    refusal(Reason::NoQuorum, "no leader in time")
}

async fn find_with(
    others: &Others,
    call: &Call,
    local: impl Future<Output = Result<(), Refusal>>,
) -> Result<RangeResponse, Refusal> {
    match find(others, &range(), call, local).await? {
        ReadSource::Local => panic!("there is no state here"),
        ReadSource::Peer(response) => Ok(*response.downcast().expect("it answers a range")),
    }
}

/// The result of `find` if this node never responds; `None` if there is none.
async fn find_without_local_state(
    others: &Others,
    call: &Call,
) -> Option<Result<RangeResponse, Refusal>> {
    let found = find_with(others, call, std::future::pending());
    timeout(Duration::from_secs(60), found).await.ok()
}

#[tokio::test(start_paused = true)]
async fn a_read_that_could_only_wait_is_forwarded_at_once() {
    let (others, began) = (Others::new(true, vec![given()]), Instant::now());
    let found = find_without_local_state(&others, &call()).await.expect("an answer");
    assert_eq!(found.expect("not a refusal"), peer_response());
    assert_eq!(Instant::now(), began);
    let asked = others.asked.lock().unwrap();
    assert_eq!(asked[..], [(RANGE, range().encode_to_vec().into())]);
}

#[tokio::test(start_paused = true)]
async fn a_read_that_waits_for_long_is_forwarded_although_nothing_seems_wrong() {
    for (left, delay) in [(None, FORWARD_DELAY), (Some(100), Duration::from_millis(50))] {
        let (others, began) = (Others::new(false, vec![given()]), Instant::now());
        let deadline = left.map(|left| began + Duration::from_millis(left));
        let call = Call { deadline, ..call() };
        find_without_local_state(&others, &call).await.expect("an answer").expect("not a refusal");
        let waited = began.elapsed();
        assert!((delay..delay * 2).contains(&waited), "{left:?}: {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_is_never_forwarded_twice() {
    let call = Call {
        principal: Principal::Forwarded(quorate_types::NodeId::new(2), Principal::Anonymous.into()),
        ..call()
    };
    let needed = Others::new(true, vec![given()]);
    let refused =
        find_without_local_state(&needed, &call).await.expect("at once").expect_err("refused");
    let reason = Some(refused.reason());
    assert_eq!(reason, Some(Reason::NotLeader), "{refused:?}");
    assert_eq!(needed.asked(), 0);
    let slow = Others::new(false, vec![given()]);
    assert!(find_without_local_state(&slow, &call).await.is_none(), "it waits here, and only here");
    assert_eq!(slow.asked(), 0);
}

#[tokio::test(start_paused = true)]
async fn if_no_other_node_can_respond_this_node_refuses_as_ever() {
    let others = Others::new(true, Vec::new());
    let local = async {
        sleep_until(Instant::now() + Duration::from_secs(2)).await;
        Err(refused_locally())
    };
    let refused = find_with(&others, &call(), local).await.expect_err("refused");
    assert_eq!(refused.message, refused_locally().message);
    assert!(others.asked() > 1, "asked once only");
}

#[tokio::test(start_paused = true)]
async fn others_are_asked_again_until_one_can_say() {
    let damaged = Some(Ok(Bytes::from_static(b"\xff")));
    let others = Others::new(true, vec![None, damaged, given()]);
    let found = find_without_local_state(&others, &call()).await.expect("an answer");
    assert_eq!(found.expect("not a refusal"), peer_response());
    assert_eq!(others.asked(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_peers_refusal_of_the_read_goes_to_the_client() {
    let compacted = refusal(Reason::Compacted, "revision 3 was compacted");
    let others = Others::new(true, vec![Some(Err(compacted))]);
    let refused = find_without_local_state(&others, &call()).await.expect("an answer");
    let refused = refused.expect_err("a refusal");
    assert_eq!(Some(refused.reason()), Some(Reason::Compacted));
}
