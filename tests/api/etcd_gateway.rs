//! The listener for etcd's API as Patroni and APISIX use it: HTTP/1.1 with JSON, here over TLS.

use std::{fs, sync::Arc};

use quorate::testing::Cluster;
use quorate_harness::http::Request;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{LIMIT, eventually, tls::metrics};

/// The end of a response in chunks.
const LAST_CHUNK: &str = "\r\n0\r\n\r\n";

/// A connection that is kept for several requests.
struct Http(TlsStream<TcpStream>);

impl Http {
    /// `None` if the node closes the connection.
    async fn connect(cluster: &Cluster) -> Option<Self> {
        let ca = fs::read(cluster.ca_file()).expect("the node serves");
        let mut config = quorate_net::client_config(&ca, None).expect("the node serves");
        Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
        let address = cluster.etcd_address(1);
        let tcp = TcpStream::connect(address).await.expect("the node serves");
        TlsConnector::from(config).connect(address.ip().into(), tcp).await.ok().map(Self)
    }

    /// Sends a request, and reads until the response has `end`.
    async fn ask(&mut self, line: &str, headers: &str, json: &str, end: &str) -> String {
        let request =
            Request { host: "db", headers, body: json, keep_alive: true, ..Request::new(line) };
        self.0.write_all(request.to_string().as_bytes()).await.expect("the node serves");
        self.0.flush().await.expect("the node serves");
        self.until(end).await
    }

    async fn until(&mut self, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            let byte = timeout(LIMIT, self.0.read_u8()).await.ok().and_then(Result::ok);
            text.push(byte.unwrap_or_else(|| panic!("no {end:?} in {text:?}")).into());
        }
        text
    }
}

#[tokio::test]
async fn json_takes_the_way_of_grpc_with_its_credentials_metrics_limits_and_drain() {
    let settings = "connections_max = 16\nhandshake_timeout = '1m'";
    let mut cluster = Cluster::builder(1).etcd().tls().auth().settings(settings).start().await;
    let token = fs::read_to_string(cluster.token_file()).unwrap();
    let admin = format!("Authorization: {}\r\n", token.trim());
    let mut http = Http::connect(&cluster).await.unwrap();
    let mut watch = Http::connect(&cluster).await.unwrap();

    let version = http.ask("GET /version", "", "", "}").await;
    assert!(version.contains(r#""etcdserver":"3.7.0""#), "{version}");
    let url = format!(r#""clientURLs":["https://{}"]"#, cluster.etcd_address(1));
    eventually("the node to list its URL", async || {
        let members = http.ask("POST /v3beta/cluster/member/list", &admin, "", "]}]}").await;
        members.contains(&url).then_some(())
    })
    .await;

    let create = r#"{"create_request":{"key":"YQ==","filters":[]}}"#;
    let created = watch.ask("POST /v3/watch", &admin, create, "\"created\":true}}\n").await;
    assert!(created.contains("transfer-encoding: chunked"), "{created}");
    let page = format!("{admin}Origin: http://db\r\n");
    for (headers, code) in [("", "400"), ("Grpc-Metadata-Token: no\r\n", "401"), (&*page, "403")] {
        let mut other = Http::connect(&cluster).await.unwrap();
        let refused = other.ask("POST /v3/kv/put", headers, r#"{"key":"YQ=="}"#, "\"}").await;
        assert!(refused.starts_with(&format!("HTTP/1.1 {code}")), "{refused}");
    }
    http.ask("POST /v3/kv/put", &admin, r#"{"key":"YQ==","value":"Yg=="}"#, "}}").await;
    let event = watch.until("]}}\n").await;
    assert!(event.contains(r#""version":"1","value":"Yg==""#), "only one put counts: {event}");
    let renewal = http.ask("POST /v3/lease/keepalive", &admin, r#"{"ID":7}"#, LAST_CHUNK).await;
    assert!(renewal.contains("\"ID\":\"7\"}}\n"), "it ends with its request: {renewal}");
    let counted = r#"{service="etcdserverpb.KV",method="Put",code="OK"} 1"#;
    assert!(metrics(cluster.admin_address(1)).await.contains(counted));

    let mut native = Vec::new();
    eventually("the client port to use up the connections", async || {
        // Connections that have not authenticated would make way.
        let client = cluster.client_at(1);
        let _refused = timeout(LIMIT / 60, client.kv().get("a")).await;
        native.push(client);
        let mut other = Http::connect(&cluster).await?;
        let answer = other.ask("POST /v3/kv/range", &admin, r#"{"key":"YQ=="}"#, "}").await;
        answer.starts_with("HTTP/1.1 429").then_some(())
    })
    .await;
    drop(native);

    cluster.stop(1).await;
    let last = watch.until(LAST_CHUNK).await;
    assert!(last.contains(r#"{"error":{"code":14,"#), "{last}");
}
