//! Checks the boundaries of the request layer (decision 36), and the width of folders.

use std::collections::{BTreeMap, BTreeSet};

use super::{Source, code_of, words};

/// Crates, and the words that neither their code nor their manifests may contain.
const BANNED: &[(&str, &[&str])] = &[
    ("crates/server/api/", TRANSPORTS),
    ("crates/server/replica/", TRANSPORTS),
    ("crates/server/grpc/", BELOW_THE_API),
    ("crates/server/etcd/", BELOW_THE_API),
    ("crates/server/flagd/", BELOW_THE_API),
    ("crates/server/http/", BELOW_THE_API),
    ("crates/server/kafka/", BELOW_THE_API),
    ("crates/server/xds/", BELOW_THE_API),
];
const BELOW_THE_API: &[&str] = &["quorate_replica", "quorate_raft", "quorate_storage"];
const TRANSPORTS: &[&str] = &["tonic", "http", "http_body", "hyper", "h2", "axum"];

/// The request layer, which must not pass on the replica's handle.
const API: &str = "crates/server/api/src/";

/// The maximum number of modules on one level of a crate's `src/`, without tests.
const MODULES_MAX: usize = 22;

/// All violations, one per line.
pub(crate) fn check(sources: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for Source { path, text } in sources {
        let code = match path.rsplit('.').next() {
            Some("rs") => code_of(text),
            Some("toml") => text.replace('-', "_"),
            _ => continue,
        };
        let banned = BANNED.iter().filter(|(folder, _)| path.starts_with(folder));
        for word in banned.flat_map(|(_, banned)| *banned) {
            if words(&code).any(|used| used == *word) {
                found.push(format!("{path}: must not name {word} (decision 36)"));
            }
        }
        if path.starts_with(API) && exposes_handle(&code) {
            found.push(format!("{path}: gives front ends the replica's handle (decision 36)"));
        }
    }
    found.extend(wide_folders(sources));
    found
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

#[test]
fn a_transport_below_the_front_ends_is_found() {
    assert_eq!(planted("crates/server/api/src/read.rs", "fn f(_: tonic::Status) {}"), 1);
    assert_eq!(planted("crates/server/replica/Cargo.toml", "http-body.workspace = true"), 1);
    assert_eq!(planted("crates/server/api/src/read.rs", "// tonic and http"), 0);
}

#[test]
fn a_way_from_a_front_end_to_the_replica_is_found() {
    assert_eq!(planted("crates/server/grpc/Cargo.toml", "quorate-replica.workspace = true"), 1);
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
