//! Events by type and tag: reads, subscriptions, and appends whose conditions depend on them.

use quorate::pb::event::v1::{
    AppendRequest, Event, EventFilter, ReadRequest, SubscribeRequest, SubscribeResponse,
};
use tokio::time::timeout;
use tonic::Code;

use crate::{
    LIMIT,
    cli::Cli,
    raw_grpc::{Node, drained, event, refused},
    settled,
};

fn tagged(kind: &str, tag: &str) -> Event {
    Event { tags: vec![tag.to_owned()], ..event("", kind) }
}

fn append(stream: &str, events: Vec<Event>) -> AppendRequest {
    AppendRequest { stream: stream.to_owned(), events, ..Default::default() }
}

fn with(types: &[&str], tags: &[&str]) -> Vec<EventFilter> {
    let owned = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect();
    vec![EventFilter { types: owned(types), tags: owned(tags), ..Default::default() }]
}

#[tokio::test]
async fn a_read_by_key_counts_only_matches_and_reports_how_far_it_has_searched() {
    let cluster = settled().await;
    let mut node = Node::of(&cluster, 1).await;
    let keyed = |key: &'static str| Event { key: Some(key.into()), ..event("", "Paid") };
    let events = ["a", "b", "a", "b", "a", "b"].map(keyed).into();
    node.event.append(append("orders", events)).await.expect("appended");
    for (key, backwards, limit, versions, through) in [
        ("a", false, 0, vec![1, 3, 5], 6),
        ("a", false, 2, vec![1, 3], 4),
        ("b", true, 2, vec![6, 4], 3),
        ("c", true, 1, vec![], 1),
    ] {
        let request = ReadRequest {
            stream: "orders".into(),
            key: Some(key.into()),
            backwards,
            limit,
            report_progress: true,
            ..Default::default()
        };
        let answers = drained(node.event.read(request).await).await.expect("read");
        let events = answers.iter().flat_map(|answer| &answer.events);
        assert_eq!(Vec::from_iter(events.map(|event| event.version)), versions);
        assert_eq!(answers.last().and_then(|answer| answer.through), Some(through), "{versions:?}");
    }
}

#[tokio::test]
async fn every_node_finds_events_by_type_and_tag_forwards_and_backwards() {
    let cluster = settled().await;
    let mut node = Node::of(&cluster, 1).await;
    let orders = vec![tagged("Created", "c:1"), tagged("Paid", "c:1"), tagged("Created", "c:2")];
    node.event.append(append("orders", orders)).await.expect("appended");
    let other = vec![tagged("Created", "c:1")];
    node.event.append(append("carts", other)).await.expect("appended");
    for id in cluster.ids() {
        let mut node = Node::of(&cluster, id).await;
        for (stream, filters, expected) in [
            ("", with(&["Created"], &[]), vec![1, 3, 4]),
            ("", with(&["Created"], &["c:1"]), vec![1, 4]),
            ("orders", with(&["Created"], &["c:1"]), vec![1]),
            ("", [with(&["Paid"], &[]), with(&[], &["c:2"])].concat(), vec![2, 3]),
            ("", with(&["Shipped"], &[]), vec![]),
        ] {
            let request = ReadRequest { stream: stream.to_owned(), filters, ..Default::default() };
            let backwards = ReadRequest { backwards: true, ..request.clone() };
            let mut positions = Vec::new();
            for request in [request, backwards] {
                let answers = drained(node.event.read(request).await).await.expect("read");
                let events = answers.iter().flat_map(|answer| &answer.events);
                positions.push(events.map(|event| event.position).collect::<Vec<_>>());
            }
            positions[1].reverse();
            assert_eq!(positions, [expected.clone(), expected], "node {id}, stream {stream:?}");
        }
        let last = ReadRequest { backwards: true, limit: 1, ..Default::default() };
        let answers = drained(node.event.read(last).await).await.expect("read");
        assert_eq!(answers[0].events[0].position, 4);
        let malformed = ReadRequest { filters: with(&[""], &[]), ..Default::default() };
        let answer = drained(node.event.read(malformed).await).await;
        refused("an empty type", answer, Code::InvalidArgument, "INVALID_ARGUMENT");
    }
}

#[tokio::test]
async fn a_subscription_reports_its_position_while_nothing_matches() {
    let cluster = settled().await;
    let mut node = Node::of(&cluster, 2).await;
    let others = || append("s", vec![event("", "Other"); 1_000]);
    node.event.append(others()).await.expect("appended");
    let request = SubscribeRequest { filters: with(&["Wanted"], &[]), ..Default::default() };
    let mut updates = node.event.subscribe(request).await.expect("open").into_inner();
    let mut next = async || -> SubscribeResponse {
        let update = timeout(LIMIT, updates.message()).await.expect("in time");
        update.expect("unbroken").expect("it has no end")
    };
    loop {
        let update = next().await;
        assert_eq!((update.position, update.events.len()), (1_000, 0));
        if update.caught_up {
            break;
        }
    }
    for _ in 0..2 {
        node.event.append(others()).await.expect("appended");
    }
    let passed = next().await;
    assert!(passed.events.is_empty() && passed.position >= 2_000, "{passed:?}");
    node.event.append(append("s", vec![event("", "Wanted")])).await.expect("appended");
    loop {
        let update = next().await;
        if let Some(event) = update.events.first() {
            assert_eq!((event.position, update.events.len()), (3_001, 1));
            break;
        }
    }
}

#[tokio::test]
async fn an_event_with_a_tag_can_be_appended_only_once_from_the_command_line() {
    let cluster = settled().await;
    let cli = Cli::of(&cluster);
    let line = "{\"type\":\"Registered\",\"tags\":[\"email:ada\"]}\n";
    let register = |stream| ["events", "append", stream, "--unless-tag", "email:ada"];
    let first = cli.run_with(&register("user-1"), line).await;
    assert!(first.stdout.starts_with("user-1: version 1"), "{first:?}");
    let second = cli.run_with(&register("user-2"), line).await;
    assert!(second.code != 0 && second.stderr.contains("matches the condition"), "{second:?}");

    let lines = "{\"type\":\"T\",\"stream\":\"a\"}\n{\"type\":\"T\",\"stream\":\"b\"}\n";
    let both = cli.run_with(&["events", "append"], lines).await;
    assert!(both.stdout.contains("a: version 1; b: version 1, positions 2 to 3"), "{both:?}");
    let found = cli.run_with(&["events", "read", "--tag", "email:ada"], "").await;
    assert_eq!(found.stdout.lines().count(), 1, "{found:?}");
}
