//! `quorate lab run`, and the scenes and bugs of `quorate sim`, as programs.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

/// Runs a command that must exit with this code. Returns standard output and standard error.
fn quorate(dir: &Path, line: &str, code: i32) -> (String, String) {
    let mut command = Command::new(crate::PROGRAM);
    let output = command.args(line.split(' ')).current_dir(dir).output().expect("it starts");
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text")).into()
}

/// Whether the guarantee held according to the recorded scene.
fn held(dir: &Path) -> Option<bool> {
    let text = fs::read_to_string(dir.join("scene.jsonl")).ok()?;
    serde_json::from_str::<Value>(text.lines().last()?).ok()?["held"].as_bool()
}

#[test]
fn an_experiment_prints_both_verdicts_and_names_the_operation() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert!(quorate(dir, "lab list", 0).0.contains("figure-8"));
    let (text, _) = quorate(dir, "lab run figure-8", 0);
    let parts = ["Question", "VIOLATED", ": get x at n5 → old", "HELD", "Answer", "raft.pdf"];
    assert!(parts.map(|part| text.find(part).expect(part)).is_sorted(), "{text}");
    let (json, _) = quorate(dir, "lab run 3 -o json --variant bug --scene scene.jsonl", 1);
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["runs"][0]["operations"][0]["text"], "get x at n5 → old");
    assert_eq!(held(dir), Some(false));
    quorate(dir, "lab run figure-8 --variant fixed", 0);
}

#[test]
fn a_changed_experiment_runs_from_its_file_and_a_wrong_one_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (file, _) = quorate(dir, "lab show figure-8", 0);
    fs::write(dir.join("mine.toml"), file.replace("planted =", "#")).unwrap();
    let (text, error) = quorate(dir, "lab run mine.toml", 0);
    assert!(text.contains("With the bug, the guarantee held.") && error.is_empty(), "{text}");
    assert!(!text.contains("Answer"), "{text}");
    let json: Value =
        serde_json::from_str(&quorate(dir, "lab run mine.toml -o json", 0).0).unwrap();
    assert!(json["variation_of"] == "figure-8" && json["answer"].is_null(), "{json}");

    fs::write(dir.join("mine.toml"), format!("# Only a comment is new.\n{file}")).unwrap();
    assert!(quorate(dir, "lab run mine.toml", 0).0.contains("Answer"));
    // A file with a question of its own must show what it claims.
    let own = file.replace("planted =", "#").replace("question = \"\"\"", "question = \"\"\"Mine:");
    fs::write(dir.join("mine.toml"), own).unwrap();
    assert!(quorate(dir, "lab run mine.toml", 1).1.contains("held even with the bug"));

    fs::write(dir.join("mine.toml"), "title = ").unwrap();
    for name in ["mine.toml", "absent.toml", "absent", "0", "/dev/zero"] {
        let (out, error) = quorate(dir, &format!("lab run {name}"), 2);
        assert!(out.is_empty() && error.lines().count() == 1 && error.contains(name), "{error}");
    }
}

#[test]
fn the_page_of_the_course_has_each_experiment_in_its_part() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("docs/laboratory/README.md")).unwrap();
    let mut on_page = Vec::new();
    for (at, section) in page.split("\n## Part ").skip(1).enumerate() {
        let heading = section.lines().next().unwrap().to_lowercase();
        let title = heading.strip_prefix(&format!("{}: ", at + 1)).expect("parts count from 1");
        let names = section.lines().filter_map(|row| row.strip_prefix('|')?.split('`').nth(1));
        on_page.extend(names.map(|name| format!("{title}: {name}")));
    }
    let all: Vec<Value> = serde_json::from_str(&quorate(root, "lab list -o json", 0).0).unwrap();
    let built_in = all.iter().map(|one| format!("{}: {}", one["part"], one["name"]));
    assert_eq!(on_page, Vec::from_iter(built_in.map(|line| line.replace('"', "").to_lowercase())));
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_plan_fails_with_its_bug_and_passes_without_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (out, _) = quorate(dir, "sim --seed 0 --bug vote-not-persisted --save-plan plan.jsonl", 1);
    assert!(out.contains("quorate sim --seed 0 --bug vote-not-persisted --trace"), "{out}");
    quorate(dir, "sim --plan plan.jsonl --scene scene.jsonl", 1);
    assert_eq!(held(dir), Some(false));
    quorate(dir, "sim --plan plan.jsonl --bug none", 0);
    quorate(dir, "sim --seeds 1 --bug vote-not-persisted", 1);
    quorate(dir, "sim --seed 0 --bug absent", 2);
}
