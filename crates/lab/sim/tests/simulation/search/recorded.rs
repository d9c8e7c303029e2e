//! Later versions apply the logs of each feature level as they were recorded.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use prost::Message as _;

use quorate_search::recording::{Feature, Recording, commands};
use quorate_state_machine::{FEATURE_LEVEL, FIRST_LEVEL, RELEASED_LEVEL, Table, draft_of};

/// The largest size of a level's logs, in bytes.
const BYTES_MAX: usize = 4 << 20;

/// Random logs may lack these timers.
const RARE_TIMERS: [&str; 2] = ["Purge", "QueryResume"];

const RECORD: &str = "bash .ci/slow --test simulation record_the_logs -- --nocapture";

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures/logs");

fn path(level: u32) -> PathBuf {
    Path::new(FOLDER).join(format!("level-{level}.bin"))
}

fn recording(level: u32) -> Recording {
    let bytes = fs::read(path(level))
        .unwrap_or_else(|error| panic!("level {level} has no logs: {error}; run `{RECORD}`"));
    Recording::decode(&bytes[..]).expect("the recording is intact")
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

/// What to do about a change of a level.
fn advice(level: u32) -> String {
    if level > RELEASED_LEVEL {
        return format!("A change of level {level} needs the next draft, and then `{RECORD}`.");
    }
    let open = RELEASED_LEVEL + 1;
    format!("Level {level} is released: make the change in level {open}, as CONTRIBUTING.md shows.")
}

fn assert_replays(recording: &Recording, level: u32) {
    if let Err(difference) = recording.replay() {
        panic!("{difference}\n{}", advice(level));
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_logs_of_each_level_have_its_draft_and_lead_to_the_recorded_states_and_outcomes() {
    let mut previous_draft = 0;
    for level in FIRST_LEVEL..=FEATURE_LEVEL {
        let recording = recording(level);
        assert_eq!(recording.draft, draft_of(level), "{}", advice(level));
        assert!(recording.draft > previous_draft, "drafts are numbered across levels");
        assert_replays(&recording, level);
        previous_draft = recording.draft;
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn every_command_and_timer_takes_effect_in_the_logs_of_each_level() {
    for level in FIRST_LEVEL..=FEATURE_LEVEL {
        let features = recording(level).features().expect("the logs can be applied");
        let mut missing = missing(level, &features[&level]);
        missing.retain(|name| !RARE_TIMERS.contains(name));
        if level == FIRST_LEVEL {
            // No cluster is raised to the level at which it begins.
            missing.retain(|name| *name != "raise_state_format");
        }
        assert_eq!(missing, [""; 0], "{}", advice(level));
    }
}

#[test]
#[ignore = "it writes a fixture; see CONTRIBUTING.md"]
fn record_the_logs() {
    assert_ne!(FEATURE_LEVEL, RELEASED_LEVEL, "a released level is never recorded again");
    if path(FEATURE_LEVEL).exists() {
        let previous = recording(FEATURE_LEVEL);
        // Without a new draft, new logs must not hide a change of behaviour.
        if draft_of(FEATURE_LEVEL) <= previous.draft {
            assert_replays(&previous, FEATURE_LEVEL);
        }
    }
    let recording = Recording::record(600, FEATURE_LEVEL, BYTES_MAX);
    fs::create_dir_all(FOLDER).expect("the fixtures are writable");
    fs::write(path(FEATURE_LEVEL), recording.encode_to_vec()).expect("the fixtures are writable");
    let features = &recording.features().expect("the logs can be applied")[&FEATURE_LEVEL];
    let tables = Table::all().filter(|table| !features.contains(&Feature::Row(*table as u8)));
    println!("without effect: {:?}", missing(FEATURE_LEVEL, features));
    println!("without rows: {:?}", Vec::from_iter(tables));
}
