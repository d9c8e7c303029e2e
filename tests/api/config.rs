//! Configuration documents through the command line, the client and `Config<T>`.

use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

use quorate::{
    client::{Client, Reason},
    config::{Config, Event},
    pb::config::v1::{DeleteRequest, Format, PublishRequest},
    testing::Cluster,
};
use serde_json::json;
use tokio::{task::JoinSet, time::timeout};

use crate::{LIMIT, cli::Cli, eventually, settled};

const SCHEMA: &str = r#"{"properties": {"db": {"properties": {"port": {"maximum": 99}}}}}"#;

fn shop(content: &str) -> PublishRequest {
    PublishRequest::new("shop", Format::Toml, content)
}

#[tokio::test]
async fn documents_are_published_compared_watched_and_rolled_back() {
    let cluster = Cluster::start(1).await;
    let cli = Cli::of(&cluster);
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in
        [("a.toml", "db.port = 100\n"), ("b.yml", "db: {port: 2}\n"), ("s", SCHEMA), ("empty", "")]
    {
        fs::write(dir.path().join(name), text).unwrap();
    }
    let run = async |line: &str, code| {
        let folder = dir.path().to_str().unwrap();
        let words: Vec<_> = line.split(' ').map(|word| word.replace('~', folder)).collect();
        let args: Vec<_> = ["config"].into_iter().chain(words.iter().map(|word| &**word)).collect();
        if code == 0 { cli.ok(&args).await } else { cli.fails(&args, code).await }
    };
    run("publish shop ~/a.toml --expect 0 --as ada -m first", 0).await;
    let mut watch = cli.start(&["config", "watch", "sh", "--prefix"]);
    assert!(watch.line().await.unwrap().ends_with(": shop: published version 1 by ada: first"));
    for (line, code, expected) in [
        ("publish shop ~/a.toml", 0, "shop: unchanged at version 1"),
        ("publish shop ~/b.yml --expect 0", 74, "is at version 1, not 0"),
        ("publish shop ~/b.yml --expect 1 --schema ~/s", 0, "shop: published version 2"),
        ("publish shop ~/a.toml", 67, "/db/port"),
        ("publish shop ~/s", 2, "pass --format"),
        ("publish shop ~/absent.toml", 2, "absent.toml"),
        ("publish shop ~/a.toml --schema ~/empty", 2, "the schema is empty"),
        ("publish shop /dev/zero --format text", 2, "more than 524288 bytes"),
        ("get shop", 0, "db: {port: 2}\n"),
        ("get shop --print-schema", 0, SCHEMA),
        ("get shop --version 1", 0, "db.port = 100\n"),
        ("diff shop", 0, "--- shop@1\n+++ shop@2\n@@ -1 +1 @@\n-db.port = 100\n+db: {port: 2}\n"),
        ("diff shop 2 1", 0, "--- shop@2 (schema)"),
        ("diff shop --file ~/a.toml", 0, "+db.port = 100\n"),
        ("rollback shop 1", 67, "/db/port"),
        ("rollback shop 7", 69, "has the versions 1 to 2, not 7"),
        ("rollback shop 1 --with-schema", 0, "published version 3"),
        ("rollback shop 2 --with-schema", 0, "published version 4"),
        ("publish shop ~/a.toml --no-schema", 0, "published version 5"),
        ("rollback shop 2", 0, "published version 6"),
        ("list", 0, "shop  6        yaml    no      2 "),
        ("history shop", 0, "first\n"),
        ("delete shop --expect 5", 74, "is at version 6"),
        ("describe shop", 0, "yaml"),
        ("delete shop", 2, "--all"),
        ("delete shop --all", 0, "shop: deleted"),
        ("history shop", 69, "does not exist"),
    ] {
        let output = run(line, code).await;
        assert!(output.contains(expected), "{line}: {output}");
    }
    for version in 2..=6 {
        assert!(watch.line().await.unwrap().contains(&format!("version {version}")));
    }
    assert!(watch.line().await.unwrap().ends_with(": shop: deleted"));
}

