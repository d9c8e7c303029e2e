//! What the tests of outages ask a broker.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::client::{FIND_COORDINATOR, Kafka, METADATA};

/// A connection to a broker. Its methods return `None` if the node has closed it.
pub(crate) struct Broker(Kafka);

impl Broker {
    pub(crate) async fn at(address: SocketAddr) -> Self {
        Self(Kafka::connect(address).await)
    }

    /// The last record of a topic as text; `null` after an error code.
    pub(crate) async fn last_record(&mut self, topic: &str) -> Option<String> {
        let fetched = self.0.fetch(topic, 0).await;
        Some(fetched[1].as_array()?.last().unwrap_or(&Value::Null).to_string())
    }

    /// The ids of the brokers.
    pub(crate) async fn brokers(&mut self) -> Option<Vec<u64>> {
        let metadata = self.0.call(METADATA, json!([[], 0])).await;
        metadata[1].as_array()?.iter().map(|broker| broker[0].as_u64()).collect()
    }

    /// The ids of a topic's leader and of the coordinator; also `None` if there is none.
    pub(crate) async fn leaders(&mut self, topic: &str) -> Option<[u64; 2]> {
        let leader = self.0.call(METADATA, json!([[topic], 0])).await[4][0][3][0][2].as_u64()?;
        Some([leader, self.0.call(FIND_COORDINATOR, json!(["g", 0])).await[3].as_u64()?])
    }
}
