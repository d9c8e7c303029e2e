//! The models with other parameters than those of their files, and the pages that describe them.

use toml::{Table, Value};

use super::Model;
use crate::{
    Experiment,
    Variant::{self, Bug, Fixed},
    catalogue, find,
};
use quorate_timeline::What;

/// Replaces the last occurrence of a text, and runs a variant. Returns the verdict as one line.
fn verdict(name: &str, variant: Variant, old: &str, new: &str) -> String {
    let (before, after) = find(name).unwrap().source.rsplit_once(old).expect(old);
    let experiment = Experiment::parse(name, &format!("{before}{new}{after}")).unwrap();
    let What::Verdict(verdict) = experiment.run(variant).pop().unwrap().what else { panic!() };
    let held = verdict.held.map_or("undecided", |held| if held { "held" } else { "broken" });
    format!("{held}: {}", verdict.text)
}

#[test]
fn the_answers_to_the_questions_are_what_the_runs_show() {
    for (name, expected) in [
        ("lost-answer", "reported as failed, but is in the stream"),
        ("retry-without-id", "at versions 3, 4"),
        ("lying-disk", "was acknowledged, but is not in the stream"),
        ("torn-write", "differs from the leader in the content of order 2"),
        // These are orders 12 to 30: the follower's disk has delayed none.
        ("slow-disk", "19 of 30 orders"),
        ("snapshot-catch-up", "but n1 has nothing"),
        ("fencing", "3 increments were acknowledged, and the counter is 1"),
        ("thundering-herd", "21 acquire requests"),
        ("discovery-ttl", "api-1 had been running"),
        ("watch-gap", "get bob"),
        ("late-events", "returned 30, but the shops sold for 100"),
        ("retry-storm", "; 0 of the"),
        ("lost-coordinator", "waited 8500 ms"),
        ("overtaken-action", "left 1 item reserved"),
    ] {
        let found = verdict(name, Bug, "", "");
        assert!(found.contains(expected), "{name}: {found}");
    }
}

