//! Checks that no variable is named by a pronoun: a name says what its value is.
//!
//! The check reads Rust code, also the examples in comments and pages. It allows Rust's idiom
//! `let this = self.get_mut()`, where `this` replaces `self`.

use super::{Source, names::identifiers, words};

const PRONOUNS: &[&str] = &["it", "its", "this", "that", "these", "those", "them"];

/// All lines of code that contain a pronoun as an identifier.
pub(super) fn check(sources: &[Source]) -> Vec<String> {
    let mut problems = Vec::new();
    for source in sources {
        let mut replaces_self = false;
        for line in identifiers(&rust_of(source)).lines().map(str::trim) {
            replaces_self &= !words(line).any(|word| word == "fn");
            replaces_self |= line.starts_with("let this = ") && line.contains("self");
            let is_vague =
                |word: &&str| PRONOUNS.contains(word) && !(replaces_self && *word == "this");
            if let Some(word) = words(line).find(is_vague) {
                problems.push(format!("{}: rename `{word}` after its value: {line}", source.path));
            }
        }
    }
    problems
}

/// The Rust code of a file, followed by that of its examples.
fn rust_of(Source { path, text }: &Source) -> String {
    if path.ends_with(".rs") {
        let lines = text.lines().map(str::trim_start);
        let docs = lines.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
        text.clone() + &examples(&Vec::from_iter(docs).join("\n"), &["\n", "no_run", "rust"])
    } else if path.ends_with(".md") {
        examples(text, &["rust"])
    } else {
        String::new()
    }
}

/// The fenced blocks of a page that begin with one of the tags.
fn examples(page: &str, tags: &[&str]) -> String {
    let blocks = page.split("```").skip(1).step_by(2);
    blocks.filter(|block| tags.iter().any(|tag| block.starts_with(tag))).collect()
}

#[test]
fn a_pronoun_is_found_in_code_and_examples_but_not_in_prose() {
    let found = |path: &str, text: &str| check(&[Source { path: path.into(), text: text.into() }]);
    let bad = [
        "rows.map(|it| 1)",
        "if let Some(that) = row {}",
        "for (_, them) in rows {}",
        "let this = Self::new();",
        "let this = self.get_mut();\nfn next() { run(|this| 1) }",
        "/// ```\n/// let its = 1;\n/// ```",
    ];
    for text in bad {
        assert_eq!(found("src/a.rs", text).len(), 1, "{text}");
    }
    assert_eq!(found("a.md", "Run it:\n```rust\nlet it = 1;\n```\n```sh\necho it\n```").len(), 1);
    let good = "/// Polls it.\nlet this = self.get_mut();\nthis.split(\"is it\"); // or that";
    assert_eq!(found("src/a.rs", good), Vec::<String>::new());
}
