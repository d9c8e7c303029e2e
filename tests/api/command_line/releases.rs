//! The backups of releases 0.2 and 0.3 in `tests/fixtures/` stay restorable. Never make them again.
//!
//! `backup.qrb` is of a real node; `make.sh` shows what it has. Some rows exist only for a few entries, so
//! the state machine of level 2 wrote `states/` in the middle of random and handwritten logs. The states
//! named `raised` began at level 1.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_proto::command::v1::{AdvanceTime, FoundCluster};
use quorate_state_machine::{
    FEATURE_LEVEL, Machine, MachineConfig, Table, View, restore, testing::Harness,
};
use quorate_storage::backup;
use quorate_store::{MemoryStore, Reader as _, Store as _};

use crate::{ports::free_base_port, shell::Shell};

fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(path)
}

fn backups() -> Vec<PathBuf> {
    let states = fs::read_dir(fixture("0.2.0/states")).expect("it exists");
    let states = states.map(|entry| entry.expect("it is readable").path());
    states.chain(["0.2.0/backup.qrb", "0.3.0/backup.qrb"].map(fixture)).collect()
}

fn load(path: &Path) -> Arc<MemoryStore> {
    let store = Arc::new(MemoryStore::new());
    backup::load(path, store.as_ref()).expect("the backup is intact");
    store
}

async fn restore_and_check(release: &str) {
    let base = free_base_port();
    let [client, peer] = [1, 11].map(|offset| format!("127.0.0.1:{}", base + offset));
    let script = format!(
        r#"FIXTURE='{}'
        quorate node --data-dir data --listen {client} --peer-listen {peer} --admin-listen 127.0.0.1:0 \
            --initial-cluster 1={peer} --restore "$FIXTURE/backup.qrb" &
        export QUORATE_TOKEN_FILE=$FIXTURE/../0.2.0/admin.token
        source "$FIXTURE/check.sh""#,
        fixture(release).display()
    );
    Shell::new(&[client]).ok(&script).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_restores_the_backup_of_release_0_2_with_all_its_data() {
    restore_and_check("0.2.0").await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_restores_the_backup_of_release_0_3_with_all_its_data() {
    restore_and_check("0.3.0").await;
}

#[test]
fn each_table_has_rows_in_a_backup() {
    let mut filled = BTreeSet::new();
    for path in backups() {
        filled.extend(load(&path).scan(&[], None).map(|row| row.expect("it is in memory").0[0]));
    }
    let empty = Table::all().filter(|table| !filled.contains(&(*table as u8)));
    assert_eq!(Vec::from_iter(empty), []);
}

#[test]
fn each_backup_founds_a_cluster_whose_counters_agree_with_its_rows_and_whose_tokens_rise() {
    for path in backups() {
        let store = load(&path);
        let recount = |when: &str| {
            let counted = View::new(store.snapshot()).recount();
            counted.unwrap_or_else(|error| panic!("{} {when}: {error}", path.display()));
        };
        recount("after its conversion");
        let old = restore(store.as_ref(), "digest").expect("it is restored");
        let machine = Machine::open(store.clone(), MachineConfig::default()).expect("it opens");
        assert_eq!(machine.feature_level(), FEATURE_LEVEL);

        let mut cluster = Harness {
            machine,
            now_ms: old.time.as_millis(),
            term: old.term.value() + 1,
            ..Harness::new()
        };
        let cluster_id = "6f1d7b1e-0000-4000-8000-000000000003".to_owned();
        cluster.apply(
            FoundCluster { cluster_id, members: Vec::new(), state_format: FEATURE_LEVEL }.into(),
        );
        assert!(cluster.machine.head().revision > old.revision);
        for _ in 0..100 {
            cluster.now_ms += 1_000;
            cluster.apply(AdvanceTime {}.into());
        }
        recount("after its pending work");
    }
}

#[test]
fn a_topic_of_level_1_keeps_the_id_that_release_0_2_reported() {
    let view = View::new(load(&fixture("0.2.0/states/raised-3.qrb")).snapshot());
    let topic = view.topics(&["t".to_owned()]).expect("it is in memory").remove(0);
    assert_eq!(u128::from_be_bytes(topic.expect("it exists").id), 0x7603_3e85_f0ac_f92d);
}

#[test]
fn a_backup_of_level_1_is_refused_with_the_steps_to_take() {
    let loaded = backup::load(&fixture("0.1.0/backup.qrb"), &MemoryStore::new());
    let error = loaded.expect_err("it is refused").to_string();
    assert!(error.contains("backup of feature level 1") && error.contains("2ac50b78"), "{error}");
}
