//! A read that meets damage gets the right answer through every protocol, at one node and without a retry.
//!
//! Each read has an object of its own, which is damaged while the nodes run. Most objects are so large
//! that no cache keeps them.

use std::net::SocketAddr;

use prost::Message as _;
use quorate::{
    client::{Append, Reason},
    pb::{
        cluster::v1::TransferLeadershipRequest,
        config::v1::{Format, PublishRequest},
        discovery::v1::RegisterRequest,
        kv::v1::RangeRequest,
    },
    server::Addresses,
    testing::Cluster,
};
use quorate_flagd::pb::{FetchAllFlagsRequest, flag_sync_service_client::FlagSyncServiceClient};
use quorate_harness::http::Request;
use quorate_net::Token;
use quorate_xds::pb::{
    DiscoveryRequest, aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket},
    time::timeout,
};
use tokio_stream::StreamExt as _;

use super::rot::{copies, flip, make_unreadable};
use crate::{
    CALM, LIMIT, PROGRAM,
    commands::printed,
    eventually,
    failures::{failover::same_state, stored_log::metric},
    operations::upgrades::program_with,
    page,
    permissions::caller::Caller,
};

/// The texts in three keys and in three events. Node N has damage in the one that ends with N.
const KEYS: &[&str] = &["rotten-key-1", "rotten-key-2", "rotten-key-3"];
const EVENTS: &[&str] = &["rotten-event-1", "rotten-event-2", "rotten-event-3"];

/// Calls of gRPC, each with the texts that it meets, and that its response must have once and in order.
const CALLS: [(&str, &str, &[&str]); 16] = [
    ("kv/Range", "key:'k1'", &["rotten-key-1"]),
    ("kv/Range", "key:'k1' stale:true", &["rotten-key-1"]),
    ("kv/Range", "key:'k' range_end:'l'", KEYS),
    ("kv/Txn", "success<range<key:'k' range_end:'l'>>", KEYS),
    ("kv/Watch", "key:'k' range_end:'l' start_revision:1", KEYS),
    ("etcd/Range", "key:'k' range_end:'l'", KEYS),
    ("etcd/RangeStream", "key:'k' range_end:'l'", KEYS),
    ("etcd/Watch", "create_request<key:'k' range_end:'l' start_revision:1>", KEYS),
    ("event/Read", "stream:'s'", EVENTS),
    ("event/Subscribe", "stream:'s'", EVENTS),
    ("group/Fetch", "group:'g' consumer:'c' max:3", EVENTS),
    ("sql/Execute", "sql:'SELECT n FROM source'", EVENTS),
    ("sql/Execute", "sql:'SELECT n FROM s'", EVENTS),
    ("config/Get", "name:'get'", &["rotten-get"]),
    ("config/Watch", "name:'watch'", &["rotten-watch"]),
    ("discovery/Resolve", "service:'resolve'", &["rotten-resolve"]),
];

/// Requests of Kafka's protocol, without length. The first stores an offset of the stream `s` with a note.
const COMMIT_OFFSET: &[u8] = b"\0\x08\0\x07\0\0\0\x01\0\0\0\x01k\xff\xff\xff\xff\0\0\xff\xff\
    \0\0\0\x01\0\x01s\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\x01\xff\xff\xff\xff\0\x0brotten-note";
const FETCH_OFFSET: &[u8] = b"\0\x09\0\x05\0\0\0\x01\0\0\0\x01k\0\0\0\x01\0\x01s\0\0\0\x01\0\0\0\0";
const FETCH: &[u8] = b"\0\x01\0\x04\0\0\0\x01\0\0\xff\xff\xff\xff\0\0\0\0\0\0\0\x01\0\x10\0\0\0\
    \0\0\0\x01\0\x01s\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\x10\0\0";
/// Where the error code of the partition is in the response to [`FETCH`].
const FETCH_ERROR: core::ops::Range<usize> = 23..25;

const DNS_QUERY: &[u8] = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03dns\x07service\x07quorate\0\0\x01\0\x01";

