//! Data of earlier releases and development versions is refused, and stays as it is.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use quorate::testing::Cluster;
use quorate_state_machine::{FEATURE_LEVEL, draft_of};

use crate::PROGRAM;

/// Every file and folder with its contents.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("it is readable") {
        let path = entry.expect("it is readable").path();
        if path.is_dir() {
            all.extend(contents(&path));
        }
        all.insert(path.clone(), fs::read(&path).unwrap_or_default());
    }
    all
}

/// Adds the last line of a small file.
fn sealed(text: &str) -> String {
    format!("{text}checksum = \"{:08x}\"\n", crc32c::crc32c(text.as_bytes()))
}

/// Starts node 1 in a directory, which it must refuse for this version without a change.
fn is_refused(dir: &Path, version: u32) {
    is_refused_with(dir, &format!("format version {version}, from an earlier"));
}

fn is_refused_with(dir: &Path, text: &str) {
    let before = contents(dir);
    let mut node = Command::new(PROGRAM);
    node.args(["node", "--id=1", "--data-dir"]).arg(dir);
    node.args(
        ["--listen", "--peer-listen", "--admin-listen"].map(|flag| format!("{flag}=127.0.0.1:0")),
    );
    let output = node.output().expect("it runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains(text), "{error}");
    assert_eq!(contents(dir), before);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_data_directory_of_an_earlier_draft_of_the_level_is_refused_and_left_untouched() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    cluster.client().kv().set("key", "value").await.expect("it is written");
    cluster.kill(1).await;
    let file = cluster.data_dir(1).join("draft");
    let text = fs::read_to_string(&file).expect("the node has recorded its draft");
    let draft = draft_of(FEATURE_LEVEL);
    assert!(text.contains(&format!("format = {draft}\n")), "{text}");
    let write = |draft: u32| fs::write(&file, sealed(&format!("format = {draft}\n")));
    let earlier = draft - 1;
    write(earlier).expect("it is writable");
    is_refused(cluster.data_dir(1), earlier);
    write(draft + 1).expect("it is writable");
    is_refused_with(cluster.data_dir(1), "start the program that wrote it, or a newer one");
}

#[test]
fn a_data_directory_of_an_earlier_release_is_refused_with_the_steps_and_left_untouched() {
    for release in ["0.1.0", "0.2.0"] {
        let dir = tempfile::tempdir().expect("a directory");
        let packed = format!("{}/tests/fixtures/{release}/data.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let unpacked = Command::new("tar").args(["-xzf", &packed]).current_dir(&dir).status();
        assert!(unpacked.expect("tar runs").success());
        is_refused_with(&dir.path().join("data"), "release 0.2 (git commit 2ac50b78)");
    }
}
