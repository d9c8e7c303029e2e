//! The layout of the help: commands under headings, examples before flags, and the global options
//! only in `quorate --help`. Manual pages and completions do not use it.

use clap::Command;

/// The headings of `quorate --help`. A command that is not in this build is left out.
const HEADINGS: [(&str, &[&str]); 6] = [
    ("Run", &["up", "node", "status", "web"]),
    ("Coordinate", &["kv", "lock", "elect", "election", "service", "shards", "config", "session"]),
    ("Events", &["events", "sql"]),
    ("Transactions", &["transactions", "saga", "outbox"]),
    (
        "Administer",
        &[
            "cluster",
            "backup",
            "restore",
            "archive",
            "salvage",
            "auth",
            "user",
            "role",
            "token",
            "issuer",
            "namespace",
            "completions",
            "version",
        ],
    ),
    ("Laboratory", &["lab", "sim", "check", "bench"]),
];

/// How each help begins. The examples are in clap's `after_help`.
const TOP: &str = "{about-with-newline}\n{usage-heading} {usage}{after-help}\n";

/// Gives the program and all its commands their layout.
pub(super) fn lay_out(program: Command) -> Command {
    let help = program.clone().help_template(overview(&program)).render_help();
    // Without the variables, `quorate kv` alone shows its help even if one of them is set.
    program.override_help(help).mut_args(|flag| flag.hide(true).env(None)).mut_subcommands(page)
}

/// The template of `quorate --help`.
fn overview(program: &Command) -> String {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let mut lines = vec![TOP.to_owned()];
    for (heading, names) in HEADINGS {
        lines.push(format!("{header}{heading}:{header:#}"));
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().cloned().unwrap_or_default();
            lines.push(format!("  {literal}{:<14}{literal:#}{about}", command.get_name()));
        }
        lines.push(String::new());
    }
    lines.push(format!("{header}Global options:{header:#}\n{{options}}\n"));
    lines.push(
        "These stand before or after the command. `quorate help COMMAND` explains a command."
            .into(),
    );
    lines.join("\n")
}

/// Lays out a command and those below it. One without examples borrows those of its first commands.
fn page(mut command: Command) -> Command {
    if command.get_after_help().is_none() {
        let borrowed = Vec::from_iter(command.get_subcommands().filter_map(example).take(3));
        command = command.after_help(format!("Examples:\n  {}", borrowed.join("\n  ")));
    }
    let end =
        "`quorate --help` lists the global options, such as --endpoints, --timeout and -o json.";
    command.help_template(format!("{TOP}\n{{all-args}}\n\n{end}")).mut_subcommands(page)
}

/// The first example of one line that runs this command.
pub(super) fn example(command: &Command) -> Option<String> {
    let help = command.get_after_help()?.to_string();
    let mut lines = help.lines().filter_map(|line| line.strip_prefix("  "));
    let is_whole = |line: &str| !line.starts_with(' ') && !line.ends_with(['\\', '|']);
    let runs = |line: &str| {
        let mut words = line.split(' ').skip_while(|word| *word != "quorate");
        words.any(|word| word == command.get_name())
    };
    lines.find(|line| is_whole(line) && runs(line)).map(str::to_owned)
}
