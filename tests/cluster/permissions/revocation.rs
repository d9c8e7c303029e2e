//! Tests that a revocation holds everywhere: on open calls, on other nodes, and after a change of
//! leader, a snapshot, a restart and a restore. The cases share three nodes.

use std::process::Stdio;

use prost_reflect::Value as Field;
use quorate::testing::Cluster;
use tokio::{process::Command, time::timeout};

use super::{
    caller::{Call, Caller, parse},
    tenants::{MARKER, Tenants, add_token, user_with},
};
use crate::{CALM, LIMIT, PROGRAM, eventually, page};

/// A batch that reads `shop/a`.
const BATCH: &str = r"calls<method:'/quorate.kv.v1.KvService/Range' request:'\n\006shop/a'>";

/// The calls that stay open.
const OPEN: [(&str, &str); 13] = [
    ("kv/Watch", "key:'shop/a'"),
    ("lock/Watch", "name:'shop/a'"),
    ("election/Observe", "name:'shop/a'"),
    ("discovery/Watch", "service:'shop/a'"),
    ("config/Watch", "name:'shop/a'"),
    ("event/Subscribe", "stream:'shop/a'"),
    ("sql/Execute", "sql:'SELECT n FROM `shop/a` EMIT CHANGES'"),
    ("kv/PutStream", "puts<key:'shop/streamed'>"),
    ("session/KeepAlive", "session_id:999999"),
    ("batch/Exchange", BATCH),
    ("group/Fetch", "group:'shop/a' consumer:'c' wait<seconds:50>"),
    ("lock/Acquire", "name:'shop/a' ttl<seconds:600>"),
    ("election/Campaign", "name:'shop/a' ttl<seconds:600>"),
];

/// How many of them respond immediately; the others wait.
const STREAMS: usize = 10;

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_revocation_holds_on_every_node_and_path() {
    let settings = format!("{CALM}retained_log_bytes = 1048576\n");
    let mut tenants = Tenants::start(Cluster::builder(3).settings(settings)).await;
    cases! {
        the_log_ends_at_a_revocation_or_a_demotion(&tenants.admin);
        a_forwarded_read_keeps_its_user(&mut tenants);
        open_calls_end_at_a_revocation_or_an_expiry_under_a_new_leader(&mut tenants);
        permissions_survive_a_snapshot_a_restart_and_a_restore(&mut tenants);
    }
}

