//! Checks that the files and subfolders of each folder do not import each other in a cycle.
//!
//! Each path in the code counts, also in a macro. A name belongs to the file that defines it, so a
//! re-export hides no cycle. A folder's own `mod.rs` is one of its files. Tests do not count.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{
    Source,
    modules::{self, Segments, Tree},
};

/// The imports among the children of one folder: for each importer and imported child, one example.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, String>>;

/// The child that stands for a folder's `mod.rs`, `lib.rs` or `main.rs`.
const OWN_FILE: &str = "self";

/// All violations, each with one line for each import in the cycle.
pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    let files = modules::files(sources);
    let mut found = BTreeSet::new();
    let mut roots = modules::roots(&files);
    roots.retain(|root| !root.split('/').any(|folder| folder == "tests"));
    for root in roots {
        let tree = modules::tree(&files, root);
        for (folder, graph) in graphs(&tree) {
            for cycle in graph.keys().filter_map(|child| shortest_cycle(&graph, child)) {
                let steps = cycle.iter().zip(cycle.iter().cycle().skip(1));
                let imports = steps.map(|(from, to)| format!("\n    {}", graph[from][to]));
                found.insert(format!(
                    "{}: a cycle of imports: {} -> {}{}",
                    tree[&folder].file,
                    cycle.join(" -> "),
                    cycle[0],
                    imports.collect::<String>()
                ));
            }
        }
    }
    found.into_iter().collect()
}

/// The graph of each folder. An import belongs to the innermost folder that holds both files.
fn graphs<'a>(tree: &Tree<'a>) -> BTreeMap<Segments<'a>, Graph<'a>> {
    let mut graphs: BTreeMap<Segments, Graph> = BTreeMap::new();
    for (name, module) in tree {
        // A module that imports from its descendants only depends on them if its code uses the name.
        let imports = module.imports.iter().map(|import| (&import.path, true));
        for (path, is_import) in imports.chain(module.paths.iter().map(|path| (path, false))) {
            let Some(target) = resolve(tree, name, path, 0) else { continue };
            let from = file_module(tree, name);
            let to = file_module(tree, &target.module);
            let names_only_a_module = target.is_module && (!is_import || from.starts_with(&to));
            if names_only_a_module || from == to || is_import && to.starts_with(&from) {
                continue;
            }
            let shared = from.iter().zip(&to).take_while(|(from, to)| from == to).count();
            let child = |module: &Segments<'a>| module.get(shared).copied().unwrap_or(OWN_FILE);
            let graph = graphs.entry(from[..shared].to_vec()).or_default();
            graph.entry(child(&from)).or_default().entry(child(&to)).or_insert_with(|| {
                let path = path.join("::").replace("::!", "!");
                format!("{} uses `{path}` of {}", module.file, tree[&to].file)
            });
        }
    }
    graphs
}

/// The outermost module in the same file.
fn file_module<'a>(tree: &Tree<'a>, name: &[&'a str]) -> Segments<'a> {
    match name.split_last() {
        Some((_, parent)) if tree[parent].file == tree[name].file => file_module(tree, parent),
        _ => name.to_vec(),
    }
}

/// What a path names: a module, or an item in it.
struct Target<'a> {
    module: Segments<'a>,
    is_module: bool,
}

