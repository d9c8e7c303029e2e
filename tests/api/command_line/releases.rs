//! The data directories and the backup of each release, in `tests/fixtures/`, stay readable.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use quorate_state_machine::{FEATURE_LEVEL, RELEASED_LEVEL, Table};
use quorate_storage::backup;
use quorate_store::{MemoryStore, Reader as _};

use crate::{ports::free_base_port, shell::Shell};

/// The tables without rows in the backups. Most have rows only for some entries, until a timer removes them.
const EMPTY_TABLES: &str = "Deletion DeletedKey ViewOverlay EndedSession StreamSweep PrefixPass \
    LatestOfKey Superseded Tombstone PutStream GroupSweep GroupRemoval NamespaceCount QueryOutput \
    FinishedDecision DecisionHistory";

/// The folders of all releases.
fn fixtures() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let entries = fs::read_dir(folder).expect("it exists");
    let fixtures = Vec::from_iter(entries.map(|entry| entry.expect("it is readable").path()));
    assert!(!fixtures.is_empty());
    fixtures
}

/// The index of a backup, and its rows.
fn load(path: &Path) -> (u64, Vec<(Bytes, Bytes)>) {
    let store = MemoryStore::new();
    let loaded = backup::load(path, &store).expect("the backup is intact");
    let rows = store.scan(&[], None).collect::<Result<_, _>>().expect("they are in memory");
    (loaded.header.applied_index, rows)
}

/// Starts a node with these flags from a fixture, and runs the fixture's checks.
async fn check(fixture: &Path, setup: &str, flags: &str) {
    let base = free_base_port();
    let [client, peer] = [1, 11].map(|offset| format!("127.0.0.1:{}", base + offset));
    let script = format!(
        "FIXTURE='{}' PEER={peer}; {setup}
        quorate node --data-dir data --listen {client} --peer-listen $PEER --admin-listen 127.0.0.1:0 {flags} &
        export QUORATE_TOKEN_FILE=$FIXTURE/admin.token
        source \"$FIXTURE/check.sh\"",
        fixture.display()
    );
    Shell::new(&[client]).ok(&script).await;
}

async fn check_each(setup: &str, flags: &str) {
    for fixture in fixtures() {
        check(&fixture, setup, flags).await;
    }
}

