//! Checks the form of pages: short lines, short cells, and blocks of Rust that are whole doc tests.

use super::Source;

/// The maximum number of characters of a line.
const LINE_MAX: usize = 200;

/// The maximum number of characters of a table's cell, without the targets of links.
const CELL_MAX: usize = 160;

/// The file that includes pages as doc tests.
const DOC_TESTS: &str = "src/lib.rs";

/// All violations, one per line.
pub(super) fn check(sources: &[Source]) -> Vec<String> {
    let doc_tests = sources.iter().find(|source| source.path == DOC_TESTS);
    let mut found = Vec::new();
    for Source { path, text } in sources.iter().filter(|source| source.path.ends_with(".md")) {
        let mut language = None;
        for (number, line) in (1..).zip(text.lines()) {
            let code = line.trim_start();
            if let Some(name) = code.strip_prefix("```") {
                language = language.xor(Some(name));
            }
            let is_rust = language.is_some_and(|name| name.starts_with("rust"));
            let problem = if line.chars().count() > LINE_MAX {
                "wrap this line"
            } else if is_rust && (code == "#" || code.starts_with("# ")) {
                "GitHub shows this hidden line; write a whole function"
            } else if language.is_none() && code.starts_with('|') && has_paragraph(code) {
                "a cell has a paragraph; use a list"
            } else {
                continue;
            };
            found.push(format!("{path}:{number}: {problem}"));
        }
        let has_tests =
            text.lines().any(|line| line.starts_with("```rust") && !line.contains("ignore"));
        let is_tested = doc_tests.is_some_and(|file| file.text.contains(&format!("\"../{path}\"")));
        if has_tests && !is_tested {
            found.push(format!("{path}: add it to the doc tests in {DOC_TESTS}"));
        }
    }
    found
}

/// Whether a cell of a row is long, or has more than two sentences.
fn has_paragraph(row: &str) -> bool {
    row.split(" | ").any(|cell| {
        let targets = cell.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
        let hidden: usize = targets.map(|(target, _)| target.chars().count() + 4).sum();
        let starts = |rest: &&str| rest.starts_with(|c: char| c.is_uppercase() || "`[".contains(c));
        cell.chars().count() - hidden > CELL_MAX
            || cell.split(". ").skip(1).filter(starts).count() > 1
    })
}

#[test]
fn long_lines_paragraphs_in_cells_and_hidden_or_untested_rust_are_found() {
    let (long, target) = ("word ".repeat(33), "x".repeat(170));
    let page = format!(
        "{long}{long}\n| {long} |\n| One. Two. Three. |\n| One. [Two]({target}) |\n\
         ```sh\n# a comment\n```\n```rust\n# fn hidden() {{}}\n#[derive(Debug)]\n```\n# A heading"
    );
    let sources = [("a.md", &*page), ("b.md", "```rust\n```"), (DOC_TESTS, "\"../b.md\"")]
        .map(|(path, text)| Source { path: path.into(), text: text.into() });
    let expected = [
        "a.md:1: wrap this line",
        "a.md:2: a cell has a paragraph; use a list",
        "a.md:3: a cell has a paragraph; use a list",
        "a.md:9: GitHub shows this hidden line; write a whole function",
        "a.md: add it to the doc tests in src/lib.rs",
    ];
    assert_eq!(check(&sources), expected);
}
