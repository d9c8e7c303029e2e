//! Tests of the request id with which a change is repeated when the cluster refuses the first id.

use uuid::Uuid;

use super::*;

/// The cluster's refusal of an id.
fn refusal(reason: &str) -> Turn {
    let facts = [("cluster_time_ms".to_owned(), (1_u64 << 42).to_string())];
    let details = ErrorDetails::with_error_info(reason, "quorate", facts);
    Turn::Refuse(Status::with_error_details(Code::FailedPrecondition, "no", details))
}

#[tokio::test]
async fn a_new_request_that_is_taken_for_a_forgotten_one_gets_an_id_of_the_clusters_time() {
    let node = Node::start([refusal("REQUEST_FORGOTTEN")]).await;
    put(&client(&[node.endpoint()], LIMIT)).await.expect("the second id is taken");
    let ids = node.script().request_ids.clone();
    let times: Vec<_> =
        ids.iter().map(|id| Uuid::parse_str(id).expect("a UUID").as_u128() >> 80).collect();
    assert!(times[0] < 1 << 42 && times[1] >= 1 << 42, "{ids:?}");
}

#[tokio::test]
async fn a_forgotten_request_that_may_have_been_carried_out_is_not_sent_under_another_id() {
    let node = Node::start([Turn::Break, refusal("REQUEST_FORGOTTEN")]).await;
    let error = put(&client(&[node.endpoint()], LIMIT)).await.expect_err("no node knows");
    assert_eq!((error.reason_name(), error.outcome_unknown()), ("OUTCOME_UNKNOWN", true));
    let ids = node.script().request_ids.clone();
    assert_eq!(ids, [ids[0].clone(), ids[0].clone()]);
}

#[tokio::test]
async fn what_was_granted_and_has_ended_is_asked_for_again_under_a_new_id() {
    let node = Node::start([Turn::Break, refusal("GRANT_ENDED")]).await;
    put(&client(&[node.endpoint()], LIMIT)).await.expect("the second id is taken");
    let ids = node.script().request_ids.clone();
    assert_eq!((ids.len(), ids[0] == ids[1], ids[1] == ids[2]), (3, true, false), "{ids:?}");
}

#[tokio::test]
async fn an_id_that_the_caller_gave_is_never_replaced() {
    let node = Node::start([refusal("GRANT_ENDED")]).await;
    let request = PutRequest { request_id: Uuid::new_v4().to_string(), ..Default::default() };
    let error = client(&[node.endpoint()], LIMIT).kv().put(request).await.expect_err("refused");
    assert_eq!(error.reason_name(), "GRANT_ENDED");
    assert_eq!(node.script().request_ids.len(), 1);
}
