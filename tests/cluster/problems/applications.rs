//! The rows in which an application has a problem. If an entry offers a choice, the row has an
//! object for each way.

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use quorate::{
    pb::{
        cluster::v1::{ProblemCode as Code, StatusRequest},
        transaction::v1::{BranchId, RegisterResourceRequest, ReportRequest, Resource},
    },
    shard::{BoxError, Grant, Handler, Member},
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use super::case::{Case, FAILS_IF_STRICT, LEASE, Mended, SUCCEEDS};
use crate::eventually;

const APPEND: &str = r#"echo '{"type":"Placed","data":{"n":1}}' | quorate events append orders"#;

pub(super) async fn services_lose_their_instances() -> Mended {
    let mut case = Case::start(1).await;
    let ways = [
        ("rested", "--state maintenance", "in maintenance", "service resume"),
        ("sick", "--health critical", "is critical", "service report"),
        ("retired", "--ttl 1s", "has expired", "service forget"),
    ];
    for (service, flags, ..) in ways {
        let register = format!("quorate service register {service} --as one --address 127.0.0.1:1");
        case.run(&format!("{register} {flags}")).await;
    }
    for (service, _, cause, remedy) in ways {
        let summary = case.appears(Code::ServiceWithoutInstances, service, FAILS_IF_STRICT).await;
        assert!(summary.contains(cause), "{summary}");
        if service == "sick" {
            case.choose("service describe").await;
        }
        case.choose(remedy).await;
    }
    case.goes().await
}

async fn create_groups(case: &Case) {
    case.run(APPEND).await;
    for group in ["billing", "unused"] {
        case.run(&format!("quorate events groups create {group} --stream orders --from start"))
            .await;
    }
}

pub(super) async fn groups_have_no_consumers() -> Mended {
    let mut case = Case::start(1).await;
    create_groups(&case).await;
    case.appears(Code::GroupLagging, "billing", FAILS_IF_STRICT).await;
    case.follow("orders").await;
    case.run("quorate events consume billing --limit 1").await;
    case.appears(Code::GroupLagging, "unused", FAILS_IF_STRICT).await;
    case.choose("groups delete").await;
    case.goes().await
}

pub(super) async fn a_consumer_parks_events() -> Mended {
    let mut case = Case::start(1).await.with_browser();
    create_groups(&case).await;
    for group in ["billing", "unused"] {
        let handler = "sh -c 'echo no such customer >&2; exit 65'";
        case.run(&format!("quorate events consume {group} --limit 1 -- {handler}")).await;
    }
    case.appears(Code::GroupParkedEvents, "billing", FAILS_IF_STRICT).await;
    case.follow("no such customer").await;
    case.follow("").await;
    assert!(case.run("quorate events consume billing --limit 1").await.contains("Placed"));
    case.appears(Code::GroupParkedEvents, "unused", FAILS_IF_STRICT).await;
    case.choose("groups drop").await;
    case.goes().await
}

pub(super) async fn events_are_deleted_before_their_delivery() -> Mended {
    let mut case = Case::start(1).await;
    case.run(APPEND).await;
    case.run("quorate events groups create late --stream orders --from start").await;
    // The node's first scan takes the counts that it finds as old ones.
    case.run("quorate status; quorate events delete orders --all").await;
    case.appears(Code::GroupMissedEvents, "late", FAILS_IF_STRICT).await;
    case.follow("orders").await;
    case.choose("groups delete").await;
    case.goes().await
}

/// Commits an offset of the topic `orders` for the group `g`, in version 2 of Kafka's OffsetCommit.
async fn commit_offset(case: &Case, offset: i64) {
    let frame = [
        &b"\0\x08\0\x02\0\0\0\0\0\0"[..],
        // The group; no generation, member or retention.
        b"\0\x01g\xff\xff\xff\xff\0\0\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\0",
        &offset.to_be_bytes(),
        b"\0\0",
    ]
    .concat();
    eventually("the commit", async || {
        let mut tcp = TcpStream::connect(case.cluster.kafka_address(1)).await.ok()?;
        tcp.write_all(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat()).await.ok()?;
        let mut response = vec![0; tcp.read_u32().await.ok()? as usize];
        tcp.read_exact(&mut response).await.ok()?;
        response.ends_with(&[0, 0]).then_some(())
    })
    .await;
}

pub(super) async fn a_kafka_consumer_stops() -> Mended {
    let mut case = Case::start_with(1, |builder| builder.kafka().lab()).await;
    case.run(APPEND).await;
    commit_offset(&case, 0).await;
    // The node waits less long for a commit once the record is five minutes old.
    case.advance_clock(1, 295).await;
    case.appears(Code::KafkaGroupLagging, "g", FAILS_IF_STRICT).await;
    case.follow("orders").await;
    commit_offset(&case, 1).await;
    case.goes().await
}

pub(super) async fn a_query_is_paused() -> Mended {
    let mut case = Case::start(1).await;
    for statement in [
        "CREATE SOURCE orders (n INT) FROM STREAM 'orders'",
        "CREATE QUERY `shop/copy` AS INSERT INTO STREAM 'copy' SELECT n FROM orders",
        "PAUSE QUERY `shop/copy`",
    ] {
        case.client.sql(statement).await.expect(statement);
    }
    case.appears(Code::QueryPaused, "shop/copy", FAILS_IF_STRICT).await;
    case.follow("").await;
    case.goes().await
}

pub(super) async fn a_view_divides_by_zero() -> Mended {
    let mut case = Case::start(1).await;
    for statement in [
        "CREATE SOURCE orders (n INT) FROM STREAM 'orders'",
        "CREATE MATERIALIZED VIEW `shop/share` AS SELECT 100 / COUNT(*) AS n FROM orders",
    ] {
        case.client.sql(statement).await.expect(statement);
    }
    case.appears(Code::ViewExpressionFailing, "shop/share", SUCCEEDS).await;
    case.follow("100 / COUNT(*)").await;
    case.run(r#"echo '{"type": "E", "data": {}}' | quorate events append orders"#).await;
    case.goes().await
}

pub(super) async fn a_namespace_has_many_keys() -> Mended {
    let mut case = Case::start_with(1, |builder| builder.auth()).await;
    case.run("quorate namespace create shop --keys 10").await;
    for number in 0..9 {
        case.client.kv().set(format!("shop/{number}"), "1").await.expect("written");
    }
    let summary = case.appears(Code::NamespaceNearQuota, "shop", FAILS_IF_STRICT).await;
    assert!(summary.contains("keys"), "{summary}");
    case.follow("9 of 10").await;
    case.set("LIMIT", "18");
    case.choose("--keys").await;
    case.goes().await
}

/// Serves the one step of the sagas in `saga.json` at `URL`. It fails until the flag is set.
async fn participant(case: &mut Case, timeout_ms: u64) -> Arc<AtomicBool> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    let step = json!({"name": "pay", "action": format!("{url}/pay"),
        "compensation": format!("{url}/refund"), "timeout_ms": timeout_ms, "payload": "end"});
    let saga = json!({"steps": [step], "attempts": 2});
    fs::write(case.file("saga.json"), saga.to_string()).expect("written");
    case.set("URL", url);
    let flag = Arc::new(AtomicBool::new(false));
    let works = Arc::clone(&flag);
    tokio::spawn(async move {
        while let Ok((mut tcp, _)) = listener.accept().await {
            let mut request = Vec::new();
            while !request.ends_with(b"\"end\"")
                && tcp.read_buf(&mut request).await.unwrap_or(0) > 0
            {}
            let status = if works.load(Ordering::Relaxed) { 200 } else { 503 };
            let head =
                format!("HTTP/1.1 {status} -\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            let _closed = tcp.write_all(head.as_bytes()).await;
        }
    });
    flag
}

async fn start_saga(case: &Case, id: &str) {
    case.run(&format!("quorate saga start saga.json --queue trips --id {id}")).await;
}

async fn saga_ends(case: &Case, id: &str, state: &str) {
    let describe = format!("quorate saga describe {id} --queue trips | grep '^state'");
    eventually(state, async || case.run(&describe).await.contains(state).then_some(())).await;
}

const RUNNER: &str = r#"quorate saga run --queue trips --allow "$URL""#;

pub(super) async fn compensations_fail() -> Mended {
    let mut case = Case::start(1).await;
    let works = participant(&mut case, 2_000).await;
    case.spawn(RUNNER);
    for id in ["a", "b"] {
        start_saga(&case, id).await;
    }
    case.appears(Code::SagaStuck, "trips/b", FAILS_IF_STRICT).await;
    case.choose("saga abandon").await;
    case.appears(Code::SagaStuck, "trips/a", FAILS_IF_STRICT).await;
    case.follow("503").await;
    works.store(true, Ordering::Relaxed);
    case.follow("").await;
    saga_ends(&case, "a", "compensated").await;
    case.goes().await
}

pub(super) async fn the_keys_of_sagas_are_deleted() -> Mended {
    let mut case = Case::start(1).await;
    participant(&mut case, 30_000).await.store(true, Ordering::Relaxed);
    for id in ["a", "b", "c"] {
        start_saga(&case, id).await;
    }
    case.run("quorate kv delete --prefix trips/").await;
    case.spawn(RUNNER);
    case.appears(Code::SagaDeleted, "trips/a", FAILS_IF_STRICT).await;
    case.follow("SagaStarted").await;
    case.follow("").await;
    for (object, remedy) in [("trips/b", "saga retry"), ("trips/c", "saga abandon")] {
        case.appears(Code::SagaDeleted, object, FAILS_IF_STRICT).await;
        case.choose(remedy).await;
    }
    for (id, state) in [("a", "compensated"), ("b", "completed"), ("c", "abandoned")] {
        saga_ends(&case, id, state).await;
    }
    case.goes().await
}

pub(super) async fn a_queue_has_no_runner() -> Mended {
    let mut case = Case::start(1).await;
    participant(&mut case, 30_000).await.store(true, Ordering::Relaxed);
    start_saga(&case, "rome").await;
    case.appears(Code::SagaRunnerMissing, "trips", FAILS_IF_STRICT).await;
    case.follow("rome").await;
    let runner = case.next_block();
    case.spawn(runner);
    saga_ends(&case, "rome", "completed").await;
    case.goes().await
}

async fn register(case: &Case, name: &str, number: u8) -> Resource {
    let resource_id = format!("00000000-0000-4000-8000-{number:012}");
    let resource = Resource { name: name.to_owned(), resource_id };
    let request = RegisterResourceRequest { resource: Some(resource.clone()) };
    case.client.transactions().register_resource(request).await.expect("registered");
    resource
}

/// Reports the prepared branches of a database, as its resolver does. `tests/databases` runs real ones.
async fn report(case: &Case, resource: &Resource, transactions: &[&str]) {
    let branch = |id: &&str| BranchId { transaction_id: (*id).to_owned(), number: 1 };
    let (resource, branches) = (Some(resource.clone()), transactions.iter().map(branch).collect());
    let request = ReportRequest { resource, branches, omitted_count: 0 };
    case.client.transactions().report(request).await.expect("reported");
}

pub(super) async fn databases_have_no_resolvers() -> Mended {
    let mut case = Case::start(1).await;
    let stock = register(&case, "stock", 1).await;
    register(&case, "unused", 2).await;
    case.appears(Code::ResolverMissing, "stock", FAILS_IF_STRICT).await;
    report(&case, &stock, &[]).await;
    case.appears(Code::ResolverMissing, "unused", FAILS_IF_STRICT).await;
    case.choose("delete-resource").await;
    report(&case, &stock, &[]).await;
    case.goes().await
}

pub(super) async fn a_client_hangs_after_its_prepare() -> Mended {
    let mut case = Case::start(1).await;
    let stock = register(&case, "stock", 1).await;
    let status = case.client.cluster().status(StatusRequest::default()).await.expect("a status");
    let session = case.run("quorate session open --ttl 1h 2> /dev/null").await;
    let session: u64 = session.trim().parse().expect("an id");
    let id = format!("{}-{session:x}-1", status.cluster_id.replace('-', ""));
    report(&case, &stock, &[&id]).await;
    case.appears(Code::BranchInDoubt, "stock", FAILS_IF_STRICT).await;
    case.follow("undecided").await;
    case.set("TRANSACTION", &id);
    case.choose("transactions abort").await;
    assert!(case.run("quorate transactions list").await.contains("aborted"));
    report(&case, &stock, &[]).await;
    case.goes().await
}

/// Keeps nothing of its shards.
struct Loader {
    works: bool,
}

impl Handler for Loader {
    async fn acquire(&self, _: &Grant) -> Result<(), BoxError> {
        if self.works { Ok(()) } else { Err("wrong password".into()) }
    }

    async fn release(&self, _: &Grant) -> Result<(), BoxError> {
        Ok(())
    }

    async fn discard(&self, _: u32) {}
}

async fn join(case: &Case, id: &str, works: bool) -> Member {
    let builder = Member::builder(&case.client, "carts", "127.0.0.1:1").instance_id(id);
    builder.ttl(LEASE).join(Arc::new(Loader { works })).await.expect("joined")
}

pub(super) async fn sets_have_no_members() -> Mended {
    let mut case = Case::start(1).await;
    for set in ["carts", "unused"] {
        case.run(&format!("quorate shards define {set} --service cart --count 4")).await;
    }
    case.appears(Code::ShardUnserved, "carts", FAILS_IF_STRICT).await;
    case.follow("no member").await;
    let _member = join(&case, "good", true).await;
    case.appears(Code::ShardUnserved, "unused", FAILS_IF_STRICT).await;
    case.choose("shards delete").await;
    case.goes().await
}

pub(super) async fn a_member_loads_nothing() -> Mended {
    let mut case = Case::start(1).await;
    case.run("quorate shards define carts --service cart --count 4").await;
    let _members = [join(&case, "good", true).await, join(&case, "bad", false).await];
    let summary = case.appears(Code::ShardLoadFailing, "carts/bad", FAILS_IF_STRICT).await;
    assert!(summary.contains("wrong password"), "{summary}");
    case.follow("wrong password").await;
    case.follow("").await;
    case.goes().await
}
