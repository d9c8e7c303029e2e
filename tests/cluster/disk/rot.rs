//! Damages the rows with a certain text in a node's state, while the node runs or is down.

use std::{fs::File, os::unix::fs::FileExt as _, path::PathBuf, process::Command};

use quorate::testing::Cluster;
use quorate_store::files::UNREADABLE_SECTOR;
use quorate_types::Rng;

use super::erasure::blocks_with;

const SECTOR: u64 = UNREADABLE_SECTOR.len() as u64;

fn rows(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.data_dir(id).join("state/rows")
}

/// One offset for each copy of a text in a node's state file. Repetitions in a row count as one copy,
/// and so does a compressed block.
pub(crate) fn copies(cluster: &Cluster, id: u64, text: &str) -> Vec<u64> {
    let mut grep = Command::new("grep");
    let output = grep.env("LC_ALL", "C").args(["-aboF", text]).arg(rows(cluster, id)).output();
    let lines = String::from_utf8(output.expect("grep runs").stdout).expect("it prints the text");
    let offset = |line: &str| line.split_once(':')?.0.parse().ok();
    let offsets: Vec<u64> = lines.lines().filter_map(offset).collect();
    let rows = offsets.chunk_by(|one, next| next - one < SECTOR);
    let mut found = Vec::from_iter(rows.map(|repetitions| repetitions[repetitions.len() / 2]));
    for block in blocks_with(&self::rows(cluster, id), text) {
        if !found.iter().any(|offset| block.contains(&(*offset as usize))) {
            found.push(block.start.midpoint(block.end) as u64);
        }
    }
    found
}

/// Bytes that no compression shrinks.
pub(crate) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    Vec::from_iter((0..len).map(|_| rng.below(256) as u8))
}

/// Flips a bit in each copy of a text.
pub(crate) fn flip(cluster: &Cluster, id: u64, text: &str) {
    overwrite(cluster, id, text, |file, at| {
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ 1], at)
    });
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
    let file = File::options().read(true).write(true).open(rows(cluster, id)).expect("it opens");
    offsets.into_iter().for_each(|at| write(&file, at).expect("it is written"));
}
