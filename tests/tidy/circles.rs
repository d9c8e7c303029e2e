//! Checks for import cycles between the files of a crate.
//!
//! An import of a name that a `mod.rs` or `lib.rs` re-exports counts as an import of the file that
//! defines it. Tests do not count.

use std::collections::{BTreeMap, BTreeSet};

use super::{Source, code_of, words};

/// The number of files in each crate's largest cycle; crates without a cycle are not listed. The
/// numbers may only shrink.
pub(crate) const LARGEST: &[(&str, usize)] = &[("crates/libs/client/src", 2), ("src", 2)];

/// All violations, one per line.
pub(crate) fn check(sources: &[Source], largest: &[(&str, usize)]) -> Vec<String> {
    let mut crates: BTreeMap<&str, Vec<&Source>> = BTreeMap::new();
    for source in sources.iter().filter(|source| source.path.ends_with(".rs")) {
        if let Some((folder, _)) = split(&source.path) {
            crates.entry(folder).or_default().push(source);
        }
    }
    let mut found = Vec::new();
    for (folder, sources) in crates {
        let circle = largest_circle(folder, &sources);
        let most =
            largest.iter().find(|(listed, _)| *listed == folder).map_or(1, |(_, most)| *most);
        let count = circle.len().max(1);
        if count > most {
            found.push(format!(
                "{folder}: {count} files import each other in a cycle, at most {most}: {}",
                circle.into_iter().collect::<Vec<_>>().join(", ")
            ));
        } else if count < most {
            found.push(format!("{folder}: the largest cycle has {count} files: update LARGEST"));
        }
    }
    found
}

/// The folder of a file's crate, and the file's module path in it.
fn split(path: &str) -> Option<(&str, String)> {
    let at = if path.starts_with("src/") { 3 } else { path.find("/src/")? + 4 };
    if !path.starts_with("src/") && !path.starts_with("crates/") {
        return None;
    }
    let module = path[at + 1..].strip_suffix(".rs")?;
    let module = module.strip_suffix("/mod").unwrap_or(module);
    let module = if module == "lib" { "" } else { module };
    Some((&path[..at], module.replace('/', "::")))
}

/// The largest set of modules in which each imports all others, directly or indirectly.
fn largest_circle(folder: &str, sources: &[&Source]) -> BTreeSet<String> {
    let files: BTreeMap<String, String> = sources
        .iter()
        .filter_map(|source| split(&source.path).map(|(_, module)| (module, product(&source.text))))
        .filter(|(module, _)| !is_test(module))
        .collect();
    assert!(files.contains_key(""), "{folder} has no lib.rs");
    let graph: BTreeMap<&str, BTreeSet<String>> = files
        .iter()
        .map(|(module, code)| (module.as_str(), imports(module, code, &files)))
        .collect();
    let reach: BTreeMap<&str, BTreeSet<&str>> =
        graph.keys().map(|module| (*module, reached(&graph, module))).collect();
    let circle = |module: &&str| -> BTreeSet<String> {
        let others = reach[module].iter().filter(|other| reach[*other].contains(module));
        others.map(|other| (*other).to_owned()).collect()
    };
    graph.keys().map(circle).max_by_key(BTreeSet::len).unwrap_or_default()
}

fn reached<'a>(graph: &'a BTreeMap<&str, BTreeSet<String>>, start: &str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut open = vec![start];
    while let Some(module) = open.pop() {
        for next in graph.get(module).into_iter().flatten() {
            if found.insert(next.as_str()) {
                open.push(next);
            }
        }
    }
    found
}

/// The code without comments and unit tests.
fn product(text: &str) -> String {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    code_of(text)
}

fn is_test(module: &str) -> bool {
    module
        .split("::")
        .any(|part| ["tests", "fuzz", "testing", "model", "simulated", "brute"].contains(&part))
}

/// The files that a module's `use` lines refer to. Re-exports do not count.
fn imports(module: &str, code: &str, files: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for path in used(code, false) {
        if let Some(target) = resolve(module, &path, files, 0)
            && target != module
        {
            found.insert(target);
        }
    }
    found
}

