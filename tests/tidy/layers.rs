//! Checks the boundaries of the request layer (decision 36) and of `crates/base`, and the width of folders.

use std::collections::{BTreeMap, BTreeSet};

use super::{Source, code_of, words};

/// Crates, and the words that neither their code nor their manifests may contain.
const BANNED: &[(&str, &[&str])] = &[
    ("crates/server/api/", TRANSPORTS),
    ("crates/server/replica/", TRANSPORTS),
    ("crates/server/listener/", BELOW_THE_API),
];
const BELOW_THE_API: &[&str] = &["quorate_replica", "quorate_raft", "quorate_storage"];
const TRANSPORTS: &[&str] = &["tonic", "http", "http_body", "hyper", "h2", "axum"];

/// The only crate of the server that may depend on a front end.
const ASSEMBLY: &str = "crates/server/server/";

/// The request layer, which must not pass on the replica's handle.
const API: &str = "crates/server/api/src/";

/// The maximum number of modules on one level of a crate's `src/`, without tests.
const MODULES_MAX: usize = 22;

/// All violations, one per line.
pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    let front_ends = front_ends(sources);
    for Source { path, text } in sources {
        let code = match path.rsplit('.').next() {
            Some("rs") => code_of(text),
            Some("toml") => text.replace('-', "_"),
            _ => continue,
        };
        let banned = BANNED.iter().filter(|(folder, _)| path.starts_with(folder));
        let mut banned = Vec::from_iter(banned.flat_map(|(_, banned)| *banned).copied());
        for (folder, name) in &front_ends {
            if path.starts_with(folder) {
                banned.extend(BELOW_THE_API);
            } else if path.starts_with("crates/server/") && !path.starts_with(ASSEMBLY) {
                banned.push(name);
            }
        }
        for word in banned {
            if words(&code).any(|used| used == word) {
                found.push(format!("{path}: must not name {word} (decision 36)"));
            }
        }
        if path.starts_with(API) && exposes_handle(&code) {
            found.push(format!("{path}: gives front ends the replica's handle (decision 36)"));
        }
    }
    found.extend(libraries_in_base(sources));
    found.extend(wide_folders(sources));
    found
}

/// The dependencies of `crates/base` on `crates/libs`, including those of tests.
fn libraries_in_base(sources: &[Source]) -> Vec<String> {
    let libraries: BTreeSet<String> = sources
        .iter()
        .filter_map(|source| source.path.strip_prefix("crates/libs/")?.strip_suffix("/Cargo.toml"))
        .map(|folder| format!("quorate_{}", folder.replace('-', "_")))
        .collect();
    let mut found = Vec::new();
    for Source { path, text } in sources {
        if !path.starts_with("crates/base/") || !path.ends_with("/Cargo.toml") {
            continue;
        }
        let manifest = text.replace('-', "_");
        for library in &libraries {
            if words(&manifest).any(|word| word == library.as_str()) {
                found.push(format!("{path}: must not depend on {library} in crates/libs"));
            }
        }
    }
    found
}

/// The folders and names of the front ends: the crates that use the listener, except the assembly.
fn front_ends(sources: &[Source]) -> Vec<(&str, String)> {
    let users = sources.iter().filter(|source| source.text.contains("\nquorate-listener"));
    let folders = users.filter_map(|source| source.path.strip_suffix("Cargo.toml"));
    folders
        .filter(|folder| *folder != ASSEMBLY)
        .filter_map(|folder| {
            let name = folder.strip_prefix("crates/server/")?.trim_end_matches('/');
            Some((folder, format!("quorate_{}", name.replace('-', "_"))))
        })
        .collect()
}

/// Whether a public item exports or returns `Handle`, or a public field holds it. Taking one is fine.
fn exposes_handle(code: &str) -> bool {
    code.split("pub ").skip(1).any(|item| {
        let exposed = if item.starts_with("use ") {
            item.split(';').next()
        } else if item.lines().next().is_some_and(|line| words(line).any(|word| word == "fn")) {
            item.split('{').next().and_then(|head| head.rsplit_once("->")).map(|(_, result)| result)
        } else {
            item.lines().next()
        };
        exposed.is_some_and(|text| words(text).any(|word| word == "Handle"))
    })
}

fn wide_folders(sources: &[Source]) -> Vec<String> {
    let mut folders: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for path in sources.iter().filter_map(|source| source.path.strip_suffix(".rs")) {
        let is_source = path.starts_with("src/") || path.contains("/src/");
        if !is_source || path.split('/').any(|part| part == "tests") {
            continue;
        }
        for (at, _) in path.match_indices('/') {
            let module = path[at + 1..].split('/').next().unwrap_or_default();
            if !["mod", "lib", "main"].contains(&module) {
                folders.entry(&path[..at]).or_default().insert(module);
            }
        }
    }
    let wide = folders.into_iter().filter(|(_, modules)| modules.len() > MODULES_MAX);
    wide.map(|(folder, modules)| {
        format!("{folder}: {} modules, at most {MODULES_MAX}: group them", modules.len())
    })
    .collect()
}

fn planted(path: &str, text: &str) -> usize {
    check(&[Source { path: path.to_owned(), text: text.to_owned() }]).len()
}

fn front_end(name: &str, dependency: &str) -> Source {
    let text = format!("name = \"quorate-{name}\"\nquorate-listener = {{}}\n{dependency} = {{}}");
    Source { path: format!("crates/server/{name}/Cargo.toml"), text }
}

#[test]
fn only_the_assembly_may_depend_on_a_front_end() {
    let found = |user| check(&[front_end("grpc", "tonic"), front_end(user, "quorate-grpc")]).len();
    assert_eq!((found("xds"), found("server")), (1, 0));
}

#[test]
fn a_base_crate_that_depends_on_a_library_is_found() {
    for (dependency, expected) in [("quorate-balance", 1), ("quorate-types", 0)] {
        let library =
            Source { path: "crates/libs/balance/Cargo.toml".to_owned(), text: String::new() };
        let text = format!("{dependency}.workspace = true");
        let base = Source { path: "crates/base/net/Cargo.toml".to_owned(), text };
        assert_eq!(check(&[library, base]).len(), expected, "{dependency}");
    }
}

#[test]
fn a_transport_below_the_front_ends_is_found() {
    assert_eq!(planted("crates/server/api/src/read.rs", "fn f(_: tonic::Status) {}"), 1);
    assert_eq!(planted("crates/server/replica/Cargo.toml", "http-body.workspace = true"), 1);
    assert_eq!(planted("crates/server/api/src/read.rs", "// tonic and http"), 0);
}

#[test]
fn a_way_from_a_front_end_to_the_replica_is_found() {
    assert_eq!(check(&[front_end("grpc", "quorate-replica")]).len(), 1);
    for (text, expected) in [
        ("pub use quorate_replica::{\n    Needs,\n    Handle,\n};", 1),
        ("pub fn node(\n    &self,\n) -> &Handle {", 1),
        ("struct Api {\n    pub node: Handle,\n}", 1),
        ("pub(crate) node: Handle,\npub fn new(node: Handle) -> Self {", 0),
    ] {
        assert_eq!(planted("crates/server/api/src/lib.rs", text), expected, "{text}");
    }
}

#[test]
fn a_folder_with_too_many_modules_is_found() {
    let module = |n| Source { path: format!("src/cli/m{n}/mod.rs"), text: String::new() };
    let sources: Vec<Source> = (0..=MODULES_MAX).map(module).collect();
    assert_eq!((check(&sources).len(), check(&sources[1..]).len()), (1, 0));
}