/// Its node was frozen, so the state lags the log as after a crash.
#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_data_directory_of_each_release_starts_with_all_its_data() {
    check_each(r#"tar -xzf "$FIXTURE/data.tar.gz""#, "").await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_cleanly_stopped_directory_of_each_release_after_0_1_starts_with_all_its_data() {
    for fixture in fixtures().iter().filter(|fixture| !fixture.ends_with("0.1.0")) {
        check(fixture, r#"tar -xzf "$FIXTURE/stopped.tar.gz""#, "").await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_backup_of_each_release_is_restored_with_all_its_data() {
    let restore = "--initial-cluster 1=$PEER --restore backup.qrb";
    check_each(r#"cp "$FIXTURE/backup.qrb" ."#, restore).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_data_directory_of_each_release_gives_a_backup_with_all_its_data() {
    let save = r#"tar -xzf "$FIXTURE/data.tar.gz" && mv data stopped
        last=$({ quorate backup save /dev/null --data-dir stopped || true; } 2>&1 | sed -n 's/.*last index //p')
        quorate backup save backup.qrb --data-dir stopped --until $last"#;
    check_each(save, "--initial-cluster 1=$PEER --restore backup.qrb").await;
}

#[tokio::test]
async fn the_log_of_each_release_leads_to_the_rows_of_its_backup_byte_for_byte() {
    for fixture in fixtures() {
        let (index, rows) = load(&fixture.join("backup.qrb"));
        let (shell, folder) = (Shell::new(&[]), fixture.display());
        let script = format!(
            "tar -xzf '{folder}/data.tar.gz'
            quorate backup save backup.qrb --data-dir data --until {index}"
        );
        shell.ok(&script).await;
        let is_equal = load(&shell.dir.path().join("backup.qrb")) == (index, rows);
        assert!(is_equal, "{folder}: a released level must not change; see CONTRIBUTING.md");
    }
}

/// The tables of an unreleased level get their rows at its release.
#[test]
fn each_table_has_rows_in_the_backup_of_a_release() {
    let rows = fixtures().into_iter().flat_map(|fixture| load(&fixture.join("backup.qrb")).1);
    let filled = BTreeSet::from_iter(rows.map(|(key, _)| key[0]));
    let empty = Table::all().filter(|table| !filled.contains(&(*table as u8)));
    let empty = BTreeSet::from_iter(empty.map(|table| format!("{table:?}")));
    let known = BTreeSet::from_iter(EMPTY_TABLES.split(' ').map(str::to_owned));
    let is_open = FEATURE_LEVEL > RELEASED_LEVEL;
    assert!(
        is_open || empty == known,
        "fill them in the release's `make.sh`: {:?}",
        &empty - &known
    );
}

/// `crash.sh` beside the fixture shows what happened. Its last entry is the commit of the event 3.
#[tokio::test]
async fn a_data_directory_on_which_release_0_1_crashed_starts_with_all_its_data() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.1.0/crashed.tar.gz");
    let base = free_base_port();
    let [client, peer] = [1, 11].map(|offset| format!("127.0.0.1:{}", base + offset));
    let script = format!(
        r#"tar -xzf '{}'
        quorate node --data-dir data --listen {client} --peer-listen {peer} --admin-listen 127.0.0.1:0 \
            --feature-level-max 1 &
        has() {{ until quorate "${{@:2}}" 2>&1 | tr -s ' \n' ' ' | grep -- "$1"; do sleep 0.1; done; }}
        has hello kv get greeting
        has '"n":1.*"n":2.*"n":3' events read in
        has 'paused.*erasure 1 is removing a stream of its output' sql -e 'SHOW QUERIES'
        has 'state done' events erasure 1
        quorate sql -e 'RESUME QUERY `out`'
        has '^{{[^}}]*"version":1,[^}}]*{{"n":3}}[^{{]*$' events read out
        has 'intact state' cluster scrub"#,
        fixture.display()
    );
    Shell::new(&[client]).ok(&script).await;
}

/// `tenant.sh` beside the fixture shows what it has. The state machine's tests choose each order of the count and the deletions.
#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_namespace_of_release_0_1_is_recounted_while_its_rows_are_deleted_and_loses_nothing() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.1.0/tenant.tar.gz");
    let base = free_base_port();
    let [client, peer] = [1, 11].map(|offset| format!("127.0.0.1:{}", base + offset));
    let script = format!(
        r#"tar -xzf '{}'
        export QUORATE_TOKEN_FILE=admin.token
        level() {{ printf '[node]\nfeature_level_max = %s\n' $1 >new.toml && mv new.toml node.toml; }}
        level 1
        quorate node --config node.toml --data-dir data --listen {client} --peer-listen {peer} --admin-listen 127.0.0.1:0 2>node.log &
        has() {{ until quorate "${{@:2}}" 2>&1 | tr -s ' \n' ' ' | grep -- "$1"; do sleep 0.1; done; }}
        has 'shop [0-9.]*KiB of 1MiB 6000 of' namespace list
        level 2
        (until grep -q 'feature level raised' node.log; do sleep 0.01; done
            quorate events groups delete shop/1 --drop-parked & one=$!
            quorate kv delete --prefix shop/k1 & other=$!
            quorate events groups delete shop/4 --drop-parked
            wait $one && wait $other
            quorate kv delete --prefix shop/k6)
        has 'shop [23][0-9.]*MiB of 1MiB\(, rejects appends\)\? 4000 of' namespace list
        {{ quorate kv put shop/new x || true; }} 2>&1 | grep 'its quota is 1048576'
        test "$(quorate events groups parked shop/2 | grep -c 'x\{{1000\}}')" = 1000
        has '"n":1000' events read shop/out

        quorate sql -e 'DROP QUERY `shop/out`; DROP SOURCE `shop/numbers`'
        for group in shop/2 shop/3; do quorate events groups delete $group --drop-parked; done
        for stream in shop/in shop/out; do quorate events delete $stream --all; done
        quorate kv delete --prefix shop/
        has 'shop 312B of 1MiB 0 of' namespace list
        has 'shop/gone .*shop/in .*shop/out ' events list --deleted
        for stream in shop/gone shop/in shop/out; do quorate events erase $stream; done
        has 'shop 0B of 1MiB' namespace list
        has 'intact state' cluster scrub"#,
        fixture.display()
    );
    Shell::new(&[client]).ok(&script).await;
}
