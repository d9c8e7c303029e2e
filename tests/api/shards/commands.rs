//! `quorate shards`.

use quorate::{pb::shard::v1::shard::State, shard::shard_of, testing::Cluster};

use super::set::Set;
use crate::{PROGRAM, cli::Cli, eventually};

/// Runs `quorate shards` with these words, and returns its output with single spaces.
async fn ok(cli: &Cli, line: &str) -> String {
    cli.ok(&words(line)).await.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn words(line: &str) -> Vec<&str> {
    ["shards"].into_iter().chain(line.split(' ')).collect()
}

async fn shows(cli: &Cli, line: &str, text: &str) {
    let output = ok(cli, line).await;
    assert!(output.contains(text), "{line}: no {text:?} in {output:?}");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_set_is_defined_watched_pinned_and_deleted() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let cli = Cli::of(&cluster);
    let define = "define carts --service carts --count 4 --hand-over-timeout 600s";
    shows(&cli, define, "carts carts 4 8").await;
    shows(&cli, "define carts --moves-max 1", "carts carts 4 1").await;
    let listed = cli.json(&words("list")).await;
    assert_eq!(listed["sets"][0]["handOverTimeout"], "600s", "other settings stay");
    shows(&cli, "describe carts", "4 without an owner").await;

    let mut watch = cli.start(&words("watch carts"));
    assert!(watch.line().await.unwrap().ends_with("set carts  4 shards"));
    let set = Set { client: cluster.client(), name: "carts".to_owned() };
    let a = set.join("a", "east", 3).await;
    let b = set.join("b", "west", 1).await;
    set.settle(&[("a", 3), ("b", 1)]).await;
    shows(&cli, "describe carts", "a a:1 east 3 active 3 75.0% 0").await;
    let shard = set.shards().await.remove(shard_of("alice", 4) as usize);
    let (number, next) = (shard.number, if shard.owner == "a" { "b" } else { "a" });
    let located = cli.json(&words("locate carts alice")).await;
    assert_eq!(located["lock"], set.lock(&shard).name);
    assert_eq!(located["address"], format!("{}:1", shard.owner));

    ok(&cli, &format!("pin carts {number} {next}")).await;
    set.one(State::Preparing).await;
    let row = format!("{number} preparing {} {} {next} {next}", shard.owner, shard.fencing_token);
    shows(&cli, "describe carts", &row).await;
    while !watch.line().await.unwrap().ends_with(&format!("next {next}  pin {next}")) {}
    ok(&cli, &format!("unpin carts {number}")).await;
    assert_eq!(set.shards().await[number as usize].pin, "");

    for (line, code, text) in [
        ("define new --count 4", 2, "--service"),
        ("define carts --count 5", 70, "carts"),
        ("define carts --lock-delay 2m", 67, "lock_delay"),
        ("describe cart", 69, "cart"),
        ("watch cart", 69, "cart"),
        ("pin carts 4 a", 67, "4"),
        ("pin carts 0 c", 69, "\"c\""),
        ("delete carts", 73, "carts"),
    ] {
        let error = cli.fails(&words(line), code).await;
        assert!(error.contains(text), "{line}: {error}");
    }
    set.close(a).await;
    set.close(b).await;
    eventually("the deletion", async || {
        (cli.run(&words("delete carts")).await.code == 0).then_some(())
    })
    .await;
    while !watch.line().await.unwrap().ends_with("set deleted") {}
}
