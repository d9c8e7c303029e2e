//! Subscribers that ask for the notices of deleted streams and redacted events.

use quorate::pb::event::v1::{
    AppendRequest, DeleteStreamRequest, Event, EventFilter, ReadRequest, RedactEventRequest,
    SubscribeRequest,
};
use quorate::{
    client::{Client, EventSubscription},
    testing::Cluster,
};
use tokio::time::timeout;
use tonic::Code;

use crate::{LIMIT, PROGRAM, cli::Cli, raw_grpc::event, settle};

/// The next events and notices as text, such as `a@1` and `a deleted@1`.
async fn next(subscription: &mut EventSubscription, count: usize) -> String {
    let mut all = Vec::new();
    while all.len() < count {
        let response = timeout(LIMIT, subscription.next()).await.expect("in time");
        let response = response.expect("unbroken").expect("it has no end");
        all.extend(
            response.events.iter().map(|event| format!("{}@{}", event.stream, event.version)),
        );
        all.extend(response.deletions.iter().map(|deletion| {
            let what = if deletion.redacted { "redacted" } else { "deleted" };
            format!("{} {what}@{}", deletion.stream, deletion.version)
        }));
    }
    all.join(", ")
}

#[tokio::test]
async fn a_subscriber_gets_the_notices_of_its_streams_in_order_with_their_events() {
    let cluster = settle(Cluster::processes(PROGRAM, 1).await).await;
    let events = cluster.client().events();
    let append = async |stream: &str| {
        let (stream, new) = (stream.to_owned(), vec![event("", "T")]);
        events.append(AppendRequest { stream, events: new, ..Default::default() }).await.unwrap();
    };
    let delete = async |stream: &str| {
        let request = DeleteStreamRequest { stream: stream.to_owned(), ..Default::default() };
        events.delete_stream(request).await.unwrap();
    };
    let asking = SubscribeRequest { deletions: true, ..Default::default() };
    let subscribe = async |request: SubscribeRequest| events.subscribe(request).await.unwrap();
    append("old").await;
    delete("old").await;
    append("a").await;
    append("b").await;

    let mut live = subscribe(SubscribeRequest { from_end: true, ..asking.clone() }).await;
    let redact = RedactEventRequest { stream: "a".into(), version: 1, ..Default::default() };
    events.redact_event(redact).await.unwrap();
    assert_eq!(next(&mut live, 1).await, "a redacted@1");
    // No event follows, so only the notice can wake the subscriber.
    delete("b").await;
    assert_eq!(next(&mut live, 1).await, "b deleted@1");
    append("b").await;
    assert_eq!(next(&mut live, 1).await, "b@2");

    let filters = vec![EventFilter { stream_prefix: "b".into(), ..Default::default() }];
    for (request, expected) in [
        (SubscribeRequest { from: 4, ..asking.clone() }, "a redacted@1, b deleted@1, b@2"),
        (SubscribeRequest { from: 4, from_deletion: 3, ..asking.clone() }, "b deleted@1, b@2"),
        (SubscribeRequest { from: 4, filters, ..asking.clone() }, "b deleted@1, b@2"),
        (SubscribeRequest { stream: "b".into(), from: 2, ..asking.clone() }, "b deleted@1, b@2"),
        (SubscribeRequest { stream: "a".into(), from: 2, ..asking.clone() }, "a redacted@1"),
        (SubscribeRequest { from: 4, ..Default::default() }, "b@2"),
        (asking.clone(), "a@1, b@2"),
    ] {
        let count = expected.split(", ").count();
        assert_eq!(
            next(&mut subscribe(request.clone()).await, count).await,
            expected,
            "{request:?}"
        );
    }
    let mut ahead = subscribe(SubscribeRequest { from_deletion: 5, ..asking }).await;
    assert_eq!(ahead.next().await.unwrap_err().code(), Code::OutOfRange);

    let command = ["events", "subscribe", "--deletions", "--from", "4", "--limit", "1"];
    let printed = Cli::of(&cluster).run(&command).await.stdout;
    let line = r#"{"deletion":2,"stream":"a","version":1,"position":3,"redacted":true}"#;
    assert_eq!(printed.trim_end(), line);
}

#[tokio::test]
async fn a_subscription_that_resumes_after_an_erasure_ends_instead_of_skipping_events() {
    let cluster = settle(Cluster::processes(PROGRAM, 1).await).await;
    let (events, cli) = (cluster.client().events(), Cli::of(&cluster));
    let append = async |count| {
        let (stream, new) = ("reused".to_owned(), vec![event("", "T"); count]);
        events.append(AppendRequest { stream, events: new, ..Default::default() }).await.unwrap();
    };
    let resume = async |last_position| {
        let stream = "reused".to_owned();
        let request = SubscribeRequest { stream, from: 3, last_position, ..Default::default() };
        events.subscribe(request).await.unwrap()
    };
    append(3).await;
    assert_eq!(next(&mut resume(2).await, 1).await, "reused@3");

    cli.run(&["events", "delete", "reused", "--all"]).await;
    cli.run(&["events", "erase", "reused"]).await;
    append(4).await;
    assert_eq!(resume(2).await.next().await.unwrap_err().code(), Code::NotFound);
    assert_eq!(next(&mut resume(5).await, 2).await, "reused@3, reused@4");
    assert_eq!(resume(8).await.next().await.unwrap_err().code(), Code::OutOfRange);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_read_of_a_stream_that_is_erased_meanwhile_ends_instead_of_joining_its_successor() {
    let cluster = settle(Cluster::processes(PROGRAM, 1).await).await;
    let (events, cli) = (cluster.client().events(), Cli::of(&cluster));
    let stream = || "reused".to_owned();
    let append = async |count, bytes| {
        let new = Event { data: Some(vec![0; bytes].into()), ..event("", "T") };
        for _ in 0..count {
            let events_of_one = vec![new.clone()];
            let request =
                AppendRequest { stream: stream(), events: events_of_one, ..Default::default() };
            events.append(request).await.unwrap();
        }
    };
    // More than the windows and queues of a read hold.
    const OLD: u64 = 48;
    append(OLD, 1 << 20).await;
    let mut reads = Vec::new();
    for backwards in [false, true, false, true] {
        // Each has a connection of its own, so that the others do not use up its window.
        let client =
            Client::builder().endpoints([cluster.endpoint(1)]).timeout(LIMIT).build().unwrap();
        let request = ReadRequest { stream: stream(), backwards, ..Default::default() };
        let mut read = client.events().read(request);
        read.next().await.unwrap().unwrap();
        reads.push(read);
    }
    cli.run(&["events", "delete", "reused", "--all"]).await;
    cli.run(&["events", "erase", "reused"]).await;

    for (i, mut read) in reads.into_iter().enumerate() {
        if i == 2 {
            append(OLD + 1, 0).await;
        }
        let error = loop {
            match read.next().await {
                Ok(Some(page)) => assert!(page.events.iter().all(|event| event.position <= OLD)),
                Ok(None) => panic!("read {i} has ended as if it were complete"),
                Err(error) => break error,
            }
        };
        assert!(error.to_string().contains("was erased during the read"), "{error}");
    }
    for (backwards, from) in [(false, 3), (true, 1)] {
        let resume = async |last_position| {
            let request = ReadRequest { stream: stream(), from, backwards, ..Default::default() };
            events.read(ReadRequest { last_position, ..request }).next().await
        };
        assert_eq!(resume(2).await.unwrap_err().code(), Code::NotFound);
        assert_eq!(resume(OLD + 2).await.unwrap().unwrap().events[0].version, from);
    }
}
