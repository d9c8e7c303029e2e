//! Checks of the project's rules: floors, deterministic code, the size of files, their
//! descriptions, and local paths.
//!
//! The checks are functions of sources, so that the tests below can check that each detects planted
//! errors. ARCHITECTURE.md and CONTRIBUTING.md explain the rules.

use std::{fs, path::Path};

/// The floor of each folder in `src/`. A folder may import from lower floors, and from its own
/// floor without a cycle. Between the crates in `crates/`, cargo enforces the same.
const FLOORS: &[(&str, u8)] = &[("local", 0), ("testing", 0), ("cli", 1)];

/// Files and folders with deterministic code: time, randomness and I/O are passed as arguments.
const DETERMINISTIC: &[&str] = &[
    "crates/base/types/src/",
    "crates/server/raft/src/",
    "crates/server/state-machine/src/",
    "crates/server/persistent-query/src/",
    "crates/server/kafka/src/groups/coordinator/",
    "crates/libs/resilience/src/backoff.rs",
    "crates/libs/resilience/src/breaker/circuit.rs",
    "crates/libs/resilience/src/rate_limit/gcra.rs",
    "crates/libs/resilience/src/retry_budget.rs",
    "crates/libs/balance/src/outlier/",
    "crates/libs/balance/src/load/ewma.rs",
    "crates/server/api/src/limits/shed/shedder.rs",
    "crates/libs/client/src/lease/state.rs",
    "crates/libs/health/src/report.rs",
    "crates/libs/health/src/state.rs",
    "crates/lab/sim/src/",
    "crates/lab/experiments/src/",
    "crates/libs/saga/src/protocol/",
    "crates/libs/shard/src/protocol/",
    "crates/libs/sql/src/",
    "crates/libs/dataflow/src/",
    "crates/libs/transaction/src/protocol/",
    "crates/server/replica/src/replica.rs",
    "crates/server/replica/src/replica/",
    "crates/server/replica/src/calls/table.rs",
    "crates/server/replica/src/calls/grant.rs",
    "crates/server/replica/src/limits/lag.rs",
    "crates/server/replica/src/time/lessor.rs",
    "crates/server/replica/src/members/levels.rs",
    "crates/server/replica/src/streaming/steps.rs",
    "crates/server/replica/src/streaming/changes.rs",
    "crates/server/replica/src/streaming/events.rs",
    "crates/server/etcd/src/services/watch/multiplexer.rs",
];

/// What deterministic code must not use: crates, modules of `std`, and identifiers.
const BANNED_CRATES: &[&str] = &["tokio", "tonic", "rand", "fastrand", "getrandom"];
const BANNED_STD: &[&str] = &["time", "net", "fs", "thread", "env", "process"];
const BANNED_WORDS: &[&str] =
    &["HashMap", "HashSet", "RandomState", "thread_rng", "new_v4", "now_v7"];

/// The maximum number of lines of a file.
const MOST_LINES: usize = 600;

/// Older files above the limit, with their size. The numbers may only shrink.
const LONGER: &[(&str, usize)] = &[];

/// Files with their own limit.
const SHORTER: &[(&str, usize)] =
    &[("bin/quorate.rs", 150), ("README.md", 170), ("ARCHITECTURE.md", 300)];

/// Prefixes of local paths. Each is in two parts, so that this file does not contain them.
const MACHINE_PATHS: &[(&str, &str)] = &[
    ("/wo", "rk/"),
    ("/tmp/", "wt/"),
    ("/tmp/", "td/"),
    ("/ro", "ot/"),
    ("/ho", "me/"),
    ("/Us", "ers/"),
];

mod cycles;
mod gate;
mod layers;
mod links;
mod markdown;
mod modules;
mod names;
mod plants;
mod programs;
mod pronouns;
mod quotes;
mod rules;
mod sleeps;
mod tiers;

/// A file of the repository.
struct Source {
    path: String,
    text: String,
}

/// The folder of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this is tests/tidy")
}

