//! docs/reference/settings.md lists all settings, no others, and their real defaults.
//!
//! The settings come from the definitions of the command line. There is no second list here.

use std::collections::BTreeSet;

use clap::{Arg, Command, CommandFactory as _};

use crate::{
    cli::Cli,
    server::{Config, Settings},
};

static PAGE: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
    std::fs::read_to_string("docs/reference/settings.md").expect("the page exists")
});
const NODE: &str = "Settings of a node";
const CLIENT: &str = "Settings of client commands";

/// The settings of a section: the flag and the line with the other names, and the default.
fn entries(section: &str) -> Vec<(String, &'static str)> {
    let (_, text) = PAGE.split_once(&format!("\n## {section}\n")).expect("it has the section");
    let text = text.split_once("\n## ").map_or(text, |(text, _)| text);
    let entry = |text: &'static str| {
        let after = |start| text.lines().find_map(|line| line.strip_prefix(start)).expect(text);
        let flag = text.split('`').next().expect("a split has a part");
        (format!("--{flag}: {}", after("* Variable ")), after("* Default: "))
    };
    text.split("### `--").skip(1).map(entry).collect()
}

/// What the names of a setting's entry must be: flag, environment variable and key.
fn names(setting: &Arg) -> String {
    let flag = setting.get_long().expect("a setting has a flag");
    let variable = setting.get_env().expect("a setting has an environment variable");
    let key = setting.get_id().as_str();
    format!("--{flag}: `{}`, key `{key}`", variable.to_string_lossy())
}

/// The settings among a command's own flags. `--config` names the file and cannot be in it, `--check`
/// starts no node, `--identity` is used before a node exists, and `--cluster-id` belongs to a script's numbers.
fn settings(command: &Command) -> impl Iterator<Item = &Arg> {
    let flags = command.get_arguments();
    flags.filter(|flag| {
        !flag.is_hide_set()
            && !["config", "check", "identity", "cluster_id"].contains(&flag.get_id().as_str())
    })
}

/// Compares a section with the command whose settings it lists.
fn compare(section: &str, command: &Command) {
    let listed: BTreeSet<String> = entries(section).into_iter().map(|(names, _)| names).collect();
    let defined: BTreeSet<String> = settings(command).map(names).collect();
    let missing: Vec<_> = defined.difference(&listed).collect();
    assert!(missing.is_empty(), "docs/reference/settings.md does not list {missing:#?}");
    let unknown: Vec<_> = listed.difference(&defined).collect();
    assert!(unknown.is_empty(), "docs/reference/settings.md lists unknown settings: {unknown:#?}");

    for setting in settings(command) {
        let names = names(setting);
        let entry = entries(section).into_iter().find(|(listed, _)| *listed == names);
        let (_, default) = entry.expect("it was just found");
        let help = setting.get_help().map(ToString::to_string).unwrap_or_default();
        // Only values are written as code. A switch is off by default, which no help mentions.
        if default.starts_with('`') && default != "`false`" {
            let said = format!("[default: {}]", default.trim_matches('`'));
            assert!(help.contains(&said), "docs/reference/settings.md: {default}, --help: {help}");
        }
    }
}

#[test]
fn the_page_lists_the_settings_of_nodes_and_clients_and_no_others() {
    let cli = Cli::command();
    compare(NODE, cli.find_subcommand("node").expect("the command exists"));
    compare(CLIENT, &cli);
}

#[test]
fn the_page_has_the_defaults_of_nodes() {
    let mut file = String::new();
    let mut required = Vec::new();
    for (names, default) in entries(NODE) {
        let key = names.rsplit(' ').next().expect("a split has a part").trim_matches('`');
        let value = default.trim_matches('`');
        let bare = value.parse::<u64>().is_ok() || value.parse::<bool>().is_ok();
        match value {
            "required" => required.push(key.to_owned()),
            // The node computes these.
            "the container's limit"
            | "the longest TTL among the backup's holders, from 60s to 10m" => {}
            "not set" => file.push_str(&format!("{key} = \"\"\n")),
            _ if bare => file.push_str(&format!("{key} = {value}\n")),
            _ => file.push_str(&format!("{key} = \"{value}\"\n")),
        }
    }
    assert_eq!(required, ["data_dir"]);
    let settings = Settings::from_toml(&file).expect("defaults are valid values");
    assert_eq!(settings.over_defaults(), Config::default());
}
