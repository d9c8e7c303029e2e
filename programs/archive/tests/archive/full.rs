//! An archive on a full volume.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, ErrorKind},
    os::unix::fs::symlink,
    process::Command,
};

use uuid::Uuid;

use crate::rig::{Rig, Running, eventually, json, succeed};

/// A node whose archive has several bases, on a small file system that is full.
struct FullArchive {
    rig: Rig,
    /// The process in whose namespace the file system is mounted.
    _mount: Running,
}

impl FullArchive {
    /// The archive lacks the second of two keys. `None` if this user cannot mount.
    fn new() -> Option<Self> {
        let rig = Rig::start();
        let mount = mount(&rig)?;
        // Each base holds this value, which does not compress away.
        let value = String::from_iter((0..1_000).map(|_| Uuid::new_v4().to_string()));
        let archiver = rig.archiver("--base-every 100ms");
        for count in 1..4 {
            succeed(&mut rig.quorate(&format!("kv put first {value}")));
            eventually("another base", || rig.files("archive/bases").get(count).cloned());
        }
        rig.wait_archived();
        archiver.stop();
        fill(&rig);
        succeed(&mut rig.quorate("kv put second value"));
        Some(Self { rig, _mount: mount })
    }
}

/// Mounts a file system in a new namespace, and makes `archive` a link to it.
fn mount(rig: &Rig) -> Option<Running> {
    let volume = rig.path("volume");
    fs::create_dir(&volume).expect("created");
    let script = r#"mount -t tmpfs -o size=4m none "$0" && echo $$ && exec sleep 600"#;
    let (output, writer) = io::pipe().expect("a pipe");
    let mount = Running::with_output(
        Command::new("unshare")
            .args(["--map-root-user", "--mount", "sh", "-c", script])
            .arg(&volume),
        writer,
    );
    let Some(Ok(pid)) = BufReader::new(output).lines().next() else {
        eprintln!("skipped, because this user cannot mount a file system in a namespace");
        return None;
    };
    symlink(format!("/proc/{pid}/root{}", volume.display()), rig.path("archive")).expect("linked");
    Some(mount)
}

/// Takes all free space, as another program would.
fn fill(rig: &Rig) {
    let filler = File::options().create(true).append(true).open(rig.path("archive/filler"));
    let error = io::copy(&mut io::repeat(1), &mut filler.expect("opened")).expect_err("it fills");
    assert_eq!(error.kind(), ErrorKind::StorageFull);
}

#[test]
fn a_shorter_retention_frees_a_full_volume_and_archiving_resumes() {
    let Some(full) = FullArchive::new() else { return };
    let rig = &full.rig;
    let oldest = rig.files("archive/bases").remove(0);
    let _archiver = rig.archiver("--retention 100ms --base-every 100ms");
    assert!(!oldest.exists());
    assert_eq!(json(&mut rig.archive("restore last.qrb"))["keys"], 2);
}

#[test]
fn the_retention_frees_a_full_volume_also_if_the_members_no_longer_have_the_log() {
    let Some(full) = FullArchive::new() else { return };
    let rig = &full.rig;
    // An erasure cuts the log, unless the cluster knows an archive that lacks it.
    let list = json(&mut rig.quorate("archive list"));
    let name = list["archives"][0]["archive"]["name"].as_str().expect("a name");
    succeed(&mut rig.quorate(&format!("archive forget {name}")));
    fs::write(rig.path("event.jsonl"), "{\"type\":\"Noted\"}\n").expect("written");
    for line in ["events append ada event.jsonl", "events delete ada --all", "events erase ada"] {
        succeed(&mut rig.quorate(line));
    }
    let _archiver = rig.archiver("--retention 100ms");
    assert_eq!(json(&mut rig.archive("restore last.qrb"))["keys"], 2);
}

#[test]
fn a_purge_frees_a_full_volume_and_leaves_a_reserve_for_the_next_one() {
    let Some(full) = FullArchive::new() else { return };
    let rig = &full.rig;
    let status = json(&mut rig.archive("status"));
    let second = status["bases"][1]["time"].as_str().expect("a time");
    succeed(&mut rig.archive(&format!("purge --yes --before {second}")));
    fill(rig);
    succeed(&mut rig.archive("purge --yes --before now"));
    assert_eq!(rig.files("archive/bases").len(), 1);
    assert_eq!(json(&mut rig.archive("restore last.qrb"))["keys"], 2);
    succeed(&mut rig.archive("verify"));
}