/// The file that defines the item in a path; `None` for other crates.
fn resolve(
    module: &str,
    path: &[String],
    files: &BTreeMap<String, String>,
    depth: usize,
) -> Option<String> {
    let mut at: Vec<&str> = module.split("::").filter(|part| !part.is_empty()).collect();
    let mut rest = path;
    match path.first()?.as_str() {
        "crate" => at.clear(),
        "super" => drop(at.pop()),
        "self" => {}
        first => {
            let mut child = at.clone();
            child.push(first);
            if !files.contains_key(&child.join("::")) {
                return None;
            }
            return descend(child, &path[1..], files, depth);
        }
    }
    while rest.get(1).is_some_and(|part| part == "super") {
        at.pop();
        rest = &rest[1..];
    }
    descend(at, &rest[1..], files, depth)
}

fn descend<'a>(
    mut at: Vec<&'a str>,
    rest: &'a [String],
    files: &BTreeMap<String, String>,
    depth: usize,
) -> Option<String> {
    let Some((name, further)) = rest.split_first() else { return Some(at.join("::")) };
    let here = at.join("::");
    at.push(name);
    if files.contains_key(&at.join("::")) {
        return descend(at, further, files, depth);
    }
    // A re-exported name belongs to the file that defines it.
    let exported = used(files.get(&here)?, true).into_iter().find(|path| path.last() == Some(name));
    match exported {
        Some(path) if depth < 8 => resolve(&here, &path, files, depth + 1).or(Some(here)),
        _ => Some(here),
    }
}

/// The paths of all `use` statements, or of those that re-export.
fn used(code: &str, exported: bool) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for statement in code.split(';') {
        let Some((before, tree)) = statement.rsplit_once("use ") else { continue };
        let before = before.rsplit(['\n', '}', '{']).next().unwrap_or_default().trim();
        let public = before.starts_with("pub");
        if (!before.is_empty() && !public) || public != exported {
            continue;
        }
        leaves(tree, &mut Vec::new(), &mut found);
    }
    found
}

/// Adds each path in a `use` tree.
fn leaves(tree: &str, before: &mut Vec<String>, found: &mut Vec<Vec<String>>) {
    let tree = tree.trim();
    if let Some(group) = tree.strip_prefix('{') {
        let (mut depth, mut part) = (0_usize, String::new());
        for c in group.chars() {
            match c {
                '{' => depth += 1,
                '}' if depth == 0 => break,
                '}' => depth -= 1,
                ',' if depth == 0 => {
                    leaves(&std::mem::take(&mut part), before, found);
                    continue;
                }
                _ => {}
            }
            part.push(c);
        }
        if !part.trim().is_empty() {
            leaves(&part, before, found);
        }
        return;
    }
    match tree.split_once("::") {
        Some((first, rest)) => {
            before.push(first.trim().to_owned());
            leaves(rest, before, found);
            before.pop();
        }
        None => {
            let mut path = before.clone();
            path.extend(words(tree).next().filter(|name| *name != "self").map(String::from));
            found.push(path);
        }
    }
}

#[test]
fn a_circle_is_found_through_re_exports() {
    let source = |path: &str, text: &str| Source { path: path.into(), text: text.into() };
    let sources = [
        source("crates/x/src/lib.rs", "mod a;\nmod b;\nmod c;\npub use b::B;"),
        source("crates/x/src/a.rs", "use crate::{B, c::C};"),
        source("crates/x/src/b.rs", "use super::a::A;"),
        source("crates/x/src/c.rs", "use std::fmt;\n#[cfg(test)]\nmod tests {\n use crate::B;"),
    ];
    assert_eq!(
        check(&sources, &[]),
        ["crates/x/src: 2 files import each other in a cycle, at most 1: a, b"]
    );
    assert!(check(&sources, &[("crates/x/src", 2)]).is_empty());
    assert!(check(&sources, &[("crates/x/src", 3)])[0].contains("update LARGEST"));
}
