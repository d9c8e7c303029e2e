//! Later versions apply the logs of each release as the release did.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use prost::Message as _;

use quorate_search::recording::{Feature, Recording, commands};
use quorate_state_machine::{FEATURE_LEVEL, RELEASED_LEVEL, Table, draft_of};

/// The largest size of a release's logs, in bytes.
const BYTES_MAX: usize = 4 << 20;

/// For each released level, the numbers of commands and of timers up to it.
const COUNTS: [(usize, usize); RELEASED_LEVEL as usize] = [(96, 20), (110, 27)];

/// For each level from 2 on: an earlier release, the level's draft, and the hash of that release's logs there.
const HASHES: [(&str, u32, u64); FEATURE_LEVEL as usize - 1] =
    [("0.1.0", 16, 4_071_160_870_208_337_313)];

/// Random logs may lack these timers of level 2. They fire in its archive and in its data directory.
const RARE_TIMERS: [&str; 2] = ["Purge", "QueryResume"];

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/fixtures")
}

fn recording(release: &str) -> Recording {
    let bytes = fs::read(fixtures().join(release).join("logs.bin"));
    let bytes = bytes.expect("each release has a recording; see CONTRIBUTING.md");
    Recording::decode(&bytes[..]).expect("the recording is intact")
}

fn releases() -> impl Iterator<Item = String> {
    let folders = fs::read_dir(fixtures()).expect("it exists");
    folders.map(|folder| folder.expect("it is readable").file_name().display().to_string())
}

/// The names and numbers of the timers up to a level, from the list of all constants.
fn timers(level: u32) -> Vec<(&'static str, u8)> {
    let lines = include_str!("../../../../../server/state-machine/levels.txt").lines();
    let timers = lines.filter_map(|line| {
        let (since, timer) = line.split_once(" timer ")?;
        let (name, kind) = timer.split_once(" = ")?;
        (since.parse::<u32>().ok()? <= level).then_some((name, kind.parse::<u8>().ok()?))
    });
    timers.collect()
}

/// The commands and timers up to a level that are not among the features.
fn missing(level: u32, features: &BTreeSet<Feature>) -> Vec<&'static str> {
    let commands = commands(level).map(|name| (name, Feature::Effect(name)));
    let timers = timers(level).into_iter().map(|(name, kind)| (name, Feature::Timer(kind)));
    let missing = commands.chain(timers).filter(|(_, feature)| !features.contains(feature));
    missing.map(|(name, _)| name).collect()
}

/// What to do about a change of a released level.
fn advice() -> String {
    let open = RELEASED_LEVEL + 1;
    format!(
        "A released level must not change: open level {open} as CONTRIBUTING.md shows, and apply the \
         change only if `buffer.has_level({open})`."
    )
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_logs_of_each_release_lead_to_the_recorded_states_and_outcomes() {
    for release in releases() {
        if let Err(difference) = recording(&release).replay() {
            panic!("release {release}: {difference}\n{}", advice());
        }
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn every_command_and_timer_takes_effect_at_each_released_level_in_the_recorded_logs() {
    let mut levels = BTreeSet::new();
    for release in releases() {
        let mut features = recording(&release).features().expect("the logs can be applied");
        let (level, features) = features.pop_last().expect("it has logs");
        let counts = (commands(level).count(), timers(level).len());
        assert_eq!(Some(&counts), COUNTS.get(level as usize - 1), "{}", advice());
        let mut missing = missing(level, &features);
        missing.retain(|name| !RARE_TIMERS.contains(name));
        assert_eq!(missing, [""; 0], "release {release}");
        levels.insert(level);
    }
    assert_eq!(levels, BTreeSet::from_iter(1..=RELEASED_LEVEL));
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_released_level_keeps_its_draft_and_a_change_of_another_takes_the_next() {
    for (level, (release, draft, hash)) in (2..).zip(HASHES) {
        let found = recording(release).hash_at(level).expect("the logs can be applied");
        let renew = "Take the next number in `DRAFTS`, and renew both numbers in `HASHES`.";
        let advice = if level <= RELEASED_LEVEL { advice() } else { renew.to_owned() };
        assert_eq!((draft_of(level), found), (draft, hash), "level {level} has changed. {advice}");
        assert!(draft > draft_of(level - 1), "drafts are numbered across levels");
    }
}

#[test]
#[ignore = "a step of a release; see CONTRIBUTING.md"]
fn record_the_logs_of_this_release() {
    let path = fixtures().join(env!("CARGO_PKG_VERSION")).join("logs.bin");
    assert!(!path.exists(), "{} exists, and a recording is never renewed", path.display());
    let recording = Recording::record(600, FEATURE_LEVEL, BYTES_MAX);
    fs::write(path, recording.encode_to_vec()).expect("the release has a folder");
    let features = &recording.features().expect("the logs can be applied")[&FEATURE_LEVEL];
    let tables = Table::all().filter(|table| !features.contains(&Feature::Row(*table as u8)));
    println!("without effect: {:?}", missing(FEATURE_LEVEL, features));
    println!("without rows: {:?}", Vec::from_iter(tables));
}
