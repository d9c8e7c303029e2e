//! TLS, SASL, grants and namespaces.

use std::{fs, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate::testing::Cluster;
use quorate_jwt::testing::TestIssuer;
use quorate_net::{
    client_config,
    scram::{ClientExchange, Hash},
};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{
    client::{
        DELETE_GROUPS, DELETE_TOPICS, FETCH, HEARTBEAT, JOIN_GROUP, Kafka, LEAVE_GROUP,
        LIST_GROUPS, METADATA, OFFSET_DELETE, OFFSET_FETCH, PRODUCE, SASL_AUTHENTICATE,
        SASL_HANDSHAKE, fetch, fetched, produce,
    },
    groups::{join, lone_member},
    wire::{Batch, items},
};
use crate::{PROGRAM, cli::Cli, eventually};

/// Runs a command as the administrator.
pub(super) async fn admin(cluster: &Cluster, command: &str) -> String {
    let (ca, token) = (cluster.ca_file(), cluster.token_file());
    let line = format!("--tls-ca {} --token-file {} {command}", ca.display(), token.display());
    let ended = Cli::of(cluster).run(&Vec::from_iter(line.split(' '))).await;
    assert_eq!(ended.code, 0, "{ended:?}");
    ended.stdout
}

async fn connect(cluster: &Cluster) -> Kafka {
    let ca = fs::read(cluster.ca_file()).expect("it was written");
    let mut config = (*client_config(&ca, None).expect("it is a CA")).clone();
    config.alpn_protocols.clear();
    let address = cluster.kafka_address(1);
    let tcp = TcpStream::connect(address).await.expect("it listens");
    let tls = TlsConnector::from(Arc::new(config)).connect(address.ip().into(), tcp).await;
    Kafka::over(tls.expect("it has TLS"))
}

/// A connection after SASL PLAIN, and the error of that.
async fn log_in(cluster: &Cluster, user: &str, token: &str) -> (Kafka, Value) {
    let mut kafka = connect(cluster).await;
    assert_eq!(kafka.call(SASL_HANDSHAKE, json!("PLAIN")).await[0], 0);
    let mut answer = kafka.call(SASL_AUTHENTICATE, json!(format!("\0{user}\0{token}"))).await;
    (kafka, answer[0].take())
}

pub(super) async fn new_user(cluster: &Cluster, user: &str, role: &str) -> Kafka {
    admin(cluster, &format!("user create {user} --role {role}")).await;
    let token = admin(cluster, &format!("token create {user} --expires 1d")).await;
    let (kafka, error) = log_in(cluster, user, token.trim()).await;
    assert_eq!(error, 0);
    kafka
}

async fn topics(kafka: &mut Kafka) -> Value {
    let metadata = kafka.call(METADATA, json!([null, 0])).await;
    items(&metadata[4]).iter().map(|topic| topic[1].clone()).collect()
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn records_that_fill_a_namespace_leave_space_for_its_groups_and_keys_and_are_reported() {
    let cluster = Cluster::builder(1).kafka().tls().auth().start().await;
    admin(&cluster, "namespace create shop --bytes 100KiB").await;
    let mut shop = new_user(&cluster, "shop/web", "shop/writer").await;
    assert_eq!(shop.create("t", 1, json!([])).await[1], 0);
    for count in [100, 1] {
        let mut code = json!(0);
        for _ in 0..1_000 {
            code = shop.produce("t", &Batch::plain(count)).await[0].take();
            if code != 0 {
                break;
            }
        }
        assert_eq!(code, 44, "POLICY_VIOLATION");
        assert!(admin(&cluster, "namespace list").await.contains("rejects appends"));
    }
    let status = cluster.client().cluster().status(Default::default()).await.expect("a status");
    assert_eq!(status.namespaces_rejecting_events, 1);
    let member = lone_member(&mut shop, 60_000).await;
    assert_eq!(shop.commit(&member, "t", 1).await, 0);
    admin(&cluster, "kv put shop/key value").await;

    admin(&cluster, "namespace update shop --bytes 1MiB").await;
    assert!(!admin(&cluster, "namespace list").await.contains("rejects appends"));
    assert_eq!(shop.produce("t", &Batch::plain(100)).await[0], 0);
}

#[tokio::test]
async fn a_refusal_is_logged_once_with_its_topic_and_the_code_that_was_sent() {
    let cluster = Cluster::builder(1).program(PROGRAM).kafka().tls().auth().start().await;
    admin(&cluster, "namespace create full --bytes 1").await;
    let mut full = new_user(&cluster, "full/web", "full/writer").await;
    assert_eq!(full.call(METADATA, json!([["quota"], 1])).await[4][0][0], 44, "POLICY_VIOLATION");
    assert_eq!(full.create("wide", 2_000, json!([])).await[1], 37);
    admin(&cluster, "events topic-defaults auto.create.topics.enable=false").await;
    assert_eq!(full.call(METADATA, json!([["off"], 1])).await[4][0][0], 3);
    assert_eq!(full.produce("missing", &Batch::plain(1)).await[0], 3);
    let has_last = |log: &String| log.contains("topic=\"missing\"");
    let log = eventually("the log", async || Some(cluster.log(1)).filter(has_last)).await;
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains("user=\"full/web\"")));
    assert_eq!(lines.len(), 4, "{log}");
    for (line, (topic, code)) in
        lines.iter().zip([("quota", 44), ("wide", 37), ("off", 3), ("missing", 3)])
    {
        let fields = [format!("topic={topic:?}"), format!("code={code} ")];
        assert!(fields.iter().all(|field| line.contains(field)), "{line}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn users_reach_only_the_topics_and_groups_of_their_grants_and_namespaces() {
    let cluster = Cluster::builder(1).kafka().tls().auth().start().await;
    admin(&cluster, "namespace create shop").await;
    admin(&cluster, "namespace create bank").await;
    admin(&cluster, "role grant shop/peek read stream shop/t").await;
    let mut shop = new_user(&cluster, "shop/web", "shop/writer").await;
    let mut bank = new_user(&cluster, "bank/ops", "bank/admin").await;
    let mut peek = new_user(&cluster, "shop/guest", "shop/peek").await;
    let (mut refused, error) = log_in(&cluster, "shop/web", "wrong").await;
    assert_eq!(error, 58, "SASL_AUTHENTICATION_FAILED");
    assert!(refused.ends_cleanly().await);

    assert_eq!(shop.create("t", 1, json!([])).await[1], 0);
    assert_eq!(shop.create("u", 2, json!([])).await[1], 0);
    assert_eq!(shop.produce("t", &Batch::plain(1)).await, json!([0, 0]));
    assert!(admin(&cluster, "events read shop/t").await.contains("Record"));
    assert_eq!(topics(&mut shop).await, json!(["t", "u"]));
    assert_eq!((topics(&mut peek).await, topics(&mut bank).await), (json!(["t"]), json!([])));
    let (visible, hidden) = (shop.topic_id("t").await, shop.topic_id("u").await);
    assert_eq!(peek.topic_name(&visible).await, json!([0, "t"]));
    assert_eq!(peek.topic_name(&hidden).await, json!([100, null]), "UNKNOWN_TOPIC_ID");
    assert_eq!(bank.topic_name(&visible).await, json!([100, null]));
    assert_eq!(bank.fetch("t", 0).await[0], 3, "UNKNOWN_TOPIC_OR_PARTITION");
    assert_eq!(peek.fetch("t", 0).await[1][0][3], "v");
    // 29 is TOPIC_AUTHORIZATION_FAILED.
    assert_eq!(peek.produce("t", &Batch::plain(1)).await[0], 29);
    let corrupt = Batch { attributes: 4, ..Batch::plain(1) };
    assert_eq!(peek.produce("t", &corrupt).await[0], 29, "it is not even decompressed");
    assert_eq!(shop.create("v", 1, json!([["retention.ms", "60000"]])).await[1], 0);
    // It changes neither an existing topic nor the cluster; 31 is CLUSTER_AUTHORIZATION_FAILED.
    let edits =
        json!([[2, "v", [["retention.ms", 0, "1"]]], [4, "", [["num.partitions", 0, "2"]]]]);
    let altered = shop.call(super::client::ALTER_CONFIGS, json!([edits, 0])).await;
    assert_eq!(json!([altered[1][0][0], altered[1][1][0]]), json!([29, 31]));
    assert_eq!(shop.call(DELETE_TOPICS, json!([["t"], 30_000])).await[1][0][1], 29);
    assert_eq!(bank.create("t", 1, json!([["retention.ms", "60000"]])).await[1], 0);

    let member = lone_member(&mut shop, 60_000).await;
    assert_eq!(shop.commit(&member, "t", 1).await, 0);
    assert_eq!(shop.call(OFFSET_FETCH, json!(["g", null])).await[1][0][0], "t");
    assert_eq!(shop.call(LIST_GROUPS, json!([])).await[2], json!([["g", "consumer"]]));
    assert_eq!(bank.call(HEARTBEAT, member.clone()).await[1], 25, "it has its own group g");
    for other in [&mut bank, &mut peek] {
        assert_eq!(other.call(LIST_GROUPS, json!([])).await[2], json!([]));
    }
    // 30 is GROUP_AUTHORIZATION_FAILED.
    assert_eq!(peek.call(JOIN_GROUP, join(&json!(""), None, 60_000)).await[1], 30);
    assert_eq!(peek.call(LEAVE_GROUP, json!(["g", [["", "i"]]])).await[1], 30);
    assert_eq!(peek.call(OFFSET_FETCH, json!(["g", null])).await, json!([0, [], 30]));
    assert_eq!(peek.call(DELETE_GROUPS, json!(["g"])).await[1][0][1], 30);
    assert_eq!(peek.commit(&member, "t", 0).await, 30);
    assert_eq!(shop.call(HEARTBEAT, member).await[1], 0);

    assert_eq!(shop.call(OFFSET_DELETE, json!(["g", [["u", [0]]]])).await[0], 30, "it is no admin");

    // The native API shows a group only with its grant, and only the lag of readable partitions.
    assert_eq!(shop.produce("u", &Batch::plain(3)).await[0], 0);
    assert_eq!(shop.commit(&json!(["h", -1, "", null]), "u", 1).await, 0);
    let token = admin(&cluster, "token create shop/guest --expires 1d").await;
    let file = tempfile::NamedTempFile::new().expect("it is created");
    fs::write(&file, token).expect("it is written");
    let (ca, file) = (cluster.ca_file(), file.path().display());
    let guest = async |command: &str| {
        let line = format!("--tls-ca {} --token-file {file} -o csv events {command}", ca.display());
        let ended = Cli::of(&cluster).run(&Vec::from_iter(line.split(' '))).await;
        Vec::from_iter(ended.stdout.lines().skip(1).map(str::to_owned))
    };
    assert_eq!(guest("groups list --kafka").await, [""; 0]);
    assert_eq!(guest("groups describe shop/g --kafka").await, [""; 0]);
    admin(&cluster, "role grant shop/peek read group shop/h").await;
    assert_eq!(guest("groups list --kafka").await, ["shop/h,empty,0,0,"]);
    let line = format!("--tls-ca {} --token-file {file} events groups describe h", ca.display());
    let denied = Cli::of(&cluster).run(&Vec::from_iter(line.split(' '))).await;
    assert!(denied.stderr.contains(r#"try "shop/h""#), "{denied:?}");
    let all = admin(&cluster, "-o csv events groups list --kafka").await;
    assert!(all.contains("shop/h,empty,0,2,shop/u"), "{all}");
    let topics = guest("list --topics").await;
    assert!(topics.len() == 1 && topics[0].starts_with("shop/t,1,"), "{topics:?}");

    let anonymous = connect(&cluster).await.fetch("t", 0).await;
    assert!(anonymous[0] != 0 && anonymous[1][0].is_null(), "{anonymous}");
}

#[tokio::test]
async fn a_producer_above_its_rate_is_delayed_and_keeps_its_order() {
    let cluster = Cluster::builder(1).kafka().tls().auth().start().await;
    admin(&cluster, "namespace create shop").await;
    let mut shop = new_user(&cluster, "shop/web", "shop/writer").await;
    assert_eq!(shop.create("t", 1, json!([])).await[1], 0);
    admin(&cluster, "namespace update shop --writes-per-second 100").await;
    for count in [120, 20, 20] {
        shop.send(PRODUCE, produce("t", &Batch::plain(count))).await;
    }
    for offset in [0, 120, 140] {
        let response = shop.receive().await;
        assert_eq!(items(&response[0][0][1][0])[1..3], [0, offset]);
    }
    // It leaves a debt that no request waits for, so both ask for a pause. 6 is NOT_LEADER_OR_FOLLOWER.
    for (count, outcome) in [(10_000, [0, 160]), (20, [6, -1])] {
        let response = shop.call(PRODUCE, produce("t", &Batch::plain(count))).await;
        assert_eq!(items(&response[0][0][1][0])[1..3], outcome);
        assert_eq!(response[1], 10_000);
    }
    // The debt is not that of the namespace's locks and keys.
    admin(&cluster, "lock acquire shop/a").await;
    admin(&cluster, "kv put shop/a value").await;
}

#[tokio::test]
async fn scram_proves_a_token_to_both_sides_and_the_login_ends_with_its_user() {
    let cluster = Cluster::builder(1).kafka().tls().auth().start().await;
    admin(&cluster, "role grant writers write stream t").await;
    admin(&cluster, "user create web --role writers").await;
    let token = admin(&cluster, "token create web --expires 1d").await;
    let exchange = async |mechanism: &str, hash: Hash, password: &str| {
        let mut kafka = connect(&cluster).await;
        assert_eq!(kafka.call(SASL_HANDSHAKE, json!(mechanism)).await[0], 0);
        let challenge = kafka.call(SASL_AUTHENTICATE, json!("n,,n=web,r=abc")).await;
        let challenge = challenge[2].as_str().unwrap();
        let parts = Vec::from_iter(challenge.split(','));
        let (salt, last) =
            (STANDARD.decode(&parts[1][2..]).unwrap(), format!("c=biws,{}", parts[0]));
        let message = format!("n=web,r=abc,{challenge},{last}");
        let ClientExchange { proof, server_signature: signature } =
            hash.prove(password.as_bytes(), &salt, message.as_bytes());
        let last = format!("{last},p={}", STANDARD.encode(proof));
        let answer = kafka.call(SASL_AUTHENTICATE, json!(last)).await;
        assert!(answer[0] == 0 || answer[1].to_string().contains("user's name"), "{answer}");
        (answer[0] == 0 && answer[2] == format!("v={}", STANDARD.encode(signature)))
            .then_some(kafka)
    };
    assert!(exchange("SCRAM-SHA-256", Hash::Sha256, "wrong").await.is_none());
    assert!(exchange("SCRAM-SHA-256", Hash::Sha256, token.trim()).await.is_some());
    let mut kafka = exchange("SCRAM-SHA-512", Hash::Sha512, token.trim()).await.unwrap();
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    admin(&cluster, "user delete web").await;
    assert_ne!(kafka.produce("t", &Batch::plain(1)).await[0], 0);
}

/// Logs in with OAUTHBEARER, and returns `[error, message, challenge, lifetime]`.
async fn bear(kafka: &mut Kafka, token: &str) -> Value {
    assert_eq!(kafka.call(SASL_HANDSHAKE, json!("OAUTHBEARER")).await[0], 0);
    let message = format!("n,,\x01auth=Bearer {token}\x01extension=ignored\x01\x01");
    kafka.call(SASL_AUTHENTICATE, json!(message)).await
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_jwt_is_renewed_on_its_connection_only_by_its_subject_and_ends_it_at_its_expiry() {
    let (cluster, issuer) =
        (Cluster::builder(1).kafka().tls().auth().start().await, TestIssuer::start());
    let hour = Duration::from_secs(3_600);
    admin(&cluster, "namespace create shop").await;
    let create = format!("issuer create pods --url {} --audience quorate", issuer.url());
    let register = async || {
        admin(&cluster, &create).await;
        admin(&cluster, "issuer bind pods --subject-prefix pod: --role shop/writer").await;
    };
    register().await;
    let mut claims = issuer.claims("pod:a", hour);
    claims["padding"] = "x".repeat(11_000).into();
    let long = issuer.sign(&claims);
    let (mut plain, error) = log_in(&cluster, "any", &long).await;
    assert_eq!((error, &plain.create("t", 1, json!([])).await[1]), (json!(0), &json!(0)));

    // The node names the reason only after the client has acknowledged the challenge.
    claims["aud"] = "another".into();
    for (token, why) in
        [(issuer.sign(&claims), "audience"), (issuer.token("pod:b", hour), "subject")]
    {
        let mut kafka = connect(&cluster).await;
        assert_eq!(bear(&mut kafka, &long).await[2], "");
        assert_eq!(
            bear(&mut kafka, &token).await,
            json!([0, null, r#"{"status":"invalid_token"}"#, 0])
        );
        let failure = kafka.call(SASL_AUTHENTICATE, json!("\x01")).await;
        assert!(failure[0] == 58 && failure[1].as_str().unwrap().contains(why), "{failure}");
        assert!(kafka.ends_cleanly().await);
    }

    // On a stalled machine, a short token may expire before it is used.
    let (mut renewed, mut expired) = eventually("two logins", async || {
        let (mut first, mut second) = (connect(&cluster).await, connect(&cluster).await);
        let short = issuer.token("pod:a", Duration::from_secs(1));
        for kafka in [&mut first, &mut second] {
            (1..=2_000).contains(&bear(kafka, &short).await[3].as_i64()?).then_some(())?;
        }
        Some((first, second))
    })
    .await;
    // A request that waits across the expiry must not get a code at which clients give up.
    let waited = expired.call(FETCH, fetch("t", 0, 3_000)).await;
    assert!(waited.is_null() || fetched(&waited)[0] != 29, "{waited}");
    if !waited.is_null() {
        eventually("the end", async || {
            expired.call(METADATA, json!([null, 0])).await.is_null().then_some(())
        })
        .await;
    }
    let lifetime = bear(&mut renewed, &long).await[3].as_u64().unwrap();
    assert!((3_000_000..=3_601_000).contains(&lifetime), "{lifetime}");
    assert_eq!(renewed.produce("t", &Batch::plain(1)).await, json!([0, 0]));

    // On a stalled machine, one fetch may take longer than a refusal is delayed. The fetches of an issuer
    // have a rate, so each attempt registers it again.
    eventually("a first login with a new key", async || {
        let mut kafka = connect(&cluster).await;
        issuer.rotate();
        let is_accepted = bear(&mut kafka, &issuer.token("pod:a", hour)).await[2] == "";
        if !is_accepted {
            admin(&cluster, "issuer delete pods").await;
            register().await;
        }
        is_accepted.then_some(())
    })
    .await;
}

#[tokio::test]
async fn sql_follows_a_topic_that_grows_only_for_a_user_who_may_read_the_new_partition() {
    use quorate::client::{Append, Lookup, Reason};

    let cluster = Cluster::builder(1).kafka().tls().auth().start().await;
    let root = cluster.client().with_timeout(crate::LIMIT);
    for command in [
        "role grant first read stream t",
        "role grant first read,write sql own",
        "role grant first read sql s",
        "role grant grower admin stream --prefix t",
        "user create ada --role first",
    ] {
        admin(&cluster, command).await;
    }
    let token = admin(&cluster, "token create ada --expires 1d").await;
    let mut metadata = tonic::metadata::MetadataMap::new();
    metadata.insert("authorization", format!("Bearer {}", token.trim()).parse().unwrap());
    let ada = root.with_metadata(metadata);
    let append = async |stream| {
        root.events().append(Append::to(stream).event("E", "{}")).await.unwrap().last_position
    };
    // This is an ordinary stream, which the name `t` never selects.
    append("t:7").await;
    let position = append("t").await;
    root.sql("CREATE SOURCE s (n INT) FROM STREAM 't'").await.unwrap();
    for (client, name) in [(&root, "whole"), (&ada, "own")] {
        client
            .sql(format!("CREATE MATERIALIZED VIEW {name} AS SELECT stream FROM s"))
            .await
            .unwrap();
        assert_eq!(
            client.sql_get(Lookup::view(name).min_position(position)).await.unwrap().rows.len(),
            1
        );
    }
    let mut live = ada.sql("SELECT stream FROM s WHERE stream <> 't' EMIT CHANGES").await.unwrap();

    let mut kafka = new_user(&cluster, "grower", "grower").await;
    let grown =
        kafka.call(super::limits::CREATE_PARTITIONS, json!([[["t", 2, null]], 30_000, 0])).await;
    assert_eq!(grown[1][0][1], 0);
    let position = append("t:1").await;
    assert_eq!(
        root.sql_get(Lookup::view("whole").min_position(position)).await.unwrap().rows.len(),
        2
    );
    let own = eventually("the pause", async || {
        ada.sql_get(Lookup::view("own")).await.ok().filter(|own| !own.notes.is_empty())
    })
    .await;
    assert_eq!(own.rows.len(), 1);
    let ended = tokio::time::timeout(crate::LIMIT, live.next_row()).await.unwrap();
    assert_eq!(ended.unwrap_err().reason(), Some(Reason::PermissionDenied));
    assert_eq!(
        ada.sql("SELECT * FROM s").await.unwrap_err().reason(),
        Some(Reason::PermissionDenied)
    );
}
