//! Tests of what administrators rely on: delegation, quotas, the mode `observe`, the audit log, and
//! that tokens stay secret.

use std::{fs, net::SocketAddr, path::Path};

use futures_util::future::join_all;
use quorate::testing::Cluster;
use rustix::process::Signal;

use super::{
    caller::Caller,
    tenants::{MARKER, Tenants, add_token, grant, http, new_token, tenant, user_with},
};
use crate::{eventually, operations::up::Up};

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn administrators_stay_in_control() {
    let settings = "log_level = 'debug'\nslow_request = '1ns'";
    let mut tenants = Tenants::start(Cluster::builder(1).settings(settings)).await;
    cases! {
        the_mode_observe_serves_and_logs_what_it_would_deny(&tenants);
        a_namespaces_administrator_cannot_grant_beyond_it(&tenants);
        the_last_administrator_stays(&tenants);
        a_new_user_of_an_old_name_inherits_nothing(&tenants);
        quotas_never_refuse_a_deletion_or_a_renewal(&tenants);
        the_audit_log_names_the_user_and_only_an_administrator_can_shorten_it(&tenants);
        no_token_is_in_a_log_or_a_data_directory(&mut tenants);
    }
}

async fn the_mode_observe_serves_and_logs_what_it_would_deny(tenants: &Tenants) {
    let Tenants { cluster, admin, shop, .. } = tenants;
    admin.ok("auth/SetMode", "mode:MODE_OBSERVE").await;
    // The log of denials has a rate limit.
    eventually("a line with the user and the grant", async || {
        shop.ok("kv/Put", "key:'vault/observed'").await;
        let names_both = |line: &str| line.contains("shop/boss") && line.contains("vault/observed");
        cluster.log(1).lines().any(names_both).then_some(())
    })
    .await;
    let anonymous = shop.with(None);
    assert_eq!(anonymous.ok("kv/Range", "key:'vault/observed'").await["count"], 1);
    anonymous.gets("UNAUTHENTICATED", "auth/CreateUser", "name:'mine' roles:'admin'").await;
    shop.is_denied("auth/SetMode", "mode:MODE_OFF").await;
    assert!(!shop.gets("OK", "auth/ListUsers", "").await.wire.contains("vault"));
    admin.ok("auth/SetMode", "mode:MODE_ENFORCE").await;
    let denial = shop.gets("PERMISSION_DENIED", "kv/Put", "key:'vault/observed'").await.error;
    assert!(denial.contains("shop/boss") && denial.contains("vault/observed"), "{denial}");
}

async fn a_namespaces_administrator_cannot_grant_beyond_it(tenants: &Tenants) {
    let Tenants { admin, shop, .. } = tenants;
    for beyond in [
        "read key vault/key",
        "read key shop*",
        "read stream $audit",
        "read lock e*",
        "write cluster probes",
        "admin cluster *",
        "admin cluster vault/*",
    ] {
        let grant = grant(beyond);
        shop.is_denied("auth/CreateRole", &format!("name:'shop/more' grants<{grant}>")).await;
        shop.is_denied("auth/UpdateRole", &format!("name:'shop/admin' add_grants<{grant}>")).await;
    }
    // These have names in the namespace, and more rights than its administrator.
    tenants.user("shop/wide", &["read key vault/*"]).await;
    user_with(admin, "shop/root", "admin").await;
    let secret = new_token().1;
    for (rpc, request) in [
        ("auth/UpdateUser", "name:'shop/boss' add_roles:'admin'"),
        ("auth/UpdateUser", "name:'shop/boss' add_roles:'shop/wide'"),
        ("auth/UpdateUser", "name:'shop/boss' add_identities:'billing.example.org'"),
        ("auth/CreateUser", "name:'dns' roles:'shop/reader'"),
        ("auth/CreateToken", &format!("user:'shop/wide' {secret}")),
        ("auth/CreateToken", &format!("user:'shop/root' {secret}")),
        ("auth/DeleteUser", "name:'shop/root'"),
        ("auth/UpdateNamespace", "name:'shop' quotas<bytes:0>"),
        ("cluster/AddMember", "peer_address:'127.0.0.1:2' learner:true"),
        ("cluster/SaveSnapshot", ""),
    ] {
        shop.is_denied(rpc, request).await;
    }
    admin.ok("auth/DeleteUser", "name:'shop/root'").await;
    user_with(shop, "shop/clerk", "shop/writer").await.ok("kv/Put", "key:'shop/clerk'").await;
}

