//! Checks the form of planted bugs: each is one line of `plant!` beside the correct code.
//!
//! The macro expands to nothing without the laboratory, and the switch does not exist then. So this check and a
//! build without default features together show that such a program has no planted bug.

use crate::{Source, code_of, words};

/// The folders that define or inject bugs.
const LABORATORY: &[&str] = &["crates/base/types/", "crates/lab/", "tests/"];

/// The most characters of a line with a bug. The formatter does not wrap it.
const LINE_MAX: usize = 130;

pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for Source { path, text } in sources {
        if !path.ends_with(".rs") || LABORATORY.iter().any(|folder| path.starts_with(folder)) {
            continue;
        }
        for (number, line) in (1..).zip(code_of(text).lines()) {
            let code = line.trim();
            let is_whole = code.starts_with("plant!(")
                && code.ends_with(");")
                && code.matches('(').count() == code.matches(')').count();
            if code.contains("planted(") || words(code).any(|word| word == "Planted") {
                found.push(format!("{path}:{number}: use `plant!` instead of the switch"));
            } else if code.contains("plant!") && (!is_whole || line.len() > LINE_MAX) {
                found.push(format!(
                    "{path}:{number}: a planted bug is one short line; use `planted_helper!`"
                ));
            }
        }
    }
    found
}

#[test]
fn a_planted_bug_in_another_form_is_found() {
    let problems = |text: &str| {
        check(&[Source { path: "crates/server/raft/src/a.rs".into(), text: text.into() }]).len()
    };
    assert_eq!(problems("    plant!(NoPreVote if is_new => return campaign());"), 0);
    for wrong in [
        "if !planted(Planted::NoPreVote) {",
        "use quorate_types::Planted;",
        "plant!(NoPreVote => {\n    campaign();\n});",
        "plant!(NoPreVote => { campaign();\n});",
        "Role::Leader => plant!(NoPreVote => return),",
        &format!("plant!(NoPreVote => {}());", "a".repeat(LINE_MAX)),
    ] {
        assert_eq!(problems(wrong), 1, "{wrong}");
    }
}