#[test]
fn the_house_is_tidy() {
    let root = root();
    let mut sources = Vec::new();
    collect(root, root, &mut sources);
    assert!(sources.iter().any(|source| source.path == "src/lib.rs"), "no sources were found");
    let mut problems = problems(&sources, LONGER);
    problems.extend(cycles::check(&sources));
    problems.extend(gate::check(&sources));
    problems.extend(layers::check(&sources));
    problems.extend(markdown::check(&sources));
    problems.extend(plants::check(&sources));
    problems.extend(programs::check(&sources));
    problems.extend(pronouns::check(&sources));
    problems.extend(rules::check(&sources));
    problems.extend(quotes::check(&sources));
    problems.extend(sleeps::check(&sources));
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn no_code_of_a_node_plants_a_bug() {
    let root = root();
    let mut sources = Vec::new();
    for folder in ["bin", "src", "crates"] {
        collect(root, &root.join(folder), &mut sources);
    }
    let allowed = [
        "crates/base/types/",
        "crates/lab/sim/",
        "crates/lab/search/",
        "crates/lab/experiments/",
        "crates/lab/explore/",
    ];
    for Source { path, .. } in sources.iter().filter(|source| source.text.contains("Planting")) {
        assert!(allowed.iter().any(|folder| path.starts_with(folder)), "{path} (decision 29)");
    }
}

/// Pages and their sections that name tests or conformance parts: in lists, or in the last column of tables.
const EVIDENCE: &[(&str, &str)] = &[
    ("benches/balance/README.md", "Comparison with other balancers"),
    ("docs/guarantees.md", "Further features"),
    ("docs/guarantees.md", "What always holds"),
    ("docs/guarantees.md", "What it does"),
    ("docs/internals/permission-tests.md", "Known leaks"),
];

#[test]
fn the_files_that_architecture_names_exist() {
    let root = root();
    let page = fs::read_to_string(root.join("ARCHITECTURE.md")).expect("the page can be read");
    let mut named = page.split('`').skip(1).step_by(2).filter(|name| name.contains('/'));
    let folders = ["", "crates/server", "crates/server/state-machine/src", "crates/libs/sql/src"];
    let exists = |name: &str| folders.iter().any(|folder| root.join(folder).join(name).exists());
    assert_eq!(
        named.find(|name| !name.contains('\n') && !exists(name)),
        None,
        "ARCHITECTURE.md names it"
    );
    assert!(page.len() < 18_000, "ARCHITECTURE.md has {} bytes: move details to docs/", page.len());
}

#[test]
fn the_tests_that_pages_name_exist() {
    let root = root();
    let mut sources = Vec::new();
    for folder in ["src", "crates", "tests"] {
        collect(root, &root.join(folder), &mut sources);
    }
    for (page, section) in EVIDENCE {
        let text = fs::read_to_string(root.join(page)).expect("the repository can be read");
        let start = format!("\n## {section}\n");
        let (_, section) = text.split_once(&start).expect("it has the section");
        let section = section.split("\n## ").next().expect("there is a first part");
        // A list's item also has prose, in which only words joined by underscores name a test.
        let is_test = |name: &str| {
            name.split('_').count() > 2
                && name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'))
        };
        let mut names = Vec::new();
        for line in section.lines() {
            let cell = line.rsplit('|').nth(1).filter(|_| line.starts_with('|'));
            let is_open =
                cell.is_some_and(|cell| cell.trim() == "open") || line.ends_with(": open.");
            assert!(!is_open, "{page}: open bugs belong in issues");
            let spans = cell.unwrap_or(line).split('`').skip(1).step_by(2);
            names.extend(spans.filter(|name| match cell {
                Some(_) => !name.ends_with(".md"),
                None => is_test(name) || name.starts_with(".ci/conformance "),
            }));
        }
        let least = if *page == "docs/guarantees.md" { 15 } else { 20 };
        assert!(names.len() > least, "{page} was not read: {names:?}");
        for name in names {
            if let Some(parts) = name.strip_prefix(".ci/conformance ") {
                for part in parts.split(' ') {
                    let script = root.join("tests/conformance").join(part).join("run");
                    assert!(script.exists(), "{page}: no conformance part {part}");
                }
                continue;
            }
            let test = format!("fn {name}(");
            assert!(sources.iter().any(|source| source.text.contains(&test)), "{page}: no {name}");
        }
    }
}

/// A sum of no series is no series, so such an alert is silent when all nodes are down.
#[test]
fn no_documented_query_compares_an_aggregate_with_zero() {
    let rows = include_str!("../../docs/reference/metrics.md").lines();
    let mut aggregates = rows.filter(|row| row.contains("`sum") || row.contains("`count"));
    assert_eq!(aggregates.find(|row| row.contains(") == 0")), None, "use absent()");
}

/// The crate `quorate` builds the whole server.
#[test]
fn the_guides_import_from_the_small_crates() {
    let root = root();
    let mut guides = Vec::new();
    collect(root, &root.join("docs/guides"), &mut guides);
    assert!(!guides.is_empty(), "no guides were found");
    for Source { path, text } in &guides {
        assert_eq!(text.lines().find(|line| line.contains("use quorate::")), None, "{path}");
    }
}

/// All violations, one per line.
fn problems(sources: &[Source], longer: &[(&str, usize)]) -> Vec<String> {
    let mut found = Vec::new();
    for source in sources {
        found.extend(check_machine_paths(source));
        found.extend(check_size(source, longer));
        if source.path.ends_with(".rs") {
            found.extend(check_opening(source));
            found.extend(check_floor(source));
            found.extend(check_determinism(source));
        }
    }
    found.extend(check_exceptions(sources, longer));
    found
}

/// Checks that a folder imports only from its own and lower floors.
fn check_floor(source: &Source) -> Vec<String> {
    let Some(folder) = folder_of(&source.path) else { return Vec::new() };
    let Some(floor) = floor_of(folder) else {
        return vec![format!(
            "{}: add the folder `{folder}` to FLOORS in tests/tidy/main.rs",
            source.path
        )];
    };
    let mut found = Vec::new();
    for (line, name) in names_after(&code_of(&source.text), "crate") {
        if let Some(above) = floor_of(&name).filter(|above| *above > floor) {
            let path = &source.path;
            found.push(format!(
                "{path}:{line}: `{folder}` (floor {floor}) must not import `{name}` (floor {above})"
            ));
        }
    }
    found
}

/// Checks that deterministic code uses no clock, network, files, threads, hash order or randomness.
fn check_determinism(source: &Source) -> Vec<String> {
    let path = &source.path;
    let decides = DETERMINISTIC.iter().any(|part| path.starts_with(part));
    if !decides {
        return Vec::new();
    }
    // It starts no thread, and depends on no other.
    let mut code = code_of(&source.text).replace("std::thread::panicking()", "");
    if path.ends_with("tests.rs") {
        // Tests read pages while they run, so that an edit of a page recompiles nothing.
        code = code.replace("std::fs::read_to_string", "");
    }
    let mut found = Vec::new();
    for (line, name) in names_after(&code, "std") {
        if BANNED_STD.contains(&name.as_str()) {
            found.push(format!(
                "{}:{line}: deterministic code must not use std::{name}",
                source.path
            ));
        }
    }
    for (number, line) in code.lines().enumerate() {
        for word in words(line) {
            if BANNED_WORDS.contains(&word) || BANNED_CRATES.contains(&word) {
                found.push(format!(
                    "{}:{}: deterministic code must not use {word}",
                    source.path,
                    number + 1
                ));
            }
        }
    }
    found
}

/// Checks the size of a file.
fn check_size(source: &Source, longer: &[(&str, usize)]) -> Option<String> {
    let lines = source.text.lines().count();
    let path = source.path.as_str();
    let own = longer.iter().chain(SHORTER).find(|(listed, _)| *listed == path);
    let most = match own {
        Some((_, most)) => *most,
        None if path.ends_with(".rs") => MOST_LINES,
        None => return None,
    };
    (lines > most).then(|| format!("{path}: {lines} lines, at most {most}: split the file"))
}

/// Checks that the list of longer files only shrinks.
fn check_exceptions(sources: &[Source], longer: &[(&str, usize)]) -> Vec<String> {
    let mut found = Vec::new();
    for (path, most) in longer {
        let Some(source) = sources.iter().find(|source| source.path == *path) else {
            found.push(format!(
                "{path}: does not exist: remove it from LONGER in tests/tidy/main.rs"
            ));
            continue;
        };
        let lines = source.text.lines().count();
        if lines <= MOST_LINES {
            found.push(format!(
                "{path}: only {lines} lines: remove it from LONGER in tests/tidy/main.rs"
            ));
        } else if lines < *most {
            found.push(format!(
                "{path}: shrank to {lines} lines: update LONGER in tests/tidy/main.rs"
            ));
        }
    }
    found
}

/// Checks that a file starts with its description.
fn check_opening(source: &Source) -> Option<String> {
    (!source.text.starts_with("//!"))
        .then(|| format!("{}: must start with `//!` and a description", source.path))
}

/// Checks that a file contains no local paths.
fn check_machine_paths(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in source.text.lines().enumerate() {
        for (start, rest) in MACHINE_PATHS {
            let path = format!("{start}{rest}");
            if line.contains(&path) {
                found.push(format!(
                    "{}:{}: contains the local path {path}",
                    source.path,
                    number + 1
                ));
            }
        }
    }
    found
}

fn folder_of(path: &str) -> Option<&str> {
    path.strip_prefix("src/")?.split_once('/').map(|(folder, _)| folder)
}

fn floor_of(folder: &str) -> Option<u8> {
    FLOORS.iter().find(|(name, _)| *name == folder).map(|(_, floor)| *floor)
}

/// The words in a line: sequences of letters, digits and underscores.
fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The first names in all paths that start with `root`, with their lines: `a` in `root::a::b`, and
/// `a` and `b` in `root::{a, b::{c, d}}`.
fn names_after(code: &str, root: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let pattern = format!("{root}::");
    for (at, _) in code.match_indices(&pattern) {
        let whole = !code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':');
        if !whole {
            continue;
        }
        let line = code[..at].lines().count().max(1);
        let rest = &code[at + pattern.len()..];
        if let Some(group) = rest.strip_prefix('{') {
            found.extend(names_in_group(group).into_iter().map(|name| (line, name)));
        } else if let Some(name) = words(rest.split("::").next().unwrap_or_default()).next() {
            found.push((line, name.to_owned()));
        }
    }
    found
}

