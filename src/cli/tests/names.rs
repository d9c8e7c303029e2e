//! The rules for the names of commands and flags, checked on the whole tree of commands.

use std::collections::BTreeMap;

use clap::{Command, CommandFactory as _};

use super::parse;
use crate::cli::Cli;

/// The commands with verbs that manage no objects of a cluster.
const NOT_NOUNS: [&str; 7] = ["archive", "auth", "backup", "bench", "lab", "restore", "sim"];

/// The commands that start or test clusters. Their flags are settings, and have a page of their own.
const NOT_CLIENTS: [&str; 7] = ["up", "node", "bench", "lab", "sim", "check", "web"];

/// All commands, also hidden ones, by their words after `quorate`.
fn commands() -> Vec<(String, Command)> {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let below = |path: &str, command: &Command| {
        let named = |sub: &Command| format!("{path} {}", sub.get_name()).trim_start().to_owned();
        Vec::from_iter(command.get_subcommands().map(|sub| (named(sub), sub.clone())))
    };
    let (mut open, mut all) = (below("", &root), Vec::new());
    while let Some((path, command)) = open.pop() {
        open.extend(below(&path, &command));
        all.push((path, command));
    }
    all
}

#[test]
fn every_noun_has_list_and_describe() {
    for (path, command) in commands() {
        if command.has_subcommands() && !NOT_NOUNS.contains(&path.as_str()) {
            for verb in ["list", "describe"] {
                assert!(command.find_subcommand(verb).is_some(), "add `quorate {path} {verb}`");
            }
        }
    }
}

#[test]
fn a_flag_is_a_switch_everywhere_or_nowhere_and_one_idea_has_one_flag() {
    let mut first = BTreeMap::new();
    for (path, command) in commands() {
        if path.split(' ').next().is_some_and(|word| NOT_CLIENTS.contains(&word)) {
            continue;
        }
        for flag in command.get_arguments().filter(|flag| !flag.is_hide_set()) {
            let Some(name) = flag.get_long() else { continue };
            let takes_value = flag.get_action().takes_values();
            let (other, expected) =
                first.entry(name.to_owned()).or_insert_with(|| (path.clone(), takes_value));
            assert_eq!(takes_value, *expected, "--{name} in `{path}` and in `{other}`");
            assert!(!["owner", "author", "instance-id"].contains(&name), "`{path}`: use --as");
            if name == "require-lock" {
                let mut flags = command.get_arguments();
                assert!(flags.any(|flag| flag.get_long() == Some("fencing-token")), "`{path}`");
            }
        }
    }
}

#[test]
fn every_command_has_an_example() {
    for (path, command) in commands() {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let has_example = help.contains("  quorate ") || help.contains("| quorate ");
        let is_exempt = command.has_subcommands() || command.is_hide_set();
        assert!(has_example || is_exempt, "`quorate {path}` has no example");
    }
}

#[test]
fn a_prefix_may_stand_before_its_flag_or_without_it() {
    for line in [
        "kv delete a/ --prefix",
        "lock watch a/ --prefix",
        "config watch a/ --prefix",
        "config list a/",
        "role grant r read key a/ --prefix",
    ] {
        parse(&format!("quorate {line}"));
    }
}
