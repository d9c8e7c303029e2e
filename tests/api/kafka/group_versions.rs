//! The newest versions of the requests about groups. Real clients run the others.

use quorate::testing::Cluster;
use serde_json::json;

use super::client::{Api, Kafka};

// Each layout begins with the tags of the header. A topic's id is two integers.
const OFFSET_COMMIT: Api = (8, 10, "1S4SS{88{484S1}1}1", "14{88{421}1}1");
const OFFSET_FETCH: Api = (9, 10, "1{SS4{88{4}1}1}11", "14{S{88{484S21}1}21}1");
const OFFSET_FETCH_7: Api = (9, 7, "1S{S{4}1}11", "14{S{484S21}1}21");
const FIND_COORDINATOR: Api = (10, 4, "11{S}1", "14{S4S42S1}1");
const JOIN_GROUP: Api = (11, 9, "1S44SSS{SS1}S1", "1424SSS1S{SSS1}1");
const HEARTBEAT: Api = (12, 4, "1S4SS1", "1421");
const LEAVE_GROUP: Api = (13, 5, "1S{SSS1}1", "142{SS21}1");
const SYNC_GROUP: Api = (14, 5, "1S4SSSS{SS1}1", "142SSS1");
const DESCRIBE_GROUPS: Api = (15, 6, "1{S}11", "14{2SSSSS{SSSSSS1}41}1");
const DELETE_GROUPS: Api = (42, 3, "1{S}1", "14{S2S1}1");
const CONSUMER_GROUP_HEARTBEAT: Api = (68, 1, "1SS4SS4{S}SS{88{4}1}1", "142SS4411");

#[tokio::test]
async fn a_group_lives_in_the_newest_versions_with_topic_ids_and_leader_epochs() {
    let cluster = Cluster::builder(1).kafka().start().await;
    let mut kafka = Kafka::at(&cluster, 1).await;
    kafka.create("t", 1, json!([])).await;
    let topic = kafka.topic_id("t").await;
    let (high, low, address) = (&topic[0], &topic[1], cluster.kafka_address(1));
    let (host, port) = (address.ip().to_string(), address.port());
    let found = kafka.call(FIND_COORDINATOR, json!([0, 0, ["g", "h"], 0])).await;
    assert_eq!(found[2], json!(["g", "h"].map(|key| json!([key, 1, host, port, 0, null, 0]))));

    let join = json!([0, "g", 60_000, 60_000, "", "i", "consumer", [["range", "m", 0]], "why", 0]);
    let joined = kafka.call(JOIN_GROUP, join).await;
    let id = &joined[8];
    assert_eq!(joined, json!([0, 0, 0, 1, "consumer", "range", id, 0, id, [[id, "i", "m", 0]], 0]));
    let sync = |name| json!([0, "g", 1, id, "i", "consumer", name, [[id, "a", 0]], 0]);
    // 23 is INCONSISTENT_GROUP_PROTOCOL.
    assert_eq!(kafka.call(SYNC_GROUP, sync("sticky")).await, json!([0, 0, 23, null, null, "", 0]));
    let synced = kafka.call(SYNC_GROUP, sync("range")).await;
    assert_eq!(synced, json!([0, 0, 0, "consumer", "range", "a", 0]));
    assert_eq!(kafka.call(HEARTBEAT, json!([0, "g", 1, id, "i", 0])).await[2], 0);

    // 3 is UNKNOWN_TOPIC_OR_PARTITION, 12 OFFSET_METADATA_TOO_LARGE, and 100 UNKNOWN_TOPIC_ID.
    let offsets = json!([[0, 9, 7, "m".repeat(5_000), 0], [1, 9, 7, "", 0], [0, 5, 7, "note", 0]]);
    let topics = json!([[1, 2, [[0, 9, 7, "", 0]], 0], [high, low, offsets, 0]]);
    let codes =
        json!([[1, 2, [[0, 100, 0]], 0], [high, low, [[0, 12, 0], [1, 3, 0], [0, 0, 0]], 0]]);
    let stored = json!([[0, 5, 7, "note", 0, 0]]);
    let commit = json!([0, "g", 1, id, "i", topics, 0]);
    assert_eq!(kafka.call(OFFSET_COMMIT, commit).await[2], codes);
    let fetched = kafka.call(OFFSET_FETCH_7, json!([0, "g", [["t", [0], 0]], 1, 0])).await;
    assert_eq!(fetched[2], json!([["t", stored, 0]]));
    let wanted = |group, topics| json!([group, null, -1, topics, 0]);
    let groups = [
        wanted("g", json!(null)),
        wanted("g", json!([[high, low, [0], 0]])),
        wanted("h", json!([[1, 2, [0], 0]])),
    ];
    let of_g = json!(["g", [[high, low, stored, 0]], 0, 0]);
    let of_h = json!(["h", [[1, 2, [[0, -1, -1, "", 100, 0]], 0]], 0, 0]);
    assert_eq!(
        kafka.call(OFFSET_FETCH, json!([0, groups, 0, 0])).await[2],
        json!([of_g, of_g, of_h])
    );

    let described = kafka.call(DESCRIBE_GROUPS, json!([0, ["g", "h"], 0, 0])).await[2].take();
    let member = &described[0][6][0];
    assert_eq!(*member, json!([id, "i", "test", member[3], "m", "a", 0]));
    assert_eq!((&described[0][3], &described[1][0]), (&json!("Stable"), &json!(69)));
    let refused = kafka.call(DELETE_GROUPS, json!([0, ["g"], 0])).await[2].take();
    assert_eq!(refused, json!([["g", 68, "group \"g\" has members: stop them first", 0]]));
    let left = kafka.call(LEAVE_GROUP, json!([0, "g", [[id, "i", "why", 0]], 0])).await;
    assert_eq!(left, json!([0, 0, 0, [[id, "i", 0, 0]], 0]));

    let beat = json!([0, "g", "m", 0, null, null, 1_000, ["t"], null, null, [], 0]);
    let refused = kafka.call(CONSUMER_GROUP_HEARTBEAT, beat).await;
    assert_eq!(refused[2], 35, "UNSUPPORTED_VERSION");
    assert!(refused[3].to_string().contains("group.protocol=classic"), "{refused}");
}
