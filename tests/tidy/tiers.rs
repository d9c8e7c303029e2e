//! Checks that `.ci/slow` runs each test that `cargo test` leaves out.

use std::{
    fs,
    io::{self, Write as _},
};

use crate::{Source, collect, root};

const SLOW: &str = r#"#[ignore = "slow: .ci/slow runs it"]"#;

/// `cargo test` prints this, because its own output cannot list the tests that it does not compile.
const LEFT_OUT: &str = "
`cargo test` leaves out the tests that it lists as ignored, and those in a simulated network.
  bash .ci/slow   runs them: simulations, planted bugs, chaos, damaged disks, memory, the browser
  bash .ci/run    adds the clients for Python and Go, and real databases
";

/// The argument of cargo that selects the tests of a file.
fn selector(path: &str) -> String {
    match path.split_once("tests/") {
        Some((package, file)) if !package.contains("src/") => {
            format!("--test {}", file.split(['/', '.']).next().unwrap_or_default())
        }
        _ => "--lib".to_owned(),
    }
}

#[test]
fn each_slow_test_is_in_a_program_that_the_gate_runs() {
    let script = fs::read_to_string(root().join(".ci/slow")).unwrap();
    let lists: String = script.lines().filter(|line| line.contains("=(")).collect();
    let mut sources = Vec::new();
    collect(root(), root(), &mut sources);
    sources.retain(|Source { path, text }| {
        path.ends_with(".rs") && text.lines().any(|line| line.trim() == SLOW)
    });
    assert!(!sources.is_empty(), "no test has {SLOW}");
    for Source { path, .. } in sources {
        let selector = selector(&path);
        assert!(lists.contains(&selector), "{path}: add `{selector}` to .ci/slow");
    }
    // The test harness would hide what `eprintln!` prints.
    writeln!(io::stderr(), "{LEFT_OUT}").unwrap();
}
