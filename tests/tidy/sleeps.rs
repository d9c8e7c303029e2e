//! Checks that a test waits for a condition, and sleeps only for a reason that a comment gives.

use crate::{Source, code_of};

pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for Source { path, text } in sources.iter().filter(|source| source.path.ends_with(".rs")) {
        let mut is_test = path.contains("tests/") || path.ends_with("tests.rs");
        let mut previous = "";
        for (number, line) in (1..).zip(text.lines()) {
            is_test |= line == "mod tests {";
            if is_test && sleeps(line) && !previous.trim_start().starts_with("//") {
                found.push(format!("{path}:{number}: wait for a condition, or explain the pause"));
            }
            previous = line;
        }
    }
    found
}

fn sleeps(line: &str) -> bool {
    let code = code_of(line);
    code.contains("::sleep(") || code.trim_start().starts_with("sleep(")
}

#[test]
fn a_sleep_without_a_reason_is_found_only_in_tests() {
    let problems =
        |path: &str, text: &str| check(&[Source { path: path.into(), text: text.into() }]).len();
    assert_eq!(problems("tests/api/a.rs", "sleep(SECOND).await;"), 1);
    assert_eq!(problems("src/a.rs", "mod tests {\nthread::sleep(SECOND);"), 1);
    assert_eq!(problems("tests/api/a.rs", "// The token must age.\nsleep(SECOND).await;"), 0);
    assert_eq!(problems("src/a.rs", "sleep(SECOND).await;"), 0);
}
