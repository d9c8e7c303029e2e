//! Tests of the rates of namespaces: what they limit, and what they never refuse.

use quorate::testing::Cluster;

use super::{
    caller::Caller,
    tenants::{Tenants, grant, tenant},
};

/// At one write per second, so many calls in a row reach any rate.
const FLOOD: u64 = 200;

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn each_command_has_a_rate_and_none_refuses_what_frees_something() {
    let tenants = Tenants::start(Cluster::builder(1)).await;
    cases! {
        calls_that_free_nothing_are_limited_and_the_others_pass(&tenants);
        a_consumer_settles_its_events_above_the_rate_and_the_quota(&tenants);
        aborts_are_limited_and_a_prepared_transaction_still_ends(&tenants);
        the_debt_of_a_batch_stops_writes_but_no_renewal_or_release(&tenants);
        a_user_without_a_grant_cannot_fill_the_log(&tenants);
    }
}

/// Repeats a call until it is refused for a rate.
async fn flood(caller: &Caller, rpc: &str, request: impl Fn(u64) -> String) {
    for number in 0..FLOOD {
        if caller.call(rpc, &request(number)).await.reason == "RATE_LIMITED" {
            return;
        }
    }
    panic!("{rpc} has no rate: {}", request(0));
}

async fn limit(tenants: &Tenants, name: &str, bytes: u64) {
    let quotas = format!("name:'{name}' quotas<writes_per_second:1 bytes:{bytes}>");
    tenants.admin.ok("auth/UpdateNamespace", &quotas).await;
}

async fn open_session(caller: &Caller) -> u64 {
    let opened = caller.ok("session/OpenSession", "ttl<seconds:600>").await;
    opened["session_id"].to_string().trim_matches('"').parse().expect("it is a number")
}

async fn calls_that_free_nothing_are_limited_and_the_others_pass(tenants: &Tenants) {
    let slow = tenant(&tenants.admin, "slow", "").await;
    let granted = slow.ok("lock/Acquire", "name:'slow/a' ttl<seconds:600>").await;
    let lock = format!("name:'slow/a' fencing_token:{}", granted["fencing_token"]);
    let instance = "service:'slow/a' instance_id:'one'";
    let session = format!("session_id:{}", open_session(&slow).await);
    slow.ok("discovery/Register", &format!("{instance} address:'a:1' {session}")).await;
    slow.ok("event/Append", "stream:'slow/a' events<type:'T' data:'x'> events<type:'T'>").await;
    for number in 0..30 {
        slow.ok("kv/Put", &format!("key:'slow/{number}'")).await;
    }
    let grant = format!("<{}>", grant("read key slow/a"));
    slow.ok("auth/CreateRole", &format!("name:'slow/role' grants{grant}")).await;
    slow.ok("auth/CreateUser", "name:'slow/user' roles:'slow/role'").await;
    slow.ok("kv/Put", "key:'slow/a'").await;
    slow.ok("event/SetPrefixLimits", "prefix:'slow/p' limits<max_count:9>").await;
    limit(tenants, "slow", 0).await;
    let drain = format!("{instance} state:INSTANCE_STATE_DRAINING");
    flood(&slow, "discovery/SetInstanceState", |_| drain.clone()).await;
    flood(&slow, "event/EraseStream", |_| "stream:'slow/none'".to_owned()).await;
    flood(&slow, "event/SetPrefixLimits", |_| "prefix:'slow/' limits<max_count:9>".to_owned())
        .await;
    for (rpc, request) in [
        ("event/RedactEvent", "stream:'slow/a' version:1"),
        ("event/TrimStream", "stream:'slow/a' before_version:2"),
        ("event/DeleteStream", "stream:'slow/a'"),
        ("event/SetPrefixLimits", "prefix:'slow/p' limits<max_count:0>"),
        ("discovery/Deregister", instance),
        ("lock/Release", &lock),
        ("session/CloseSession", &session),
        ("transaction/Write", "keys<success<delete_range<key:'slow/a'>>>"),
        ("auth/UpdateRole", &format!("name:'slow/role' remove_grants{grant}")),
        ("auth/UpdateUser", "name:'slow/user' remove_roles:'slow/role'"),
    ] {
        flood(&slow, "kv/DeleteRange", |_| "key:'slow/none'".to_owned()).await;
        slow.ok(rpc, request).await;
        flood(&slow, rpc, |_| request.to_owned()).await;
    }
    flood(&slow, "event/EraseStream", |_| "stream:'slow/none'".to_owned()).await;
    slow.ok("event/EraseStream", "stream:'slow/a'").await;
    for number in (0..30).chain(0..30) {
        let id = uuid::Uuid::from_u128(number + 1);
        let deletion = format!("key:'slow/{number}' request_id:'{id}'");
        let deleted = slow.ok("kv/DeleteRange", &deletion).await["deleted"].to_string();
        assert_eq!(deleted.trim_matches('"'), "1", "also for the retry");
    }
    tenants.admin.ok("kv/DeleteRange", "key:'slow/none'").await;
    tenants.shop.ok("kv/DeleteRange", "key:'shop/none'").await;
}

