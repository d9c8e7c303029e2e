//! Checks that tests look up each optional program with `skip::installed`. Only then are they skipped
//! without it, and does `.ci/bare` learn of them.

use crate::Source;

/// The tests that `cargo test` does not run.
const ELSEWHERE: &[&str] = &["tests/conformance/", "tests/databases/", "tests/oracles/"];

/// The programs that `.ci/bare` provides.
fn basic() -> impl Iterator<Item = &'static str> {
    let (_, list) = include_str!("../../.ci/bare").split_once("BASIC=(").expect("it has the list");
    list.split(')').next().unwrap_or_default().split_whitespace()
}

pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for Source { path, text } in sources {
        let is_test =
            path.starts_with("tests/") || path.starts_with("crates/") && path.contains("/tests");
        if !is_test
            || !path.ends_with(".rs")
            || ELSEWHERE.iter().any(|folder| path.starts_with(folder))
        {
            continue;
        }
        for rest in text.split(concat!("Command::new", "(\"")).skip(1) {
            let program = rest.split('"').next().unwrap_or_default();
            let look_up = format!("installed(\"{program}\")");
            if !basic().any(|known| known == program) && !text.contains(&look_up) {
                found.push(format!("{path}: `{program}` is optional: ask `skip::{look_up}` first"));
            }
        }
    }
    found
}

#[test]
fn an_optional_program_that_is_not_looked_up_is_found() {
    let problems = |program: &str, before: &str| {
        let text = format!("{before} Command::new({program:?})");
        check(&[Source { path: "tests/api/a.rs".into(), text }]).len()
    };
    assert_eq!(problems("jq", ""), 1);
    assert_eq!(problems("/usr/bin/sh", ""), 1);
    assert_eq!(problems("jq", "installed(\"dig\")"), 1);
    assert_eq!(problems("jq", "installed(\"jq\")"), 0);
    assert_eq!(problems("sh", ""), 0);
}
