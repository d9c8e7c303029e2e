//! Tests of every service with the real grpcurl: reflection works, and its JSON equals `-o proto-json`.

use std::{env, fs, process::Stdio};

use quorate::testing::Cluster;
use serde_json::{Value, json};
use tokio::{process::Command, time::timeout};
use uuid::Uuid;

use crate::{
    LIMIT,
    cli::{Cli, Ended},
    eventually, settled,
};

/// The services that clients find on a node.
const CLIENT_SERVICES: [&str; 14] = [
    "quorate.auth.v1.AuthService",
    "quorate.batch.v1.BatchService",
    "quorate.cluster.v1.ClusterService",
    "quorate.config.v1.ConfigService",
    "quorate.discovery.v1.DiscoveryService",
    "quorate.election.v1.ElectionService",
    "quorate.event.v1.EventService",
    "quorate.group.v1.GroupService",
    "quorate.kv.v1.KvService",
    "quorate.lock.v1.LockService",
    "quorate.session.v1.SessionService",
    "quorate.shard.v1.ShardService",
    "quorate.sql.v1.SqlService",
    "quorate.transaction.v1.TransactionService",
];

/// grpcurl, from the search path or from where `go install` puts it.
fn program() -> Command {
    let path = env::var("PATH").unwrap_or_default();
    let home = env::var("HOME").unwrap_or_default();
    let mut command = Command::new("grpcurl");
    command.env("PATH", format!("{path}:{home}/go/bin")).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Whether it is installed. Without it, the calling test is skipped.
pub(crate) fn is_there() -> bool {
    crate::skip::installed("grpcurl")
}

/// Runs it until it exits.
pub(crate) async fn run(args: &[&str]) -> Ended {
    let output = timeout(LIMIT, program().args(args).output()).await.expect("grpcurl ends");
    let output = output.expect("grpcurl starts");
    Ended {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8(output.stdout).expect("text"),
        stderr: String::from_utf8(output.stderr).expect("text"),
    }
}

/// grpcurl with one address.
struct Grpcurl {
    address: String,
}

impl Grpcurl {
    async fn command(&self, before: &[&str], after: &[&str]) -> Ended {
        run(&[&["-plaintext"], before, &[&self.address], after].concat()).await
    }

    async fn list(&self) -> String {
        let ended = self.command(&[], &["list"]).await;
        assert_eq!(ended.code, 0, "list: {ended:?}");
        ended.stdout
    }

    /// Calls a method; returns the messages of the response.
    async fn messages(&self, flags: &[&str], method: &str, request: Value) -> (i32, Vec<Value>) {
        self.stream(flags, method, &[request]).await
    }

    /// Calls a method with several messages; returns the messages of the response.
    async fn stream(&self, flags: &[&str], method: &str, requests: &[Value]) -> (i32, Vec<Value>) {
        let requests: Vec<String> = requests.iter().map(Value::to_string).collect();
        let requests = requests.join("\n");
        let flags = [flags, &["-d", &requests]].concat();
        let ended = self.command(&flags, &[method]).await;
        let messages = serde_json::Deserializer::from_str(&ended.stdout).into_iter();
        let messages: Result<Vec<Value>, _> = messages.collect();
        (ended.code, messages.unwrap_or_else(|error| panic!("{method}: {error}: {ended:?}")))
    }

    /// Calls a method with an endless response; returns the messages until it has caught up. The
    /// time limit includes the start of grpcurl, which takes long on a slow machine.
    async fn caught_up(&self, method: &str, request: Value) -> (i32, Vec<Value>) {
        let mut ended = (0, Vec::new());
        for seconds in ["1", "4", "16"] {
            ended = self.messages(&["-max-time", seconds], method, request.clone()).await;
            if ended.1.iter().any(|message| message["caughtUp"] == true) {
                break;
            }
        }
        ended
    }

    /// Calls a method that must succeed; returns its only message.
    async fn call(&self, method: &str, request: Value) -> Value {
        let (code, mut messages) = self.messages(&[], method, request).await;
        assert_eq!((code, messages.len()), (0, 1), "{method}: {messages:?}");
        messages.remove(0)
    }
}

/// A JSON value without the values that differ between calls; field names and formats remain.
fn form(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| (name.clone(), form(value))).collect()
        }
        Value::Array(values) => values.iter().map(form).collect(),
        Value::String(text) if text.parse::<u64>().is_ok() => "a number as text".into(),
        Value::String(text) if Uuid::try_parse(text).is_ok() => "a UUID".into(),
        Value::String(text) if text.len() > 19 && text.contains('T') && text.ends_with('Z') => {
            "a time".into()
        }
        Value::Number(_) => "a number".into(),
        other => other.clone(),
    }
}