async fn a_consumer_settles_its_events_above_the_rate_and_the_quota(tenants: &Tenants) {
    let user = tenant(&tenants.admin, "acks", "").await;
    user.ok("group/Create", "group<name:'acks/g' stream:'acks/a'>").await;
    user.ok("event/Append", "stream:'acks/a' events<type:'T'> events<type:'T'>").await;
    limit(tenants, "acks", 1).await;
    let fetched = user.ok("group/Fetch", "group:'acks/g' consumer:'c' max:2").await;
    let [first, second] = [0, 1].map(|at| {
        let delivery = &fetched["deliveries"][at];
        format!(
            "position:{} delivery_id:{}",
            delivery["event"]["position"], delivery["delivery_id"]
        )
    });
    let settle = |delivery: &str, how| format!("group:'acks/g' settlements<{delivery} {how}>");
    for _ in 0..30 {
        user.ok("group/Extend", &format!("group:'acks/g' extensions<{first}>")).await;
    }
    for (rpc, request) in [
        ("group/Settle", settle(&first, "action:ACTION_ACKNOWLEDGE")),
        ("group/Settle", settle(&second, "action:ACTION_PARK reason:'it is broken'")),
        ("group/SettleParked", "group:'acks/g' action:PARKED_ACTION_DROP".to_owned()),
    ] {
        flood(&user, "kv/DeleteRange", |_| "key:'acks/none'".to_owned()).await;
        user.ok(rpc, &request).await;
        flood(&user, rpc, |_| request.clone()).await;
    }
}

async fn aborts_are_limited_and_a_prepared_transaction_still_ends(tenants: &Tenants) {
    let user = tenant(&tenants.admin, "ends", "").await;
    let resource = "resource<name:'ends/db' resource_id:'67e55044-10b1-426f-9247-bb680e5fe0c8'>";
    user.ok("transaction/RegisterResource", resource).await;
    let (noisy, quiet) = (open_session(&user).await, open_session(&user).await);
    let cluster = user.ok("cluster/Status", "").await["cluster_id"].to_string();
    let cluster = cluster.replace(['"', '-'], "");
    let id =
        |session: u64, number: u64| format!("transaction_id:'{cluster}-{session:x}-{number:x}'");
    limit(tenants, "ends", 0).await;
    flood(&user, "kv/Put", |_| "key:'ends/a'".to_owned()).await;
    flood(&user, "transaction/Commit", |number| id(noisy, number)).await;
    flood(&user, "transaction/Abort", |number| id(noisy, FLOOD + number)).await;
    user.ok("transaction/Abort", &id(quiet, 1)).await;
    user.ok("transaction/Abort", &format!("{} resource:'ends/db'", id(quiet, 2))).await;
    let by_resolver = |number| format!("{} resource:'ends/db'", id(noisy, 2 * FLOOD + number));
    flood(&user, "transaction/Abort", by_resolver).await;
    let branch = |number| format!(" branches<{}>", id(noisy, 3 * FLOOD + number));
    let prepared = format!("{resource}{}", (0..100).map(branch).collect::<String>());
    // The resolver's aborts have used the rate of its reports.
    let report = async || user.call("transaction/Report", &prepared).await.reason == "OK";
    crate::eventually("a report", async || report().await.then_some(())).await;
    for number in 0..100 {
        user.ok("transaction/Abort", &by_resolver(FLOOD + number)).await;
    }
    user.gets("RATE_LIMITED", "transaction/Report", &prepared).await;
    for number in 3..16 {
        user.ok("transaction/Commit", &format!("{} branches<{resource}>", id(quiet, number))).await;
    }
    for number in 16..20 {
        flood(&user, "transaction/Abort", |next| id(noisy, (number + 1) * FLOOD + next)).await;
        user.ok("transaction/Abort", &format!("{} prepared:true", id(quiet, number))).await;
    }
    let finish = format!("resources<{resource} branches<{}>>", id(quiet, 3));
    flood(&user, "kv/DeleteRange", |_| "key:'ends/none'".to_owned()).await;
    assert_eq!(user.ok("transaction/Finish", &finish).await["finished_count"], 1);
}

async fn the_debt_of_a_batch_stops_writes_but_no_renewal_or_release(tenants: &Tenants) {
    let bulk = tenant(&tenants.admin, "bulk", "").await;
    let granted = bulk.ok("lock/Acquire", "name:'bulk/a' ttl<seconds:600>").await;
    let lock = format!("name:'bulk/a' fencing_token:{}", granted["fencing_token"]);
    limit(tenants, "bulk", 0).await;
    bulk.ok("event/Append", &format!("stream:'bulk/a' {}", "events<type:'T'> ".repeat(500))).await;
    bulk.gets("RATE_LIMITED", "kv/Put", "key:'bulk/a'").await;
    bulk.ok("lock/Renew", &lock).await;
    bulk.ok("lock/Release", &lock).await;
}

async fn a_user_without_a_grant_cannot_fill_the_log(tenants: &Tenants) {
    let reader = tenants.user("reader", &["read key elsewhere"]).await;
    let abort = format!("transaction_id:'{}-1-1' prepared:true", "1".repeat(32));
    for (rpc, request) in [("session/CloseSession", "session_id:1"), ("transaction/Abort", &abort)]
    {
        let is_limited = async || {
            let calls = (0..FLOOD).map(|_| reader.call(rpc, request));
            let answers = futures_util::future::join_all(calls).await;
            answers.iter().any(|answer| answer.reason == "RATE_LIMITED").then_some(())
        };
        crate::eventually("the rate limit", is_limited).await;
    }
}