#[test]
fn each_suggested_change_has_the_effect_that_its_explanation_claims() {
    let mut wrong = Vec::new();
    for (name, variant, parameter, old, new, expected) in [
        ("lost-answer", Bug, "when", "\"committed\"", "\"sent\"", "held:"),
        ("retry-without-id", Bug, "when", "\"committed\"", "\"sent\"", "held:"),
        ("lying-disk", Bug, "cache_flush_ms", "1000", "200", "(append order 6"),
        ("torn-write", Bug, "torn_sector", "3", "1", "held:"),
        ("slow-disk", Fixed, "target", "\"leader\"", "\"all\"", "broken:"),
        ("snapshot-catch-up", Bug, "delete_every", "4", "0", "(hash the state"),
        ("snapshot-catch-up", Bug, "retained_entries", "10", "1000", "held:"),
        ("fencing", Bug, "ttl_ms", "1000", "5000", "held:"),
        ("thundering-herd", Bug, "workers", "6", "12", "78 acquire requests"),
        ("discovery-ttl", Fixed, "ttl_ms", "1000", "5000", "had been paused"),
        ("watch-gap", Bug, "retained_revisions", "2", "10", "held:"),
        ("slow-subscriber", Fixed, "drop_if_full", "false", "true", "never reached"),
        ("late-events", Fixed, "lateness_ms", "1000", "0", "returned 60"),
        ("slow-backend", Bug, "policy", "\"random\"", "\"least_requests\"", "held:"),
        ("stale-load", Bug, "report_every_ms", "500", "0", "held:"),
        ("retry-storm", Bug, "calls_per_second", "120", "40", "held:"),
        ("deadline-propagation", Fixed, "calls_per_second", "35", "100", "held:"),
        ("lost-coordinator", Bug, "guess_after_ms", "0", "2000", "held:"),
        ("overtaken-action", Bug, "action_ms", "1500", "1020", "held:"),
    ] {
        let [old, new] = [old, new].map(|value| format!("{parameter} = {value}"));
        let found = verdict(name, variant, &old, &new);
        println!("{name} with {new}: {found}");
        if !found.contains(expected) || !find(name).unwrap().explanation.contains(&new) {
            wrong.push(name);
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn a_guess_tears_a_commit_that_a_resolver_completes() {
    let late = "dies_after = \"first_commit\"\nreplicated";
    let found = verdict("lost-coordinator", Fixed, "replicated = true", &format!("{late} = true"));
    assert!(found.starts_with("held: Both branches are committed"), "{found}");
    let guess = format!("guess_after_ms = 2000\n{late} = false");
    let found = verdict("lost-coordinator", Bug, "replicated = false", &guess);
    assert!(found.contains("is committed in orders, but rolled back in stock"), "{found}");
}

/// The model and the parameters of each fixed variant.
fn scenarios() -> impl Iterator<Item = (String, Table)> {
    catalogue().iter().filter_map(|experiment| {
        let file: Table = experiment.source.parse().unwrap();
        let tables = ["scenario", "fixed"].map(|name| file[name].as_table().unwrap().clone());
        let mut parameters: Table = tables.into_iter().flatten().collect();
        parameters.remove("text");
        let model = parameters.remove("model").unwrap().as_str().unwrap().to_owned();
        (model != "raft").then_some((model, parameters))
    })
}

/// All numbers in a value, with their keys.
fn numbers<'a>(key: &'a str, value: &'a mut Value) -> Vec<(&'a str, &'a mut i64)> {
    match value {
        Value::Integer(number) if key != "seed" => vec![(key, number)],
        Value::Array(items) => items.iter_mut().flat_map(|item| numbers(key, item)).collect(),
        Value::Table(table) => table.iter_mut().flat_map(|(key, to)| numbers(key, to)).collect(),
        _ => Vec::new(),
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_number_is_refused_in_one_line_or_leads_to_a_verdict() {
    for (model, parameters) in scenarios() {
        let mut original = Value::Table(parameters);
        for at in 0..numbers("", &mut original).len() {
            for number in [-1, 0, 1, i64::MAX] {
                let mut changed = original.clone();
                let (key, place) = numbers("", &mut changed).swap_remove(at);
                *place = number;
                let key = key.to_owned();
                println!("{model} with {key} = {number}");
                match Model::parse(&model, changed.as_table().unwrap().clone()) {
                    Ok(model) => {
                        assert!(matches!(number, 0 | 1));
                        assert!(matches!(model.run().pop().unwrap().what, What::Verdict(_)));
                    }
                    Err(error) => {
                        let names_it =
                            error.contains(&number.to_string()) && error.contains(" in `");
                        assert!(names_it && !error.contains('\n'), "{error}");
                    }
                }
            }
        }
    }
}

#[test]
fn every_parameter_is_documented_and_others_are_refused() {
    let page = std::fs::read_to_string("../../../docs/laboratory/models.md").unwrap();
    for (model, mut parameters) in scenarios() {
        let mut sections = page.split("\n## ");
        let section = sections.find(|text| text.starts_with(&format!("`{model}`"))).unwrap();
        parameters.insert("typo".into(), 1.into());
        let error = Model::parse(&model, parameters).unwrap_err();
        let known = error.strip_prefix("unknown field `typo`, expected one of ").unwrap();
        known.split(", ").for_each(|name| assert!(section.contains(name), "{model}: {name}"));
    }
}

#[test]
fn the_course_leads_through_all_experiments_in_order() {
    let page = std::fs::read_to_string("../../../docs/laboratory/README.md").unwrap();
    let links = page.split("(../../crates/lab/experiments/files/").skip(1);
    let linked: Vec<&str> = links.map(|link| link.split_once(".toml)").unwrap().0).collect();
    assert_eq!(linked, crate::FILES.iter().map(|(stem, _)| *stem).collect::<Vec<_>>());
}
