//! Runs every built-in experiment, and files that a user has changed.

use crate::{Experiment, Variant, catalogue, find};
use quorate_timeline::{Event, Verdict, What, lines};

fn verdict(events: &[Event]) -> &Verdict {
    match events.last().map(|event| &event.what) {
        Some(What::Verdict(verdict)) => verdict,
        other => panic!("the scene ends in {other:?}"),
    }
}

/// What is wrong with a variant. Prints its story.
fn problems(experiment: &Experiment, variant: Variant) -> Vec<String> {
    let events = experiment.run(variant);
    println!("\n{} {variant:?}", experiment.name);
    let (mut steps, mut ops) = (Vec::new(), Vec::new());
    for event in &events {
        match &event.what {
            What::Note(note) if note.step => {
                println!("{:>6} {}", event.t, note.text);
                steps.push(&note.text);
            }
            What::Op(op) => ops.push(op),
            _ => {}
        }
    }
    let verdict = verdict(&events);
    println!("{verdict:?}");
    let fixed = variant == Variant::Fixed;
    let text = lines(&events);
    let demands = [
        (verdict.rule == experiment.rule, "the verdict is about another rule"),
        (verdict.held == Some(fixed), "the verdict is wrong"),
        (fixed || !verdict.ops.is_empty(), "the verdict names no operation"),
        (verdict.ops.iter().all(|&id| ops.iter().any(|op| op.id == id)), "no such operation"),
        (!fixed || ops.iter().any(|op| op.outcome == "ok"), "no operation succeeds"),
        (steps.len() >= 3, "it has too few steps"),
        (!text.contains("leaves the script"), "a step is not true"),
        (events.is_sorted_by_key(|event| event.t), "time goes back"),
        (text.len() < 2 << 20, "the scene is too large"),
        (text == lines(&experiment.run(variant)), "a second run differs"),
    ];
    let unmet = demands.iter().filter(|(met, _)| !met);
    unmet.map(|(_, problem)| format!("{} {variant:?}: {problem}", experiment.name)).collect()
}

#[test]
fn every_bug_fails_its_check_and_every_fix_passes_it() {
    assert!(catalogue().len() >= 27);
    let mut found = Vec::new();
    for experiment in catalogue() {
        let name = &experiment.name;
        assert!(std::ptr::eq(find(name).unwrap(), experiment), "two files are named {name}");
        assert!(!experiment.references.is_empty(), "{name} has no references");
        found.extend(problems(experiment, Variant::Bug));
        found.extend(problems(experiment, Variant::Fixed));
    }
    assert!(found.is_empty(), "{found:#?}");
}

fn edited(name: &str, old: &str, new: &str) -> Result<Experiment, String> {
    let source = &find(name).unwrap().source;
    assert!(source.contains(old), "{old}");
    Experiment::parse(name, &source.replace(old, new)).map_err(|error| error.to_string())
}

#[test]
fn the_verdict_follows_from_the_run_and_not_from_the_variant() {
    for (name, old, new, held) in [
        ("figure-8", "planted = ", "# ", Some(true)),
        ("figure-8", "get n5;", "", None),
        ("split-vote", "load 100;", "", None),
        // The changes that the explanations suggest.
        ("figure-8", "append_entries = 1", "append_entries = 2", None),
        ("isolated-leader", "wait 310", "wait 700", Some(true)),
        ("paused-leader", "wait 7;", "wait 20;", Some(true)),
        ("lease-drift", "clock n1 50", "clock n1 90", Some(true)),
        ("pre-vote", "wait 3000", "wait 200", Some(true)),
        ("partial-links", "cut n1 n3,n4", "cut n1 n2,n3,n4", Some(true)),
        ("one-step-membership", "n1,n2,n3,n4,n5", "n1,n2,n3,n4", Some(true)),
    ] {
        let events = edited(name, old, new).unwrap().run(Variant::Bug);
        assert_eq!(verdict(&events).held, held, "{name} without {old}");
    }
}

#[test]
fn a_mistake_in_a_file_is_reported_in_one_line() {
    for (old, new, expected) in [
        ("question =", "qestion =", "line 2: unknown field `qestion`"),
        ("answer = ", "answer = 1", "answer is an index"),
        ("nodes = 5", "nodes = 0", "nodes: 0 is not a number from 1 to 7"),
        ("nodes = 5", "knots = 5", "unknown field `knots`"),
        ("\"raft\"", "\"paxos\"", "paxos"),
        ("elect n1", "elect n6", "step 1: `elect n6`: n6 is not one of n1 to n5"),
        ("elect n1", "crown n1", "no such action"),
        ("elect n1", "wait 60000", "at most"),
        ("old-term-committed-by-count", "learner-votes", "unknown bug"),
    ] {
        let error = edited("figure-8", old, new).unwrap_err();
        assert!(error.contains(expected) && !error.contains('\n'), "{error}");
    }
}
