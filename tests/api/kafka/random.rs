//! Random requests on the names of the search across features (`tests/api/search.rs`).

use quorate_search::requests::pick;
use quorate_types::Rng;
use serde_json::{Value, json};

use super::{
    client::{
        ALTER_CONFIGS, CREATE_TOPICS, DELETE_GROUPS, DELETE_RECORDS, DELETE_TOPICS,
        DESCRIBE_CONFIGS, DESCRIBE_GROUPS, FETCH, INIT_PRODUCER_ID, JOIN_GROUP, Kafka, LEAVE_GROUP,
        LIST_OFFSETS, METADATA, OFFSET_COMMIT, OFFSET_FETCH, PRODUCE, SASL_AUTHENTICATE,
        SASL_HANDSHAKE, SYNC_GROUP,
    },
    wire::Batch,
};

const CONFIGS: [(&str, &str); 5] = [
    ("cleanup.policy", "compact"),
    ("cleanup.policy", "delete"),
    ("retention.ms", "1000"),
    ("retention.bytes", "200"),
    ("delete.retention.ms", "1000"),
];

/// The connection of one user.
pub(crate) struct RandomClient {
    kafka: Kafka,
    /// The names of its topics and groups, without its namespace.
    names: &'static [&'static str],
    /// Its id and epoch as a producer, and its next sequence number.
    producer: [i64; 3],
}

impl RandomClient {
    pub(crate) async fn log_in(
        (cluster, node): (&quorate::testing::Cluster, u64),
        (user, token): (&str, &str),
        names: &'static [&'static str],
    ) -> Self {
        let mut kafka = Kafka::at(cluster, node).await;
        kafka.call(SASL_HANDSHAKE, json!("PLAIN")).await;
        let answer = kafka.call(SASL_AUTHENTICATE, json!(format!("\0{user}\0{token}"))).await;
        assert_eq!(answer[0], 0, "{answer}");
        Self { kafka, names, producer: [-1; 3] }
    }

    /// Sends a request, which must be answered. Returns whether it has appended records.
    pub(crate) async fn call(&mut self, rng: &mut Rng) -> bool {
        let (topic, group) = (pick(rng, self.names), pick(rng, self.names));
        let (partition, offset) = (pick(rng, &[0, 0, 1]), rng.below(8) as i64 - 1);
        let (key, value) = pick(rng, &CONFIGS);
        let (api, request) = match rng.below(24) {
            0 | 1 => {
                let partitions = 1 + partition;
                (CREATE_TOPICS, json!([[[topic, partitions, -1, [], [[key, value]]]], 5_000, 0]))
            }
            2 => (DELETE_TOPICS, json!([[topic], 5_000])),
            3 => (ALTER_CONFIGS, json!([[[2, topic, [[key, rng.below(2), value]]]], 0])),
            4 => (DESCRIBE_CONFIGS, json!([[[2, topic, null]], 0])),
            5 => (DELETE_RECORDS, json!([[[topic, [[partition, offset]]]], 5_000])),
            6 => (METADATA, json!([[topic], rng.below(2)])),
            7 | 8 => (FETCH, json!([-1, 0, 1, 4_096, 0, [[topic, [[partition, offset, 4_096]]]]])),
            9 => (LIST_OFFSETS, json!([-1, [[topic, [[partition, offset - 1]]]]])),
            10 | 11 => {
                let offsets = json!([[topic, [[partition, offset, -1, ""]]]]);
                (OFFSET_COMMIT, json!([group, -1, "", null, offsets]))
            }
            12 => (OFFSET_FETCH, json!([group, null])),
            13 => (DELETE_GROUPS, json!([group])),
            14 => (DESCRIBE_GROUPS, json!([[group], 0])),
            15 => (INIT_PRODUCER_ID, json!([null, 5_000])),
            16 => return self.join_and_leave(group).await,
            _ => {
                let record = json!([1_000, pick(rng, &["a", "b"]), r#"{"n":1}"#, []]);
                let records = vec![record; pick(rng, &[1, 1, 3, 100])];
                let producer = pick(rng, &[self.producer, [-1; 3]]);
                let batch = Batch { producer, ..Batch::of(&records.into()) };
                self.producer[2] += i64::from(producer[0] >= 0) * batch.count as i64;
                (PRODUCE, json!([null, -1, 5_000, [[topic, [[partition, batch.bytes()]]]]]))
            }
        };
        let response = self.answered(api, request).await;
        if api == INIT_PRODUCER_ID {
            self.producer = [response[2].as_i64().unwrap_or(-1), 0, 0];
        }
        api == PRODUCE && response[0][0][1][0][1] == 0
    }

    async fn join_and_leave(&mut self, group: &str) -> bool {
        let join = json!([group, 1_000, 100, "", "i", "consumer", [["range", ""]]]);
        let joined = self.answered(JOIN_GROUP, join).await;
        let (generation, id) = (&joined[2], &joined[5]);
        self.answered(SYNC_GROUP, json!([group, generation, id, "i", [[id, ""]]])).await;
        self.answered(LEAVE_GROUP, json!([group, [[id, "i"]]])).await;
        false
    }

    async fn answered(&mut self, api: super::client::Api, request: Value) -> Value {
        let response = self.kafka.call(api, request.clone()).await;
        assert!(!response.is_null(), "request {} closed the connection: {request}", api.0);
        response
    }
}
