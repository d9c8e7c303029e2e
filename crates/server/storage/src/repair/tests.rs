//! Successions that are interrupted, and small files that are damaged.

use std::{env, process::Command};

use super::*;
use crate::{Bootstrap, KILL_AT, WalOptions};
use quorate_types::ClusterId;

const OLD: NodeId = NodeId::new(3);
const NEW: NodeId = NodeId::new(4);
const STEPS: [Step; 4] = [Step::Granted, Step::LogSetAside, Step::StateSetAside, Step::SetAside];
const SEGMENT: &str = "wal/0000000000000001.wal";

fn open(path: &Path) -> DataDir {
    DataDir::mend(path).unwrap();
    let data = DataDir::open(path, NodeId::ZERO, Bootstrap::No).unwrap();
    data.open_state().unwrap();
    data.open_wal(WalOptions { segment_bytes: 4_096, ..WalOptions::default() }).unwrap();
    data
}

/// The directory of a member that has asked for a successor.
fn member() -> (tempfile::TempDir, Identity, Succession) {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::open(dir.path(), NodeId::ZERO, Bootstrap::Join).unwrap();
    let cluster = ClusterId::parse("6f1c2b9e-8f2d-4e0a-9a56-0c4d5e6f7a8b").unwrap();
    data.join(OLD, cluster, &BTreeMap::new()).unwrap();
    drop(data);
    let data = open(dir.path());
    (dir, data.identity(), data.request_successor().unwrap())
}

fn accept(path: &Path) {
    open(path).accept_successor(NEW, &BTreeMap::new(), LogTime::from_millis(7)).unwrap();
}

#[test]
fn a_crash_at_any_step_of_a_succession_leaves_the_old_files_whole_and_the_successor_empty() {
    if let (Ok(path), Ok(step)) = (env::var("SUCCESSION_PATH"), env::var("SUCCESSION_STEP")) {
        KILL_AT.set(STEPS[step.parse::<usize>().unwrap()]).unwrap();
        accept(Path::new(&path));
        open(Path::new(&path));
        return;
    }
    for (number, step) in STEPS.into_iter().enumerate() {
        let (dir, old, request) = member();
        let path = dir.path();
        assert_eq!(open(path).request_successor().unwrap(), request, "the request is repeated");
        let log = fs::read(path.join(SEGMENT)).unwrap();
        let mut child = Command::new(env::current_exe().unwrap());
        child.arg("a_crash_at_any_step_of_a_succession").current_dir(path);
        child.env("SUCCESSION_PATH", path).env("SUCCESSION_STEP", number.to_string());
        assert_eq!(child.output().unwrap().status.code(), None, "it dies at {step:?}");

        DataDir::mend(path).unwrap();
        let new = Identity { node_id: NEW, incarnation: request.disk, log_begun: false, ..old };
        assert_eq!(DataDir::inspect(path).unwrap(), Some(new), "{step:?}");
        assert!(!path.join("wal").exists() && !path.join("state").exists(), "{step:?}");
        let folder = path.join("damaged/3");
        assert_eq!(DataDir::inspect(&folder).unwrap(), Some(old), "{step:?}");
        assert!(fs::read(folder.join(SEGMENT)).unwrap() == log, "{step:?}");
        assert!(folder.join("state/rows").exists() && open(path).has_predecessor().unwrap());
    }
}

#[test]
fn an_older_copy_of_the_identity_does_not_cost_a_successor_its_log() {
    let (dir, old, request) = member();
    accept(dir.path());
    drop(open(dir.path()));
    fs::remove_dir_all(dir.path().join("damaged")).unwrap();
    old.write(dir.path()).unwrap();
    let data = open(dir.path());
    assert_eq!((data.identity().node_id, data.has_predecessor().unwrap()), (NEW, false));

    let next = data.request_successor().unwrap();
    assert_ne!(next.disk, request.disk);
    assert_eq!((next.time, next.former_ids), (LogTime::from_millis(7), vec![OLD]));
}

#[test]
fn a_log_on_another_disk_stays_there_and_still_holds_purges_back() {
    let ((dir, ..), other) = (member(), tempfile::tempdir().unwrap());
    let (path, log) = (dir.path(), other.path().join("wal"));
    fs::rename(path.join("wal"), &log).unwrap();
    std::os::unix::fs::symlink(&log, path.join("wal")).unwrap();
    let old = fs::read(path.join(SEGMENT)).unwrap();
    accept(path);
    let data = open(path);
    assert!(fs::read(log.join("damaged/3/0000000000000001.wal")).unwrap() == old);
    assert!(fs::read(other.path().join(SEGMENT)).unwrap() != old, "the successor has a new log");
    for folder in DataDir::predecessor_folders(path).iter().rev() {
        assert!(data.has_predecessor().unwrap());
        fs::remove_dir_all(folder).unwrap();
    }
    assert!(!data.has_predecessor().unwrap() && !log.join("damaged").exists());
}

#[test]
fn a_damaged_small_file_is_discarded_unless_it_is_the_identity() {
    for name in ["disks", "joined", "members", "succession", "identity"] {
        let (dir, old, _) = member();
        KnownMembers::default().write(dir.path()).unwrap();
        let text = fs::read_to_string(dir.path().join(name)).unwrap();
        fs::write(dir.path().join(name), &text[..text.len() - 5]).unwrap();
        let found = DataDir::mend(dir.path());
        if name == "identity" {
            assert!(found.is_err());
            continue;
        }
        assert_eq!(found.unwrap().len(), 1, "{name}");
        let data = open(dir.path());
        assert!(data.identity() == old && data.joined().unwrap().is_some(), "{name}");
    }
}
