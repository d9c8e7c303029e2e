//! The Simulator tab.

use std::fs;

use super::{
    visit::{ENTER, ONE_NODE, TAB, Visit},
    webdriver::until,
};

const STATUS: &str = "q-simulator .status-line";
const OPEN: &str = "q-simulator [type=file]";

/// A short plan without faults. A JavaScript number cannot hold its seed.
const SETTINGS: &str = r#"{"quorate_plan":1,"seed":18446744073709551557,"nodes":3,"readers":0,
"faults_until_ms":6000,"heartbeat_ms":50,"election_ms":[300,600],"retained_log_bytes":100000,
"segment_bytes":262144,"retained_revisions":100,"latency_us":[200,800],"sync_us":[50,200],
"apply_us":[50,200],"drift_ppm":[0,0,0],"skew_ms":[0,0,0]}"#;

fn plan(page: &Visit) -> String {
    let text = page.run("return document.querySelector('[name=plan]').value");
    text.as_str().expect("a text").to_owned()
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_changed_plan_runs_and_plays_in_both_directions() {
    let Some(mut page) = Visit::start(ONE_NODE, "simulator") else { return };
    let settings = SETTINGS.replace('\n', "");
    let file = page.dir().join("plan.jsonl");
    fs::write(&file, format!("# A comment.\n{settings}\n")).unwrap();
    page.choose(OPEN, &file);
    page.sees(STATUS, "Every guarantee held");

    page.click(".plan summary");
    page.fill("[name=faults_until_ms]", &format!("5000{TAB}"));
    page.click("[data-action=add]");
    page.click(".plan [name=node] [value='2']");
    page.click(".plan [name=fault] [value=pause]");
    page.click("[data-action=remove]");
    page.sees("[data-part=size]", "0 faults");
    page.click("[data-action=undo]");
    let fault = r#"{"at_ms":2500,"fault":"pause","node":2,"for_ms":2000}"#;
    let settings = settings.replace("6000", "5000");
    assert_eq!(plan(&page), format!("# A comment.\n{settings}\n{fault}\n"));
    page.sees(STATUS, "The plan has changed");
    page.click("[data-action=run-plan]");
    page.sees(STATUS, "Every guarantee held");

    page.click("[data-action=seek]");
    page.sees("[data-node='2'][data-role=paused]", "");
    for (direction, role) in [("back", ":not([data-role=paused])"), ("next", "[data-role=paused]")]
    {
        until(role, || {
            page.click(&format!("[data-player={direction}]"));
            page.run("return new Promise(requestAnimationFrame)");
            page.texts(&format!("[data-node='2']{role}")).pop().ok_or("another role".to_owned())
        });
    }
    page.is_accessible();

    // The form offers every fault of the simulator, with the fields that the simulator requires.
    let offered = page.run(
        "return import('/plan.js').then(({FAULTS, withKind}) =>
            Object.keys(FAULTS).map(kind => withKind({at_ms: 0}, kind)))",
    );
    let offered: Vec<quorate_sim::plan::Fault> = serde_json::from_value(offered).unwrap();
    assert_eq!(offered.len(), quorate_sim::plan::Fault::names().len());

    page.expected_errors.push("status of 400");
    page.click("[data-action=as-text]");
    page.fill("[name=plan]", &format!(r#"{{"quorate_plan":99}}{TAB}"#));
    page.click("[data-action=run-plan]");
    page.sees(STATUS, "line 1: unknown version 99");
    page.end();
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_failure_of_the_exhaustive_exploration_is_played() {
    let Some(page) = Visit::start(ONE_NODE, "simulator") else { return };
    let bounds = quorate_explore::find("figure-8").unwrap();
    let bug = quorate_types::Planted::OldTermCommittedByCount;
    let failure = quorate_explore::explore(bounds, Some(bug)).unwrap_err();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("figure-8.jsonl");
    fs::write(&file, failure.recording()).unwrap();
    page.choose(OPEN, &file);
    page.sees(STATUS, "Violated: leader-completeness");
    page.click("[data-action=verdict]");
    page.sees("q-stage [data-held=false]", "");
    page.sees("q-stage", "n3 is leader in t4");
    page.end();
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_planted_bug_is_found_shrunk_and_replayed_from_its_files() {
    let Some(page) = Visit::start(ONE_NODE, "simulator") else { return };
    let bug = &page.api("/api/sim/bugs")[0];
    page.click(&format!("[name=bug] [value={}]", bug["name"]));
    page.fill("[name=seed]", &format!("{}{ENTER}", bug["seed"]));
    let violation = page.sees(&format!("{STATUS} strong"), "Violated");
    let lines = plan(&page).lines().count();
    page.click("[data-action=shrink]");
    assert!(page.sees(STATUS, "Shrunk from").starts_with(&violation));
    assert!(plan(&page).lines().count() < lines);

    let name = format!("plan-{}.jsonl", bug["seed"]);
    page.click("[data-action=save-plan]");
    assert_eq!(page.saved(&name), plan(&page).as_bytes());
    page.click("[data-action=save-scene]");
    page.saved("recording.jsonl");
    for file in [&name, "recording.jsonl"] {
        page.click("[name=bug] [value='']");
        page.click("[data-action=run-plan]");
        page.sees(STATUS, "Every guarantee held");
        page.choose(OPEN, &page.downloads().join(file));
        page.sees(STATUS, &violation);
        page.click("[data-action=verdict]");
        page.sees("q-stage [data-held=false]", "");
    }
    page.end();
}