/// The first names of a group's parts, up to the brace that closes it.
fn names_in_group(group: &str) -> Vec<String> {
    let (mut names, mut depth, mut part) = (Vec::new(), 0_usize, String::new());
    for c in group.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                names.extend(words(&std::mem::take(&mut part)).next().map(String::from))
            }
            _ if depth == 0 => part.push(c),
            _ => {}
        }
    }
    names.extend(words(&part).next().map(String::from));
    names
}

/// The text without comments and the content of plain strings; line numbers remain.
fn code_of(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    for line in text.lines() {
        let (mut inside, mut escaped, mut previous) = (false, false, ' ');
        for c in line.chars() {
            if inside {
                inside = escaped || c != '"';
                escaped = c == '\\' && !escaped;
            } else if c == '"' && previous != '\'' {
                inside = true;
            } else if c == '/' && previous == '/' {
                code.pop();
                break;
            } else {
                code.push(c);
            }
            previous = c;
        }
        code.push('\n');
    }
    code
}

/// Reads all text files of the project in `folder`.
fn collect(root: &Path, folder: &Path, sources: &mut Vec<Source>) {
    let entries = fs::read_dir(folder).expect("the repository can be read");
    for entry in entries.map(|entry| entry.expect("the repository can be read")) {
        let (path, name) = (entry.path(), entry.file_name());
        let name = name.to_string_lossy();
        let skipped =
            ["target", ".git", "generated", "quorate-data", ".venv", "node_modules", "Cargo.lock"];
        if skipped.contains(&name.as_ref()) {
            continue;
        }
        if path.is_symlink() {
            continue;
        }
        if path.is_dir() {
            collect(root, &path, sources);
        } else if let Ok(text) = fs::read_to_string(&path) {
            let path = path.strip_prefix(root).expect("below the root").to_string_lossy();
            sources.push(Source { path: path.replace('\\', "/"), text });
        }
    }
}

