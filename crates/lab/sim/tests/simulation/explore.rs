//! Runs the small configurations, without a bug and with each planted bug of the core.

use std::{collections::BTreeSet, env, fs, path::Path};

use quorate_explore::{BUGS, Detection, LARGE, SMALL, explore, find};
use quorate_timeline::{Note, What};
use quorate_types::Planted;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/internals/exploration.md");

/// Checks that the page has these rows. `UPDATE_EXPECT=1` replaces those with the same first cell.
fn page_has(rows: &[String]) {
    // Only one test calls this, so no other writes the page.
    let mut page = fs::read_to_string(PAGE).expect("the page exists");
    if env::var_os("UPDATE_EXPECT").is_some() {
        let name = |row: &str| row.split_once("` |").map(|(name, _)| name.to_owned());
        let new =
            |line| rows.iter().find(|row| name(row) == name(line)).map_or(line, String::as_str);
        page = Vec::from_iter(page.lines().map(new)).join("\n") + "\n";
        fs::write(PAGE, &page).expect("the page is writable");
    }
    let missing = Vec::from_iter(rows.iter().filter(|row| !page.contains(*row)));
    assert!(missing.is_empty(), "the page lacks {missing:#?}; run with UPDATE_EXPECT=1");
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn the_small_configurations_are_safe_and_reach_their_goals_as_the_page_states() {
    let mut rows = Vec::new();
    for bounds in SMALL {
        let name = bounds.name;
        let report = explore(bounds, None).unwrap_or_else(|failure| {
            panic!("{failure}\nRecord it: cargo run --release -p quorate-explore --example explore {name}")
        });
        assert!(report.missed.is_empty(), "no order in {name} reaches {:?}", report.missed);
        rows.push(bounds.row(report.states));
    }
    // The conformance part compares the numbers of the large ones.
    let page = fs::read_to_string(PAGE).unwrap();
    for bounds in LARGE {
        let row = bounds.row(0);
        assert!(page.contains(row.trim_end_matches("0 |")), "the page lacks {row}");
    }
    rows.extend(BUGS.iter().map(|(bug, detection)| {
        let result = match detection {
            Detection::Violates(name, rule) => format!("`{name}` violates `{rule}`"),
            Detection::Misses(name, goal) => {
                format!("liveness; `{name}` misses the goal \"{goal}\"")
            }
            Detection::Liveness => "liveness; not found".to_owned(),
            Detection::Hidden(bound) => format!("not found: {bound}"),
        };
        format!("| `{bug:?}` | {result} |")
    }));
    page_has(&rows);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn each_planted_bug_is_found_as_classified() {
    for &(bug, detection) in BUGS {
        let run = |name| explore(SMALL.iter().find(|small| small.name == name).unwrap(), Some(bug));
        match detection {
            Detection::Violates(name, rule) => {
                assert_eq!(run(name).err().map(|failure| failure.rule), Some(rule), "{bug:?}");
            }
            Detection::Misses(name, goal) => {
                assert_eq!(run(name).unwrap().missed, [goal], "{bug:?}")
            }
            Detection::Liveness | Detection::Hidden(_) => {}
        }
    }
}

fn planted_in(path: &Path) -> BTreeSet<String> {
    if let Ok(folder) = fs::read_dir(path) {
        return folder.flat_map(|entry| planted_in(&entry.expect("it is listed").path())).collect();
    }
    let source = fs::read_to_string(path).expect("it is text");
    let names = source.split("plant!(").skip(1).filter_map(|rest| rest.split(' ').next());
    names.map(str::to_owned).collect()
}

#[test]
fn each_planted_bug_of_the_core_is_classified() {
    let core = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../server/raft/src");
    assert_eq!(planted_in(&core), BUGS.iter().map(|(bug, _)| format!("{bug:?}")).collect());
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_failure_is_the_shortest_and_ends_its_recording() {
    let failure =
        explore(find("replication").unwrap(), Some(Planted::OwnAppendCountedEarly)).unwrap_err();
    // The command, its append, the follower's sync, and the response.
    assert_eq!(failure.steps, 4, "{failure}");
    let kinds = Vec::from_iter(failure.events.iter().map(|event| &event.what));
    let bug = Some("OwnAppendCountedEarly");
    assert!(matches!(kinds[0], What::Start(start) if start.bug.as_deref() == bug));
    assert!(matches!(kinds.last(), Some(What::Verdict(verdict)) if verdict.held == Some(false)));
    let stops = kinds.iter().filter(|what| matches!(what, What::Note(Note { step: true, .. })));
    assert_eq!(stops.count(), 1 + failure.steps, "the end of the script, and each step");
    assert!(
        failure.to_string().contains("n1 commits i2.\nViolated: committed-is-durable"),
        "{failure}"
    );
}

/// Decision 33 names this limit. If a candidate counted a voter that has restarted since the
/// pre-vote, a shorter failure would be found, in which it does not wait.
#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_lost_end_loses_an_entry_first_when_the_wait_for_its_other_copy_has_ended() {
    let failure = explore(find("lost-end-unreachable").unwrap(), None).unwrap_err();
    assert_eq!((failure.rule, failure.steps), ("leader-completeness", 12), "{failure}");
    let text = failure.to_string();
    let (_, after_restart) = text.split_once("restarts without the last entry").unwrap();
    assert!(after_restart.contains("pre-vote granted for t2.\n 25 n3 times out."), "{text}");
}