/// The leader, and the other two nodes.
async fn roles(cluster: &mut Cluster) -> [u64; 3] {
    let leader = cluster.wait_for_leader().await;
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

async fn the_log_ends_at_a_revocation_or_a_demotion(admin: &Caller) {
    let demoted = user_with(admin, "archiver", "admin").await;
    let (revoked, token) = add_token(admin, "archiver", 3_600).await;
    let revocation = format!("user:'archiver' token_id:{token}");
    for (caller, rpc, request, reason) in [
        (revoked, "auth/RevokeToken", revocation.as_str(), "UNAUTHENTICATED"),
        (demoted, "auth/UpdateUser", "name:'archiver' remove_roles:'admin'", "PERMISSION_DENIED"),
    ] {
        let mut log = caller.open("cluster/FollowLog", parse("cluster/FollowLog", ""));
        assert_eq!(log.until(|answer| !answer.messages.is_empty()).await.reason, "");
        admin.ok(rpc, request).await;
        admin.ok("kv/Put", &format!("key:'after' value:'later-{reason}'")).await;
        let answer = log.until(|_| false).await;
        assert_eq!(answer.reason, reason);
        assert!(!answer.wire.contains(&format!("later-{reason}")), "it got a later entry");
    }
}

async fn a_forwarded_read_keeps_its_user(tenants: &mut Tenants) {
    let Tenants { cluster, admin, shop, vault } = tenants;
    let [leader, follower, third] = roles(cluster).await;
    let at = |caller: &Caller, id| caller.at(&cluster.endpoint(id));
    let here = at(shop, follower);
    eventually("the follower to know all nodes", async || {
        let found = here.ok("discovery/Resolve", "service:'quorate'").await;
        (found["instances"].as_array()?.len() == 3).then_some(())
    })
    .await;
    let (revoked, id) = add_token(admin, "shop/boss", 3_600).await;
    at(&revoked, follower).ok("kv/Range", "key:'shop/key'").await;
    for (id, peer) in [(leader, follower), (follower, leader)] {
        let cut = format!("fault<peer_id:{peer} direction:DIRECTION_TO_PEER cut:true>");
        at(admin, id).ok("lab/AddLinkFault", &format!("{cut} lease<seconds:120>")).await;
    }
    // The follower learns none of this.
    at(admin, leader).ok("auth/RevokeToken", &format!("user:'shop/boss' token_id:{id}")).await;
    at(shop, leader).ok("event/Append", "stream:'shop/new' events<type:'T'>").await;
    let append = format!("stream:'vault/{MARKER}' events<type:'T'>");
    at(vault, leader).ok("event/Append", &append).await;

    let listed = here.gets("OK", "event/ListStreams", "").await;
    assert!(listed.wire.contains("shop/new") && !listed.wire.contains(MARKER), "{listed:?}");
    let (_, metrics) = page(cluster.admin_address(third), "/metrics").unwrap_or_default();
    assert!(!metrics.contains("\nquorate_reads_for_others_total 0\n"), "it was not forwarded");
    let anonymous = here.with(None);
    let (foreign, old, none) = tokio::join!(
        here.call("kv/Range", "key:'vault/key'"),
        async { at(&revoked, follower).call("kv/Range", "key:'shop/key'").await },
        anonymous.call("kv/Range", "key:'shop/key'"),
    );
    let reasons = [foreign.reason, old.reason, none.reason];
    assert_eq!(reasons, ["PERMISSION_DENIED", "UNAUTHENTICATED", "UNAUTHENTICATED"]);
    // Only the peer listener believes who the caller of a read is.
    here.gets("UNIMPLEMENTED", "raft/ServeRead", "identities:'admin'").await;
    for id in [leader, follower] {
        at(admin, id).ok("lab/ClearLinkFaults", "").await;
    }
    cluster.wait_until_ready().await;
}

/// Opens each of the calls, and waits for the first response of the streams.
pub(super) async fn open_all(caller: &Caller) -> Vec<Call> {
    let mut calls = Vec::from(OPEN.map(|(rpc, request)| caller.open(rpc, parse(rpc, request))));
    for call in &mut calls[..STREAMS] {
        call.until(|answer| !answer.messages.is_empty()).await;
    }
    calls
}

/// Checks that the calls end for this reason, and without the marker.
pub(super) async fn all_end(calls: Vec<Call>, reason: &str) {
    for mut call in calls {
        call.until(|_| false).await;
        let Call { rpc, answer, .. } = call;
        assert!(answer.reason == reason && !answer.wire.contains(MARKER), "{rpc}: {answer:?}");
    }
}

async fn open_calls_end_at_a_revocation_or_an_expiry_under_a_new_leader(tenants: &mut Tenants) {
    let Tenants { cluster, admin, shop, .. } = tenants;
    let [leader, follower, _] = roles(cluster).await;
    let (admin, shop) =
        (admin.at(&cluster.endpoint(follower)), shop.at(&cluster.endpoint(follower)));
    let source = r#"sql:"CREATE SOURCE `shop/a` (n STRING) FROM STREAM 'shop/a'""#;
    shop.ok("sql/Execute", source).await;
    shop.ok("group/Create", "group<name:'shop/a' stream:'shop/a'>").await;
    let held = "name:'shop/a' ttl<seconds:600>";
    let lock = shop.ok("lock/Acquire", held).await["fencing_token"].take();
    let term = shop.ok("election/Campaign", held).await["fencing_token"].take();

    let mut demoted = open_all(&user_with(&admin, "shop/demoted", "shop/writer").await).await;
    let deleted = open_all(&user_with(&admin, "shop/deleted", "shop/writer").await).await;
    let (caller, token) = add_token(&admin, "shop/boss", 3_600).await;
    let revoked = open_all(&caller).await;
    let mut kept = shop.open("kv/Watch", parse("kv/Watch", "key:'shop/a' start_revision:1"));
    let waiters = async |count: u64| {
        for lock in ["name:'shop/a'", "name:'election/shop/a'"] {
            let described = shop.ok("lock/Describe", lock).await;
            (described["lock"]["waiter_count"].as_u64().unwrap_or(0) == count).then_some(())?;
        }
        Some(())
    };
    eventually("the calls to wait", async || waiters(3).await).await;
    // On a slow machine the token expires before the calls begin; they end in the same way.
    let expired = open_all(&add_token(&admin, "shop/boss", 2).await.0).await;
    cluster.stop(leader).await;
    assert_ne!(cluster.wait_for_leader().await, leader);
    all_end(expired, "UNAUTHENTICATED").await;

    admin.ok("auth/UpdateUser", "name:'shop/demoted' remove_roles:'shop/writer'").await;
    admin.ok("auth/DeleteUser", "name:'shop/deleted'").await;
    admin.ok("auth/RevokeToken", &format!("user:'shop/boss' token_id:{token}")).await;
    for (rpc, request) in [
        ("kv/Put", format!("key:'shop/a' value:'{MARKER}'")),
        ("election/Proclaim", format!("name:'shop/a' fencing_token:{term} value:'{MARKER}'")),
        ("discovery/Register", format!("service:'shop/a' address:'{MARKER}:1'")),
        ("config/Publish", format!("name:'shop/a' format:FORMAT_TEXT content:'{MARKER}'")),
        ("event/Append", format!(r#"stream:'shop/a' events<type:'T' data:'{{"n":"{MARKER}"}}'>"#)),
    ] {
        shop.ok(rpc, &request).await;
    }
    all_end(revoked, "UNAUTHENTICATED").await;
    all_end(deleted, "UNAUTHENTICATED").await;
    // A batch needs no grant, but each of its calls does.
    let position = demoted.iter().position(|call| call.rpc == "batch/Exchange");
    let mut batch = demoted.remove(position.expect("it is open"));
    batch.send(BATCH);
    let answer = batch.until(|answer| answer.messages.len() == 2).await;
    assert!(answer.wire.contains("PERMISSION_DENIED"), "{answer:?}");
    assert!(answer.reason.is_empty() && !answer.wire.contains(MARKER), "{answer:?}");
    // A renewal needs no grant, and a put stream needs one only for its next put.
    demoted.retain(|call| call.rpc != "session/KeepAlive");
    let puts = demoted.iter().find(|call| call.rpc == "kv/PutStream").expect("it is open");
    puts.send("puts<key:'shop/late'>");
    all_end(demoted, "PERMISSION_DENIED").await;
    assert!(shop.ok("kv/Range", "key:'shop/late'").await["count"].is_null());
    assert_eq!(kept.until(|answer| answer.wire.contains(MARKER)).await.reason, "");

    eventually("the calls to leave the queues", async || waiters(0).await).await;
    shop.ok("lock/Release", &format!("name:'shop/a' fencing_token:{lock}")).await;
    assert!(shop.ok("lock/Describe", "name:'shop/a'").await["lock"]["holder"].is_null());
}

/// Checks a node's own copy of the permissions.
async fn is_enforced_at(endpoint: &str, valid: &Caller, revoked: &Caller) {
    let (valid, own) = (valid.at(endpoint), "key:'shop/a' stale:true");
    let is_current = async || valid.call("kv/Range", "key:'shop/a'").await.wire.find(MARKER);
    eventually("a read", is_current).await;
    valid.is_denied("kv/Range", "key:'vault/key' stale:true").await;
    valid.with(None).gets("UNAUTHENTICATED", "kv/Range", own).await;
    revoked.at(endpoint).gets("UNAUTHENTICATED", "kv/Range", own).await;
}

async fn permissions_survive_a_snapshot_a_restart_and_a_restore(tenants: &mut Tenants) {
    let Tenants { cluster, admin, shop, vault: revoked } = tenants;
    let away = cluster.ids().into_iter().find(|id| !cluster.is_running(*id)).expect("it stopped");
    let leader = cluster.wait_for_leader().await;
    let admin = admin.at(&cluster.endpoint(leader));
    // The node that is away knows this user's token, and not that it is deleted.
    admin.ok("auth/DeleteUser", "name:'vault/boss'").await;
    let valid = user_with(&admin, "shop/new", "shop/reader").await;
    for _ in 0..24 {
        let mut put = parse("kv/Put", "key:'bulk'");
        put.set_field_by_name("value", Field::Bytes(vec![7; 256 << 10].into()));
        assert_eq!(admin.send("kv/Put", put).await.reason, "OK");
    }
    cluster.restart(away).await;
    eventually("a snapshot", async || cluster.log(away).find("installed a snapshot")).await;
    is_enforced_at(&cluster.endpoint(away), &valid, revoked).await;
    cluster.restart(away).await;
    is_enforced_at(&cluster.endpoint(away), &valid, revoked).await;

    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("backup");
    let mut save = Command::new(PROGRAM);
    save.args(["backup", "save"]).arg(&file).stdin(Stdio::null()).kill_on_drop(true);
    save.env("QUORATE_ENDPOINTS", cluster.endpoint(leader)).env_remove("QUORATE_TOKEN_FILE");
    save.env("QUORATE_TOKEN", admin.token.as_ref().expect("it has one"));
    let saved = timeout(LIMIT, save.output()).await.expect("it ends").expect("it starts");
    assert!(saved.status.success(), "{saved:?}");
    admin.ok("auth/DeleteUser", "name:'shop/boss'").await;
    let restored = Cluster::builder(1).program(PROGRAM).restore(file).start().await;
    is_enforced_at(&restored.endpoint(1), &valid, revoked).await;
    // As documented, a backup cannot know of a later revocation.
    shop.at(&restored.endpoint(1)).ok("kv/Range", "key:'shop/a'").await;
}
