//! `quorate salvage` exports what a damaged directory yields, and lists the rest.

use std::{fs, path::Path, process::Command};

use quorate::testing::Cluster;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    PROGRAM,
    disk::{
        rot::{make_unreadable, noise},
        stopped_member::{damage, fingerprint, member, put},
    },
};

/// Runs the command, and returns its files and its exit code.
fn attempt(dir: &Path, flags: &[&str]) -> (TempDir, Option<i32>) {
    let (output, mut command) = (tempfile::tempdir().expect("a directory"), Command::new(PROGRAM));
    let ended = command.arg("salvage").args([dir, output.path()]).args(flags).output();
    (output, ended.expect("it runs").status.code())
}

/// The same, and checks that the directory has not changed.
fn salvage(dir: &Path, flags: &[&str]) -> (TempDir, Option<i32>) {
    let (before, ended) = (fingerprint(dir), attempt(dir, flags));
    assert_eq!(fingerprint(dir), before);
    ended
}

/// A field of each line of a file.
fn column(output: &TempDir, file: &str, field: &str) -> Vec<Value> {
    let text = fs::read_to_string(output.path().join(file)).expect("it was written");
    let parse = |line| serde_json::from_str::<Value>(line).expect("it is JSON")[field].take();
    text.lines().map(parse).collect()
}

/// The exit code, the number of keys, and what was skipped.
fn outcome(dir: &Path, flags: &[&str]) -> Value {
    let (output, code) = salvage(dir, flags);
    json!([
        code,
        column(&output, "keys.jsonl", "key").len(),
        column(&output, "skipped.jsonl", "what")
    ])
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_salvage_applies_the_log_as_far_as_it_can_and_names_the_other_entries() {
    let dir = member(5, 8, (1..=10).map(put));
    assert_eq!(outcome(dir.path(), &[]), json!([79, 8, ["the entries 9 to 10 of the log"]]));
    assert_eq!(outcome(dir.path(), &["--until=10"]), json!([0, 10, []]));
    assert_eq!(salvage(dir.path(), &["--until=11"]).1, Some(1));

    let rows = dir.path().join("state/rows");
    let intact = fs::read(&rows).expect("it is there");
    fs::write(&rows, vec![7; intact.len()]).expect("written");
    assert_eq!(outcome(dir.path(), &["--until=10"]), json!([0, 10, []]), "the log has all");
    damage(dir.path(), 2);
    assert_eq!(salvage(dir.path(), &[]).1, Some(1));
    fs::write(&rows, intact).expect("written");
    assert_eq!(outcome(dir.path(), &["--until=10"]), json!([0, 10, []]), "the state has entry 2");
    damage(dir.path(), 7);
    assert_eq!(
        outcome(dir.path(), &[]),
        json!([79, 5, ["all entries of the log after the state"]])
    );
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_salvage_skips_unreadable_keys_and_events_and_a_new_cluster_imports_the_rest() {
    let run = |cluster: &Cluster, words: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.args(["--timeout=30s", "--endpoints", &cluster.endpoints().join(",")]).args(words);
        let ended = command.output().expect("it runs");
        assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
        String::from_utf8_lossy(&ended.stdout).into_owned()
    };
    let mut old = Cluster::processes(PROGRAM, 1).await;
    old.wait_for_leader().await;
    run(&old, &["kv", "put", "b", "stale"]);
    for name in ["a", "b", "c"] {
        // Each has a block of its own.
        run(&old, &["kv", "put", name, &format!("value-{name}.").repeat(700)]);
        // Compressed, it still fills several sectors.
        let letters = noise(1, 4_000).into_iter().map(|byte| char::from(b'a' + byte % 26));
        let (letters, half) = (String::from_iter(letters), ".".repeat(20_000));
        let event = json!({ "type": "T", "data": format!("{half}{letters}event-{name}.{half}") });
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, event.to_string()).expect("written");
        run(&old, &["events", "append", "orders", &file.path().display().to_string()]);
    }
    assert_eq!(attempt(old.data_dir(1), &[]).1, Some(1), "the node runs");
    old.stop(1).await;
    make_unreadable(&old, 1, "value-b.");
    make_unreadable(&old, 1, "event-b.");
    let (output, _) = salvage(old.data_dir(1), &[]);
    assert_eq!(column(&output, "keys.jsonl", "key"), ["a", "b", "c"], "the log has all");
    assert_eq!(column(&output, "events.jsonl", "stream").len(), 3);

    fs::remove_dir_all(old.data_dir(1).join("wal")).expect("removed");
    let (output, code) = salvage(old.data_dir(1), &[]);
    let skipped = Value::from(column(&output, "skipped.jsonl", "what")).to_string();
    assert!(skipped.contains(r#"key \"b\""#), "{skipped}");
    assert!(skipped.contains(r#"version 2 of the stream \"orders\""#), "{skipped}");
    assert_eq!(
        (code, column(&output, "keys.jsonl", "key")),
        (Some(79), vec![json!("a"), json!("c")])
    );

    let mut new = Cluster::processes(PROGRAM, 1).await;
    new.wait_for_leader().await;
    let file = |name| output.path().join(name).display().to_string();
    run(&new, &["kv", "load", &file("keys.jsonl")]);
    run(&new, &["events", "import", &file("events.jsonl")]);
    assert!(run(&new, &["kv", "get", "c"]).contains(&"value-c.".repeat(700)));
    let events = run(&new, &["-o", "jsonl", "events", "read", "orders"]);
    assert!(events.lines().count() == 2 && events.contains("event-c."), "{events}");
}