fn padded(text: &str) -> String {
    format!(r#"{{"n": "{text}", "pad": "{}"}}"#, "x".repeat(70_000))
}

async fn write_keys_and_events(cluster: &Cluster) {
    let client = cluster.client().with_timeout(LIMIT);
    for (number, (key, event)) in (1..).zip(KEYS.iter().zip(EVENTS)) {
        client.kv().set(format!("k{number}"), padded(key)).await.expect("written");
        client.events().append(Append::to("s").event("T", padded(event))).await.expect("appended");
    }
}

/// A stop writes all rows to the file, and a start empties the caches.
async fn restart_all(cluster: &mut Cluster) {
    same_state(cluster).await;
    cluster.stop_all().await;
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
    cluster.wait_until_ready().await;
}

fn repairs(cluster: &Cluster) -> u64 {
    let (_, text) = page(cluster.admin_address(1), "/metrics").expect("the node runs");
    let series = text.lines().filter(|line| line.starts_with("quorate_repairs_total{"));
    series.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
}

/// Damages the first text on node 1 and the others on other nodes, and reads at node 1. That must
/// start its repair.
async fn damaged<T>(
    cluster: &Cluster,
    texts: &[&str],
    what: &str,
    read: impl Future<Output = T>,
) -> T {
    let before = repairs(cluster);
    for (id, text) in (1..).zip(texts) {
        // Another node may not have met its last damage.
        if id == 1 || !copies(cluster, id, text).is_empty() {
            flip(cluster, id, text);
        }
    }
    let result = timeout(LIMIT, Box::pin(read)).await.expect(what);
    let is_repaired = || repairs(cluster) > before && metric(cluster, 1, "repair_active") == 0;
    eventually(&format!("the repair after {what}"), async || is_repaired().then_some(())).await;
    result
}

/// As [`damaged`], for a read whose response must have exactly these texts.
async fn finds(cluster: &Cluster, texts: &[&str], what: &str, read: impl Future<Output = String>) {
    let response = damaged(cluster, texts, what, read).await;
    let found = Vec::from_iter(response.match_indices("rotten-").map(|(at, _)| &response[at..]));
    let is_right = found.len() == texts.len()
        && found.iter().zip(texts).all(|(rest, text)| rest.starts_with(text));
    assert!(is_right, "{what}: {:.2000}", response.replace("xxxx", ""));
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

async fn kafka(address: SocketAddr, request: &[u8]) -> Vec<u8> {
    let mut socket = TcpStream::connect(address).await.expect("it listens");
    let frame = [&(request.len() as u32).to_be_bytes()[..], request].concat();
    socket.write_all(&frame).await.expect("it is open");
    let mut response = vec![0; socket.read_u32().await.expect("it answers") as usize];
    socket.read_exact(&mut response).await.expect("it answers");
    response
}

async fn xds(address: SocketAddr) -> String {
    let client = AggregatedDiscoveryServiceClient::connect(format!("http://{address}")).await;
    let (type_url, resource_names) =
        (quorate_xds::Kind::Assignment.type_url().into(), vec!["xds".into()]);
    let request = DiscoveryRequest { type_url, resource_names, ..Default::default() };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut client = client.expect("it listens");
    let mut responses =
        client.stream_aggregated_resources(requests).await.expect("it opens").into_inner();
    lossy(&responses.message().await.expect("it answers").expect("it is open").encode_to_vec())
}

async fn flagd(address: SocketAddr) -> String {
    let mut client =
        FlagSyncServiceClient::connect(format!("http://{address}")).await.expect("it listens");
    let response = client.fetch_all_flags(FetchAllFlagsRequest::default()).await;
    response.expect("it answers").into_inner().flag_configuration
}

async fn dns(address: SocketAddr) -> Vec<u8> {
    let (socket, mut response) =
        (UdpSocket::bind("127.0.0.1:0").await.expect("a port"), Vec::with_capacity(512));
    socket.send_to(DNS_QUERY, address).await.expect("loopback takes it");
    socket.recv_buf(&mut response).await.expect("it answers");
    response
}

/// Three nodes with all listeners, and all objects in their files.
async fn prepare(program: &str) -> (Cluster, Caller) {
    let builder = Cluster::builder(3).program(program).etcd().kafka().xds().flagd().http();
    let flags = ["--dns-listen", "127.0.0.1:0"];
    let mut cluster = builder.settings(CALM).flags(flags).start().await;
    write_keys_and_events(&cluster).await;
    let client = cluster.client().with_timeout(LIMIT);
    let flag = format!(
        "{{state: ENABLED, variants: {{a: {}}}, defaultVariant: a}}",
        padded("rotten-flag")
    );
    for (name, yaml) in [
        ("get", padded("rotten-get")),
        ("watch", padded("rotten-watch")),
        ("spring/application.yml", padded("rotten-spring")),
        ("flags/default", format!("flags: {{f: {flag}}}")),
    ] {
        client
            .configs()
            .publish(PublishRequest::new(name, Format::Yaml, yaml))
            .await
            .expect("published");
    }
    for service in ["resolve", "xds", "dns"] {
        let metadata = [("k".to_owned(), format!("rotten-{service}{}", "x".repeat(15_000)))].into();
        let (service, address) = (service.into(), "10.1.2.3:80".into());
        let instance = RegisterRequest { service, address, metadata, ..Default::default() };
        client.discovery().register_instance(instance).await.expect("registered");
    }
    let caller = Caller::new(&cluster.endpoint(1));
    caller.ok("group/Create", "group<name:'g' stream:'s'>").await;
    caller.ok("sql/Execute", r#"sql:"CREATE SOURCE source (n STRING) FROM STREAM 's'""#).await;
    eventually("the offset", async || {
        let leader = cluster.wait_for_leader().await;
        kafka(cluster.kafka_address(leader), COMMIT_OFFSET).await.ends_with(&[0, 0]).then_some(())
    })
    .await;
    restart_all(&mut cluster).await;
    let mut caller = Caller::new(&cluster.endpoint(1));
    caller.connect_etcd(cluster.etcd_address(1));
    (cluster, caller)
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_read_that_meets_damage_is_answered_through_every_protocol_although_all_members_are_damaged()
 {
    // The scan would load offsets and instances into the cache, and no read would meet their damage.
    let (_dir, program) = program_with("QUORATE_TEST_NO_SCAN=1");
    let (cluster, caller) = prepare(&program).await;
    let (cluster, admin) = (&cluster, cluster.client().cluster());
    let addresses = Addresses::read(cluster.data_dir(1)).expect("it runs");
    // A new listener needs a line here.
    let Addresses {
        client: _,
        peer: _,
        admin: _,
        etcd: _,
        kafka: Some(broker),
        xds: Some(ads),
        flagd: Some(flags),
        http: Some(http),
        dns: Some(names),
    } = addresses
    else {
        panic!("each listener is on")
    };
    let lead =
        async || admin.transfer_leadership(TransferLeadershipRequest { target_id: 1 }).await.ok();
    eventually("node 1 to coordinate", lead).await;
    // The metrics of lag would load the offsets into the cache, so none are read before the damage.
    flip(cluster, 1, "rotten-note");
    assert_eq!(lossy(&kafka(broker, FETCH_OFFSET).await).matches("rotten-note").count(), 1);
    let is_repaired = || repairs(cluster) > 0 && metric(cluster, 1, "repair_active") == 0;
    eventually("the repair after OffsetFetch", async || is_repaired().then_some(())).await;
    finds(cluster, EVENTS, "Fetch", async { lossy(&kafka(broker, FETCH).await) }).await;
    for (rpc, request, texts) in CALLS {
        finds(cluster, texts, &format!("{rpc} {request}"), async {
            caller.gets("OK", rpc, request).await.wire
        })
        .await;
    }
    finds(cluster, &["rotten-flag"], "flagd", flagd(flags)).await;
    let spring =
        async { Request::new("GET /config/a/b").fetch(http).await.expect("it answers").body };
    finds(cluster, &["rotten-spring"], "Spring", spring).await;
    assert!(damaged(cluster, &["rotten-xds"], "xDS", xds(ads)).await.contains("10.1.2.3"));
    assert!(damaged(cluster, &["rotten-dns"], "DNS", dns(names)).await.ends_with(&[10, 1, 2, 3]));
    for rpc in ["cluster/StateHash", "etcd/HashKV"] {
        damaged(cluster, KEYS, rpc, caller.ok(rpc, "")).await;
    }
    for request in ["", "stale:true"] {
        let backup =
            damaged(cluster, KEYS, "a backup", caller.gets("OK", "cluster/SaveSnapshot", request))
                .await;
        assert!(backup.messages.last().is_some_and(|last| last["end"].is_object()));
    }

    // Each node may become the owner of the query.
    for (id, text) in (1..).zip(EVENTS).filter(|(id, text)| !copies(cluster, *id, text).is_empty())
    {
        flip(cluster, id, text);
    }
    caller
        .ok(
            "sql/Execute",
            r#"sql:"CREATE QUERY q AS INSERT INTO STREAM 'out' SELECT n FROM source""#,
        )
        .await;
    eventually("the output of the query", async || {
        let output = caller.call("event/Read", "stream:'out'").await.wire;
        EVENTS.iter().all(|text| output.matches(text).count() == 1).then_some(())
    })
    .await;
    same_state(cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn damaged_permissions_deny_no_user_and_only_lost_rows_are_data_loss_without_names() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(CALM).auth().start().await;
    let secret = std::fs::read_to_string(cluster.token_file()).expect("it exists");
    let admin = Caller::new(&cluster.endpoint(1)).with(Some(secret.trim()));
    let (token, auth) = (Token::generate(), cluster.client().auth());
    admin.ok("auth/CreateRole", "name:'r' grants<kind:KIND_KEY access:ACCESS_READ name:'k1'> grants<kind:KIND_KEY access:ACCESS_READ name:'k3'> grants<kind:KIND_KEY access:ACCESS_READ name:'rotten-grant'>").await;
    admin.ok("auth/CreateUser", "name:'u' roles:'r'").await;
    let (user, secret) = ("u".into(), Some(token.secret()));
    let new = quorate::pb::auth::v1::CreateTokenRequest {
        user,
        secret,
        label: "rotten-label".into(),
        ..Default::default()
    };
    auth.create_token(new).await.expect("created");
    write_keys_and_events(&cluster).await;
    same_state(&cluster).await;
    for text in ["rotten-grant", "rotten-label"] {
        cluster.stop(1).await;
        flip(&cluster, 1, text);
        cluster.restart(1).await;
        eventually("node 1", async || {
            page(cluster.admin_address(1), "/readyz").filter(|page| page.0 == 200)
        })
        .await;
        let user = Caller::new(&cluster.endpoint(1)).with(Some(token.expose()));
        assert!(user.gets("OK", "kv/Range", "key:'k1'").await.wire.contains(KEYS[0]), "{text}");
        user.is_denied("kv/Range", "key:'k2'").await;
        eventually("the repair", async || (repairs(&cluster) > 0).then_some(())).await;
    }

    restart_all(&mut cluster).await;
    cluster.ids().into_iter().for_each(|id| make_unreadable(&cluster, id, KEYS[2]));
    let user = Caller::new(&cluster.endpoint(1)).with(Some(token.expose()));
    for (rpc, request) in [("kv/Range", "key:'k3'"), ("kv/Watch", "key:'k3' start_revision:4")] {
        let lost = user.gets("DATA_LOST", rpc, request).await;
        assert!(lost.error.contains("at revision") && !lost.wire.contains("rotten"), "{lost:?}");
    }
    assert!(user.gets("OK", "kv/Range", "key:'k1'").await.wire.contains(KEYS[0]));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_backup_that_is_the_first_to_meet_damage_verifies_and_lost_records_are_corrupt_for_kafka()
{
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(CALM).kafka().start().await;
    write_keys_and_events(&cluster).await;
    restart_all(&mut cluster).await;
    (1..).zip(KEYS).for_each(|(id, text)| make_unreadable(&cluster, id, text));
    let file = cluster.data_dir(1).with_extension("qrb").display().to_string();
    printed(&cluster, &["backup", "save", &file]).await;
    printed(&cluster, &["backup", "verify", &file]).await;

    cluster.ids().into_iter().for_each(|id| make_unreadable(&cluster, id, EVENTS[0]));
    assert_eq!(kafka(cluster.kafka_address(1), FETCH).await[FETCH_ERROR], [0, 2]);
    Caller::new(&cluster.endpoint(1)).gets("DATA_LOST", "cluster/SaveSnapshot", "").await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_read_waits_for_absent_members_and_does_not_call_their_rows_lost() {
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(CALM).start().await;
    write_keys_and_events(&cluster).await;
    same_state(&cluster).await;
    cluster.stop_all().await;
    make_unreadable(&cluster, 1, KEYS[0]);
    cluster.restart(1).await;
    let client = cluster.client_at(1).with_timeout(core::time::Duration::from_secs(1));
    let request = RangeRequest { key: "k1".into(), stale: true, ..Default::default() };
    eventually("the refusal at the deadline", async || {
        let reason = client.kv().range(request.clone()).await.expect_err("it is damaged").reason();
        assert_ne!(reason, Some(Reason::DataLost));
        reason.filter(|reason| *reason == Reason::StateDamaged)
    })
    .await;
    let caller = Caller::new(&cluster.endpoint(1));
    let (answer, ()) =
        tokio::join!(caller.gets("OK", "kv/Range", "key:'k1' stale:true"), cluster.restart(2));
    assert!(answer.wire.contains(KEYS[0]));
}
