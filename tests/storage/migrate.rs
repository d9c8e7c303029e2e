//! The migration of a state from the redb file of earlier releases, and back.
//!
//! `tests/cluster/upgrades.rs` does the same with files that the previous release wrote and reads.

use std::{env, fs, os::unix::process::ExitStatusExt as _, path::Path, process::Command};

use quorate_machine::store::{Batch, Row};
use quorate_storage::{Bootstrap, DIES_AT, DataDir, Identity, Step};
use quorate_types::NodeId;

const STEPS: [Step; 4] = [Step::Loading, Step::Durable, Step::Renamed, Step::Switched];

fn open(path: &Path) -> DataDir {
    DataDir::open(path, NodeId::new(1), Bootstrap::Yes).expect("it opens")
}

/// More than one batch of the migration.
fn rows() -> Vec<Row> {
    let row = |n| (format!("key {n:04}").into(), format!("{n:.<1000}").into());
    (0..1_500).map(row).collect()
}

fn found(path: &Path) -> Vec<Row> {
    let store = open(path).open_state().expect("the state opens");
    store.scan(&[], None).collect::<Result<_, _>>().expect("it reads")
}

fn files(path: &Path) -> Vec<String> {
    let files = fs::read_dir(path.join("state")).expect("it is there");
    files.map(|file| file.expect("it reads").file_name().to_string_lossy().into()).collect()
}

fn is_migrated(path: &Path) -> bool {
    Identity::read(path).expect("it reads").expect("it is there").migrated
}

fn directory(earlier: bool) -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let data = open(directory.path());
    let store = data.open_state().expect("an empty state");
    let rows = rows().into_iter().map(|(key, value)| (key, Some(value))).collect();
    store.commit(Batch { rows }).and_then(|()| store.persist()).expect("it is written");
    if earlier {
        assert!(data.migrate_back().expect("it is copied"));
        assert_eq!(files(directory.path()), ["rows.redb"]);
    }
    directory
}

#[test]
fn a_state_of_an_earlier_release_is_migrated_at_the_first_start() {
    let directory = directory(true);
    let path = directory.path();
    assert!(!is_migrated(path) && open(path).has_state());
    assert!(found(path) == rows());
    assert_eq!((files(path), is_migrated(path)), (vec!["rows".to_owned()], true));
    assert!(!open(path).migrate().expect("there is nothing to do"));
}

#[test]
fn a_damaged_state_is_not_migrated_and_stays_as_it_is() {
    let directory = directory(true);
    let (path, file) = (directory.path(), directory.path().join("state/rows.redb"));
    let mut bytes = fs::read(&file).expect("it reads");
    let at = bytes.windows(6).position(|part| part == b"1234..").expect("it is in the file");
    bytes[at] ^= 1;
    fs::write(&file, bytes).expect("it writes");
    let error = open(path).open_state().expect_err("the damage is found").to_string();
    assert!(error.contains("rows.redb") && error.contains("cluster replace"), "{error}");
    assert_eq!((files(path), is_migrated(path)), (vec!["rows.redb".to_owned()], false));
}

/// Also the process that dies, if it has the variables.
#[test]
fn a_crash_at_any_step_of_either_direction_loses_no_row() {
    if let (Some(path), Ok(step)) = (env::var_os("MIGRATED_DIR"), env::var("MIGRATION_STEP")) {
        let data = open(Path::new(&path));
        DIES_AT.get_or_init(|| STEPS[step.parse::<usize>().expect("a number")]);
        let _died = if data.identity().migrated { data.migrate_back() } else { data.migrate() };
        return;
    }
    let forward = (0..STEPS.len()).map(|step| (true, step));
    for (earlier, step) in forward.chain((1..STEPS.len()).map(|step| (false, step))) {
        let directory = directory(earlier);
        let (path, case) = (directory.path(), (earlier, STEPS[step]));
        let child = Command::new(env::current_exe().expect("this program"))
            .arg("a_crash_at_any_step_of_either_direction")
            .env("MIGRATED_DIR", path)
            .env("MIGRATION_STEP", step.to_string())
            .output();
        assert!(child.expect("it runs").status.signal().is_some(), "{case:?}");
        // An earlier release trusts a directory that it does not refuse.
        assert!(is_migrated(path) || path.join("state/rows.redb").exists(), "{case:?}");
        assert!(found(path) == rows(), "{case:?}");
        assert_eq!(files(path), ["rows"], "{case:?}");
    }
}