/// The violations in one planted file.
fn planted(path: &str, text: &str) -> Vec<String> {
    let text = format!("//! Planted.\n{text}\n");
    problems(&[Source { path: path.to_owned(), text }], &[])
}

#[test]
fn reaching_up_is_found() {
    let bad = [
        "use crate::cli::Handle;",
        "use crate::{\n    pb,\n    cli::{Handle, Feed},\n};",
        "fn f() { crate::cli::run(); }",
        "pub(crate) use crate::cli;",
    ];
    for text in bad {
        let found = planted("src/local/wal.rs", text);
        assert!(found.len() == 1 && found[0].contains("must not import"), "{text}: {found:?}");
    }
    assert!(planted("src/local/wal.rs", bad[1])[0].starts_with("src/local/wal.rs:2:"));
}

#[test]
fn importing_downward_and_sideways_is_fine() {
    let good = "use crate::{raft::Entry, types::{node, Term}, wire::status};\n// crate::cli\n\
                const WHY: &str = \"crate::cli\";";
    assert_eq!(planted("src/local/wal.rs", good), Vec::<String>::new());
}

#[test]
fn a_folder_without_a_floor_is_found() {
    assert!(planted("src/attic/box.rs", "")[0].contains("to FLOORS"));
}

#[test]
fn what_the_deterministic_floors_must_not_name_is_found() {
    let bad = [
        "use tokio::sync::mpsc;",
        "fn f(_: tonic::Status) {}",
        "use std::time::Instant;",
        "use std::{collections::BTreeMap, fs};",
        "let listener = std::net::TcpListener::bind(a);",
        "use std::{io::{self, Write}, thread::spawn};",
        "use std::collections::HashMap;",
        "let id = Uuid::new_v4();",
    ];
    for text in bad {
        for path in [
            "crates/server/raft/src/log/entries.rs",
            "crates/lab/sim/src/world.rs",
            "crates/server/replica/src/replica.rs",
        ] {
            assert_eq!(planted(path, text).len(), 1, "{path}: {text}");
        }
        assert_eq!(
            planted("crates/libs/resilience/src/limiter.rs", text),
            Vec::<String>::new(),
            "{text}"
        );
    }
    let good = "use std::{collections::BTreeMap, fmt};\n// tokio, HashMap and std::time\n\
                fn time() { log(\"tokio\") } // std::fs";
    assert_eq!(planted("crates/server/raft/src/log/entries.rs", good), Vec::<String>::new());
}

