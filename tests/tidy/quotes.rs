//! Checks that a block of Rust that begins with `// From PATH` quotes that file.
//!
//! Indentation may differ, and a line `// ...` stands for lines that are left out.

use crate::Source;

pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for page in sources.iter().filter(|source| source.path.ends_with(".md")) {
        for block in page.text.split("```") {
            let Some(block) = block.strip_prefix("rust,ignore\n// From ") else { continue };
            let (path, quote) = block.split_once('\n').unwrap_or_default();
            let file = sources.iter().find(|source| source.path == path);
            let code = file.map(|file| unindented(&file.text)).unwrap_or_default();
            if !quote.split("// ...\n").all(|part| code.contains(&unindented(part))) {
                found.push(format!("{}: a quote differs from {path}", page.path));
            }
        }
    }
    found
}

fn unindented(text: &str) -> String {
    Vec::from_iter(text.trim().lines().map(str::trim)).join("\n")
}

#[test]
fn a_quote_that_differs_from_its_file_is_found() {
    let problems = |quote: &str| {
        let page =
            Source { path: "a.md".into(), text: format!("```rust,ignore\n// From {quote}```") };
        check(&[page, Source { path: "a.rs".into(), text: "  one\n  two\n  three\n".into() }]).len()
    };
    assert_eq!(problems("a.rs\none\n// ...\nthree\n"), 0);
    assert_eq!(problems("a.rs\none\nthree\n"), 1);
    assert_eq!(problems("b.rs\none\n"), 1);
}