/// Resolves a path in the module `scope`. Returns `None` for other crates and for variables.
fn resolve<'a>(
    tree: &Tree<'a>,
    scope: &[&'a str],
    path: &[&'a str],
    depth: usize,
) -> Option<Target<'a>> {
    /// Globs may import each other, and `use name::name` refers to itself.
    const DEPTH_MAX: usize = 6;
    let item_of = |module: &[&'a str]| Target { module: module.to_vec(), is_module: false };
    let Some((first, rest)) = path.split_first() else {
        return Some(Target { module: scope.to_vec(), is_module: true });
    };
    let module = &tree[scope];
    let child = [scope, &[*first]].concat();
    match (*first, rest) {
        _ if depth > DEPTH_MAX => None,
        ("crate", _) => resolve(tree, &[], rest, depth),
        ("self", _) => resolve(tree, scope, rest, depth),
        ("super", _) => resolve(tree, scope.split_last()?.1, rest, depth),
        (_, ["!"]) if module.macros.contains(first) => Some(item_of(scope)),
        (_, ["!"]) => {
            let mut definitions = tree.iter().filter(|(_, module)| module.macros.contains(first));
            let only = definitions.next().filter(|_| definitions.next().is_none());
            only.map(|(name, _)| item_of(name))
        }
        (_, [_, ..]) if tree.contains_key(&child) => resolve(tree, &child, rest, depth),
        _ => {
            let follow = |prefix: &[&'a str], rest: &[&'a str]| {
                resolve(tree, scope, &[prefix, rest].concat(), depth + 1)
            };
            if let Some(import) = module.imports.iter().find(|import| import.name == *first) {
                follow(&import.path, rest)
            } else if tree.contains_key(&child) {
                resolve(tree, &child, rest, depth)
            } else if module.items.contains(first) {
                Some(item_of(scope))
            } else {
                let globs = module.imports.iter().filter(|import| import.name == "*");
                let mut sources = globs.filter(|glob| glob.path.first() != Some(first));
                sources.find_map(|glob| {
                    let source = follow(&glob.path, &[]).filter(|source| source.is_module)?;
                    resolve(tree, &source.module, path, depth + 1)
                })
            }
        }
    }
}

/// The shortest cycle through `start`, beginning with its first child in alphabetical order.
fn shortest_cycle<'a>(graph: &Graph<'a>, start: &'a str) -> Option<Vec<&'a str>> {
    let mut seen = BTreeSet::new();
    let mut open = VecDeque::from([vec![start]]);
    while let Some(mut route) = open.pop_front() {
        for next in graph.get(route.last()?).into_iter().flat_map(BTreeMap::keys) {
            if *next == start {
                let first = (0..route.len()).min_by_key(|at| route[*at])?;
                route.rotate_left(first);
                return Some(route);
            }
            if seen.insert(next) {
                open.push_back([&route[..], &[*next]].concat());
            }
        }
    }
    None
}

/// Checks a crate in which the folder `a` imports `b.rs`, after adding `code` to `b.rs`.
fn planted(code: &str) -> Vec<String> {
    let files = [
        ("x/Cargo.toml", "[package]"),
        ("x/src/lib.rs", "mod a; mod b; pub use a::{Low as Renamed}; pub use b::*;"),
        ("x/src/a/mod.rs", "mod high; mod low; pub use self::{high::High, low::Low};"),
        ("x/src/a/high.rs", "pub struct High(crate::B);"),
        ("x/src/a/low.rs", "pub struct Low; macro_rules! low { () => {} }"),
        ("x/src/b.rs", &format!("pub struct B; {code}")),
    ];
    check(&files.map(|(path, text)| Source { path: path.into(), text: text.into() }))
}

#[test]
fn a_cycle_between_a_folder_and_a_file_is_found_although_no_files_form_one() {
    let expected = "x/src/lib.rs: a cycle of imports: a -> b -> a
    x/src/a/high.rs uses `crate::B` of x/src/b.rs
    x/src/b.rs uses `crate::a::Low` of x/src/a/low.rs";
    assert_eq!(planted("use crate::a::Low;"), [expected]);
}

#[test]
fn each_form_of_an_import_counts() {
    for code in [
        "use super::{a::{self, Low}};",
        "pub use crate::Renamed;",
        "fn f() { crate::a::Low::new(); }",
        "fn f(_: &'static str, _: char) { g('\"', r#\"\"\"#, ..super::Renamed) }",
        "use super::*; fn f(_: Renamed) {}",
        "fn f() { low!(); }",
        "macro_rules! m { () => { $crate::Renamed } }",
        "mod inner { use super::super::a::Low; }",
        "#[cfg(test)] use std::fmt; use crate::Renamed;",
    ] {
        assert_eq!(planted(code).len(), 1, "{code}");
    }
}

#[test]
fn tests_comments_and_strings_do_not_count() {
    for code in [
        "#[cfg(test)] mod tests { use crate::a::Low; }",
        "#[cfg(test)] fn f<A, B>() { crate::a::Low; }",
        "/// [crate::a::Low]\nconst NAME: &str = \"\\\"\n crate::a::Low\";",
    ] {
        assert_eq!(planted(code), [""; 0], "{code}");
    }
}