async fn the_last_administrator_stays(tenants: &Tenants) {
    let admin = &tenants.admin;
    // A user without a credential cannot take over.
    admin.ok("auth/CreateUser", "name:'deputy' roles:'admin'").await;
    let token = admin.ok("auth/Status", "").await["user"]["tokens"][0]["token_id"].take();
    for (rpc, request) in [
        ("auth/DeleteUser", "name:'admin'"),
        ("auth/UpdateUser", "name:'admin' remove_roles:'admin'"),
        ("auth/RevokeToken", &format!("user:'admin' token_id:{token}")),
    ] {
        admin.gets("LAST_ADMINISTRATOR", rpc, request).await;
    }
    admin.gets("INVALID_ARGUMENT", "auth/DeleteRole", "name:'admin'").await;
    let (deputy, _) = add_token(admin, "deputy", 3_600).await;
    deputy.ok("auth/DeleteUser", "name:'deputy'").await;
}

async fn a_new_user_of_an_old_name_inherits_nothing(tenants: &Tenants) {
    let old = user_with(&tenants.admin, "shop/again", "shop/writer").await;
    let granted = old.ok("lock/Acquire", "name:'shop/again' ttl<seconds:600>").await;
    old.ok("kv/Put", &format!("key:'shop/again' value:'{MARKER}'")).await;
    let put = format!("key:'shop/again' prev_kv:true request_id:'{}'", uuid::Uuid::new_v4());
    old.ok("kv/Put", &put).await;
    tenants.admin.ok("auth/DeleteUser", "name:'shop/again'").await;

    let new = user_with(&tenants.admin, "shop/again", "shop/writer").await;
    old.gets("UNAUTHENTICATED", "kv/Range", "key:'shop/again'").await;
    let session = format!("session_id:{}", granted["session_id"]);
    new.gets("SESSION_NOT_FOUND", "session/Describe", &session).await;
    let lock = format!("name:'shop/again' fencing_token:{}", granted["fencing_token"]);
    new.is_denied("lock/Release", &lock).await;
    assert!(!new.gets("OK", "kv/Put", &put).await.wire.contains(MARKER));
}