#[tokio::test]
async fn every_service_speaks_to_grpcurl_as_the_command_line_prints() {
    if !is_there() {
        return;
    }
    let mut cluster = settled().await;
    let leader = cluster.wait_for_leader().await;
    let follower = cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes");
    let grpcurl = Grpcurl { address: cluster.endpoint(follower) };
    let cli = Cli::at(cluster.endpoint(follower));
    found_by_reflection(&cluster, &grpcurl).await;
    votes(&mut cluster, leader, follower).await;
    locks(&grpcurl, &cli).await;
    instances(&grpcurl, &cli).await;
    events(&grpcurl, &cli).await;
    keys(&grpcurl, &cli).await;
    put_stream(&grpcurl, &cli).await;
    batch(&grpcurl, &cli).await;
    sessions(&grpcurl).await;
    transactions(&grpcurl, &cli).await;
    sql(&grpcurl, &cli).await;
    operation(&grpcurl, &cli, follower).await;
    members(&grpcurl, &cli).await;
    refusals(&grpcurl).await;
}

async fn sql(grpcurl: &Grpcurl, cli: &Cli) {
    let method = |name| format!("quorate.sql.v1.SqlService/{name}");
    let create = "CREATE SOURCE numbers (n INT) FROM STREAM 'numbers'";
    let created = grpcurl.call(&method("Execute"), json!({"sql": create})).await;
    let note = "the stream `numbers` does not exist yet";
    assert_eq!(created, json!({"message": "created source numbers", "notes": [note]}));
    cli.run_with(&["events", "append", "numbers"], r#"{"type":"N","data":{"n":7}}"#).await;
    let select = "SELECT n FROM numbers";
    let (code, mut parts) = grpcurl.messages(&[], &method("Execute"), json!({"sql": select})).await;
    // A slow query reports its progress more often.
    let is_certain = |part: &Value| part.get("progress").is_none_or(|of| of["caughtUp"] == true);
    parts.retain(is_certain);
    assert_eq!((code, &parts[1]["rows"]["rows"][0]["json"]), (0, &json!(r#"{"n":7}"#)));
    let printed = cli.ok(&["sql", "-o", "proto-json", "-e", select]).await;
    let printed = printed.lines().map(|line| serde_json::from_str(line).expect("JSON"));
    assert_eq!(printed.filter(is_certain).collect::<Vec<_>>(), parts);
    let listed = grpcurl.call(&method("ListDefinitions"), json!({})).await;
    assert_eq!(listed["definitions"][0]["sql"], create);
    assert_eq!(grpcurl.call(&method("ListQueries"), json!({})).await["queries"], Value::Null);
}

async fn found_by_reflection(cluster: &Cluster, grpcurl: &Grpcurl) {
    let peer = Grpcurl { address: cluster.peer_address(1).to_string() };
    let raft = "quorate.raft.v1.RaftService";
    let listed = grpcurl.list().await;
    for service in CLIENT_SERVICES.into_iter().chain(["grpc.health.v1.Health"]) {
        assert!(listed.lines().any(|line| line == service), "{service}: {listed}");
    }
    assert!(peer.list().await.lines().any(|line| line == raft));
    // grpcurl does not report which version it used, so each is called by name.
    for version in ["v1", "v1alpha"] {
        let method = format!("grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        for at in [grpcurl, &peer] {
            let answer = at.call(&method, json!({"listServices": ""})).await;
            let services = &answer["listServicesResponse"]["service"];
            assert!(services.as_array().is_some_and(|all| all.len() > 1), "{answer}");
        }
    }
    let all = grpcurl.call("grpc.health.v1.Health/List", json!({})).await;
    for service in CLIENT_SERVICES {
        assert_eq!(all["statuses"][service], json!({"status": "SERVING"}), "{all}");
        let described = grpcurl.command(&[], &["describe", service]).await;
        assert!(described.stdout.starts_with(&format!("{service} is a service:")), "{described:?}");
        let health = json!({"service": service});
        let health = grpcurl.call("grpc.health.v1.Health/Check", health).await;
        assert_eq!(health, json!({"status": "SERVING"}), "{service}");
    }
    let described = grpcurl.command(&[], &["describe", "quorate.lock.v1.AcquireRequest"]).await;
    assert!(described.stdout.contains("google.protobuf.Duration ttl = 2;"), "{described:?}");
    let health = peer.call("grpc.health.v1.Health/Check", json!({"service": raft})).await;
    assert_eq!(health, json!({"status": "SERVING"}));
}

/// A manual vote request: the response is correct, and nothing changes.
async fn votes(cluster: &mut Cluster, leader: u64, voter: u64) {
    let peer = Grpcurl { address: cluster.peer_address(voter).to_string() };
    let node = Cli::at(cluster.endpoint(voter));
    let candidate = cluster.ids().into_iter().find(|id| *id != leader && *id != voter);
    let candidate = candidate.expect("three nodes");
    let identity = fs::read_to_string(cluster.data_dir(candidate).join("identity"));
    let identity = identity.expect("every node has one");
    let field = |name: &str| {
        let line = identity.lines().find_map(|line| line.strip_prefix(&format!("{name} = ")));
        line.expect("the field is there").trim_matches('"').to_owned()
    };
    let status = node.json(&["status"]).await;
    let term: u64 = status["term"].as_str().and_then(|term| term.parse().ok()).expect("a term");
    let member = json!({
        "clusterId": field("cluster_id"), "fromNode": candidate, "toNode": voter,
        "incarnation": field("incarnation"),
    });
    let stranger = json!({
        "clusterId": field("cluster_id"), "fromNode": 9, "toNode": voter,
        "incarnation": Uuid::new_v4().to_string(),
    });
    let ask = |identity: &Value, candidate: u64, term: u64| {
        json!({
            "identity": identity, "term": term, "candidateId": candidate,
            "lastLogIndex": 1_000_000, "lastLogTerm": term,
        })
    };
    let asked = [
        ("nothing but a term", json!({"term": term + 100})),
        ("a stale term", ask(&member, candidate, term - 1)),
        ("a stranger", ask(&stranger, 9, term + 100)),
        ("a candidate that is not the sender", ask(&member, 9, term + 100)),
    ];
    for (who, request) in asked {
        let method = "quorate.raft.v1.RaftService/RequestVote";
        let (code, answers) = peer.messages(&["-emit-defaults"], method, request).await;
        assert_eq!((code, answers.len()), (0, 1), "{who}: {answers:?}");
        assert_eq!(answers[0]["voteGranted"], false, "{who}: {answers:?}");
        assert_eq!(answers[0]["term"], term.to_string(), "{who}: {answers:?}");
        assert!(answers[0]["reason"].as_str().is_some_and(|why| !why.is_empty()), "{answers:?}");
    }
    let after = node.json(&["status"]).await;
    assert_eq!((&after["term"], &after["leaderId"]), (&status["term"], &status["leaderId"]));
}

async fn locks(grpcurl: &Grpcurl, cli: &Cli) {
    let service = "quorate.lock.v1.LockService";
    let request = json!({"name": "demo", "ttl": "50s"});
    let granted = grpcurl.call(&format!("{service}/Acquire"), request).await;
    let token = granted["fencingToken"].as_str().expect("64-bit numbers are text").to_owned();
    let grant = json!({"name": "demo", "fencingToken": token});
    let described = grpcurl.call(&format!("{service}/Describe"), json!({"name": "demo"})).await;
    assert_eq!(described, cli.json(&["lock", "describe", "demo"]).await);
    let listed = grpcurl.call(&format!("{service}/List"), json!({})).await;
    assert_eq!(listed, cli.json(&["lock", "list"]).await);
    let renewed = grpcurl.call(&format!("{service}/Renew"), grant.clone()).await;
    let flag = ["lock", "renew", "demo", "--fencing-token", token.as_str()];
    assert_eq!(renewed, cli.json(&flag).await);
    let released = grpcurl.call(&format!("{service}/Release"), grant).await;

    let by_cli = cli.json(&["lock", "acquire", "demo", "--ttl", "50s"]).await;
    assert_eq!(form(&granted), form(&by_cli));
    let token = by_cli["fencingToken"].as_str().expect("text");
    let flag = ["lock", "release", "demo", "--fencing-token", token];
    assert_eq!(form(&released), form(&cli.json(&flag).await));

    let watch = format!("{service}/Watch");
    let (_, seen) = grpcurl.caught_up(&watch, json!({"prefix": true})).await;
    assert_eq!(seen.first().map(|first| &first["caughtUp"]), Some(&json!(true)), "{seen:?}");
}

async fn instances(grpcurl: &Grpcurl, cli: &Cli) {
    let service = "quorate.discovery.v1.DiscoveryService";
    let request = json!({
        "service": "web", "instanceId": "one", "address": "127.0.0.1:9000", "ttl": "30s",
        "metadata": {"version": "7"},
    });
    let registered = grpcurl.call(&format!("{service}/Register"), request).await;
    let resolved = grpcurl.call(&format!("{service}/Resolve"), json!({"service": "web"})).await;
    assert_eq!(resolved, cli.json(&["service", "resolve", "web"]).await);
    assert_eq!(resolved["instances"][0]["weight"], 1, "32-bit numbers are numbers");
    let listed = grpcurl.call(&format!("{service}/ListServices"), json!({})).await;
    assert_eq!(listed, cli.json(&["service", "list"]).await);
    let named = json!({"service": "web", "instanceId": "one"});
    let renewed = grpcurl.call(&format!("{service}/Renew"), named.clone()).await;
    assert_eq!(renewed, json!({"ttl": "30s"}));
    assert_eq!(resolved["instances"][0]["state"], "INSTANCE_STATE_SERVING");
    let draining = json!({
        "service": "web", "instanceId": "one", "state": "INSTANCE_STATE_DRAINING",
    });
    let set = grpcurl.call(&format!("{service}/SetInstanceState"), draining).await;
    assert_eq!(set, cli.json(&["service", "drain", "web", "one"]).await, "it was draining already");
    let resolved = grpcurl.call(&format!("{service}/Resolve"), json!({"service": "web"})).await;
    assert_eq!(resolved["instances"][0]["state"], "INSTANCE_STATE_DRAINING");
    assert_eq!(resolved["instances"][0]["revision"], set["revision"]);
    let removed = grpcurl.call(&format!("{service}/Deregister"), named).await;

    let typed = ["service", "register", "web", "--as", "one", "--address", "h:1", "--ttl", "30s"];
    assert_eq!(form(&registered), form(&cli.json(&typed).await));
    let typed = ["service", "deregister", "web", "one"];
    assert_eq!(form(&removed), form(&cli.json(&typed).await));
}

/// A response of a stream without the mark of the live end, which comes with the last changes or
/// separately.
fn news(response: &Value) -> Value {
    let mut response = response.clone();
    response.as_object_mut().expect("a message").remove("caughtUp");
    response
}

async fn events(grpcurl: &Grpcurl, cli: &Cli) {
    let service = "quorate.event.v1.EventService";
    let event = json!({"type": "Created", "data": "eyJuIjoxfQ==", "tags": ["t"]});
    let request = json!({"stream": "orders", "events": [event], "expectedState":
        "EXPECTED_STATE_NO_STREAM"});
    let appended = grpcurl.call(&format!("{service}/Append"), request).await;
    let line = "{\"type\":\"Created\",\"data\":{\"n\":1}}\n";
    let typed = cli.run_with(&["-o", "proto-json", "events", "append", "orders"], line).await;
    assert_eq!(form(&appended), form(&one(&typed.stdout)));

    let read = grpcurl.call(&format!("{service}/Read"), json!({"stream": "orders"})).await;
    assert_eq!(read, cli.json(&["events", "read", "orders"]).await);
    assert_eq!(read["events"][0]["data"], "eyJuIjoxfQ==", "bytes are base64");
    let filters = json!({"filters": [{"types": ["Created"], "tags": ["t"]}], "backwards": true});
    let read = grpcurl.call(&format!("{service}/Read"), filters).await;
    let typed = ["events", "read", "--type", "Created", "--tag", "t", "--backwards"];
    assert_eq!(read, cli.json(&typed).await);
    assert_eq!(read["events"].as_array().map(Vec::len), Some(1), "the other has no tag");
    let streams = grpcurl.call(&format!("{service}/ListStreams"), json!({})).await;
    assert_eq!(streams, cli.json(&["events", "list"]).await);

    let subscribe = format!("{service}/Subscribe");
    let (code, seen) = grpcurl.caught_up(&subscribe, json!({"stream": "orders"})).await;
    assert_eq!(code, 64 + 4, "the deadline ends it");
    let mut typed =
        cli.start(&["-o", "proto-json", "events", "subscribe", "orders", "--from", "start"]);
    assert_eq!(Some(news(&seen[0])), typed.line().await.map(|line| news(&one(&line))));
    assert!(seen.iter().any(|message| message["caughtUp"] == true), "{seen:?}");
}

async fn keys(grpcurl: &Grpcurl, cli: &Cli) {
    let service = "quorate.kv.v1.KvService";
    let request = json!({"key": "YQ==", "value": "MQ=="});
    let put = grpcurl.call(&format!("{service}/Put"), request).await;
    assert_eq!(form(&put), form(&cli.json(&["kv", "put", "a", "1"]).await));
    let range = grpcurl.call(&format!("{service}/Range"), json!({"key": "YQ=="})).await;
    assert_eq!(range, cli.json(&["kv", "get", "a"]).await);
    let txn = json!({"success": [{"range": {"key": "YQ=="}}]});
    let ran = grpcurl.call(&format!("{service}/Txn"), txn.clone()).await;
    let typed = cli
        .run_with(&["-o", "proto-json", "kv", "txn", "--format", "proto-json"], &txn.to_string())
        .await;
    assert_eq!(ran, one(&typed.stdout));
    let revision = put["revision"].as_str().and_then(|text| text.parse::<u64>().ok());
    let revision = revision.expect("a number as text");
    let watch = json!({"key": "YQ==", "startRevision": revision});
    let (_, seen) = grpcurl.caught_up(&format!("{service}/Watch"), watch).await;
    let from = revision.to_string();
    let mut typed = cli.start(&["-o", "proto-json", "kv", "watch", "a", "--from", &from]);
    assert_eq!(Some(news(&seen[0])), typed.line().await.map(|line| news(&one(&line))));
    let compact = json!({"revision": revision});
    let compacted = grpcurl.call(&format!("{service}/Compact"), compact).await;
    let next = (revision + 1).to_string();
    assert_eq!(form(&compacted), form(&cli.json(&["kv", "compact", &next]).await));
    let deleted = grpcurl.call(&format!("{service}/DeleteRange"), json!({"key": "YQ=="})).await;
    cli.ok(&["kv", "put", "a", "1"]).await;
    assert_eq!(form(&deleted), form(&cli.json(&["kv", "delete", "a"]).await));
}

async fn put_stream(grpcurl: &Grpcurl, cli: &Cli) {
    let method = "quorate.kv.v1.KvService/PutStream";
    let put = |key: &str, value: &str| json!({"key": key, "value": value});
    let requests = [
        json!({"puts": [put("czE=", "MQ=="), put("czI=", "Mg==")]}),
        json!({"puts": [put("czM=", "Mw==")]}),
    ];
    let (code, answers) = grpcurl.stream(&[], method, &requests).await;
    let last = answers.last().expect("acknowledged");
    assert_eq!((code, &last["lastSequence"]), (0, &json!("3")), "{answers:?}");
    let id = answers[0]["streamId"].as_str().expect("the server drew an id").to_owned();
    let read = cli.json(&["kv", "get", "s3"]).await;
    assert_eq!(read["kvs"][0]["modRevision"], last["lastRevision"]);

    let again = json!({"streamId": id, "firstSequence": 3, "puts": [put("czM=", "Mw==")]});
    let (code, answers) = grpcurl.stream(&[], method, &[again]).await;
    assert_eq!((code, answers.len()), (0, 1), "{answers:?}");
    assert_eq!(answers[0]["lastRevision"], last["lastRevision"], "it was done before");
    assert_eq!(answers[0].get("firstRevision"), None, "and not again");

    let bad = json!({"puts": [put("eA==", ""), put("eQ==", ""), put("", "")]});
    let (code, _) = grpcurl.stream(&[], method, &[bad]).await;
    assert_eq!(code, 64 + 3, "INVALID_ARGUMENT");
    assert_eq!(cli.run(&["kv", "get", "x"]).await.code, 69, "nothing of the message was applied");
}

async fn batch(grpcurl: &Grpcurl, cli: &Cli) {
    // The request puts `2` at the key `b`.
    let put = json!({"id": 7, "method": "/quorate.kv.v1.KvService/Put", "request": "CgFiEgEy"});
    let method = "quorate.batch.v1.BatchService/Exchange";
    let (code, responses) = grpcurl.messages(&[], method, json!({"calls": [put]})).await;
    assert_eq!((code, responses.len()), (0, 2), "{responses:?}");
    assert_eq!(responses[0]["answers"][0]["id"], "7");
    assert_eq!(responses[1], json!({"closed": true}));
    assert_eq!(cli.ok(&["kv", "get", "b"]).await, "2");
}

async fn sessions(grpcurl: &Grpcurl) {
    let service = "quorate.session.v1.SessionService";
    let opened = grpcurl.call(&format!("{service}/OpenSession"), json!({"ttl": "50s"})).await;
    assert_eq!(opened["ttl"], "50s");
    let named = json!({"sessionId": opened["sessionId"]});
    let kept = grpcurl.call(&format!("{service}/KeepAlive"), named.clone()).await;
    assert_eq!(kept, json!({"sessionId": opened["sessionId"], "ttl": "50s"}));
    let described = grpcurl.call(&format!("{service}/Describe"), named.clone()).await;
    let session = json!({
        "sessionId": opened["sessionId"], "ttl": "50s", "purpose": "PURPOSE_CLIENT",
    });
    assert_eq!(described["session"], session);
    let listed = grpcurl.call(&format!("{service}/List"), json!({})).await;
    let sessions = listed["sessions"].as_array().expect("there is one");
    assert!(sessions.contains(&session), "{listed}");
    let closed = grpcurl.call(&format!("{service}/CloseSession"), named).await;
    assert!(closed["revision"].is_string(), "{closed}");
}

async fn transactions(grpcurl: &Grpcurl, cli: &Cli) {
    let call = async |method: &str, request: Value| {
        grpcurl.call(&format!("quorate.transaction.v1.TransactionService/{method}"), request).await
    };
    let resource = json!({"name": "orders", "resourceId": Uuid::new_v4().to_string()});
    assert_eq!(call("RegisterResource", json!({"resource": resource})).await["created"], true);
    let session: u64 =
        cli.ok(&["session", "open", "--ttl", "1h"]).await.trim().parse().expect("id");
    let status = grpcurl.call("quorate.cluster.v1.ClusterService/Status", json!({})).await;
    let cluster = status["clusterId"].as_str().expect("a UUID").replace('-', "");
    let id = format!("{cluster}-{session:x}-1");
    let request = json!({
        "transactionId": id, "branches": [{"resource": resource, "number": 1}],
        "keys": {"success": [{"put": {"key": "dA==", "value": "MQ=="}}]},
    });
    assert_eq!(call("Commit", request).await["transaction"]["state"], "STATE_COMMITTED");
    assert_eq!(cli.ok(&["kv", "get", "t"]).await, "1");
    let described = call("Describe", json!({"transactionId": id})).await;
    assert_eq!(described, cli.json(&["transactions", "describe", &id]).await);
    // Without a report, the command warns that no resolver has looked.
    call("Report", json!({"resource": resource})).await;
    let listed = call("List", json!({})).await;
    assert_eq!(listed["branches"][0]["branch"]["transactionId"], id);
    assert_eq!(form(&listed), form(&cli.json(&["transactions", "list"]).await));
}

async fn operation(grpcurl: &Grpcurl, cli: &Cli, target: u64) {
    let service = "quorate.cluster.v1.ClusterService";
    // Indexes and free space change by themselves, and a slow node may miss one of the two
    // responses.
    eventually("two equal statuses", async || {
        let status = grpcurl.call(&format!("{service}/Status"), json!({})).await;
        (form(&status) == form(&cli.json(&["status"]).await)).then_some(())
    })
    .await;
    let hash = grpcurl.call(&format!("{service}/StateHash"), json!({})).await;
    assert!(hash["hash"].is_string() && hash["fullHash"].is_string(), "{hash}");
    let scrub = grpcurl.call(&format!("{service}/Scrub"), json!({})).await;
    assert!(scrub["rows"].is_string() && scrub["differences"].is_null(), "{scrub}");
    let seen = grpcurl.call(&format!("{service}/Observe"), json!({})).await;
    assert!(seen["status"]["term"].is_string() && seen["lab"].is_null(), "{seen}");
    // All nodes have the same clock.
    let repaired = grpcurl.call(&format!("{service}/RepairTime"), json!({})).await;
    assert_eq!(repaired, json!({"lead": "0s"}));
    assert_eq!(repaired, cli.json(&["cluster", "repair-time"]).await);
    let request = json!({"targetId": target});
    let method = format!("{service}/TransferLeadership");
    let moved = eventually("leadership to be handed over", async || {
        grpcurl.messages(&[], &method, request.clone()).await.1.pop()
    });
    let moved = moved.await;
    assert_eq!(moved["leaderId"], target.to_string());
    let typed = cli.ok_at_last(&["-o", "proto-json", "cluster", "transfer"]).await;
    assert_eq!(form(&moved), form(&one(&typed)));
}

async fn members(grpcurl: &Grpcurl, cli: &Cli) {
    let call = async |method: &str, request| {
        grpcurl.call(&format!("quorate.cluster.v1.ClusterService/{method}"), request).await
    };
    let added = call("AddMember", json!({"peerAddress": "127.0.0.1:1", "learner": true})).await;
    assert_eq!(added["member"]["state"], "MEMBER_STATE_RESERVED");
    let set = call("SetPriority", json!({"nodeId": 4, "priority": 7})).await;
    assert_eq!(set, cli.json(&["cluster", "priority", "4", "7"]).await);
    let promoted = call("PromoteMember", json!({"nodeId": 4})).await;
    assert_eq!(promoted, cli.json(&["cluster", "promote", "4", "--no-wait"]).await);
    let replaced = call("ReplaceMember", json!({"nodeId": 3})).await;
    assert_eq!(replaced, cli.json(&["cluster", "replace", "3"]).await);
    let listed = call("ListMembers", json!({})).await;
    assert_eq!(listed["members"][4], replaced["member"]);
    assert_eq!(listed["members"], cli.json(&["cluster", "members"]).await["members"]);
    let removed = call("RemoveMember", json!({"nodeId": 5})).await;
    assert_eq!(removed["member"]["state"], "MEMBER_STATE_LEAVING");
}

async fn refusals(grpcurl: &Grpcurl) {
    let request = json!({"name": "demo", "fencingToken": 1}).to_string();
    let method = "quorate.lock.v1.LockService/Release";
    let ended = grpcurl.command(&["-d", &request], &[method]).await;
    assert_eq!((ended.code, ended.stdout.as_str()), (64 + 9, ""), "{ended:?}");
    for words in ["FailedPrecondition", "WRONG_FENCING_TOKEN", "google.rpc.ErrorInfo"] {
        assert!(ended.stderr.contains(words), "{words}: {}", ended.stderr);
    }
}

/// The only JSON value in a text.
fn one(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text:?}"))
}
