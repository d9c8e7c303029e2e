//! Consumer groups and their offsets.

use std::time::Duration;

use quorate::{pb::group::v1::ListKafkaRequest, testing::Cluster};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::client::{
    DELETE_GROUPS, DESCRIBE_GROUPS, FIND_COORDINATOR, HEARTBEAT, JOIN_GROUP, Kafka, LEAVE_GROUP,
    LIST_GROUPS, OFFSET_DELETE, OFFSET_FETCH, SYNC_GROUP,
};
use super::wire::Batch;
use crate::{PROGRAM, cli::Cli, eventually, tls::metrics};

pub(super) fn join(id: &Value, instance: Option<&str>, session_ms: u32) -> Value {
    json!(["g", session_ms, 60_000, id, instance, "consumer", [["range", "wanted"]]])
}

/// Makes the only member of the group `g`, and returns `[group, generation, id, instance]`.
pub(super) async fn lone_member(kafka: &mut Kafka, session_ms: u32) -> Value {
    let joined = kafka.call(JOIN_GROUP, join(&json!(""), Some("i"), session_ms)).await;
    let (generation, id) = (&joined[2], &joined[5]);
    let synced = kafka.call(SYNC_GROUP, json!(["g", generation, id, "i", [[id, "all"]]])).await;
    assert_eq!(synced, json!([0, 0, "all"]), "{joined}");
    json!(["g", generation, id, "i"])
}

/// The coordinator of `g`, once this node names a running one that agrees.
async fn coordinator(cluster: &Cluster, asked: u64) -> u64 {
    eventually("a coordinator", async || {
        let found = Kafka::at(cluster, asked).await.call(FIND_COORDINATOR, json!(["g", 0])).await;
        let id =
            found[3].as_u64().filter(|id| cluster.is_running(*id) && !cluster.is_paused(*id))?;
        assert_eq!(found[5], cluster.kafka_address(id).port());
        let described = Kafka::at(cluster, id).await.call(DESCRIBE_GROUPS, json!([["g"], 0])).await;
        (described[1][0][0] == 0).then_some(id)
    })
    .await
}

#[tokio::test]
async fn a_group_rebalances_and_keeps_its_generation_and_offsets_across_a_failover() {
    let mut cluster = Cluster::builder(3).kafka().start().await;
    let old = coordinator(&cluster, 1).await;
    let other = old % 3 + 1;
    let (mut a, mut b) = (Kafka::at(&cluster, old).await, Kafka::at(&cluster, old).await);
    a.create("t", 1, json!([])).await;
    let first = lone_member(&mut a, 60_000).await;
    let elsewhere = Kafka::at(&cluster, other).await.call(HEARTBEAT, first.clone()).await;
    assert_eq!(elsewhere[1], 16, "NOT_COORDINATOR");

    let offered = b.call(JOIN_GROUP, join(&json!(""), None, 60_000)).await;
    assert_eq!(offered[1], 79, "MEMBER_ID_REQUIRED");
    let (a_id, b_id) = (&first[2], &offered[5]);
    b.send(JOIN_GROUP, join(b_id, None, 60_000)).await;
    eventually("REBALANCE_IN_PROGRESS", async || {
        (a.call(HEARTBEAT, first.clone()).await[1] == 27).then_some(())
    })
    .await;
    assert_eq!(a.commit(&first, "t", 5).await, 0, "a member commits before it joins again");
    let members = json!([[a_id, "i", "wanted"], [b_id, null, "wanted"]]);
    let joined = a.call(JOIN_GROUP, join(a_id, Some("i"), 60_000)).await;
    assert_eq!(joined, json!([0, 0, 2, "range", a_id, a_id, members]));
    assert_eq!(b.receive().await, json!([0, 0, 2, "range", a_id, b_id, []]));
    b.send(SYNC_GROUP, json!(["g", 2, b_id, null, []])).await;
    a.call(SYNC_GROUP, json!(["g", 2, a_id, "i", [[b_id, "all"]]])).await;
    assert_eq!(b.receive().await, json!([0, 0, "all"]));

    cluster.kill(old).await;
    let mut kafka = Kafka::at(&cluster, coordinator(&cluster, other).await).await;
    let second = json!(["g", 2, b_id, null]);
    assert_eq!(kafka.call(HEARTBEAT, second.clone()).await[1], 0);
    assert_eq!(kafka.commit(&first, "t", 6).await, 22, "ILLEGAL_GENERATION");
    let offsets = kafka.call(OFFSET_FETCH, json!(["g", [["t", [0, 1]]]])).await;
    assert_eq!(offsets, json!([0, [["t", [[0, 5, -1, "note", 0], [1, -1, -1, "", 0]]]], 0]));
    assert_eq!(kafka.commit(&second, "t", 7).await, 0);
    assert_eq!(kafka.commit(&second, "absent", 7).await, 3, "UNKNOWN_TOPIC_OR_PARTITION");
    let described = kafka.call(DESCRIBE_GROUPS, json!([["g"], 0])).await[1][0].take();
    assert_eq!((&described[2], &described[5][1][5]), (&json!("Stable"), &json!("all")));

    assert_eq!(kafka.call(DELETE_GROUPS, json!(["g"])).await[1][0][1], 68, "NON_EMPTY_GROUP");
    let left = kafka.call(LEAVE_GROUP, json!(["g", [["", "i"], [b_id, null]]])).await;
    assert_eq!(left, json!([0, 0, [["", "i", 0], [b_id, null, 0]]]));
    assert_eq!(kafka.call(OFFSET_FETCH, json!(["g", null])).await[1][0][1][0][1], 7);
    assert_eq!(kafka.call(LIST_GROUPS, json!([])).await[2], json!([["g", "consumer"]]));
    assert_eq!(kafka.call(DELETE_GROUPS, json!(["g", "h"])).await[1], json!([["g", 0], ["h", 69]]));
    assert_eq!(kafka.call(OFFSET_FETCH, json!(["g", null])).await, json!([0, [], 0]));
}

