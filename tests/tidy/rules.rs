//! Checks the numbered rules of `docs/internals/rules.md`: each rule that code, tests or pages cite
//! exists, and so do the tests that the page names.
//!
//! A citation is "rule 13", "rules 9 and 22" or "rule L7", or the name of a test, `rule_13_..`.

use std::collections::BTreeSet;

use super::{Source, words};

/// The page that defines the rules.
pub(crate) const PAGE: &str = "docs/internals/rules.md";

/// All violations in the page and its citations, one per line.
pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    let Some(page) = sources.iter().find(|source| source.path == PAGE) else {
        return vec![format!("{PAGE} is missing")];
    };
    let (mut found, mut rules) = (Vec::new(), BTreeSet::new());
    for section in page.text.split("\n### Rule ").skip(1) {
        let rule = section.split(':').next().unwrap_or_default();
        if !rules.insert(rule) {
            found.push(format!("{PAGE}: rule {rule} is defined twice"));
        }
        let section = section.split("\n## ").next().unwrap_or_default();
        found.extend(check_tests(rule, section, sources));
    }
    for source in sources {
        for (line, rule) in cited(&source.text) {
            if !rules.contains(rule.as_str()) {
                found.push(format!("{}:{line}: {PAGE} has no rule {rule}", source.path));
            }
        }
    }
    found
}

/// Checks that the tests of a rule exist, or that the rule says that it has none.
fn check_tests(rule: &str, section: &str, sources: &[Source]) -> Vec<String> {
    let Some((_, tests)) = section.split_once("\nTests: ") else {
        let open = section.contains("\nNo test: ");
        let missing = format!("{PAGE}: rule {rule} has neither `Tests:` nor `No test:`");
        return if open { Vec::new() } else { vec![missing] };
    };
    let tests = tests.split("\n\n").next().unwrap_or_default();
    let names = tests.split('`').skip(1).step_by(2);
    let missing = names.filter(|name| !sources.iter().any(|source| has_test(source, name)));
    missing
        .map(|name| format!("{PAGE}: rule {rule} names the test `{name}`, which does not exist"))
        .collect()
}

/// Whether a file has a test of this name: a function, or a line of `planted!`.
fn has_test(source: &Source, name: &str) -> bool {
    let text = &source.text;
    source.path.ends_with(".rs")
        && (text.contains(&format!("fn {name}(")) || text.contains(&format!("\n    {name}: ")))
}

/// The rules that a text cites, with their lines.
fn cited(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let lower = text.to_ascii_lowercase();
    for (at, _) in lower.match_indices("rule") {
        if lower[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_') {
            continue;
        }
        let line = lower[..at].matches('\n').count() + 1;
        let after = &text[at + 4..];
        if let Some(name) = after.strip_prefix('_') {
            let number = name.split('_').next().unwrap_or_default();
            found.extend(number.parse().ok().map(|number: u32| (line, number.to_string())));
            continue;
        }
        let after = after.strip_prefix('s').unwrap_or(after);
        let numbers = after.trim_start_matches(['/', '!', '#', '*', ' ', '\n']);
        if numbers.len() < after.len() {
            found.extend(numbers_of(numbers).into_iter().map(|rule| (line, rule)));
        }
    }
    found
}

/// The numbers at the start of a text: `9`, `9 and 22`, `L1, L2, L5`.
fn numbers_of(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let list = text.split([';', '.', ':', ')', '|']).next().unwrap_or_default();
    for word in words(list) {
        let digits = word.strip_prefix('L').unwrap_or(word);
        if !digits.is_empty() && digits.chars().all(|c| c.is_ascii_digit()) {
            found.push(word.to_owned());
        } else if word != "and" || found.is_empty() {
            break;
        }
    }
    found
}

#[test]
fn citations_are_found_in_every_form() {
    let text = "A (rule 2).\n// See rules 9 and\n// 22, and others 7.\nRule L7: x. raft rules.\n\
                fn rule_04_a() {}\nrules L1, L2, 5; 6 rule\n//! 30. rules of 3";
    let found: Vec<_> = cited(text).into_iter().map(|(_, rule)| rule).collect();
    assert_eq!(found, ["2", "9", "22", "L7", "4", "L1", "L2", "5", "30"]);
    assert_eq!(cited(text)[2].0, 2);
}

#[test]
fn what_the_page_lacks_is_found() {
    let source = |path: &str, text: &str| Source { path: path.into(), text: text.into() };
    let page =
        "# Rules\n\n### Rule 1: A\n\nWhy.\n\nTests: `a`,\n`b`\n\n### Rule L2: B\n\nNo test: x.\n";
    let code = "//! X (rule 1; rule L2).\nfn a() {}\nplanted! {\n    b: Bug;\n}\n";
    assert_eq!(check(&[source(PAGE, page), source("a.rs", code)]), Vec::<String>::new());
    let found = check(&[source(PAGE, page), source("a.rs", "//! Rule 3.\nfn b() {}")]);
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[0].contains("the test `a`") && found[1].contains("no rule 3"), "{found:?}");
    let twice = "\n### Rule 1: A\n\nTests: `a`\n\n### Rule 1: B\n";
    let found = check(&[source(PAGE, twice), source("a.rs", "fn a() {}")]);
    assert!(found[0].contains("twice") && found[1].contains("neither"), "{found:?}");
    assert!(check(&[])[0].contains("missing"));
}
