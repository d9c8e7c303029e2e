//! Damages the rows with a certain text in a node's state, while the node runs or is down.

use std::{fs::File, os::unix::fs::FileExt as _, path::PathBuf, process::Command};

use quorate::testing::Cluster;
use quorate_store::files::UNREADABLE_SECTOR;

const SECTOR: u64 = UNREADABLE_SECTOR.len() as u64;

fn rows(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.data_dir(id).join("state/rows")
}

/// One offset for each copy of a text in a node's state file. Repetitions in a row count as one copy.
pub(crate) fn copies(cluster: &Cluster, id: u64, text: &str) -> Vec<u64> {
    let mut grep = Command::new("grep");
    let output = grep.env("LC_ALL", "C").args(["-aboF", text]).arg(rows(cluster, id)).output();
    let lines = String::from_utf8(output.expect("grep runs").stdout).expect("it prints the text");
    let offset = |line: &str| line.split_once(':')?.0.parse().ok();
    let offsets: Vec<u64> = lines.lines().filter_map(offset).collect();
    let rows = offsets.chunk_by(|one, next| next - one < SECTOR);
    rows.map(|repetitions| repetitions[repetitions.len() / 2]).collect()
}

/// Flips a bit in each copy of a text.
pub(crate) fn flip(cluster: &Cluster, id: u64, text: &str) {
    overwrite(cluster, id, text, |file, at| file.write_all_at(&[text.as_bytes()[0] ^ 1], at));
}

/// Makes the reads of a sector fail with `EIO`, for each copy of a text.
pub(crate) fn make_unreadable(cluster: &Cluster, id: u64, text: &str) {
    overwrite(cluster, id, text, |file, at| {
        file.write_all_at(&UNREADABLE_SECTOR, at - at % SECTOR)
    });
}

fn overwrite(
    cluster: &Cluster,
    id: u64,
    text: &str,
    write: impl Fn(&File, u64) -> std::io::Result<()>,
) {
    let offsets = copies(cluster, id, text);
    assert!(!offsets.is_empty(), "the state file of node {id} does not have {text:?}");
    let file = File::options().write(true).open(rows(cluster, id)).expect("it is writable");
    offsets.into_iter().for_each(|at| write(&file, at).expect("it is written"));
}
