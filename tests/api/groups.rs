//! Consumer groups: consumers at different nodes share the work, through failovers and restarts.

use std::{collections::BTreeSet, process::Stdio, time::Duration};

use futures_util::future::join_all;
use quorate::{
    client::{Append, Groups},
    pb::{
        group::v1::{
            Action, CreateRequest, DeleteRequest, Delivery, FetchRequest, Group, ListRequest,
            Progress, Strategy,
        },
        lab::v1::NodeFault,
    },
    testing::Cluster,
};
use tonic::Code;

use crate::{
    PROGRAM,
    cli::Cli,
    eventually,
    raw_grpc::{refused, span},
    settled,
    tls::metrics,
};

fn group(name: &str) -> Group {
    Group { name: name.to_owned(), ack_timeout: span(2, 0), ..Default::default() }
}

fn positions(deliveries: &[Delivery]) -> Vec<u64> {
    deliveries.iter().map(|d| d.event.as_ref().expect("it has one").position).collect()
}

async fn progress(groups: &Groups) -> Progress {
    let mut page = groups.list(ListRequest::default()).await.expect("listed");
    page.groups.remove(0)
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn consumers_share_the_events_and_none_is_lost_when_all_nodes_restart() {
    let mut cluster = settled().await;
    let client = cluster.client();
    client.groups().create(group("work")).await.expect("created");
    for n in 0..30 {
        let event = Append::to(format!("s{}", n % 4)).event("Made", n.to_string());
        client.events().append(event).await.expect("appended");
    }
    let request = |consumer: &str, max| FetchRequest {
        group: "work".to_owned(),
        consumer: consumer.to_owned(),
        max,
        wait: None,
    };
    let (one, two) = (cluster.client_at(1).groups(), cluster.client_at(2).groups());
    let first = one.fetch(request("a", 10)).await.expect("fetched").deliveries;
    let second = two.fetch(request("b", 10)).await.expect("fetched").deliveries;
    assert_eq!(positions(&first), (1..=10).collect::<Vec<_>>());
    assert_eq!(positions(&second), (11..=20).collect::<Vec<_>>());
    let consumer = one.consumer("work", "a");
    let expired = consumer.settle(&first[..5], Action::Acknowledge).await.expect("settled");
    assert!(expired.is_empty());

    for id in cluster.ids() {
        cluster.kill(id).await;
    }
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
    cluster.wait_until_ready().await;
    let groups = cluster.client().groups();
    let mut done: BTreeSet<u64> = (1..=5).collect();
    let consumer = groups.consumer("work", "c");
    while done.len() < 30 {
        let deliveries = consumer.fetch().await.expect("fetched");
        for position in positions(&deliveries) {
            assert!(done.insert(position), "{position} was settled");
        }
        let expired = consumer.settle(&deliveries, Action::Acknowledge).await.expect("settled");
        assert!(expired.is_empty());
    }
    let Progress { through, last, open_count, .. } = progress(&groups).await;
    assert_eq!((through, last, open_count), (30, 30, 0));
}

#[tokio::test]
async fn the_fetches_of_one_group_share_commits() {
    const CONSUMERS: u64 = 50;
    let cluster = Cluster::builder(1).lab().start().await;
    let client = cluster.client();
    let groups = client.groups();
    groups.create(Group { ack_timeout: span(600, 0), ..group("work") }).await.expect("created");
    let events = (0..CONSUMERS).fold(Append::to("s"), |append, _| append.event("Made", "1"));
    client.events().append(events).await.expect("appended");
    let slow = NodeFault { sync_delay_ms: 100, ..NodeFault::default() };
    client.lab().add_node_fault(slow, Duration::from_secs(600)).await.expect("added");
    let syncs = async || -> u64 {
        let page = metrics(cluster.admin_address(1)).await;
        let count =
            page.lines().find_map(|line| line.strip_prefix("quorate_wal_fsync_seconds_count "));
        count.expect("it is exported").parse().expect("it is a number")
    };

    let before = syncs().await;
    let fetch = async |n: u64| {
        let request =
            FetchRequest { group: "work".into(), consumer: n.to_string(), max: 1, wait: None };
        positions(&groups.fetch(request).await.expect("fetched").deliveries)
    };
    let mut delivered = join_all((0..CONSUMERS).map(fetch)).await.concat();
    delivered.sort_unstable();
    assert_eq!(delivered, Vec::from_iter(1..=CONSUMERS));
    let used = syncs().await - before;
    assert!(used < CONSUMERS / 2, "{used} syncs");
}

#[tokio::test]
async fn on_one_cluster() {
    let cluster = settled().await;
    cases! {
        a_waiting_consumer_gets_an_event_that_is_appended_at_another_node(&cluster);
        wrong_requests_for_groups_are_refused_with_the_name_of_the_field(&cluster);
    }
}

async fn a_waiting_consumer_gets_an_event_that_is_appended_at_another_node(cluster: &Cluster) {
    let strategy = Strategy::SingleConsumer.into();
    let client = cluster.client_at(1);
    client.groups().create(Group { strategy, ..group("one") }).await.expect("created");
    let consumer = cluster.client_at(3).groups().consumer("one", "c");
    let waiting = tokio::spawn(async move { consumer.fetch().await });
    let event = Append::to("s").event("Made", "1");
    client.events().append(event).await.expect("appended");
    let deliveries = waiting.await.expect("it runs").expect("fetched");
    assert_eq!(positions(&deliveries), [1]);
    // No other consumer gets the group while the first one has it.
    let other =
        FetchRequest { group: "one".to_owned(), consumer: "d".to_owned(), ..Default::default() };
    client.events().append(Append::to("s").event("Made", "2")).await.expect("appended");
    assert!(client.groups().fetch(other).await.expect("answered").deliveries.is_empty());
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn groups_are_managed_and_consumed_from_the_command_line() {
    let cluster = settled().await;
    let cli = Cli::of(&cluster);
    let create = ["events", "groups", "create", "mail", "--type", "Sent", "--max-attempts", "1"];
    assert_eq!(cli.ok(&create).await, "mail: created\n");
    assert_eq!(cli.ok(&create).await, "mail: exists; its position is unchanged\n");
    cli.fails(&["events", "groups", "create", "late", "--from", "9"], 64 + 11).await;
    cli.fails(&["events", "subscribe", "--from", "9"], 64 + 11).await;
    let lines =
        "{\"type\":\"Sent\",\"data\":1}\n{\"type\":\"Read\"}\n{\"type\":\"Sent\",\"data\":2}\n";
    cli.run_with(&["events", "append", "s"], lines).await;
    let consumed = cli.ok(&["events", "consume", "mail", "--as", "me", "--limit", "1"]).await;
    assert!(consumed.contains("\"position\":1") && consumed.lines().count() == 1, "{consumed}");

    let groups = cluster.client().groups();
    let consumer = groups.consumer("mail", "me");
    let deliveries = consumer.fetch().await.expect("fetched");
    assert!(consumer.extend(&deliveries).await.expect("extended").is_empty());
    consumer.settle_with_reason(&deliveries, Action::Park, "no address").await.expect("settled");
    assert_eq!(consumer.extend(&deliveries).await.expect("answered"), [3]);
    let wrong = cli.run(&["events", "groups", "drop", "mail", "1"]).await;
    assert!(wrong.code == 1 && wrong.stderr.contains("1 of 1 events were not parked"), "{wrong:?}");
    let parked = cli.ok(&["events", "groups", "parked", "mail"]).await;
    assert!(parked.contains("\"position\":3"), "{parked}");
    assert!(parked.contains(r#""attempt":1,"reason":"no address""#), "{parked}");
    let kept = cli.fails(&["events", "groups", "seek", "mail", "--from", "end"], 1).await;
    assert!(kept.contains("has parked events (1)"), "{kept}");
    let kept = cli.fails(&["events", "groups", "delete", "mail"], 1).await;
    assert!(kept.contains("has parked events (1)"), "{kept}");
    let list = cli.ok(&["events", "groups", "list"]).await;
    assert!(list.contains("mail") && list.contains("round-robin"), "{list}");
    let replayed = cli.ok(&["events", "groups", "replay", "mail"]).await;
    assert_eq!(replayed, "1 replayed, 0 still parked\n");
    eventually("the metrics to show the event", async || {
        let page = metrics(cluster.admin_address(1)).await;
        page.contains("quorate_group_lag{group=\"mail\"} 1").then_some(())
    })
    .await;
    cli.ok(&["events", "delete", "s", "--all"]).await;
    eventually("the metrics to show the loss", async || {
        let page = metrics(cluster.admin_address(1)).await;
        let has = |line| page.contains(line);
        let missed = has("quorate_group_missed_total{group=\"mail\"} 1");
        (missed && has("quorate_group_lag{group=\"mail\"} 0")).then_some(())
    })
    .await;
    cli.ok(&["events", "groups", "delete", "mail"]).await;
    let line = cli.fails(&["events", "consume", "mail"], 69).await;
    assert!(line.contains("no consumer group \"mail\""), "{line}");
    change_and_move_a_group(&cluster).await;
    start_at_times_under_the_limits_of_a_prefix(&cli).await;
}

async fn change_and_move_a_group(cluster: &Cluster) {
    let (cli, client) = (Cli::of(cluster), cluster.client());
    let create = ["events", "groups", "create", "jobs", "--stream", "job-1"];
    let created = cli.run(&create).await;
    assert!(created.code == 0 && created.stderr.contains("does not exist yet"), "{created:?}");
    let updated = cli.ok(&["events", "groups", "update", "jobs", "--max-attempts", "4"]).await;
    assert_eq!(updated, "jobs: ack timeout 30s, max attempts 4\n");
    let other = cli.run(&[&create[..], &["--max-attempts", "10"]].concat()).await;
    assert!(other.code != 0 && other.stderr.contains("max_attempts is 4"), "{other:?}");

    client.events().append(Append::to("job-1").event("T", "1")).await.expect("appended");
    let consumer = client.groups().consumer("jobs", "me");
    let first = consumer.fetch().await.expect("fetched");
    let seek = cli.ok(&["events", "groups", "seek", "jobs", "--from", "1h"]);
    let (again, moved) = tokio::join!(consumer.fetch(), seek);
    assert_eq!(moved, "jobs: moved, its lag is 1\n");
    let again = again.expect("the seek wakes the fetch");
    let expired = consumer.settle(&first, Action::Acknowledge).await.expect("answered");
    assert_eq!((expired, again[0].attempt), (positions(&again), 1));
    let described = cli.ok(&["events", "groups", "describe", "jobs"]).await;
    assert!(described.contains("version 1 of 1"), "{described}");
}

async fn start_at_times_under_the_limits_of_a_prefix(cli: &Cli) {
    cli.run_with(&["events", "append", "job-1"], "{\"type\":\"T\"}\n{\"type\":\"T\"}\n").await;
    cli.ok(&["events", "limits", "--prefix", "job-", "--max-count", "2"]).await;
    assert!(cli.ok(&["events", "limits", "--prefix", ""]).await.contains("job-"));
    let limits = cli.ok(&["events", "limits", "job-1"]).await;
    assert!(limits.contains("count 2 (prefix job-)"), "{limits}");
    for (flags, count) in [
        (&["--from", "1h"][..], 2),
        (&["--from", "2999-01-01"], 0),
        (&["--from", "1h", "--backwards"], 0),
        (&["--from", "2999-01-01", "--backwards"], 2),
    ] {
        let read = cli.ok(&[&["events", "read", "job-1"][..], flags].concat()).await;
        assert_eq!(read.lines().count(), count, "{flags:?}");
    }
    let first = cli.run(&["events", "subscribe", "job-1", "--from", "1h", "--limit", "1"]).await;
    assert!(first.stdout.contains("\"version\":2"), "{first:?}");
    cli.fails(&["events", "subscribe", "--from", "2999-01-01"], 64 + 11).await;
}

#[tokio::test]
async fn consume_warns_of_events_that_it_acknowledges_too_late() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let client = cluster.client();
    client.groups().create(Group { ack_timeout: span(1, 0), ..group("g") }).await.expect("created");
    // More than a pipe holds, so the command blocks until its output is read.
    client
        .events()
        .append(Append::to("s").event("T", "1".repeat(900_000)))
        .await
        .expect("appended");
    let mut command = Cli::of(&cluster).command(&["events", "consume", "g", "--limit", "1"]);
    let slow = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let groups = client.groups();
    eventually("its fetch", async || (progress(&groups).await.open_count == 1).then_some(())).await;
    let other = groups.consumer("g", "other").batch_size(1).fetch().await.expect("fetched");
    assert_eq!(other[0].attempt, 2);
    let stderr = slow.wait_with_output().await.expect("it ends").stderr;
    assert!(String::from_utf8_lossy(&stderr).contains("acknowledged too late"), "{stderr:?}");
}

async fn wrong_requests_for_groups_are_refused_with_the_name_of_the_field(cluster: &Cluster) {
    let groups = cluster.client().groups();
    let status = |error: quorate::client::Error| tonic::Status::from(error);
    let invalid = [
        ("no name", Group::default()),
        ("a short timeout", Group { ack_timeout: span(0, 1), ..group("g") }),
        ("a reserved stream", Group { stream: "$all".to_owned(), ..group("g") }),
        ("a strategy", Group { strategy: 99, ..group("g") }),
    ];
    for (what, group) in invalid {
        let answer = groups.create(group).await.map_err(status);
        refused(what, answer, Code::InvalidArgument, "INVALID_ARGUMENT");
    }
    groups.create(group("g")).await.expect("created");
    groups.create(group("g")).await.expect("the same again");
    let other = CreateRequest::from(Group { max_attempts: 3, ..group("g") });
    let answer = groups.create(other).await.map_err(status);
    refused("other settings", answer, Code::AlreadyExists, "GROUP_EXISTS");
    let missing = DeleteRequest { group: "none".to_owned(), ..Default::default() };
    let answer = groups.delete(missing).await.map_err(status);
    refused("no group", answer, Code::NotFound, "GROUP_NOT_FOUND");
}
