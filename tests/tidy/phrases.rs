//! Checks that the phrases in `phrases.md` do not become more frequent.
//!
//! A number in the table may be somewhat too large, so that branches which remove phrases at the
//! same time do not conflict.
//!
//! Phrases count in comments, pages and messages, also across line breaks; golden files do not
//! count. Identifiers and file names must contain none of the phrases, and none of the page's names.

use std::{collections::BTreeMap, fs, path::Path};

use super::{Source, collect, words};

const TABLE: &str = "tests/tidy/phrases.md";

/// The tolerance for numbers that are too large, in percent.
const SLACK: usize = 10;

/// The command that updates the table.
const UPDATE: &str = "UPDATE_EXPECT=1 cargo test --test tidy phrases";

/// The table itself, and files whose words cannot be changed.
const SKIPPED: &[&str] = &["tests/golden/", "tests/histories/", "tests/tidy/phrases"];

/// Names that users see: a field of the log.
const EXEMPT: &[&str] = &["passed_on_to"];

/// The endings of files with text for people.
const READ: &[&str] = &[".rs", ".md", ".proto", ".toml", ".txt"];

#[test]
fn discouraged_phrases_become_fewer() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut sources = Vec::new();
    collect(root, root, &mut sources);
    let table = fs::read_to_string(root.join(TABLE)).expect("the table can be read");
    let (counted, mut problems) = check(&table, &sources, SLACK);
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        fs::write(root.join(TABLE), counted).expect("the table can be written");
        problems.retain(|problem| !problem.contains(UPDATE));
    }
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn identifiers_and_file_names_use_the_terms_of_the_field() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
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

/// The table with updated numbers, and all violations, one per line.
fn check(table: &str, sources: &[Source], slack: usize) -> (String, Vec<String>) {
    let texts: Vec<(&str, String)> =
        sources.iter().filter(|source| is_read(&source.path)).map(plain).collect();
    let (mut counted, mut problems) = (String::new(), Vec::new());
    for line in table.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let most = cells.get(3).and_then(|cell| cell.parse::<usize>().ok());
        let (Some(most), &[_, avoid, write, ..]) = (most, &cells[..]) else {
            counted += &format!("{line}\n");
            continue;
        };
        let uses = |text: &str| avoid.split(", ").map(|phrase| count(text, phrase)).sum::<usize>();
        let found = texts.iter().map(|(path, text)| (uses(text), *path));
        let found: Vec<_> = found.filter(|(count, _)| *count > 0).collect();
        let count: usize = found.iter().map(|(count, _)| count).sum();
        counted += &format!("| {avoid} | {write} | {} |\n", count.min(most));
        if count > most {
            let files: Vec<&str> = found.iter().map(|(_, path)| *path).take(10).collect();
            problems.push(format!(
                "`{avoid}`: {count} times, at most {most}. Where you added it, write: {write}. \
                 It is in {}",
                files.join(", ")
            ));
        } else if count < most - most * slack / 100 {
            problems.push(format!(
                "`{avoid}`: only {count} times, but {most} in the table. Update the table: {UPDATE}"
            ));
        }
    }
    (counted, problems)
}

fn is_read(path: &str) -> bool {
    READ.iter().any(|ending| path.ends_with(ending))
        && !SKIPPED.iter().any(|skipped| path.starts_with(skipped))
}

/// A file's text in lower case on one line, without comment markers.
fn plain(source: &Source) -> (&str, String) {
    let mut text = String::with_capacity(source.text.len());
    for line in source.text.lines() {
        let line = line.trim_start().trim_start_matches(['/', '!', '#', '*', '>']);
        text.push(' ');
        text.push_str(line.trim_matches([' ', '\\']));
    }
    text.make_ascii_lowercase();
    (&source.path, text)
}

/// The number of occurrences of a phrase as whole words.
fn count(text: &str, phrase: &str) -> usize {
    let within = |c: char| c.is_alphanumeric() || c == '_';
    let whole =
        |at: usize| !text[..at].ends_with(within) && !text[at + phrase.len()..].starts_with(within);
    text.match_indices(phrase).filter(|(at, _)| whole(*at)).count()
}

#[test]
fn a_phrase_is_found_across_lines_and_not_within_words() {
    let source = |path: &str, text: &str| Source { path: path.into(), text: text.into() };
    let text = "/// It is\n/// told. \"It IS \\\n  told\". fn he_is_told() {} // this told\n";
    let sources = [source("src/a.rs", text), source("tests/golden/b.txt", "is told")];
    let table = |most| {
        format!(
            "# Phrases\n\n| Avoid | Write | Left |\n|--|--|--|\n| is told, lets go | receives | {most} |\n"
        )
    };
    assert_eq!(check(&table(2), &sources, 10), (table(2), Vec::new()));
    let (counted, problems) = check(&table(3), &sources, 10);
    assert!(counted == table(2) && problems[0].contains(UPDATE), "{problems:?}");
    let (counted, problems) = check(&table(1), &sources, 10);
    assert_eq!(counted, table(1));
    assert!(problems[0].contains("2 times, at most 1") && problems[0].contains("src/a.rs"));
    let many = [source("src/a.rs", &"is told\n".repeat(18))];
    assert!(check(&table(20), &many, 10).1.is_empty(), "a tenth is tolerated");
    assert!(!check(&table(21), &many, 10).1.is_empty());
}

#[test]
fn a_phrase_is_found_in_identifiers_and_file_names() {
    let table =
        "| Avoid | Write | Left |\n|--|--|--|\n| let go | release | 5 |\n| `Fate` | `Action` |\n";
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
