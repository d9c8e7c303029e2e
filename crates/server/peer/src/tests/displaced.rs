//! Tests that a stream which a peer has abandoned cannot silence the one that it uses.

use tokio_stream::StreamExt as _;

use super::*;

#[tokio::test]
async fn a_stream_ends_if_a_late_one_takes_its_responses() {
    // Node 2 does not run, so that only these streams speak for it.
    let (own, absent) = (listener(), listener());
    let addresses = [own.local_addr().unwrap(), absent.local_addr().unwrap()];
    let mut one = Node::start(directory(ONE, 1, &addresses), own);
    let mut client = client(connect(&one.address.to_string(), None).await.unwrap());
    let identity = Some(identity_of_two());

    for heartbeat in [false, true] {
        let first = AppendEntriesRequest {
            identity: identity.clone(),
            leader_id: TWO.value(),
            heartbeat,
            ..Default::default()
        };
        let open = tokio_stream::once(first.clone()).chain(tokio_stream::pending());
        let mut used = client.append_entries(open).await.unwrap().into_inner();
        one.message().await;
        let _late = client.append_entries(tokio_stream::once(first)).await.unwrap();
        one.message().await;
        let end = timeout(DEADLINE, used.message()).await.expect("the stream ends");
        assert_eq!(end.unwrap_err().code(), Code::Aborted);
    }

    let first =
        ForwardRequest { identity, reads: vec![ReadIndex::default()], ..Default::default() };
    let open = tokio_stream::once(first.clone()).chain(tokio_stream::pending());
    let mut used = client.forward(open).await.unwrap().into_inner();
    one.wait("request", |event| matches!(event, Event::Forwarded(..)).then_some(())).await;
    let _late = client.forward(tokio_stream::once(first)).await.unwrap();
    let end = timeout(DEADLINE, used.message()).await.expect("the stream ends");
    assert_eq!(end.unwrap(), None);
}
