//! The archiver and `purge`.

use std::fs;

use crate::rig::{Rig, Running, eventually, fail, json, succeed};

#[test]
fn two_archivers_keep_one_history_through_a_kill_and_an_outage_of_the_store() {
    let rig = Rig::start();
    let (killed, survivor) = (rig.archiver(""), rig.archiver(""));
    for number in 0..6 {
        succeed(&mut rig.quorate(&format!("kv put key-{number} value")));
    }
    rig.wait_archived();
    eventually("a hash", || rig.files("archive/hashes").pop());
    drop(killed);
    fs::rename(rig.path("archive"), rig.path("unmounted")).expect("moved");
    succeed(&mut rig.quorate("kv put during outage"));
    eventually("the archiver's first report", || {
        let list = succeed(&mut rig.quorate("archive list -o json"));
        list.contains("\"name\"").then_some(())
    });
    fs::rename(rig.path("unmounted"), rig.path("archive")).expect("moved back");
    rig.wait_archived();
    succeed(&mut rig.quorate("kv put before stop"));
    survivor.stop();
    assert_eq!(json(&mut rig.archive("restore last.qrb"))["keys"], 8);
    succeed(&mut rig.archive("verify"));
}

#[test]
fn a_purge_asks_first_and_then_leaves_nothing_from_before() {
    let rig = Rig::start();
    let archiver = rig.archiver("");
    succeed(&mut rig.quorate("kv put key value"));
    let written = rig.wait_archived();
    let old = rig.files("archive/log");
    let question = fail(&mut rig.archive("purge --before now"), 2);
    assert!(question.contains("this deletes the moments from") && question.contains("--yes"));
    assert!(old.iter().all(|path| path.exists()));
    let oldest = json(&mut rig.archive("purge --before now --yes"))["oldest"]["index"].as_u64();
    assert!(oldest >= Some(written) && old.iter().all(|path| !path.exists()));
    succeed(&mut rig.archive("verify"));
    succeed(&mut rig.quorate("kv put after purge"));
    rig.wait_archived();
    archiver.stop();
    assert_eq!(json(&mut rig.archive("restore last.qrb"))["keys"], 2);
    // No archiver records the hash now.
    succeed(&mut rig.archive("purge --before now --yes"));
    succeed(&mut rig.archive("verify"));
}

#[test]
fn the_retention_deletes_old_bases_and_a_restored_cluster_is_refused() {
    let mut rig = Rig::start();
    let mut archiver = rig.archiver("--base-every 100ms --retention 100ms");
    let first = rig.files("archive/bases");
    succeed(&mut rig.quorate("kv put key value"));
    eventually("the retention", || first.iter().all(|path| !path.exists()).then_some(()));
    succeed(&mut rig.quorate("backup save backup.qrb"));
    rig.start_node("restored", &["--restore", "backup.qrb"]);
    assert_eq!(archiver.exit_code(), Some(1));
    assert!(fail(&mut rig.archive("run"), 1).contains("an archive of its own at a new URL"));
    assert_eq!(json(&mut rig.archive("restore last.qrb"))["keys"], 1);
}

#[test]
fn the_retention_waits_for_a_sound_base_and_takes_one() {
    let rig = Rig::start();
    let archiver = rig.archiver("--base-every 100ms");
    succeed(&mut rig.quorate("kv put key value"));
    eventually("a second base", || rig.files("archive/bases").get(1).cloned());
    rig.wait_archived();
    archiver.stop();
    let (bases, status) = (rig.files("archive/bases"), json(&mut rig.archive("status")));
    let first_index = format!("{:020}", status["bases"][0]["index"].as_u64().expect("an index"));
    for part in rig.files("archive/parts") {
        if !part.to_string_lossy().contains(&first_index) {
            fs::write(part, "damaged").expect("written");
        }
    }
    let _archiver = rig.archiver("--retention 100ms");
    eventually("the retention", || bases.iter().all(|path| !path.exists()).then_some(()));
    assert_eq!(json(&mut rig.archive("restore last.qrb"))["keys"], 1);
}

#[test]
fn a_restarted_archiver_reports_a_missing_log_object_and_takes_a_base() {
    let rig = Rig::start();
    let archiver = rig.archiver("");
    for key in ["a", "b"] {
        succeed(&mut rig.quorate(&format!("kv put {key} value")));
        rig.wait_archived();
    }
    archiver.stop();
    fs::remove_file(&rig.files("archive/log")[1]).expect("removed");
    assert!(fail(&mut rig.archive("status"), 1).contains("is missing"));
    let _archiver = rig.archiver("");
    assert_eq!(json(&mut rig.archive("restore last.qrb"))["keys"], 2);
    eventually("the gap in the cluster's record", || {
        json(&mut rig.quorate("archive list"))["archives"][0]["archive"]["gaps"].get(0).cloned()
    });
}

