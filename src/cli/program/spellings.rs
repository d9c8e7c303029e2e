//! Other spellings that work: singular and plural, verbs with the same meaning, and `NAME --prefix`.
//!
//! The help shows none of them. A verb here never deletes or overwrites anything; for such verbs,
//! `hints.rs` only names the command.

use std::{ffi::OsString, iter};

use clap::{ArgMatches, Command, CommandFactory as _, error::ContextKind};

use crate::cli::{Cli, common::file, program::hints};

/// Both forms of each noun. `nodes` is missing, because nobody expects it to start a node.
const NOUNS: &[[&str; 2]] = &[
    ["archive", "archives"],
    ["backup", "backups"],
    ["binding", "bindings"],
    ["cluster", "clusters"],
    ["common-name", "common-names"],
    ["completion", "completions"],
    ["config", "configs"],
    ["election", "elections"],
    ["erasure", "erasures"],
    ["event", "events"],
    ["group", "groups"],
    ["hash", "hashes"],
    ["issuer", "issuers"],
    ["kv", "kvs"],
    ["limit", "limits"],
    ["lock", "locks"],
    ["member", "members"],
    ["namespace", "namespaces"],
    ["outbox", "outboxes"],
    ["resource", "resources"],
    ["restore", "restores"],
    ["role", "roles"],
    ["saga", "sagas"],
    ["service", "services"],
    ["session", "sessions"],
    ["setting", "settings"],
    ["shard", "shards"],
    ["token", "tokens"],
    ["topic-default", "topic-defaults"],
    ["transaction", "transactions"],
    ["user", "users"],
];

/// Verbs, and the words that mean the same. If a noun has several verbs for a word, the first wins.
const VERBS: &[(&str, &[&str])] = &[
    ("list", &["ls"]),
    ("get", &["show", "cat"]),
    ("read", &["cat"]),
    ("describe", &["show", "status", "info", "inspect"]),
    ("watch", &["tail", "follow"]),
    ("subscribe", &["tail", "follow", "watch"]),
    ("append", &["publish", "produce"]),
    ("create", &["add", "new"]),
    ("open", &["create", "new"]),
];

/// The program as it parses a command line.
pub(super) fn program() -> Command {
    with_aliases(file::refuse_dashes(Cli::command()))
}

fn with_aliases(mut parent: Command) -> Command {
    let nouns = NOUNS.iter().flat_map(|&[one, many]| [(one, many), (many, one)]);
    // The commands of `bench` load a cluster, whatever their names.
    let verbs = if parent.get_name() == "bench" { [].as_slice() } else { VERBS };
    let verbs = verbs.iter().flat_map(|&(verb, words)| words.iter().map(move |&word| (verb, word)));
    for (known, word) in nouns.chain(verbs) {
        let Some(name) = parent.find_subcommand(known).map(Command::get_name) else { continue };
        let name = name.to_owned();
        if parent.find_subcommand(word).is_none() && hints::special(&parent, word).is_none() {
            // Unlike `mut_subcommand`, this keeps the order.
            parent = parent.mut_subcommands(|command| {
                if command.get_name() == name { command.alias(word) } else { command }
            });
        }
    }
    parent.mut_subcommands(with_aliases)
}

/// Parses `NAME --prefix` as `--prefix NAME`, if the error is that the flag has no value.
///
/// Commands that delete or grant by prefix declare both forms with `NameOrPrefix`, and never get here.
pub(super) fn prefix_as_switch(arguments: &[OsString], error: &clap::Error) -> Option<ArgMatches> {
    let context = |kind| error.get(kind).map(ToString::to_string);
    if context(ContextKind::InvalidArg)? != "--prefix <PREFIX>"
        || !context(ContextKind::InvalidValue)?.is_empty()
    {
        return None;
    }
    let mut arguments = arguments.to_vec();
    let flag = arguments.remove(arguments.iter().position(|word| word == "--prefix")?);
    let without = program().try_get_matches_from(&arguments).ok()?;
    let name = prefix(&without).or_else(|| value(&without, "stream"))?;
    arguments.insert(arguments.iter().rposition(|word| word == name)?, flag);
    program().try_get_matches_from(arguments).ok()
}

/// The prefix of a list, if it stands without its flag.
pub(super) fn prefix(matches: &ArgMatches) -> Option<&str> {
    value(matches, "under")
}

/// The text of an argument of the innermost command, if it has one with this id.
fn value<'a>(matches: &'a ArgMatches, id: &str) -> Option<&'a str> {
    let innermost = iter::successors(Some(matches), |outer| Some(outer.subcommand()?.1)).last()?;
    innermost.try_get_one::<String>(id).ok()?.map(String::as_str)
}
