//! The JSON gateway, with the requests that Patroni sends.

use std::net::SocketAddr;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate::testing::Cluster;
use quorate_harness::http::Request;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader, Lines},
    net::TcpStream,
    time::timeout,
};

use crate::{LIMIT, eventually};

/// The response to a POST.
struct Posted(Lines<BufReader<TcpStream>>);

impl Posted {
    async fn to(address: SocketAddr, path: &str, body: Value) -> Self {
        let (route, body) = (format!("POST /v3/{path}"), body.to_string());
        let headers = "Content-Type: application/json\r\n";
        let request = Request { host: "etcd", headers, body: &body, ..Request::new(&route) };
        let stream = request.send(address).await.expect("it listens");
        Self(BufReader::new(stream).lines())
    }

    /// The next object. Each has a line of its own.
    async fn next(&mut self) -> Value {
        loop {
            let line = timeout(LIMIT, self.0.next_line()).await.expect("a response comes");
            let line = line.expect("it is read").expect("it has another object");
            if line.starts_with('{') {
                return serde_json::from_str(&line).expect("it is JSON");
            }
        }
    }
}

pub(super) async fn patroni_takes_and_watches_its_leader_key(cluster: &Cluster) {
    let address = cluster.etcd_address(1);
    let post = async |path: &str, body: Value| Posted::to(address, path, body).await.next().await;
    eventually("the members' URLs", async || {
        let list = post("cluster/member/list", json!({})).await;
        let urls = list["members"]
            .as_array()?
            .iter()
            .filter_map(|member| member["clientURLs"][0].as_str());
        let urls = Vec::from_iter(urls);
        (urls.len() == 3 && urls.contains(&format!("http://{address}").as_str())).then_some(())
    })
    .await;

    let [start, end, key] = ["/pg/", "/pg0", "/pg/leader"].map(|text| STANDARD.encode(text));
    let range = json!({"key": start, "range_end": end});
    let mut watch = Posted::to(address, "watch", json!({"create_request": range})).await;
    assert_eq!(watch.next().await["result"]["created"], true);
    let lease = post("lease/grant", json!({"TTL": 600})).await["ID"].take();
    let take = json!({
        "compare": [{"key": key, "target": "CREATE", "create_revision": "0"}],
        "success": [{"request_put": {"key": key, "value": STANDARD.encode("one"), "lease": lease}}],
    });
    assert_eq!(post("kv/txn", take.clone()).await["succeeded"], true);
    assert_eq!(post("kv/txn", take).await["succeeded"], Value::Null);
    assert_eq!(post("lease/keepalive", json!({"ID": lease})).await["result"]["TTL"], "600");
    let stored = post("kv/range", range).await["kvs"][0].take();
    assert_eq!(stored["lease"], lease);
    assert_eq!(watch.next().await["result"]["events"][0]["kv"], stored);
    assert_eq!(post("kv/deleterange", json!({"key": key})).await["deleted"], "1");
    assert_eq!(watch.next().await["result"]["events"][0]["type"], "DELETE");
}