#[tokio::test]
async fn a_bad_document_or_schema_is_refused_with_field_and_reason_and_nothing_changes() {
    let cluster = Cluster::start(1).await;
    let configs = cluster.client().configs();
    let with =
        |schema: &str, content| PublishRequest { schema: Some(schema.into()), ..shop(content) };
    let first = PublishRequest { request_id: uuid::Uuid::now_v7().into(), ..shop("db.port = 100") };
    let answer = configs.publish(first.clone()).await.unwrap();
    configs.publish(with(SCHEMA, "db.port = 1")).await.unwrap();
    assert_eq!(configs.publish(first).await.unwrap(), answer, "a retry is not validated again");

    for (request, message, path) in [
        (shop("a = = 1"), "`content` does not parse: invalid TOML", Some("")),
        (shop("db.port = 100"), "`content` is rejected by the schema", Some("/db/port")),
        (with(r#"{"required": ["a"]}"#, ""), "missing properties 'a'", Some("")),
        (with("{", ""), "`schema` is invalid: invalid JSON", Some("")),
        (with(r#"{"type": 7}"#, ""), "`schema` is invalid", Some("/type")),
        (with(&" ".repeat(65_537), ""), "`schema` has 65537 bytes", None),
        (shop(&" ".repeat(524_289)), "`content` has 524289 bytes", None),
        (PublishRequest { format: 9, ..shop("") }, "`format` is 9", None),
        (PublishRequest { name: String::new(), ..shop("") }, "`name` is empty", None),
    ] {
        let error = configs.publish(request).await.unwrap_err();
        assert!(error.message().contains(message), "{error}");
        assert_eq!((error.code(), error.fact("path")), (tonic::Code::InvalidArgument, path));
    }
    assert_eq!(configs.get("shop").await.unwrap().document.unwrap().version, 2);
}

#[tokio::test]
async fn of_concurrent_publishers_that_expect_one_version_only_one_succeeds() {
    let cluster = Cluster::start(3).await;
    let mut publishers = JoinSet::new();
    for n in 0..9 {
        let configs = cluster.client_at(1 + n % 3).with_timeout(LIMIT).configs();
        let request = PublishRequest { expected_version: Some(0), ..shop(&format!("a = {n}")) };
        publishers.spawn(async move { configs.publish(request).await.err()?.reason() });
    }
    let reasons: Vec<_> = publishers.join_all().await.into_iter().flatten().collect();
    assert_eq!(reasons, [Reason::WrongConfigVersion; 8]);
}

#[tokio::test]
async fn a_typed_configuration_follows_its_document_through_bad_versions_and_a_restart() {
    #[derive(Debug, serde::Deserialize)]
    struct Shop {
        workers: u8,
    }
    let mut cluster = settled().await;
    let client = cluster.client().with_timeout(LIMIT);
    let configs = client.configs();
    let layers = || Config::<Shop>::builder().defaults(json!({ "workers": 1 }));
    assert!(layers().document(&client, "shop").start().await.is_err());
    assert_eq!(layers().optional_document(&client, "shop").start().await.unwrap().get().workers, 1);

    configs.publish(shop("workers = 2")).await.unwrap();
    let config = layers().document(&client, "shop").start().await.unwrap();
    let mut observer = config.observe();
    let mut expect = async |start: &str, workers| {
        let event = match timeout(LIMIT, observer.next()).await.unwrap().unwrap() {
            Event::Changed { fields, .. } => fields.concat(),
            Event::Rejected(error) => error.to_string(),
        };
        assert!(event.starts_with(start), "{event}");
        assert_eq!(config.get().workers, workers);
    };
    configs.publish(shop("workers = 300")).await.unwrap();
    expect("document \"shop\" version 2: workers: invalid value", 2).await;

    for id in cluster.ids() {
        cluster.kill(id).await;
    }
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
    cluster.wait_until_ready().await;
    assert_eq!(configs.publish(shop("workers = 3")).await.unwrap().version, 3);
    expect("workers", 3).await;
    configs.delete(DeleteRequest { name: "shop".into(), ..Default::default() }).await.unwrap();
    expect("document \"shop\": it does not exist", 3).await;
}

#[tokio::test]
async fn a_local_copy_bridges_an_outage_with_the_last_accepted_version_but_not_a_deletion() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().with_timeout(LIMIT);
    let hasty = client.with_timeout(Duration::from_millis(200));
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("copy.json");
    let start = async |client: &Client| {
        Config::<u8>::builder().document(client, "n").local_copy(&path).start().await
    };
    let publish = async |content: &str| {
        client.configs().publish(PublishRequest::new("n", Format::Json, content)).await.unwrap();
    };
    let copy_has = async |text: &str| {
        let has = || fs::read_to_string(&path).unwrap().contains(text);
        eventually(text, async || has().then_some(())).await;
    };
    publish("1").await;
    let config = start(&client).await.unwrap();
    assert!(!config.uses_local_copy());
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    publish("2").await;
    publish("300").await;
    eventually("the rejection", async || config.error()).await;
    copy_has(r#""version":2"#).await;
    drop(config);
    publish("4").await;

    cluster.kill(1).await;
    let config = start(&hasty).await.unwrap();
    assert_eq!((*config.get(), config.uses_local_copy()), (2, true));
    cluster.restart(1).await;
    eventually("the cluster's version", async || (*config.get() == 4).then_some(())).await;
    assert!(!config.uses_local_copy());
    copy_has(r#""version":4"#).await;
    drop(config);

    let delete = DeleteRequest { name: "n".into(), ..Default::default() };
    client.configs().delete(delete).await.unwrap();
    assert!(start(&client).await.unwrap_err().to_string().contains("does not exist"));
    cluster.kill(1).await;
    assert!(start(&hasty).await.unwrap_err().to_string().contains("lacks this document"));
}
