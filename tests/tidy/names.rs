//! Checks that identifiers and file names contain none of the words in `names.md`.

use std::{collections::BTreeMap, fs};

use super::{Source, collect, words};

const TABLE: &str = "tests/tidy/names.md";

/// The table itself, and files whose words cannot be changed.
const SKIPPED: &[&str] = &["tests/golden/", "tests/histories/", "tests/tidy/names"];

/// Names that users see: a field of the log.
const EXEMPT: &[&str] = &["passed_on_to"];

/// The endings of files with text for people.
const READ: &[&str] = &[".rs", ".md", ".proto", ".toml", ".txt"];

#[test]
fn identifiers_and_file_names_use_the_terms_of_the_field() {
    let root = crate::root();
    let mut sources = Vec::new();
    collect(root, root, &mut sources);
    let table = fs::read_to_string(root.join(TABLE)).expect("the table can be read");
    let problems = check_names(&table, &sources);
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

/// All identifiers and file names that contain an entry of the page's tables, one per line.
fn check_names(table: &str, sources: &[Source]) -> Vec<String> {
    let mut banned = Vec::new();
    for line in table.lines().filter(|line| line.starts_with("| ") && !line.contains("| Write |")) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        banned.extend(cells[1].split(", ").map(|avoid| (split_name(avoid), cells[2])));
    }
    // Each name is checked once, and reported with one of its files.
    let mut names = BTreeMap::new();
    let sources = sources.iter().filter(|source| is_read(&source.path));
    for Source { path, text } in sources {
        names.insert(path.clone(), path);
        if path.ends_with(".rs") {
            for name in words(&identifiers(text)) {
                if !names.contains_key(name) && !EXEMPT.contains(&name) {
                    names.insert(name.to_owned(), path);
                }
            }
        }
    }
    let mut problems = Vec::new();
    for (name, path) in names {
        let parts = split_name(&name);
        if let Some((avoid, write)) = banned.iter().find(|(avoid, _)| parts.contains(avoid)) {
            problems.push(format!("{path}: `{name}` contains `{}`; write: {write}", avoid.trim()));
        }
    }
    problems
}

/// Rust code without comments and strings, including strings of several lines.
pub(super) fn identifiers(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(['"', '/', '\'']) {
        let (before, from) = rest.split_at(at);
        code += before;
        code.push(' ');
        let after = &from[1..];
        rest = if from.starts_with("//") {
            after.split_once('\n').map_or("", |(_, rest)| rest)
        } else if from.starts_with('"') && before.ends_with("r#") {
            after.split_once("\"#").map_or("", |(_, rest)| rest)
        } else if from.starts_with('"') {
            let has_escapes = !before.ends_with('r');
            let mut escaped = false;
            let end = |c: char| {
                let is_end = c == '"' && !escaped;
                escaped = has_escapes && c == '\\' && !escaped;
                is_end
            };
            after.split_once(end).map_or("", |(_, rest)| rest)
        } else {
            // A quotation mark as a character begins no string.
            from.strip_prefix("'\"'").or_else(|| from.strip_prefix("'\\\"'")).unwrap_or(after)
        };
    }
    code + rest
}

/// The words of a name in lower case, each between spaces: ` let go ` for `let_go` and `LetGo`.
fn split_name(name: &str) -> String {
    let mut spaced = String::new();
    for c in name.chars() {
        if c.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(if c.is_alphanumeric() { c } else { ' ' });
    }
    format!(" {} ", spaced.trim().to_lowercase())
}

fn is_read(path: &str) -> bool {
    READ.iter().any(|ending| path.ends_with(ending))
        && !SKIPPED.iter().any(|skipped| path.starts_with(skipped))
}

#[test]
fn a_phrase_is_found_in_identifiers_and_file_names() {
    let table = "| Avoid | Write |\n|--|--|\n| let go | release |\n| `Fate` | `Action` |\n";
    let found = |path: &str, text: &str| {
        check_names(table, &[Source { path: path.into(), text: text.into() }])
    };
    let bad = ["fn let_go() {}", "struct LetGoLater;", "const LET_GO: u8 = 0;", "f('\"', a_fate)"];
    for text in bad {
        assert_eq!(found("src/a.rs", text).len(), 1, "{text}");
    }
    assert_eq!(
        found("docs/let-go.md", "fate"),
        ["docs/let-go.md: `docs/let-go.md` contains `let go`; write: release"]
    );
    assert_eq!(found("src/fate/a.rs", "").len(), 1);
    let good = "fn outlet_good(sulfate: u8) { f(\"a \\\"\n fate\", r#\"\"fate\"\"#) } // let_go";
    assert_eq!(found("src/a.rs", good), Vec::<String>::new());
}