async fn quotas_never_refuse_a_deletion_or_a_renewal(tenants: &Tenants) {
    let small = tenant(&tenants.admin, "small", "keys:2 sessions:1 bytes:10000").await;
    let opened = small.ok("session/OpenSession", "ttl<seconds:600>").await;
    let session = format!("session_id:{}", opened["session_id"]);
    let granted = small.ok("lock/Acquire", &format!("name:'small/a' {session}")).await;
    let lock = format!("name:'small/a' fencing_token:{}", granted["fencing_token"]);
    let instance = "service:'small/a' instance_id:'one'";
    small.ok("discovery/Register", &format!("{instance} address:'a:1' {session}")).await;
    small.ok("kv/Txn", "success<put<key:'small/a'>> success<put<key:'small/b'>>").await;
    small.ok("event/Append", "stream:'small/a' events<type:'T'> events<type:'T'>").await;
    small.ok("config/Publish", "name:'small/a' format:FORMAT_TEXT content:'x'").await;
    let large = format!("stream:'small/a' events<type:'T' data:'{}'>", "x".repeat(10_000));
    for (rpc, request, quota) in [
        ("kv/Put", "key:'small/c'", "keys"),
        ("session/OpenSession", "", "sessions"),
        ("event/Append", &large, "bytes"),
    ] {
        let refusal = small.gets("QUOTA_EXCEEDED", rpc, request).await.error;
        assert!(refusal.contains(&format!(r#""quota": "{quota}""#)), "{refusal}");
    }

    let lowest = "name:'small' quotas<keys:1 bytes:1 writes_per_second:1>";
    tenants.admin.ok("auth/UpdateNamespace", lowest).await;
    let is_limited = async || small.call("kv/Put", "key:'small/a'").await.reason == "RATE_LIMITED";
    for (rpc, request) in [
        ("session/KeepAlive", &*session),
        ("lock/Renew", &lock),
        ("discovery/Renew", instance),
        ("event/TrimStream", "stream:'small/a' before_version:2"),
        ("event/DeleteStream", "stream:'small/a'"),
        ("config/Delete", "name:'small/a'"),
        ("discovery/Deregister", instance),
        ("lock/Release", &lock),
        ("session/CloseSession", &session),
        ("kv/Txn", "success<delete_range<key:'small/b'>>"),
        ("kv/DeleteRange", "key:'small/a'"),
    ] {
        eventually("the rate limit", async || is_limited().await.then_some(())).await;
        small.ok(rpc, request).await;
    }
    tenants.shop.ok("kv/Put", "key:'shop/unaffected'").await;
}

async fn the_audit_log_names_the_user_and_only_an_administrator_can_shorten_it(tenants: &Tenants) {
    let Tenants { admin, shop, .. } = tenants;
    shop.ok("kv/Put", "key:'shop/audited/1'").await;
    shop.ok("kv/DeleteRange", "key:'shop/audited/' range_end:'shop/audited0'").await;
    let last = admin.call("event/Read", "stream:'$audit' backwards:true limit:1").await.wire;
    for part in [r#""user":"shop/boss""#, r#""action":"DeleteRange""#, "shop/audited/"] {
        assert!(last.contains(part), "{last}");
    }
    shop.is_denied("event/Read", "stream:'$audit'").await;
    let streams = tenants.user("streams", &["admin stream *"]).await;
    streams.is_denied("event/TrimStream", "stream:'$audit' before_version:2").await;
    streams.is_denied("event/SetStreamLimits", "stream:'$audit' limits<max_count:1>").await;
    for forged in
        ["stream:'$audit' events<type:'T'>", "stream:'a' events<type:'T' stream:'$audit'>"]
    {
        assert_ne!(admin.call("event/Append", forged).await.reason, "OK", "{forged}");
    }
}

/// Whether a text is in any file below a path.
fn is_in_files(path: &Path, text: &str) -> bool {
    let Ok(entries) = fs::read_dir(path) else {
        let bytes = fs::read(path).unwrap_or_default();
        let has = |bytes: &[u8]| memchr::memmem::find(bytes, text.as_bytes()).is_some();
        let mut blocks = quorate_store::compressed_blocks(&bytes);
        return has(&bytes) || (path.ends_with("rows") && blocks.any(|(_, block)| has(&block)));
    };
    entries.flatten().any(|entry| is_in_files(&entry.path(), text))
}

async fn no_token_is_in_a_log_or_a_data_directory(tenants: &mut Tenants) {
    let Tenants { cluster, admin, shop, .. } = tenants;
    let (unknown, _) = new_token();
    let refusal = shop.with(Some(&unknown)).gets("UNAUTHENTICATED", "kv/Put", "key:'a'").await;
    let shown = [admin.call("config/Effective", "").await, admin.call("auth/ListUsers", "").await];
    cluster.stop(1).await;
    assert!(is_in_files(cluster.data_dir(1), MARKER), "the search misses stored values");
    assert!(!cluster.log(1).contains(MARKER), "values are never logged");
    for token in [&admin.token, &shop.token].into_iter().flatten().chain([&unknown]) {
        assert!(!is_in_files(cluster.data_dir(1), token));
        assert!(shown.iter().chain([&refusal]).all(|answer| !answer.wire.contains(token)));
    }
}

#[tokio::test]
async fn the_page_lends_no_credential_and_no_process_shows_a_token() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut up = Up::start_with(dir, &["--nodes=1", "--auth"]).await;
    up.say("Web page").await;
    let file = up.dir.path().join("quorate-data/admin.token");
    let token = fs::read_to_string(file).expect("it was written");
    let admin = Caller::new(&format!("127.0.0.1:{}", up.base_port + 1)).with(Some(token.trim()));
    admin.ok("event/Append", &format!("stream:'{MARKER}' events<type:'T'>")).await;
    let shop = tenant(&admin, "shop", "").await;

    let page = SocketAddr::from(([127, 0, 0, 1], up.base_port));
    let list = "POST /api/rpc/quorate.event.v1.EventService/ListStreams";
    assert!(http(page, &admin, list, "{}").await.contains(MARKER));
    for caller in [&shop, &shop.with(None), &shop.with(Some(""))] {
        let response = http(page, caller, list, "{}").await;
        assert!(!response.contains(MARKER), "{response}");
    }
    if cfg!(target_os = "linux") {
        for pid in up.nodes().into_iter().chain([up.pid]) {
            let file = |name| format!("/proc/{}/{name}", pid.as_raw_nonzero());
            assert!(is_in_files(file("cmdline").as_ref(), "quorate"));
            assert!(!is_in_files(file("cmdline").as_ref(), token.trim()));
            assert!(!is_in_files(file("environ").as_ref(), token.trim()));
        }
    }
    let (_, dir) = up.end(Signal::INT).await;
    assert!(!is_in_files(&dir.path().join("quorate-data/node-1"), token.trim()));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn one_tenant_cannot_fill_a_limit_of_the_cluster() {
    const GROUPS_MAX: usize = 1_000;
    let Tenants { cluster: _cluster, shop, vault, .. } = Tenants::start(Cluster::builder(1)).await;
    let create = async |caller: &Caller, name: String| {
        caller.call("group/Create", &format!("group<name:'{name}' stream:'{name}'>")).await.reason
    };
    let mut reasons = Vec::new();
    for batch in 0..GROUPS_MAX / 2 / 20 + 1 {
        let calls = (0..20).map(|number| create(&shop, format!("shop/{batch}-{number}")));
        reasons.extend(join_all(calls).await);
    }
    let count = |wanted| reasons.iter().filter(|reason| *reason == wanted).count();
    assert_eq!((count("OK"), count("QUOTA_EXCEEDED")), (GROUPS_MAX / 2, 20));
    assert_eq!(create(&vault, "vault/group".to_owned()).await, "OK");
}
