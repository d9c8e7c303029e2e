//! The worst requests of xDS, flagd, Spring, CloudEvents and SQL over HTTP.

use bytes::Bytes;
use tonic::{Code, Status};

use crate::{
    Case, Node, connect,
    protos::{Protos, Rpc, delimited},
    receive,
};

const ADS: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
const FETCH: &str = "/flagd.sync.v1.FlagSyncService/FetchAllFlags";

/// Documents that take much memory when they are parsed, in the notation of `cases.txt`.
const DOCUMENTS: [&str; 3] = [
    r#"{"name":"flags/a","format":4,"content":"flags: {f: {state: ENABLED, variants: {v: {a: [&a [<{a: {a: {a: {a: {a: {a: {a: {a: 0}}}}}}}},*200>0],<*a,*68>0]}}}}"}"#,
    r#"{"name":"spring/a.yml","format":4,"content":"a: [<1,*45000>1]"}"#,
    r#"{"name":"spring/a.yaml","format":4,"content":"spring.profiles.group.g: <a,*110000>a"}"#,
];

/// A request for listeners, after other fields.
fn discovery(fields: Vec<u8>) -> Vec<u8> {
    [fields, delimited(4, b"type.googleapis.com/envoy.config.listener.v3.Listener")].concat()
}

/// The most CloudEvents of a batch, each with these members.
fn batch(members: &str) -> Vec<u8> {
    let event =
        |n| format!(r#"{{"specversion":"1.0","id":"{n}","source":"s","type":"t"{members}}}"#);
    format!("[{}]", Vec::from_iter((0..1_000).map(event)).join(",")).into_bytes()
}

impl Node {
    pub(crate) async fn run_standards(&mut self, protos: &Protos) {
        let publish = protos.rpcs.iter().find(|rpc| rpc.name == "config/Publish");
        let publish = publish.expect("it is an RPC");
        for json in DOCUMENTS {
            let (rpc, code) = (publish.name.clone(), "Ok".to_owned());
            let case = Case { times: 1, rpc, code, stream_bytes: 1, json: json.to_owned() };
            self.run(protos, publish, &case, 1).await;
        }
        let services = (0..512).flat_map(|n| delimited(3, format!("s{n}").as_bytes())).collect();
        let attributes = Vec::from_iter((0..59).map(|n| format!(r#","a{n}":1"#))).concat();
        let data = format!(r#","data":"{}""#, "x".repeat(3_900));
        let invalid = Code::InvalidArgument;
        for (name, path, message, code) in [
            ("xds/EmptyNames", ADS, discovery(delimited(3, &[]).repeat(500_000)), invalid),
            ("xds/LongNames", ADS, discovery(delimited(3, &[1; 1_500]).repeat(512)), invalid),
            ("xds/Services", ADS, discovery(services), Code::Ok),
            ("flagd/LongSelector", FETCH, delimited(2, &vec![1; 1_000_000]), invalid),
            ("flagd/Fetch", FETCH, delimited(2, b"a"), Code::Ok),
            ("http/Spring", "/config/a/g", Vec::new(), Code::Ok),
            ("http/Sql", "/sql?format=csv&sql=SELECT+REPEAT('x',500000)", Vec::new(), Code::Ok),
            ("http/Data", "/events/a", batch(&data), Code::Ok),
            ("http/Attributes", "/events/b", batch(&attributes), Code::Ok),
        ] {
            let rpc = Rpc { name: name.to_owned(), path: path.to_owned(), ..publish.clone() };
            let status = self.measure(&rpc, "", &message, 1).await;
            if status.code() != code {
                self.faults.push(format!("{name}: {status}"));
            }
        }
    }

    /// Makes a call on a new connection. Over plain HTTP, one without a body is a GET.
    pub(crate) async fn call_standard(
        &self,
        rpc: &Rpc,
        body: &Bytes,
    ) -> Result<(Status, usize), h2::Error> {
        let addresses = self.server.addresses();
        let (address, content_type) = match rpc.area() {
            "xds" => (addresses.xds, "application/grpc"),
            "flagd" => (addresses.flagd, "application/grpc"),
            _ => (addresses.http, "application/cloudevents-batch+json"),
        };
        let head = http::Request::builder()
            .method(if body.is_empty() { "GET" } else { "POST" })
            .uri(format!("http://node{}", rpc.path))
            .header("content-type", content_type);
        let head = head.body(()).expect("it is well formed");
        let mut sender = connect(address.expect("it is turned on")).await.ready().await?;
        let (response, mut request) = sender.send_request(head, false)?;
        // The node may have refused the call already.
        let _refused = request.send_data(body.clone(), true);
        let response = response.await?;
        if rpc.area() != "http" {
            return receive(response, usize::MAX, 1).await;
        }
        let (head, mut response) = response.into_parts();
        let mut bytes = 0;
        while let Some(data) = response.data().await {
            let length = data?.len();
            response.flow_control().release_capacity(length)?;
            bytes += length;
        }
        let code = if head.status.is_success() { Code::Ok } else { Code::Unknown };
        Ok((Status::new(code, head.status.as_str()), bytes))
    }
}
