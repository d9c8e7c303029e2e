//! Checks that the gate sees each Rust file.
//!
//! `.ci/run` formats each workspace that `.ci/workspaces` lists, and the conformance part `lint` compiles
//! and lints all of their targets. So each manifest must be in such a workspace, and each file in a target.
//! A crate that turns its unit tests or doc tests off, to save their build, must have none.

use std::collections::BTreeSet;

use super::{
    Source,
    modules::{self, Files, join},
};

const LIST: &str = ".ci/workspaces";

/// All violations, one per line.
pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    let files = modules::files(sources);
    let members: Vec<String> =
        files[LIST].lines().flat_map(|workspace| members(&files, workspace)).collect();
    let trees = modules::roots(&files).into_iter().map(|root| modules::tree(&files, root));
    let compiled: BTreeSet<&str> =
        trees.flat_map(|tree| tree.into_values().map(|module| module.file)).collect();
    let mut found = Vec::new();
    for path in files.keys() {
        if path.ends_with("Cargo.toml") && !members.iter().any(|member| matches(member, path)) {
            found.push(format!("{path}: no script checks it: add its workspace to {LIST}"));
        } else if path.ends_with(".rs") && !compiled.contains(path) {
            found.push(format!("{path}: belongs to no target: declare its module, or delete it"));
        }
    }
    found.extend(skipped_tests(&files));
    found
}

/// The files with tests of a kind that their manifest turns off.
fn skipped_tests(files: &Files<'_>) -> Vec<String> {
    let kinds = [
        ("doctest = false", ["/// ```", "//! ```", "doc = include_str!"]),
        ("test = false", ["#[test]", "::test]", "cfg(test)"]),
    ];
    let mut found = Vec::new();
    for (path, manifest) in files {
        let Some(package) = path.strip_suffix("Cargo.toml") else { continue };
        // The root package turns off only the tests of its binary.
        let folder = if package.is_empty() { "bin/".to_owned() } else { format!("{package}src/") };
        for (setting, marks) in kinds {
            if !manifest.lines().any(|line| line == setting) {
                continue;
            }
            for (file, text) in files.iter().filter(|(file, _)| file.starts_with(&folder)) {
                if marks.iter().any(|mark| text.contains(*mark)) {
                    found.push(format!(
                        "{file}: its tests never run: remove `{setting}` from {path}"
                    ));
                }
            }
        }
    }
    found
}

/// The manifests of a workspace, in which `*` stands for any folder.
fn members(files: &Files<'_>, workspace: &str) -> Vec<String> {
    let folder = workspace.trim_start_matches('.');
    let root = join(folder, "Cargo.toml");
    let manifest = files.get(root.as_str()).unwrap_or_else(|| panic!("{LIST}: no {root}"));
    let list = manifest.split_once("\nmembers = [").and_then(|(_, rest)| rest.split(']').next());
    let members = list.unwrap_or_default().split('"').skip(1).step_by(2);
    members.map(|member| join(&join(folder, member), "Cargo.toml")).chain([root]).collect()
}

fn matches(pattern: &str, path: &str) -> bool {
    let mut parts = pattern.split('/').zip(path.split('/'));
    parts.all(|(wanted, part)| wanted == "*" || wanted == part)
}

#[test]
fn a_manifest_or_a_file_outside_of_the_gate_is_found() {
    let problems = |added: &str| {
        let files = [
            (LIST, ".\ntools/a"),
            ("Cargo.toml", "[package]\nautotests = false\nmembers = [\"crates/*\"]"),
            ("src/lib.rs", "#[path = \"../shared.rs\"] mod shared; #[cfg(test)] mod tests;"),
            ("tools/a/Cargo.toml", "[package]\nmembers = [\"../b\"]"),
            (added, ""),
        ];
        check(&files.map(|(path, text)| Source { path: path.into(), text: text.into() })).len()
    };
    for seen in ["crates/a/Cargo.toml", "tools/b/Cargo.toml", "shared.rs", "src/tests/mod.rs"] {
        assert_eq!(problems(seen), 0, "{seen}");
    }
    for unseen in ["crates/a/b/Cargo.toml", "tools/c/Cargo.toml", "src/unused.rs", "tests/a.rs"] {
        assert_eq!(problems(unseen), 1, "{unseen}");
    }
}

#[test]
fn a_test_that_its_manifest_turns_off_is_found() {
    let problems = |manifest: &'static str, text: &'static str| {
        skipped_tests(&Files::from([("a/Cargo.toml", manifest), ("a/src/lib.rs", text)])).len()
    };
    assert_eq!(problems("doctest = false", "/// ```"), 1);
    assert_eq!(problems("test = false", "#[test]"), 1);
    assert_eq!(problems("doctest = false", "#[test]"), 0);
}