#[test]
fn a_file_that_is_too_long_is_found_and_exceptions_only_shrink() {
    let long = |lines: usize| Source {
        path: "crates/server/raft/src/raft.rs".to_owned(),
        text: "//! Long.\n".repeat(lines),
    };
    assert_eq!(problems(&[long(600)], &[]), Vec::<String>::new());
    assert!(problems(&[long(601)], &[])[0].contains("601 lines"));
    let listed: &[(&str, usize)] = &[("crates/server/raft/src/raft.rs", 700)];
    assert_eq!(problems(&[long(700)], listed), Vec::<String>::new());
    assert!(problems(&[long(701)], listed)[0].contains("at most 700"));
    assert!(problems(&[long(650)], listed)[0].contains("shrank"));
    assert!(problems(&[long(500)], listed)[0].contains("remove it from"));
    assert!(problems(&[], listed)[0].contains("does not exist"));
    let main = Source { path: "bin/quorate.rs".into(), text: "//! Main.\n".repeat(151) };
    assert!(problems(&[main], &[])[0].contains("at most 150"));
}

#[test]
fn a_file_without_its_duty_is_found() {
    let source = Source {
        path: "crates/server/raft/src/log/entries.rs".into(),
        text: "use core::fmt;\n".into(),
    };
    assert!(problems(&[source], &[])[0].contains("must start with"));
}

#[test]
fn a_path_of_somebodys_machine_is_found() {
    for (start, rest) in MACHINE_PATHS {
        let text = format!("See {start}{rest}notes.md.\n");
        let source = Source { path: "docs/notes.md".into(), text };
        assert_eq!(problems(&[source], &[]).len(), 1);
    }
}
