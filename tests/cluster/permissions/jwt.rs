//! JWTs at real nodes: wrong ones, changing keys, floods, and what outlives a token.

use std::time::Duration;

use quorate::testing::Cluster;
use quorate_jwt::testing::{AUDIENCE, TestIssuer};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    caller::{Caller, parse},
    revocation::{all_end, open_all},
    tenants::{Tenants, http},
};
use crate::{CALM, eventually};

const HOUR: Duration = Duration::from_secs(3_600);
const READ: &str = "key:'shop/key'";

struct World {
    tenants: Tenants,
    leader: u64,
    follower: u64,
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_jwt_is_accepted_exactly_while_it_is_valid_and_bound() {
    let mut tenants = Tenants::start(Cluster::builder(3).etcd().settings(CALM)).await;
    let leader = tenants.cluster.wait_for_leader().await;
    let world = World { tenants, leader, follower: leader % 3 + 1 };
    cases! {
        a_wrong_jwt_is_unauthenticated_and_the_log_says_why(&world);
        an_unknown_key_gets_a_retryable_refusal_until_a_limited_refresh_has_ended(&world);
        an_issuer_that_fails_keeps_its_keys_and_a_removed_key_ends_its_streams(&world);
        what_a_subject_holds_outlives_its_token_and_is_no_other_subjects(&world);
        open_calls_end_at_the_expiry_and_with_the_binding(&world);
        a_persistent_query_runs_until_its_creator_is_unbound(&world);
        a_forwarded_read_keeps_its_subject(&world);
        a_node_with_a_wrong_clock_checks_tokens_by_that_of_the_majority(&world);
        a_flood_of_wrong_signatures_is_limited_and_locks_out_no_valid_token(&world);
    }
}

impl World {
    /// Registers an issuer whose subjects `shop:...` write the namespace, and waits for its keys.
    async fn issuer(&self, name: &str, settings: &str) -> TestIssuer {
        let (admin, issuer) = (&self.tenants.admin, TestIssuer::start());
        let request = format!("name:'{name}' url:'{}' audiences:'{AUDIENCE}'", issuer.url());
        admin.ok("auth/CreateIssuer", &format!("{request} {settings}")).await;
        admin
            .ok("auth/SetBinding", &format!("binding<{} roles:'shop/writer'>", prefix(name)))
            .await;
        eventually("the keys", async || self.describe(name).await["keys"].as_array().map(drop))
            .await;
        issuer
    }

    async fn describe(&self, name: &str) -> Value {
        let request = format!("prefix:'{name}'");
        self.tenants.admin.ok("auth/ListIssuers", &request).await["issuers"][0].take()
    }

    /// A new connection to the follower.
    fn with(&self, token: &str) -> Caller {
        let mut caller = Caller::new(&self.tenants.cluster.endpoint(self.follower));
        caller.connect_etcd(self.tenants.cluster.etcd_address(self.follower));
        caller.with(Some(token))
    }

    async fn metric(&self, node: u64, name: &str) -> u64 {
        let Tenants { cluster, admin, .. } = &self.tenants;
        let text = http(cluster.admin_address(node), admin, "GET /metrics", "").await;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
        value.expect(name)
    }

