//! The command reports a plan that it cannot read.

use std::fs;

use super::*;

#[test]
fn a_wrong_plan_is_one_line_that_names_file_and_line() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("plan.jsonl");
    let refused = |text: &str| {
        fs::write(&file, text).expect("it can be written");
        read_plan(&Input::from(&file)).expect_err("it is wrong").to_string()
    };
    assert!(refused("{}").contains("plan.jsonl: line 1: a plan starts with its settings"));
    let mut plan = Vec::new();
    draw(1).write(&mut plan).expect("memory takes it");
    let plan = String::from_utf8(plan).expect("JSON is text");
    let wrong = format!("{plan}\n{{\"at_ms\":1,\"fault\":\"earthquake\"}}");
    let lines = wrong.lines().count();
    assert!(refused(&wrong).contains(&format!("line {lines}: unknown variant `earthquake`")));
    assert!(read_plan(&"nowhere.jsonl".into()).is_err());
}
