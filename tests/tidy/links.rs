//! Checks that links and paths in pages and comments resolve, and that the index has every page.
//!
//! It never follows a link to another site.

use std::{collections::BTreeSet, path::Path};

use super::{Source, collect};

/// The page that links to every page in `docs/`, or to its folder. It is the site's navigation too.
const INDEX: &str = "docs/SUMMARY.md";

/// A word that begins with one of these is a path.
const FOLDERS: &[&str] = &["crates/", "docs/", "tests/"];

#[test]
fn links_and_paths_resolve_and_the_index_has_every_page() {
    let root = crate::root();
    let mut sources = Vec::new();
    collect(root, root, &mut sources);
    let problems = check(&sources, &|path| root.join(path).exists());
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn broken_references_are_found() {
    let sources = [
        (INDEX, "[a](a.md#a-nodes-log) [b](a.md#code)\n[c](../c.md) [d](https://example.org)"),
        (
            "docs/a.md",
            "# A node's `log`\n```sh\n# code [e](e.md)\n```\n`tests/gone.rs`, tests/*.rs",
        ),
        ("docs/b.md", ""),
        ("src/lib.rs", "//! See docs/a.md and docs/gone.md.\nconst KEY: &str = \"docs/key\";"),
    ]
    .map(|(path, text)| Source { path: path.into(), text: text.into() });
    let exists = |path: &str| sources.iter().any(|source| source.path == path);
    let expected = [
        "docs/SUMMARY.md:1: docs/a.md has no heading #code",
        "docs/SUMMARY.md:2: c.md does not exist",
        "docs/a.md:5: tests/gone.rs does not exist",
        "src/lib.rs:1: docs/gone.md does not exist",
        "docs/b.md: add it to docs/SUMMARY.md",
    ];
    assert_eq!(check(&sources, &exists), expected);
}

/// All violations, one per line.
fn check(sources: &[Source], exists: &dyn Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    let mut indexed = BTreeSet::from([INDEX.to_owned()]);
    for source in sources {
        let path = &source.path;
        for (line, link) in links(source) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { resolve(path, file) };
            let page = sources.iter().find(|page| page.path == target && is_page(page));
            if !exists(&target) {
                found.push(format!("{path}:{line}: {target} does not exist"));
            } else if !anchor.is_empty() && page.is_some_and(|page| !has_anchor(page, anchor)) {
                found.push(format!("{path}:{line}: {target} has no heading #{anchor}"));
            }
            if path == INDEX {
                indexed.insert(target);
            }
        }
        for (line, named) in named_paths(source) {
            // A crate may name its own `tests/`.
            let mut folders = Path::new(path).ancestors().skip(1);
            if !folders.any(|folder| exists(&folder.join(named).to_string_lossy())) {
                found.push(format!("{path}:{line}: {named} does not exist"));
            }
        }
    }
    for page in sources.iter().filter(|page| is_page(page) && page.path.starts_with("docs/")) {
        let folder = page.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        if !indexed.contains(&page.path) && !indexed.contains(folder) {
            found.push(format!("{}: add it to {INDEX}", page.path));
        }
    }
    found
}

fn is_page(source: &Source) -> bool {
    source.path.ends_with(".md")
}

/// The lines of a page outside of its code blocks, with their numbers.
fn prose(page: &Source) -> impl Iterator<Item = (usize, &str)> {
    let mut in_block = false;
    (1..).zip(page.text.lines()).filter(move |(_, line)| {
        in_block ^= line.trim_start().starts_with("```");
        !in_block
    })
}

/// The targets of a page's relative links, with their lines.
fn links(source: &Source) -> Vec<(usize, &str)> {
    if !is_page(source) {
        return Vec::new();
    }
    let mut found = Vec::new();
    for (number, line) in prose(source) {
        let targets = line.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
        found.extend(targets.filter(|target| !target.contains(':')).map(|target| (number, target)));
    }
    found
}

/// The path from the root for a link in the page `from`.
fn resolve(from: &str, link: &str) -> String {
    let mut parts = Vec::from_iter(from.split('/'));
    parts.pop();
    for part in link.split('/').filter(|part| !["", "."].contains(part)) {
        if part != ".." || parts.pop().is_none() {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// Whether a heading has this anchor on GitHub.
fn has_anchor(page: &Source, anchor: &str) -> bool {
    prose(page).filter(|(_, line)| line.starts_with('#')).any(|(_, heading)| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "") == anchor
    })
}

/// The paths in a page or in comments, with their lines. Patterns and placeholders are left out.
fn named_paths(source: &Source) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    for (number, text) in (1..).zip(source.text.lines()) {
        let is_comment = ["//", "# "].iter().any(|start| text.trim_start().starts_with(start));
        if !is_page(source) && !is_comment {
            continue;
        }
        for word in text.split(|c: char| !c.is_alphanumeric() && !"/._-*{<".contains(c)) {
            let is_pattern = word.contains(['*', '{', '<'])
                || word.replace("README", "").contains(char::is_uppercase);
            if !is_pattern && FOLDERS.iter().any(|folder| word.starts_with(folder)) {
                found.push((number, word.trim_end_matches('.')));
            }
        }
    }
    found
}
