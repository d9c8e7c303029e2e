//! Later versions apply the logs of each release as the release did.

use std::{fs, path::PathBuf};

use prost::Message as _;

use quorate_search::recording::{Feature, Recording, commands};
use quorate_state_machine::{FEATURE_LEVEL, FIRST_LEVEL, LEVEL_DRAFT};

/// The largest size of a release's logs, in bytes.
const BYTES_MAX: usize = 4 << 20;

fn path(release: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "../../../tests/fixtures", release, "logs.bin"].iter().collect()
}

fn recording(release: &str) -> Recording {
    let bytes = fs::read(path(release)).expect("the release has a recording");
    Recording::decode(&bytes[..]).expect("the recording is intact")
}

/// The names and numbers of the timers of level 1, from the list of all constants.
fn timers() -> Vec<(&'static str, u8)> {
    let lines = include_str!("../../../../server/state-machine/levels.txt").lines();
    let constants = lines.filter_map(|line| line.strip_prefix("1 timer "));
    let constants = constants.filter_map(|constant| constant.split_once(" = "));
    constants.filter_map(|(name, value)| Some((name, value.parse().ok()?))).collect()
}

#[test]
fn the_logs_of_release_0_1_lead_to_the_recorded_states_and_outcomes() {
    if let Err(difference) = recording("0.1.0").replay() {
        panic!(
            "{difference}\nLevel 1 must not change: apply the change only from the newest level."
        );
    }
}

#[test]
fn every_command_and_timer_of_level_1_takes_effect_in_the_recorded_logs() {
    let features = recording("0.1.0").features().expect("the logs can be applied");
    let (commands, timers) = (Vec::from_iter(commands(FIRST_LEVEL)), timers());
    assert_eq!((commands.len(), timers.len()), (96, 20), "level 1 does not change");
    let commands = commands.into_iter().map(|name| (name, Feature::Effect(name)));
    let timers = timers.into_iter().map(|(name, kind)| (name, Feature::Timer(kind)));
    let missing = commands.chain(timers).filter(|(_, feature)| !features.contains(feature));
    assert_eq!(Vec::from_iter(missing.map(|(name, _)| name)), [""; 0]);
}

#[test]
fn a_change_of_the_unreleased_level_increases_its_draft() {
    let hash = recording("0.1.0").hash_at(FEATURE_LEVEL).expect("the logs can be applied");
    let advice =
        "entries are applied differently now: increase LEVEL_DRAFT, and renew both numbers";
    assert_eq!((LEVEL_DRAFT, hash), (14, 9_663_301_872_613_875_707), "{advice}");
}

#[test]
#[ignore = "a step of a release; see CONTRIBUTING.md"]
fn record_the_logs_of_this_release() {
    let path = path(env!("CARGO_PKG_VERSION"));
    assert!(!path.exists(), "{} exists, and a recording is never renewed", path.display());
    let recording = Recording::record(400, FEATURE_LEVEL, BYTES_MAX);
    fs::write(path, recording.encode_to_vec()).expect("the release has a folder");
}
