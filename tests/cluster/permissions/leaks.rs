//! The leaks that other systems have had, one case each. They share a node.

use std::time::Duration;

use quorate::testing::Cluster;
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    time::timeout,
};
use uuid::Uuid;

use super::{
    caller::Caller,
    tenants::{MARKER, Tenants, user_with},
};
use crate::{LIMIT, eventually};

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_leaks_of_other_systems_are_closed() {
    let tenants = Tenants::start(Cluster::builder(1)).await;
    let Tenants { admin, vault, .. } = &tenants;
    vault.ok("kv/Put", &format!("key:'vault/key' value:'{MARKER}'")).await;
    let event = format!(r#"events<type:'{MARKER}' data:'{{"n":"{MARKER}"}}'>"#);
    vault.ok("event/Append", &format!("stream:'vault/stream' {event}")).await;
    // A colleague has the same grants, and is still another user.
    let colleague = user_with(admin, "shop/colleague", "shop/writer").await;
    let writer = ["write key shop/*", "write stream shop/*", "write document shop/*"];
    let writer = tenants.user("writer", &writer).await;

    cases! {
        a_watch_needs_read_also_for_history(&tenants, &writer);
        a_range_lies_wholly_in_the_grants(&tenants);
        compares_and_both_branches_are_authorized(&tenants);
        old_values_and_counts_need_read(&writer);
        another_users_session_is_like_a_missing_one(&tenants, &colleague);
        a_session_shows_its_keys_only_to_its_user(&tenants, &colleague);
        a_fencing_token_works_only_for_its_user(&tenants, &colleague);
        a_request_id_belongs_to_its_user(&tenants, &colleague);
        a_request_id_cannot_use_another_users_session(&tenants, &colleague);
        a_put_stream_belongs_to_its_user(&tenants, &colleague);
        each_event_is_authorized_by_its_own_stream(&tenants);
        checks_and_conditions_need_read(&tenants, &writer);
        reads_and_groups_over_all_streams_need_all_streams(&tenants);
        sql_needs_read_on_the_streams_behind_a_name(&tenants);
        pages_never_name_or_count_what_is_forbidden(&tenants);
        errors_quote_no_document_to_a_writer(&tenants, &writer);
        probes_need_their_own_grant_and_follow_no_redirect(&tenants);
    }
}

/// The number of keys in a range, as the administrator sees it.
async fn count(tenants: &Tenants, range: &str) -> u64 {
    tenants.admin.ok("kv/Range", range).await["count"].as_u64().unwrap_or(0)
}

async fn open_session(caller: &Caller) -> Value {
    caller.ok("session/OpenSession", "ttl<seconds:600>").await["session_id"].take()
}

async fn a_watch_needs_read_also_for_history(tenants: &Tenants, writer: &Caller) {
    let history = "key:'vault/key' start_revision:1";
    assert!(tenants.vault.call("kv/Watch", history).await.wire.contains(MARKER));
    tenants.shop.is_denied("kv/Watch", history).await;
    tenants.shop.is_denied("kv/Range", "key:'vault/key' revision:1").await;
    writer.is_denied("kv/Watch", "key:'shop/key'").await;
    writer.is_denied("event/Subscribe", "stream:'shop/stream'").await;
    writer.is_denied("config/Watch", "name:'shop/document'").await;
    tenants.shop.is_denied("discovery/Watch", "").await;
    tenants.shop.is_denied("lock/Watch", "name:'election/' prefix:true").await;
}

async fn a_range_lies_wholly_in_the_grants(tenants: &Tenants) {
    let high = tenants.user("high", &[r"admin key a\xff*"]).await;
    tenants.admin.ok("kv/Put", "key:'shop2'").await;
    for rpc in ["kv/Range", "kv/Watch", "kv/DeleteRange"] {
        for range in [
            r"key:'shop/' range_end:'\x00'",
            r"key:'\x00' range_end:'\x00'",
            r"key:'shop/' range_end:'shop0\x00'",
            "key:'shop' range_end:'shop0'",
            "key:'shop2'",
        ] {
            tenants.shop.is_denied(rpc, range).await;
        }
        let reversed = tenants.shop.call(rpc, "key:'vault0' range_end:'shop/'").await;
        assert_ne!(reversed.reason, "OK", "{rpc}");
        tenants.shop.ok(rpc, "key:'shop/' range_end:'shop0'").await;
        high.ok(rpc, r"key:'a\xff' range_end:'b'").await;
        high.is_denied(rpc, r"key:'a\xff' range_end:'\x00'").await;
        high.is_denied(rpc, "key:'b'").await;
    }
    assert_eq!(count(tenants, "key:'shop2'").await, 1);
}

async fn compares_and_both_branches_are_authorized(tenants: &Tenants) {
    for part in [
        "compare<key:'vault/key' operator:OPERATOR_GREATER value:'m'>",
        "compare<key:'shop/' range_end:'vault0' operator:OPERATOR_EQUAL version:0>",
        "success<range<key:'vault/key' count_only:true>>",
        // Without a compare, this branch never runs.
        "failure<range<key:'vault/key'>>",
        "failure<put<key:'vault/key'>>",
        "failure<delete_range<key:'vault/key'>>",
    ] {
        tenants.shop.is_denied("kv/Txn", &format!("success<put<key:'shop/txn'>> {part}")).await;
    }
    assert_eq!(count(tenants, "key:'shop/txn'").await, 0, "a denial changes nothing");
}

async fn old_values_and_counts_need_read(writer: &Caller) {
    writer.ok("kv/Put", "key:'shop/blind'").await;
    writer.ok("kv/Txn", "success<put<key:'shop/blind'>>").await;
    writer.is_denied("kv/Put", "key:'shop/blind' prev_kv:true").await;
    writer.is_denied("kv/DeleteRange", "key:'shop/blind'").await;
    writer.is_denied("kv/Txn", "success<put<key:'shop/blind' prev_kv:true>>").await;
    writer.is_denied("kv/Txn", "success<delete_range<key:'shop/blind'>>").await;
}

async fn another_users_session_is_like_a_missing_one(tenants: &Tenants, colleague: &Caller) {
    let session = open_session(&tenants.shop).await;
    for id in [&session, &Value::from(999_999)] {
        let bound = format!("session_id:{id}");
        for (rpc, request) in [
            ("kv/Put", format!("key:'shop/bound' {bound}")),
            ("kv/Txn", format!("success<put<key:'shop/bound' {bound}>>")),
            ("kv/PutStream", format!("puts<key:'shop/bound' {bound}>")),
            ("lock/Acquire", format!("name:'shop/bound' {bound}")),
            ("election/Campaign", format!("name:'shop/bound' {bound}")),
            ("discovery/Register", format!("service:'shop/bound' address:'a:1' {bound}")),
            ("session/CloseSession", bound.clone()),
        ] {
            colleague.gets("SESSION_NOT_FOUND", rpc, &request).await;
        }
        assert_eq!(colleague.ok("session/KeepAlive", &bound).await["expired"], true);
    }
    let renewed = tenants.shop.ok("session/KeepAlive", &format!("session_id:{session}")).await;
    assert!(renewed["expired"].is_null(), "{renewed}");
}

async fn a_session_shows_its_keys_only_to_its_user(tenants: &Tenants, colleague: &Caller) {
    let session = format!("session_id:{}", open_session(&tenants.vault).await);
    tenants.vault.ok("kv/Put", &format!("key:'vault/{MARKER}' {session}")).await;
    for caller in [&tenants.vault, &tenants.admin] {
        assert!(caller.call("session/Describe", &session).await.wire.contains(MARKER));
    }
    colleague.gets("SESSION_NOT_FOUND", "session/Describe", &session).await;
    assert!(colleague.ok("session/List", "").await["sessions"].is_null());
}

async fn a_fencing_token_works_only_for_its_user(tenants: &Tenants, colleague: &Caller) {
    let hold = async |rpc| {
        let granted = tenants.shop.ok(rpc, "name:'shop/held' ttl<seconds:600>").await;
        format!("name:'shop/held' fencing_token:{}", granted["fencing_token"])
    };
    let (lock, election) = (hold("lock/Acquire").await, hold("election/Campaign").await);
    let compare = format!("compare<operator:OPERATOR_EQUAL held_lock<{lock}>>");
    let uses = [
        ("kv/Put", format!("key:'shop/guarded' require_lock<{lock}>")),
        ("kv/Txn", format!("{compare} success<put<key:'shop/guarded'>>")),
        ("kv/DeleteRange", format!("key:'shop/guarded' require_lock<{lock}>")),
        ("event/Append", format!("stream:'shop/guarded' events<type:'T'> require_lock<{lock}>")),
        ("lock/Renew", lock.clone()),
        ("lock/Release", lock.clone()),
        ("election/Renew", election.clone()),
        ("election/Proclaim", election.clone()),
        ("election/Resign", election),
    ];
    colleague.is_denied("lock/Break", "name:'shop/held' reason:'mine'").await;
    for (rpc, request) in uses {
        colleague.is_denied(rpc, &request).await;
        tenants.shop.ok(rpc, &request).await;
    }
}

async fn a_request_id_belongs_to_its_user(tenants: &Tenants, colleague: &Caller) {
    let Tenants { shop, vault, .. } = tenants;
    shop.ok("kv/Put", &format!("key:'shop/once' value:'{MARKER}'")).await;
    let id = format!("request_id:'{}'", Uuid::new_v4());
    let put = format!("key:'shop/once' value:'new' prev_kv:true {id}");
    assert!(shop.call("kv/Put", &put).await.wire.contains(MARKER));
    vault.is_denied("kv/Put", &put).await;
    assert!(!colleague.gets("OK", "kv/Put", &put).await.wire.contains(MARKER));
    vault.ok("kv/Put", &format!("key:'vault/once' {id}")).await;
    assert!(shop.call("kv/Put", &put).await.wire.contains(MARKER), "its retry still works");
}

async fn a_request_id_cannot_use_another_users_session(tenants: &Tenants, colleague: &Caller) {
    let session = open_session(&tenants.shop).await;
    let put =
        |sequence| format!("key:'shop/numbered' request_id:'{session}:{sequence}:{sequence}'");
    colleague.gets("SESSION_EXPIRED", "kv/Put", &put(900)).await;
    tenants.shop.ok("kv/Put", &put(1)).await;
    colleague.gets("SESSION_EXPIRED", "kv/Put", &put(1)).await;
}

async fn a_put_stream_belongs_to_its_user(tenants: &Tenants, colleague: &Caller) {
    let id = Uuid::new_v4();
    let put = |key| format!("stream_id:'{id}' first_sequence:1 puts<key:'{key}'>");
    colleague.ok("kv/PutStream", &put("shop/streamed-1")).await;
    tenants.shop.ok("kv/PutStream", &put("shop/streamed-2")).await;
    assert_eq!(count(tenants, "key:'shop/streamed-' range_end:'shop/streamed.'").await, 2);
    let mixed = "puts<key:'shop/mixed'> puts<key:'vault/mixed'>";
    tenants.shop.gets("PERMISSION_DENIED", "kv/PutStream", mixed).await;
    assert_eq!(count(tenants, "key:'vault/mixed'").await, 0);
}

async fn each_event_is_authorized_by_its_own_stream(tenants: &Tenants) {
    let append = |to| format!("stream:'shop/a' events<type:'T'> events<type:'T' stream:'{to}'>");
    tenants.shop.is_denied("event/Append", &append("vault/b")).await;
    for stream in ["stream:'shop/a'", "stream:'vault/b'"] {
        tenants.admin.gets("STREAM_NOT_FOUND", "event/DescribeStream", stream).await;
    }
    tenants.shop.ok("event/Append", &append("shop/b")).await;
}

async fn checks_and_conditions_need_read(tenants: &Tenants, writer: &Caller) {
    let append = "stream:'shop/checked' events<type:'T'>";
    writer.ok("event/Append", append).await;
    for (caller, stream) in [(&tenants.shop, "vault/stream"), (writer, "shop/b")] {
        for part in [
            format!("checks<stream:'{stream}' expected_version:7>"),
            format!("condition<none_match<stream_prefix:'{stream}' types:'T'>>"),
            format!("condition<none_match<types:'{MARKER}'>>"),
        ] {
            caller.is_denied("event/Append", &format!("{append} {part}")).await;
        }
    }
    let expecting = "stream:'vault/stream' expected_version:7 events<type:'T' stream:'shop/b'>";
    assert!(!tenants.shop.call("event/Append", expecting).await.error.contains("actual_version"));
}

async fn reads_and_groups_over_all_streams_need_all_streams(tenants: &Tenants) {
    let Tenants { admin, shop, .. } = tenants;
    let own = "filters<stream_prefix:'shop/'>";
    for filters in ["", "filters<types:'T'>", &format!("{own} filters<tags:'t'>")] {
        shop.is_denied("event/Read", filters).await;
        shop.is_denied("event/Subscribe", filters).await;
        shop.is_denied("group/Create", &format!("group<name:'shop/all' {filters}>")).await;
    }
    admin.ok("group/Create", "group<name:'shop/all'>").await;
    let fetch = "group:'shop/all' consumer:'c'";
    shop.is_denied("group/Fetch", fetch).await;
    shop.is_denied("group/ListParked", "group:'shop/all'").await;
    assert!(admin.call("group/Fetch", fetch).await.wire.contains(MARKER));
}

async fn sql_needs_read_on_the_streams_behind_a_name(tenants: &Tenants) {
    let Tenants { admin, shop, .. } = tenants;
    let sql = |statement: &str| format!("sql:{statement:?}");
    // The names are the tenant's, the events are not.
    for statement in [
        "CREATE SOURCE `shop/source` (n STRING) FROM STREAM 'vault/stream'",
        "CREATE VIEW `shop/view` AS SELECT n FROM `shop/source`",
        "CREATE QUERY `shop/query` AS INSERT INTO STREAM 'shop/out' \
         SELECT CAST(n AS INT) AS n FROM `shop/view`",
    ] {
        admin.ok("sql/Execute", &sql(statement)).await;
    }
    let reason = async || admin.call("sql/ListQueries", "").await.wire.find(MARKER);
    eventually("a pause that quotes the event", reason).await;
    for statement in [
        "SELECT * FROM `shop/view`",
        "SELECT COUNT(*) FROM `shop/source` EMIT CHANGES",
        "INSERT INTO STREAM 'shop/copy' SELECT * FROM `shop/view`",
        "RESUME QUERY `shop/query`",
    ] {
        shop.is_denied("sql/Execute", &sql(statement)).await;
    }
    for (rpc, request) in [("sql/ListQueries", String::new()), ("sql/Execute", sql("SHOW QUERIES"))]
    {
        let answer = shop.gets("OK", rpc, &request).await;
        assert!(answer.wire.contains("shop/query") && !answer.wire.contains(MARKER), "{answer:?}");
    }
}

async fn pages_never_name_or_count_what_is_forbidden(tenants: &Tenants) {
    let grants = ["stream", "lock", "document", "group"]
        .map(|kind| [format!("read {kind} page/a"), format!("read {kind} page/c")]);
    let grants: Vec<_> = grants.iter().flatten().map(String::as_str).collect();
    let reader = tenants.user("pages", &grants).await;
    for name in ["page/a", &format!("page/b{MARKER}"), "page/c", &format!("page/d{MARKER}")] {
        for (rpc, request) in [
            ("event/Append", format!("stream:'{name}' events<type:'T'>")),
            ("lock/Acquire", format!("name:'{name}' ttl<seconds:600>")),
            ("config/Publish", format!("name:'{name}' format:FORMAT_TEXT content:'x'")),
            ("group/Create", format!("group<name:'{name}' stream:'page/a'>")),
        ] {
            tenants.admin.ok(rpc, &request).await;
        }
    }
    for rpc in ["event/ListStreams", "lock/List", "config/List", "group/List"] {
        for (token, name, next) in
            [("", "page/a", Some("page/a")), ("page/a", "page/c", None), ("page/b", "page/c", None)]
        {
            let page = reader.gets("OK", rpc, &format!("page_size:1 page_token:'{token}'")).await;
            assert!(page.wire.contains(name) && !page.wire.contains(MARKER), "{rpc}: {page:?}");
            assert_eq!(page.messages[0]["next_page_token"].as_str(), next, "{rpc} after {token:?}");
        }
    }
    // The victim's keys come next.
    tenants.shop.ok("kv/Put", "key:'shop/~'").await;
    let last = tenants.shop.ok("kv/Range", "key:'shop/~' range_end:'shop0' limit:1").await;
    assert!(last["count"] == 1 && last["more"].is_null() && last["next_key"].is_null(), "{last}");
}

async fn errors_quote_no_document_to_a_writer(tenants: &Tenants, writer: &Caller) {
    let publish =
        |content: &str| format!("name:'shop/schema' format:FORMAT_JSON content:'{content}'");
    let schema = format!(r#"schema:'{{"enum":["{MARKER}",1]}}'"#);
    tenants.shop.ok("config/Publish", &format!("{} {schema}", publish("1"))).await;
    let quoted = tenants.shop.gets("INVALID_CONFIG", "config/Publish", &publish("2")).await;
    assert!(quoted.wire.contains(MARKER), "{quoted:?}");
    let plain = writer.gets("INVALID_CONFIG", "config/Publish", &publish("2")).await;
    assert!(!plain.wire.contains(MARKER), "{plain:?}");
    writer.is_denied("config/Rollback", "name:'shop/schema' version:1").await;
}

async fn probes_need_their_own_grant_and_follow_no_redirect(tenants: &Tenants) {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (instance, internal) = (bind().await, bind().await);
    let address = |listener: &TcpListener| listener.local_addr().expect("it is bound");
    let register = format!(
        "service:'shop/probed' address:'{}' probe<kind:KIND_HTTP interval<nanos:100000000>>",
        address(&instance)
    );
    tenants.shop.is_denied("discovery/Register", &register).await;
    let prober = tenants.user("prober", &["write service shop/*", "write cluster probes"]).await;
    prober.ok("discovery/Register", &register).await;
    let redirect = format!(
        "HTTP/1.1 302 Found\r\nLocation: http://{}/\r\nContent-Length: 0\r\n\r\n",
        address(&internal)
    );
    // When the second probe begins, the first has ended.
    for _ in 0..2 {
        let (mut probe, _) =
            timeout(LIMIT, instance.accept()).await.expect("a probe").expect("open");
        assert!(probe.read(&mut [0; 1_024]).await.expect("a request") > 0);
        probe.write_all(redirect.as_bytes()).await.expect("sent");
    }
    assert!(timeout(Duration::ZERO, internal.accept()).await.is_err(), "it was followed");
}
