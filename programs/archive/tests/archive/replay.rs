//! The commands that replay an archive.

use std::{fs, path::Path, process::Command};

use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde_json::Value;

use crate::rig::{Rig, Running, eventually, fail, json, succeed};

fn call(rig: &Rig, line: &str) -> String {
    succeed(&mut rig.quorate(line))
}

fn append(rig: &Rig, stream: &str, text: &str) {
    let event = format!("{{\"type\":\"Noted\",\"data\":\"{text}\"}}\n");
    fs::write(rig.path("event.jsonl"), event).expect("written");
    call(rig, &format!("events append {stream} event.jsonl"));
}

/// The node's applied index, and the hash of its state there.
fn sample(rig: &Rig) -> (u64, String) {
    let node = json(&mut rig.quorate("cluster hash"));
    let hash = node["fullHash"].as_str().expect("a hash");
    (node["appliedIndex"].as_u64().expect("an index"), hash.to_owned())
}

fn lines(text: &str) -> Vec<Value> {
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

fn has(file: &Path, text: &str) -> bool {
    fs::read(file).expect("read").windows(text.len()).any(|part| part == text.as_bytes())
}

/// Starts `follow` in the directory `standby`.
fn follow(rig: &Rig) -> Running {
    let status = fs::File::create(rig.path("status")).expect("created");
    let mut command = rig.archive("follow --data-dir standby --report-every 100ms -o json");
    Running::with_output(&mut command, status)
}

/// Waits until that reports at least this number in a field.
fn await_standby(rig: &Rig, field: &str, least: u64) {
    eventually(field, || {
        let status = lines(&fs::read_to_string(rig.path("status")).ok()?).pop()?;
        (status[field].as_u64()? >= least).then_some(())
    });
}

#[test]
fn each_moment_has_the_clusters_hash_across_a_restart_with_other_settings() {
    let mut rig = Rig::start();
    rig.start_node("old", &[]);
    let archiver = rig.archiver("--hash-every 100ms");
    let mut samples = Vec::new();
    for round in 0..6 {
        if round == 3 {
            rig.wait_archived();
            rig.start_node("old", &["--retained-log-bytes", "64MiB", "--index-memory", "64MiB"]);
        }
        call(&rig, &format!("kv put key-{} {round}", round % 4));
        append(&rig, "notes", "text");
        call(&rig, &format!("lock acquire lock-{round} --ttl 1s"));
        samples.push(sample(&rig));
    }
    rig.wait_archived();
    archiver.stop();
    for (index, hash) in &samples {
        let restored = json(&mut rig.archive(&format!("restore at.qrb --force --until {index}")));
        assert_eq!((&restored["index"], &restored["hash"]), (&(*index).into(), &hash[..].into()));
    }
    let verified = json(&mut rig.archive("verify"));
    assert!(verified["hashes"].as_u64() > Some(0) && verified["entries"].as_u64() > Some(18));
}

#[test]
fn the_log_finds_a_mistake_without_values_and_a_restore_undoes_it() {
    let mut rig = Rig::start();
    let token = call(&rig, "auth init");
    rig.use_token(token.trim());
    let archiver = rig.archiver("");
    call(&rig, "kv put shop/price private-value");
    append(&rig, "ada", "private-event");
    call(&rig, "kv delete --prefix shop/");
    fail(&mut rig.quorate("events redact ada 7"), 69);
    call(&rig, "events redact ada 1");
    rig.wait_archived();
    archiver.stop();

    let all = succeed(&mut rig.archive("log --all"));
    assert!(!all.contains("private") && all.contains("refused:EVENT_NOT_FOUND"), "{all}");
    assert!(lines(&succeed(&mut rig.archive("log --user ada -o json"))).is_empty());
    let found = lines(&succeed(&mut rig.archive("log --name shop/price --user admin -o json")));
    let [put, deletion] = &found[..] else { panic!("{found:?}") };
    assert_eq!(deletion["command"], "DeleteRange");
    assert_eq!(deletion["names"][0]["prefix"], "shop/");

    let time = put["time"].as_str().expect("a time");
    let restored = json(&mut rig.archive(&format!("restore before.qrb --until {time}")));
    assert!(restored["index"].as_u64() < deletion["index"].as_u64());
    let erasures = restored["later_erasures"].as_array().expect("a list");
    assert!(matches!(&erasures[..], [one] if one["version"] == 1), "{erasures:?}");
    for outside in ["1", "999999", "2001-01-01T00:00:00Z", "2201-01-01T00:00:00Z"] {
        let refusal = fail(&mut rig.archive(&format!("restore no.qrb --until {outside}")), 1);
        assert!(refusal.contains("outside the archive, which has from"), "{refusal}");
    }
    rig.start_node("restored", &["--restore", "before.qrb"]);
    assert!(call(&rig, "kv get shop/price").contains("private-value"));
}

#[test]
fn a_time_after_the_last_entry_is_restored_only_if_the_cluster_confirms_it() {
    let mut rig = Rig::start();
    let archiver = rig.archiver("");
    call(&rig, "kv put archived value");
    assert_eq!(json(&mut rig.archive("restore busy.qrb --until now"))["keys"], 1);
    archiver.stop();
    assert_eq!(json(&mut rig.archive("restore idle.qrb --until now"))["keys"], 1);
    call(&rig, "kv put lacking value");
    assert!(fail(&mut rig.archive("restore no.qrb --until now"), 1).contains("the archive lags"));
    rig.kill_node();
    let refusal = fail(&mut rig.archive("restore no.qrb --until now --timeout 100ms"), 1);
    assert!(refusal.contains("an idle cluster writes no entries"), "{refusal}");
}

#[test]
fn a_bad_log_object_before_the_newest_base_does_not_stop_a_restore_but_the_last_one_does() {
    let rig = Rig::start();
    let archiver = rig.archiver("");
    call(&rig, "kv put key value");
    rig.wait_archived();
    archiver.stop();
    let log = rig.files("archive/log");
    fs::remove_file(&log[0]).expect("removed");
    assert_eq!(json(&mut rig.archive("restore last.qrb"))["keys"], 1);
    fs::write(log.last().expect("an object"), "damaged").expect("written");
    assert!(fail(&mut rig.archive("restore no.qrb"), 1).contains("it may hide the end"));
}

#[test]
fn a_bad_object_is_named_and_a_wrong_key_leaves_no_file() {
    let rig = Rig::start();
    let recipient = succeed(&mut rig.archive("keygen right.key"));
    succeed(&mut rig.archive("keygen wrong.key"));
    let archiver = rig.archiver(&format!("--encrypt-to {recipient}"));
    let mut objects = Vec::new();
    for key in ["a", "b", "c"] {
        let before = rig.files("archive/log").len();
        call(&rig, &format!("kv put {key} value"));
        rig.wait_archived();
        objects.push(rig.files("archive/log").swap_remove(before));
    }
    archiver.stop();
    fail(&mut rig.archive("restore out.qrb --identity wrong.key"), 1);

    let (object, good) = (&objects[1], fs::read(&objects[1]).expect("read"));
    let name = object.file_name().and_then(|name| name.to_str()).expect("a name");
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;
    for bad in [Some(flipped), fs::read(&objects[2]).ok(), None] {
        bad.map_or_else(|| fs::remove_file(object), |bad| fs::write(object, bad)).expect("changed");
        for command in ["restore out.qrb", "verify", "log", "follow --data-dir standby"] {
            let error = fail(&mut rig.archive(&format!("{command} --identity right.key")), 1);
            assert!(error.contains(name), "{command}: {error}");
        }
    }
    assert!(rig.files(".").iter().all(|file| !file.to_string_lossy().contains("out.qrb")));
    let restored = json(&mut rig.archive("restore out.qrb --identity right.key --allow-damage"));
    assert_eq!(restored["keys"], 1);
    assert!(
        fail(&mut rig.archive("promote --data-dir standby --identity right.key"), 1).contains(name)
    );
    fs::write(object, good).expect("repaired");
    succeed(&mut rig.archive("verify --identity right.key"));
}

#[test]
fn verify_fails_for_a_lost_end_that_the_cluster_knows_and_without_a_hash() {
    let mut rig = Rig::start();
    let archiver = rig.archiver("");
    eventually("a hash", || rig.files("archive/hashes").pop());
    let kept = rig.files("archive/log").len();
    call(&rig, "kv put lost value");
    let written = rig.wait_archived();
    archiver.stop();
    assert!(json(&mut rig.archive("verify"))["reported_index"].is_u64());
    for object in &rig.files("archive/log")[kept..] {
        fs::remove_file(object).expect("removed");
    }
    assert!(fail(&mut rig.archive("verify"), 1).contains("its newest objects are missing"));

    rig.kill_node();
    let alone = json(&mut rig.archive("verify --timeout 100ms"));
    assert!(alone["reported_index"].is_null() && alone["compared"]["index"].is_u64(), "{alone}");
    assert!(alone["until"]["index"].as_u64().is_some_and(|index| index < written), "{alone}");
    fs::remove_dir_all(rig.path("archive/hashes")).expect("removed");
    assert!(fail(&mut rig.archive("verify --timeout 100ms"), 1).contains("no hash"));
}

#[test]
fn a_standby_whose_archiver_is_dead_reports_a_growing_age_and_never_that_it_has_caught_up() {
    let rig = Rig::start();
    drop(rig.archiver(""));
    call(&rig, "kv put missing value");
    let _standby = follow(&rig);
    await_standby(&rig, "age_ms", 1_500);
    let status = eventually("the archive's end", || {
        let status = lines(&fs::read_to_string(rig.path("status")).ok()?).pop()?;
        (status["at_archive_end"] == true).then_some(status)
    });
    assert!(status["index"].as_u64() < Some(rig.index()));
    let fields = Vec::from_iter(status.as_object().expect("an object").keys());
    assert_eq!(fields, ["age_ms", "at_archive_end", "hashes_checked", "index", "purge", "time"]);
}

#[test]
fn a_standby_survives_a_kill_purges_crosses_a_gap_and_is_promoted() {
    const SECRET: &str = "Zq8vXw3kP0mJ7hY";
    let mut rig = Rig::start();
    let archiver = rig.archiver("--hash-every 100ms");
    append(&rig, "ada", SECRET);
    append(&rig, "bob", "text");
    let standby = follow(&rig);
    await_standby(&rig, "index", rig.wait_archived());
    await_standby(&rig, "hashes_checked", 1);
    assert!(fail(&mut rig.archive("promote --data-dir standby"), 1).contains("in use"));
    standby.stop();
    assert!(has(&rig.path("standby/state/rows"), SECRET));
    let node =
        "node --id 1 --data-dir standby --bootstrap --initial-cluster 1=127.0.0.1:7411 --check";
    assert!(fail(&mut rig.quorate(node), 2).contains("quorate archive promote"));

    let standby = follow(&rig);
    call(&rig, "events delete ada --all");
    call(&rig, "events erase ada");
    await_standby(&rig, "purge", 1);
    assert!(rig.files("standby").iter().all(|file| !has(file, SECRET)));
    drop(standby);

    // An erasure also cuts the log, which no archive holds now.
    let before_gap = rig.wait_archived();
    archiver.stop();
    let name = json(&mut rig.quorate("archive list"))["archives"][0]["archive"]["name"].clone();
    call(&rig, &format!("archive forget {}", name.as_str().expect("a name")));
    call(&rig, "events delete bob --all");
    let in_gap = rig.index();
    call(&rig, "events erase bob");
    let archiver = rig.archiver("");
    assert!(
        fail(&mut rig.archive(&format!("restore no.qrb --until {in_gap}")), 1)
            .contains(", and from")
    );
    let restored = json(&mut rig.archive(&format!("restore old.qrb --until {before_gap}")));
    assert_eq!(restored["later_erasures"][0]["command"], "EraseStream");
    assert_eq!(json(&mut rig.archive("verify"))["gaps"], 1);
    let standby = follow(&rig);
    await_standby(&rig, "index", rig.wait_archived());
    drop(standby);

    call(&rig, "kv put last write");
    rig.wait_archived();
    rig.kill_node();
    drop(archiver);
    let error = fail(&mut rig.archive("promote --data-dir standby --from absent"), 1);
    assert!(error.starts_with("A promotion cannot stop") && error.contains("--offline"), "{error}");
    succeed(&mut rig.archive("promote --data-dir standby --restore-lock-wait 0s"));
    assert!(fail(&mut rig.archive("follow --data-dir standby"), 2).contains("was promoted"));
    rig.start_node("standby", &[]);
    assert!(call(&rig, "kv get last").contains("write"));
    call(&rig, "lock acquire free --wait 0s");
}

#[test]
fn an_archive_of_release_0_2_is_refused_with_the_steps_to_take() {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.2.0");
    let mut verify = Command::new(env!("CARGO_BIN_EXE_quorate-archive"));
    let error = fail(verify.args(["verify", "--from"]).arg(archive), 1);
    assert!(error.contains("release 0.2 wrote") && error.contains("2ac50b78"), "{error}");
}

#[test]
fn a_state_with_another_hash_is_not_promoted() {
    let rig = Rig::start();
    let archiver = rig.archiver("--hash-every 100ms");
    call(&rig, "kv put key value");
    let (index, hash, path) = eventually("the hash of the last entry", || {
        let (index, hash) = sample(&rig);
        let path = rig.path(&format!("archive/hashes/{index:020}"));
        path.exists().then_some((index, hash, path))
    });
    rig.wait_archived();
    archiver.stop();

    let mut object = fs::read(&path).expect("read");
    object.truncate(object.len() - SHA256_OUTPUT_LEN);
    let at = object.windows(hash.len()).position(|part| part == hash.as_bytes()).expect("found");
    object[at] = if object[at] == b'2' { b'3' } else { b'2' };
    object.extend(digest(&SHA256, &object).as_ref());
    fs::write(path, object).expect("written");
    for line in ["verify", "follow --data-dir standby"] {
        let error = fail(&mut rig.archive(line), 1);
        assert!(error.contains(&format!("has the hash {hash}, but hashes/")), "{error}");
    }
    fail(&mut rig.archive("follow --data-dir standby"), 2);
    fail(&mut rig.archive("promote --data-dir standby --offline"), 1);
    let promoted = json(&mut rig.archive("promote --data-dir standby --offline --allow-damage"));
    assert_eq!(promoted["index"], index);
}