#[test]
fn a_restarted_archiver_replaces_a_base_that_lacks_a_part() {
    let rig = Rig::start();
    let archiver = rig.archiver("");
    succeed(&mut rig.archive("verify"));
    archiver.stop();
    // First no base is left, and then an older one is.
    for has_older in [false, true] {
        if has_older {
            let archiver = rig.archiver("--base-every 100ms");
            succeed(&mut rig.quorate("kv put key value"));
            eventually("a later base", || rig.files("archive/bases").get(2).cloned());
            archiver.stop();
        }
        let (before, part) = (rig.files("archive/bases").len(), rig.files("archive/parts").pop());
        let part = part.expect("a part");
        fs::remove_file(&part).expect("removed");
        let name = part.strip_prefix(rig.path("archive")).expect("inside").to_string_lossy();
        assert!(fail(&mut rig.archive("status"), 1).contains(&format!("{name} is missing")));
        let status = rig.archive("status").output().expect("it starts").stdout;
        assert_eq!(String::from_utf8_lossy(&status).contains("restores   from"), has_older);
        let archiver = rig.archiver("");
        eventually("a new base", || rig.files("archive/bases").get(before).cloned());
        succeed(&mut rig.archive("restore last.qrb --force"));
        archiver.stop();
    }
}

#[test]
fn a_mistaken_argument_creates_nothing_and_names_the_remedy() {
    let rig = Rig::start();
    fs::create_dir_all(rig.path("above/archive")).expect("created");
    succeed(&mut rig.archive("keygen key"));
    for (line, code, remedy) in [
        ("run --to s3:/backups/shop", 2, "s3://BUCKET"),
        ("run --to s3:backups/shop", 2, "s3://BUCKET"),
        ("run --to ~/shop", 2, "home directory"),
        ("run --to above", 1, "not the one above it"),
        ("status --from typo", 1, "there is no archive at"),
        ("keygen key", 2, "# public key:"),
        ("log --since 1h", 2, "write '1h ago'"),
        ("promote --data-dir standby", 2, "--offline"),
    ] {
        let error = fail(rig.archive(line).env_remove("QUORATE_ARCHIVE"), code);
        assert!(error.contains(remedy), "{line}: {error}");
    }
    let log = fs::File::create(rig.path("log")).expect("created");
    let _standby = Running::spawn(rig.archive("follow --data-dir standby").stderr(log));
    eventually("a warning", || fs::read_to_string(rig.path("log")).ok()?.find("no archive at"));
    assert!(["s3:", "s3:backups", "~", "standby"].iter().all(|name| !rig.path(name).exists()));

    let log = fs::File::create(rig.path("run.log")).expect("created");
    let mut archiver = Running::spawn(rig.archive("run").stderr(log));
    eventually("the standby", || rig.files("standby/state").pop());
    fs::remove_dir_all(rig.path("archive/start")).expect("removed");
    succeed(&mut rig.quorate("kv put key value"));
    assert_eq!(archiver.exit_code(), Some(1));
    assert!(fs::read_to_string(rig.path("run.log")).expect("read").contains("archive forget NAME"));
}

/// The steps of `docs/operations/kubernetes.md` for a change of `encryptTo`.
#[test]
fn other_keys_need_a_confirmation_until_the_next_base_and_no_keys_another_url() {
    let rig = Rig::start();
    let [old, new] = ["old.key", "new.key"].map(|file| {
        format!("--encrypt-to={}", succeed(&mut rig.archive(&format!("keygen {file}"))))
    });
    rig.archiver(&old).stop();
    let mut run = rig.archive(&format!("run {new}"));
    assert!(fail(&mut run, 1).contains("--change-keys"));
    let confirmed = Running::spawn(run.env("QUORATE_ARCHIVE_CHANGE_KEYS", "true"));
    eventually("a second base", || rig.files("archive/bases").get(1).cloned());
    confirmed.stop();
    succeed(&mut rig.quorate("kv put key value"));
    rig.archiver(&new).stop();
    assert_eq!(json(&mut rig.archive("restore last.qrb --identity new.key"))["keys"], 1);
    assert!(fail(&mut rig.archive("run"), 1).contains("is encrypted"));
}

#[test]
fn another_archive_cannot_take_a_name_even_at_the_same_path() {
    let rig = Rig::start();
    rig.archiver("--name ours").stop();
    fs::rename(rig.path("archive"), rig.path("moved")).expect("moved");
    assert_eq!(Running::spawn(&mut rig.archive("run --name ours")).exit_code(), Some(2));
    succeed(&mut rig.quorate("archive forget ours"));
    rig.archiver("--name ours").stop();
}
