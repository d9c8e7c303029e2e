//! Rejects changes of what is replicated that have no feature level (decision 26).
//!
//! `crates/server/state-machine/levels.txt` must list all fields and enum values of commands and their outcomes,
//! and all numeric constants of the state machine. The lines of a released level never change. This
//! test is here, so that the list can be renewed before anything that includes it is built.

use std::{collections::BTreeSet, env, fs, path::Path};

use prost_types::{DescriptorProto, EnumDescriptorProto};

use crate::compatibility_tests::{releases, today};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
const LIST: &str = "crates/server/state-machine/levels.txt";

/// The code whose constants decide what is stored: the state machine, and checkpoints of queries.
const SOURCES: [&str; 3] =
    ["base/proto/src/lib.rs", "server/state-machine/src", "libs/sql/src/engine/graph.rs"];

/// Tests, and code that applying an entry never runs.
const EXEMPT: [&str; 7] =
    ["scrub", "test", "fuzz", "format", "snapshot/stream", "snapshot/frames", "level"];

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(path)).expect("the file is readable")
}

/// A field or an enum value.
struct Member {
    parent: String,
    /// The message or enum that it contains; empty for scalars.
    child: String,
    fact: String,
}

fn add_members(
    members: &mut Vec<Member>,
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
) {
    for message in messages {
        let parent = format!("{scope}.{}", message.name());
        for field in &message.field {
            let child = field.type_name().trim_start_matches('.').replace("quorate.", "");
            let fact = format!("field {parent} {} {} {child}", field.number(), field.name());
            members.push(Member { parent: parent.clone(), child, fact });
        }
        add_members(members, &parent, &message.nested_type, &message.enum_type);
    }
    for (of, value) in enums.iter().flat_map(|of| of.value.iter().map(move |value| (of, value))) {
        let parent = format!("{scope}.{}", of.name());
        let fact = format!("value {parent} {} {}", value.number(), value.name());
        members.push(Member { parent, child: String::new(), fact });
    }
}

fn add_constants(facts: &mut BTreeSet<String>, path: &str) {
    if let Ok(folder) = fs::read_dir(format!("{ROOT}/crates/{path}")) {
        for entry in folder {
            let name = entry.expect("it is readable").file_name().display().to_string();
            let child = format!("{path}/{name}");
            if !EXEMPT.iter().any(|word| child.contains(word)) {
                add_constants(facts, &child);
            }
        }
        return;
    }
    let text = read(&format!("crates/{path}"));
    let code = text.split("mod tests {").next().unwrap_or_default();
    for rest in code.split("const ").skip(1) {
        let Some((name, rest)) = rest.split_once(": ") else { continue };
        let Some((value, _)) = rest.split_once(" =").and_then(|(_, rest)| rest.split_once(';'))
        else {
            continue;
        };
        let is_constant = !name.contains(char::is_lowercase);
        if is_constant && !value.contains('"') {
            // A message gains absent fields when its proto grows, and is still encoded as before.
            let lines = value.lines().filter(|line| !line.ends_with(": None,"));
            let value = lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ");
            let (_group, file) = path.split_once('/').expect("a crate is in a group");
            facts.insert(format!("const {} {name} = {value}", file.replace("/src", "")));
        }
    }
}

/// Everything that needs a level.
fn facts() -> BTreeSet<String> {
    let mut members = Vec::new();
    for file in today().file {
        let scope = file.package().replace("quorate.", "");
        add_members(&mut members, &scope, &file.message_type, &file.enum_type);
    }
    let mut facts = BTreeSet::new();
    // Outcomes are stored for retries.
    let mut open = vec!["command.v1.Command", "command.v1.Outcome"];
    while let Some(parent) = open.pop() {
        for member in members.iter().filter(|member| member.parent == parent) {
            // `level.rs` adds this one, at the level for tests.
            if member.child == "command.v1.TestCommand" {
                continue;
            }
            if facts.insert(member.fact.trim_end().to_owned()) {
                open.push(&member.child);
            }
        }
    }
    SOURCES.iter().for_each(|path| add_constants(&mut facts, path));
    let timers = read("crates/server/state-machine/src/core/timers.rs");
    let kinds = timers.lines().filter_map(|line| line.trim().split_once(", \""));
    facts.extend(kinds.map(|(kind, _)| format!("timer {kind}")));
    facts
}

