//! The data directory and the backup of each release, in `tests/fixtures/`, stay readable.

use std::{fs, path::Path};

use crate::{ports::free_base_port, shell::Shell};

/// Starts a node with these flags from each fixture, and runs the fixture's checks.
async fn check_each(setup: &str, flags: &str) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let entries = fs::read_dir(folder).expect("it exists");
    let fixtures = Vec::from_iter(entries.map(|entry| entry.expect("it is readable").path()));
    assert!(!fixtures.is_empty());
    for fixture in fixtures {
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
}

#[tokio::test]
async fn the_data_directory_of_each_release_starts_with_all_its_data() {
    check_each(r#"tar -xzf "$FIXTURE/data.tar.gz""#, "").await;
}

#[tokio::test]
async fn the_backup_of_each_release_is_restored_with_all_its_data() {
    let restore = "--initial-cluster 1=$PEER --restore backup.qrb";
    check_each(r#"cp "$FIXTURE/backup.qrb" ."#, restore).await;
}

#[tokio::test]
async fn the_data_directory_of_each_release_gives_a_backup_with_all_its_data() {
    let save = r#"tar -xzf "$FIXTURE/data.tar.gz" && mv data stopped
        last=$({ quorate backup save /dev/null --data-dir stopped || true; } 2>&1 | sed -n 's/.*last index //p')
        quorate backup save backup.qrb --data-dir stopped --until $last"#;
    check_each(save, "--initial-cluster 1=$PEER --restore backup.qrb").await;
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