    async fn logs(&self, node: u64, text: &str) {
        eventually(text, async || self.tenants.cluster.log(node).contains(text).then_some(()))
            .await;
    }
}

fn prefix(issuer: &str) -> String {
    format!("issuer:'{issuer}' match:MATCH_SUBJECT_PREFIX name:'shop:'")
}

/// Repeats a read while its refusal is retryable, and returns its reason.
async fn settled(caller: &Caller) -> String {
    let reason = async || caller.call("kv/Range", READ).await.reason;
    eventually("a check", async || Some(reason().await).filter(|last| last != "TOKEN_NOT_CHECKED"))
        .await
}

async fn a_wrong_jwt_is_unauthenticated_and_the_log_says_why(world: &World) {
    let (issuer, stranger) = (world.issuer("wrong", "").await, TestIssuer::start());
    let (valid, kid) = (issuer.claims("shop:web", HOUR), issuer.key_id());
    let with = |claim: &str, value: Value| {
        let mut claims = valid.clone();
        claims[claim] = value;
        issuer.sign(&claims)
    };
    let token = issuer.sign(&valid);
    world.with(&token).ok("kv/Range", READ).await;
    // The cache finds a token by its end, which this one shares with the valid one.
    let other = issuer.token("shop:other", HOUR);
    let signature = &token[token.rfind('.').expect("it is signed")..];
    let forged = format!("{}{signature}", &other[..other.rfind('.').expect("it is signed")]);
    for (token, why) in [
        (with("exp", json!(1)), "the JWT expired"),
        (with("nbf", valid["exp"].clone()), "is not yet valid"),
        (with("aud", json!("other")), "another audience"),
        (with("iss", json!(stranger.url())), "another issuer"),
        (with("sub", json!("shopping:web")), "is bound"),
        (issuer.sign_with_header(&json!({"alg": "none"}), &valid), "is unsigned"),
        (
            issuer.sign_with_header(&json!({"alg": "HS256", "kid": kid}), &valid),
            "has the algorithm",
        ),
        (stranger.sign_with_header(&json!({"alg": "ES256", "kid": kid}), &valid), "another key"),
        (forged, "another key"),
    ] {
        let answer = world.with(&token).gets("UNAUTHENTICATED", "kv/Range", READ).await;
        assert!(answer.error.contains(why), "{answer:?}");
        world.logs(world.follower, why).await;
        assert!(!world.tenants.cluster.log(world.follower).contains(&token[token.len() - 40..]));
    }
    for user in ["\"(unverified) wrong:shop:web\"", "\"wrong:shopping:web\""] {
        world.logs(world.follower, user).await;
    }
    for wrong in [
        "url:'https://a'",
        "url:'http://example.org' audiences:'a'",
        "url:'a' audiences:'a' jwks_url:'http://example.org/keys'",
        "url:'https://a' audiences:'a' ca:'text'",
        r#"url:'a' audiences:'a' jwks:'{"keys":[{"kty":"oct","k":"AA"}]}'"#,
    ] {
        let request = format!("name:'refused' {wrong}");
        world.tenants.admin.gets("INVALID_ARGUMENT", "auth/CreateIssuer", &request).await;
    }
}

async fn an_unknown_key_gets_a_retryable_refusal_until_a_limited_refresh_has_ended(world: &World) {
    let (issuer, stranger) = (world.issuer("rotating", "").await, TestIssuer::start());
    let old = world.with(&issuer.token("shop:web", HOUR));
    old.ok("kv/Range", READ).await;
    issuer.rotate();
    assert_eq!(settled(&world.with(&issuer.token("shop:web", HOUR))).await, "OK");
    assert_eq!(settled(&old).await, "UNAUTHENTICATED", "its cached token has lost its key");
    let (claims, before) = (issuer.claims("shop:web", HOUR), issuer.fetches());
    let (began, mut reasons) = (tokio::time::Instant::now(), Vec::new());
    for kid in 0..50 {
        let token =
            stranger.sign_with_header(&json!({"alg": "ES256", "kid": kid.to_string()}), &claims);
        reasons.push(old.with(Some(&token)).call("kv/Range", READ).await.reason);
    }
    assert!(reasons.iter().any(|reason| reason == "TOKEN_NOT_CHECKED"), "{reasons:?}");
    assert!((issuer.fetches() - before) as u64 <= 2 + began.elapsed().as_secs() / 5);
}

async fn an_issuer_that_fails_keeps_its_keys_and_a_removed_key_ends_its_streams(world: &World) {
    let issuer = world.issuer("failing", "refresh_interval<seconds:1>").await;
    issuer.respond(Some((503, "")));
    let error = async || world.describe("failing").await["refresh_error"].take();
    eventually("the failure", async || error().await.as_str()?.contains("503").then_some(())).await;
    let failing = async || world.metric(world.follower, "quorate_issuers_failing ").await;
    eventually("the metric", async || (failing().await > 0).then_some(())).await;
    world.logs(world.leader, "cannot fetch the keys of an issuer").await;
    let caller = world.with(&issuer.token("shop:new", HOUR));
    // After a linearizable read the follower has the failure. Its metric counts other issuers too.
    caller.ok("kv/Range", READ).await;
    let mut watch = caller.open("kv/Watch", parse("kv/Watch", READ));
    assert_eq!(watch.until(|answer| !answer.messages.is_empty()).await.reason, "");
    issuer.rotate();
    let (early, before) = (world.with(&issuer.token("shop:new", HOUR)), issuer.fetches());
    eventually("more failures", async || {
        let answer = early.gets("TOKEN_NOT_CHECKED", "kv/Range", READ).await;
        assert!(answer.error.contains("has failed") && !answer.error.contains(issuer.url()));
        (issuer.fetches() > before + 3).then_some(())
    })
    .await;
    issuer.respond(None);
    all_end(vec![watch], "UNAUTHENTICATED").await;
    assert!(error().await.is_null());
    world.tenants.admin.ok("auth/DeleteIssuer", "name:'failing'").await;
}

async fn what_a_subject_holds_outlives_its_token_and_is_no_other_subjects(world: &World) {
    let (issuer, admin) = (world.issuer("owners", "").await, &world.tenants.admin);
    admin.ok("auth/SetBinding", &format!("binding<{} user:'shop/boss'>", prefix("owners"))).await;
    let first = world.with(&issuer.token("shop:web", HOUR));
    let session = first.ok("session/OpenSession", "ttl<seconds:600>").await["session_id"].take();
    let session = format!("session_id:{session}");
    let acquire = format!("name:'shop/owned' {session} request_id:'{}'", Uuid::new_v4());
    let lock = first.ok("lock/Acquire", &acquire).await["fencing_token"].take();
    let release = format!("name:'shop/owned' fencing_token:{lock}");
    let put = format!("key:'shop/once' request_id:'{}'", Uuid::new_v4());
    let revision = first.ok("kv/Put", &put).await["revision"].take();
    first.ok("etcd/LeaseGrant", "ID:7 TTL:600").await;

    let namesake = world.issuer("namesakes", "").await.token("shop:web", HOUR);
    let sibling = world.with(&issuer.token("shop:other", HOUR));
    for other in [&sibling, &world.with(&namesake), &world.tenants.shop] {
        assert_eq!(other.ok("session/KeepAlive", &session).await["expired"], true);
        other.gets("SESSION_NOT_FOUND", "session/CloseSession", &session).await;
        other.gets("SESSION_NOT_FOUND", "lock/Acquire", &acquire).await;
        other.is_denied("lock/Release", &release).await;
        assert_ne!(other.ok("kv/Put", &put).await["revision"], revision);
    }
    assert!(sibling.ok("etcd/LeaseKeepAlive", "ID:7").await["TTL"].is_null());
    // The next token has another key, and goes to another node.
    issuer.rotate();
    let next = world.with(&issuer.token("shop:web", HOUR));
    assert_eq!(settled(&next).await, "OK");
    assert_eq!(next.ok("etcd/LeaseKeepAlive", "ID:7").await["TTL"], 600);
    let next = next.at(&world.tenants.cluster.endpoint(world.leader));
    assert_eq!(settled(&next).await, "OK");
    assert!(next.ok("session/KeepAlive", &session).await["expired"].is_null());
    assert_eq!(next.ok("kv/Put", &put).await["revision"], revision);
    assert_eq!(next.ok("lock/Acquire", &acquire).await["fencing_token"], lock);
    assert_eq!(admin.ok("session/Describe", &session).await["session"]["user"], "owners:shop:web");
    next.ok("lock/Release", &release).await;
    next.ok("auth/CreateRole", "name:'shop/audited'").await;
    let audit = admin.call("event/Read", "stream:'$audit'").await.wire;
    assert!(audit.contains(r#""subject":"owners:shop:web","action":"CreateRole""#), "{audit}");
    assert!(audit.contains("SetIssuerKeys") && audit.contains("SetBinding"), "{audit}");
}

async fn open_calls_end_at_the_expiry_and_with_the_binding(world: &World) {
    let (issuer, Tenants { admin, shop, .. }) = (world.issuer("streams", "").await, &world.tenants);
    shop.ok("sql/Execute", r#"sql:"CREATE SOURCE `shop/a` (n STRING) FROM STREAM 'shop/a'""#).await;
    shop.ok("group/Create", "group<name:'shop/a' stream:'shop/a'>").await;
    for rpc in ["lock/Acquire", "election/Campaign"] {
        shop.ok(rpc, "name:'shop/a' ttl<seconds:600>").await;
    }
    let unbound = open_all(&world.with(&issuer.token("shop:web", HOUR))).await;
    // On a slow machine the token expires before the calls begin; they end in the same way.
    for mut call in open_all(&world.with(&issuer.token("shop:web", Duration::from_secs(1)))).await {
        let answer = call.until(|_| false).await;
        assert!(
            answer.reason == "UNAUTHENTICATED" && answer.error.contains("expired"),
            "{answer:?}"
        );
    }
    admin.ok("auth/DeleteBinding", &prefix("streams")).await;
    all_end(unbound, "UNAUTHENTICATED").await;
}

async fn a_persistent_query_runs_until_its_creator_is_unbound(world: &World) {
    let (issuer, Tenants { admin, shop, .. }) = (world.issuer("queries", "").await, &world.tenants);
    let creator = world.with(&issuer.token("shop:web", HOUR));
    let source = "CREATE SOURCE `shop/in` (n INT) FROM STREAM 'shop/in'";
    for sql in [source, "INSERT INTO STREAM 'shop/out' SELECT n FROM `shop/in`"] {
        creator.ok("sql/Execute", &format!("sql:\"{sql}\"")).await;
    }
    issuer.rotate();
    admin.ok("auth/UpdateIssuer", "name:'queries'").await;
    eventually("the token to end", async || {
        (creator.call("kv/Range", READ).await.reason != "OK").then_some(())
    })
    .await;
    let append = r#"stream:'shop/in' events<type:'T' data:'{"n":1}'>"#;
    shop.ok("event/Append", append).await;
    eventually("its output", async || {
        (shop.call("event/DescribeStream", "stream:'shop/out'").await.reason == "OK").then_some(())
    })
    .await;
    admin.ok("auth/DeleteBinding", &prefix("queries")).await;
    shop.ok("event/Append", append).await;
    eventually("its pause", async || {
        shop.call("sql/ListQueries", "").await.wire.contains("has no user").then_some(())
    })
    .await;
}

async fn a_forwarded_read_keeps_its_subject(world: &World) {
    let World { tenants: Tenants { cluster, admin, .. }, leader, follower } = world;
    let issuer = world.issuer("forwarded", "").await;
    let at = |id: &u64| admin.at(&cluster.endpoint(*id));
    let caller = world.with(&issuer.token("shop:web", HOUR));
    caller.ok("kv/Range", READ).await;
    let cut = format!("fault<peer_id:{follower} direction:DIRECTION_TO_PEER cut:true>");
    at(leader).ok("lab/AddLinkFault", &format!("{cut} lease<seconds:120>")).await;
    assert_eq!(caller.ok("auth/Status", "").await["user"]["name"], "forwarded:shop:web");
    // The follower does not learn this.
    at(leader).ok("auth/DeleteBinding", &prefix("forwarded")).await;
    let reason = caller.call("kv/Range", READ).await.reason;
    at(leader).ok("lab/ClearLinkFaults", "").await;
    assert_eq!(reason, "UNAUTHENTICATED");
    let own = format!("{READ} stale:true");
    eventually("the follower to catch up", async || {
        (caller.call("kv/Range", &own).await.reason == "UNAUTHENTICATED").then_some(())
    })
    .await;
}

async fn a_node_with_a_wrong_clock_checks_tokens_by_that_of_the_majority(world: &World) {
    let World { tenants: Tenants { cluster, admin, .. }, follower, .. } = world;
    let (issuer, admin) =
        (world.issuer("clocks", "").await, admin.at(&cluster.endpoint(*follower)));
    let mut claims = issuer.claims("shop:web", Duration::ZERO);
    claims["nbf"] = claims["exp"].clone();
    let expired = world.with(&issuer.sign(&claims));
    claims["exp"] = issuer.claims("shop:web", HOUR)["exp"].take();
    // Faults add up: two hours ahead, and then two hours behind.
    for hours in [2, -4] {
        let fault = format!("fault<clock_offset_ms:{}> lease<seconds:120>", hours * 3_600_000);
        admin.ok("lab/AddNodeFault", &fault).await;
        let valid = world.with(&issuer.sign(&claims));
        eventually("the majority's time", async || {
            let refusal = expired.call("kv/Range", READ).await.error;
            let is_expired = refusal.contains("expired") && refusal.contains("the node's time is");
            (is_expired && valid.call("kv/Range", READ).await.reason == "OK").then_some(())
        })
        .await;
    }
    admin.ok("lab/ClearNodeFaults", "").await;
}

async fn a_flood_of_wrong_signatures_is_limited_and_locks_out_no_valid_token(world: &World) {
    let (issuer, stranger) = (world.issuer("flooded", "").await, TestIssuer::start());
    let header = json!({"alg": "ES256", "kid": issuer.key_id()});
    let forge = || stranger.sign_with_header(&header, &issuer.claims("shop:web", HOUR));
    let checks = async |outcome: &str| {
        let name = format!("quorate_jwt_signature_checks_total{{outcome=\"{outcome}\"}}");
        world.metric(world.follower, &name).await
    };
    let (caller, first) = (world.with(&issuer.token("shop:web", HOUR)), forge());
    caller.ok("kv/Range", READ).await;
    let before = (checks("ok").await, checks("failed").await);
    world.tenants.admin.ok("auth/CreateRole", "name:'unrelated'").await;
    for _ in 0..3 {
        caller.ok("kv/Range", READ).await;
        caller.with(Some(&first)).gets("UNAUTHENTICATED", "kv/Range", READ).await;
    }
    assert_eq!((checks("ok").await, checks("failed").await), (before.0, before.1 + 1));
    // With P-384, a slow machine reaches the limit too.
    let key = json!({"keys": [{"kty": "EC", "crv": "P-384", "x": "AQ", "y": "AQ"}]});
    let url = stranger.url();
    let request = format!("name:'costly' url:'{url}' audiences:'{AUDIENCE}' jwks:'{key}'");
    world.tenants.admin.ok("auth/CreateIssuer", &request).await;
    let forge = || stranger.sign_with_header(&json!({"alg": "ES384"}), &stranger.claims("s", HOUR));
    eventually("the limit", async || {
        let flood =
            (0..25).map(|_| async { caller.with(Some(&forge())).call("kv/Range", READ).await });
        let answers = futures_util::future::join_all(flood).await;
        answers.iter().any(|answer| answer.reason == "TOKEN_NOT_CHECKED").then_some(())
    })
    .await;
    caller.ok("kv/Range", READ).await;
    world.with(&issuer.token("shop:new", HOUR)).ok("kv/Range", READ).await;
}