/// The facts of a list with their levels.
fn lines(list: &str) -> impl Iterator<Item = (u32, &str)> {
    let lines = list.lines().filter_map(|line| line.split_once(' '));
    lines.filter_map(|(level, fact)| Some((level.parse().ok()?, fact)))
}

/// The facts up to a level. A constant may move to another file.
fn released(list: &str, up_to: u32) -> Vec<(u32, &str)> {
    let levels = level_named("FIRST_LEVEL")..=up_to;
    let mut facts: Vec<_> = lines(list)
        .filter(|(level, _)| levels.contains(level))
        .map(|(level, fact)| (level, fact.rsplit(".rs ").next().unwrap_or(fact)))
        .collect();
    facts.sort_unstable();
    facts
}

/// The list with all facts, sorted. New ones get the level `open`, the first that no release has. Only
/// released levels keep lines that no longer hold. What a merge may have left is dropped: markers of
/// conflicts, repeated lines, and higher levels.
fn renewed(list: &str, facts: &BTreeSet<String>, open: u32) -> String {
    let is_kept = |&(level, fact): &(u32, &str)| {
        let holds = facts.contains(fact) || fact.starts_with("limit ");
        (1..open).contains(&level) || level <= open && holds
    };
    let mut kept: BTreeSet<_> = lines(list).filter(is_kept).collect();
    let listed: BTreeSet<_> = kept.iter().map(|(_, fact)| *fact).collect();
    let new = facts.iter().map(String::as_str).filter(|fact| !listed.contains(fact));
    kept.extend(new.map(|fact| (open, fact)));
    let head = list.lines().filter(|line| line.starts_with('#')).map(|line| format!("{line}\n"));
    head.chain(kept.iter().map(|(level, fact)| format!("{level} {fact}\n"))).collect()
}

/// The value of a constant in `level.rs`.
fn level_named(name: &str) -> u32 {
    let source = read("crates/server/state-machine/src/core/level.rs");
    let (_, rest) = source.split_once(&format!("const {name}: u32 = ")).expect("it is defined");
    rest.split(';').next().and_then(|level| level.parse().ok()).expect("a number")
}

#[test]
fn everything_that_is_replicated_has_a_level() {
    let (newest, open) = (level_named("FEATURE_LEVEL"), level_named("RELEASED_LEVEL") + 1);
    let facts = facts();
    let holds = |fact: &str| facts.contains(fact) || fact.starts_with("limit ");
    let mut list = read(LIST);
    if env::var_os("UPDATE_EXPECT").is_some() {
        list = renewed(&list, &facts, open);
        fs::write(Path::new(ROOT).join(LIST), &list).expect("the list is writable");
    }
    let listed: BTreeSet<_> = lines(&list).map(|(_, fact)| fact).collect();
    let changed: Vec<_> = listed.iter().filter(|fact| !holds(fact)).collect();
    let new: Vec<_> = facts.iter().filter(|fact| !listed.contains(fact.as_str())).collect();
    assert!(
        changed.is_empty() && new.is_empty(),
        "changed, although old entries must apply as before: {changed:#?}\nwithout a level: \
         {new:#?}\nSee the head of {LIST}"
    );
    assert!(
        lines(&list).all(|(level, _)| level <= newest),
        "open level {open}, as CONTRIBUTING.md shows"
    );
}

#[test]
fn released_levels_do_not_change() {
    let (list, last) = (read(LIST), level_named("RELEASED_LEVEL"));
    for root in releases() {
        let before = fs::read_to_string(root.join(LIST)).expect("each release has the list");
        let level = lines(&before).map(|(level, _)| level).max().expect("it has lines");
        assert!(level <= last, "a release has level {level}: raise RELEASED_LEVEL");
        assert!(
            released(&list, level) == released(&before, level),
            "a released level has changed: give the change level {}, as CONTRIBUTING.md shows",
            last + 1
        );
    }
}