#[tokio::test]
async fn a_replaced_member_is_fenced_and_a_silent_one_expires_after_a_restart() {
    let mut cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, coordinator(&cluster, 1).await).await;
    kafka.create("t", 1, json!([])).await;
    let (old, outsider) = (lone_member(&mut kafka, 60_000).await, json!(["g", -1, "", null]));
    assert_eq!(kafka.commit(&outsider, "t", 1).await, 25, "UNKNOWN_MEMBER_ID");
    let joined = kafka.call(JOIN_GROUP, join(&json!(""), Some("i"), 1_000)).await;
    assert_eq!(joined[2], old[1], "the generation continues");
    assert_eq!(kafka.commit(&old, "t", 1).await, 82, "FENCED_INSTANCE_ID");

    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.wait_until_ready().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    let is_empty = async || (kafka.commit(&outsider, "t", 1).await == 0).then_some(());
    eventually("the member to expire", is_empty).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_coordinator_that_was_frozen_expires_no_member_of_its_successor() {
    const SESSION_MS: u32 = 8_000;
    let mut cluster = Cluster::builder(3).program(PROGRAM).kafka().start().await;
    let old = coordinator(&cluster, 1).await;
    let mut kafka = Kafka::at(&cluster, old).await;
    kafka.create("t", 1, json!([])).await;
    let member = lone_member(&mut kafka, SESSION_MS).await;
    // The old coordinator finds this request when it continues.
    cluster.pause(old);
    kafka.send(HEARTBEAT, json!(["g", member[1], "another", null])).await;
    let expired_at = Instant::now() + Duration::from_millis(SESSION_MS.into());
    let new = cluster.wait_for_leader().await;
    let beats = async |cluster: &Cluster| {
        let id = coordinator(cluster, new).await;
        (Kafka::at(cluster, id).await.call(HEARTBEAT, member.clone()).await[1] == 0).then_some(id)
    };
    eventually("a session to pass", async || {
        beats(&cluster).await.filter(|_| Instant::now() > expired_at)
    })
    .await;
    cluster.resume(old);
    kafka.receive().await;
    cluster.wait_until_ready().await;
    let commit = async || {
        let code = Kafka::at(&cluster, beats(&cluster).await?).await.commit(&member, "t", 1).await;
        (code == 0).then_some(())
    };
    eventually("a commit of the member", commit).await;
}

/// Makes the only member of `g` a consumer that subscribes to `t`, and has its partition 0.
async fn consumer_of_t(kafka: &mut Kafka) -> Value {
    let (topics, partitions) = ("\0\0\0\0\0\x01\0\x01t", "\0\0\0\x01\0\0\0\0");
    let join = json!(["g", 60_000, 60_000, "", "i", "consumer", [["range", topics]]]);
    let joined = kafka.call(JOIN_GROUP, join).await;
    let (generation, id, assignment) = (&joined[2], &joined[5], format!("{topics}{partitions}"));
    let synced =
        kafka.call(SYNC_GROUP, json!(["g", generation, id, "i", [[id, assignment]]])).await;
    assert_eq!(synced[1], 0, "{joined}");
    json!(["g", generation, id, "i"])
}

#[tokio::test]
async fn offsets_are_deleted_except_in_topics_that_a_member_subscribes_to() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, coordinator(&cluster, 1).await).await;
    let deletion = json!(["g", [["t", [0]], ["u", [0, 1]], ["absent", [0]]]]);
    assert_eq!(kafka.call(OFFSET_DELETE, deletion.clone()).await, json!([69, 0, []]));
    let member = consumer_of_t(&mut kafka).await;
    for topic in ["t", "u"] {
        kafka.create(topic, 1, json!([])).await;
        assert_eq!(kafka.commit(&member, topic, 1).await, 0);
    }
    // 86 is GROUP_SUBSCRIBED_TO_TOPIC.
    let codes = json!([["t", [[0, 86]]], ["u", [[0, 0], [1, 3]]], ["absent", [[0, 3]]]]);
    assert_eq!(kafka.call(OFFSET_DELETE, deletion.clone()).await, json!([0, 0, codes]));
    let left = kafka.call(OFFSET_FETCH, json!(["g", null])).await;
    assert_eq!(left[1], json!([["t", [[0, 1, -1, "note", 0]]]]));
    kafka.call(LEAVE_GROUP, json!(["g", [["", "i"]]])).await;
    assert_eq!(kafka.call(OFFSET_DELETE, deletion.clone()).await[2][0], json!(["t", [[0, 0]]]));
    assert_eq!(kafka.call(OFFSET_FETCH, json!(["g", null])).await[1], json!([]));
    kafka.call(JOIN_GROUP, json!(["g", 60_000, 60_000, "", "i", "connect", [["a", ""]]])).await;
    assert_eq!(kafka.call(OFFSET_DELETE, deletion).await[0], 68, "NON_EMPTY_GROUP");
}

#[tokio::test]
async fn the_command_line_and_the_metrics_show_topics_members_lag_and_listeners() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, coordinator(&cluster, 1).await).await;
    let cli = Cli::of(&cluster);
    let rows = async |command: &str| {
        let printed = cli.ok(&Vec::from_iter(command.split(' '))).await;
        Vec::from_iter(printed.lines().map(|row| Vec::from_iter(row.split_whitespace()).join(" ")))
    };
    let has = async |command: &str, row: &str| {
        let rows = rows(command).await;
        assert!(rows.iter().any(|own| own == row), "{row} is not in {rows:#?}");
    };
    kafka.create("t", 2, json!([])).await;
    has("events list", "t 2 t:0 to t:1 0").await;
    kafka.produce("t", &Batch::plain(10)).await;
    let member = consumer_of_t(&mut kafka).await;
    let id = member[2].as_str().expect("it has an id");
    has("events groups describe g", &format!("t 0 - 10 - {id}")).await;
    has("events groups list", "g stable 1 0 to 10 t").await;
    assert_eq!(kafka.commit(&member, "t", 3).await, 0);
    assert_eq!(kafka.commit(&json!(["a\"b", -1, "", null]), "t", 9).await, 0);
    has("events groups list", "g stable 1 7 t").await;
    has("events groups describe g", &format!("t 0 3 10 7 {id}")).await;
    assert_eq!(cli.json(&["events", "groups", "list"]).await["kafkaGroups"][1]["lag"], "7");
    let page = metrics(cluster.admin_address(1)).await;
    for line in [r#"lag{group="g"} 7"#, r#"lag{group="a\"b"} 1"#, r#"members{group="g"} 1"#] {
        assert!(page.contains(&format!("quorate_kafka_group_{line}\n")), "{line}");
    }
    let request = ListKafkaRequest { page_size: 1, ..Default::default() };
    let all = cluster.client().all_pages(request).await.expect("they are listed");
    assert_eq!(Vec::from_iter(all.groups.iter().map(|group| &*group.name)), ["a\"b", "g"]);
    // Removed records are no lag.
    rows("events trim t:0 --before 6").await;
    has("events groups list", "g stable 1 5 t").await;
    has("status", &format!("kafka {}", cluster.kafka_address(1))).await;
}
