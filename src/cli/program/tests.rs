//! The help, the other spellings and the hints, checked on the whole tree of commands.

use std::ffi::OsString;

use clap::{Command, CommandFactory as _};

use crate::cli::{
    Cli,
    program::{
        help, hints,
        run::{Stop, parse},
        spellings,
    },
};

fn typed(line: &str) -> Result<Cli, Stop> {
    parse(&Vec::from_iter(format!("quorate {line}").split_whitespace().map(OsString::from)))
}

fn parsed(line: &str) -> String {
    format!("{:?}", typed(line).expect(line))
}

fn refused(line: &str) -> Vec<String> {
    match typed(line) {
        Err(Stop::Mistake(lines)) => lines,
        other => panic!("{line}: {other:?}"),
    }
}

fn help_of(line: &str) -> String {
    match typed(line) {
        Err(Stop::Help(help)) => help.to_string(),
        other => panic!("{line}: {other:?}"),
    }
}

/// The commands below `parent` that the help shows, each with its path after `quorate`.
fn commands<'a>(path: &str, parent: &'a Command) -> Vec<(String, &'a Command)> {
    let mut all = Vec::new();
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let path = format!("{path} {}", command.get_name()).trim_start().to_owned();
        all.extend(commands(&path, command));
        all.push((path, command));
    }
    all
}

#[test]
fn every_command_stands_under_one_heading() {
    let help = help_of("--help");
    let listed = &help[help.find("\nRun:\n").unwrap()..help.find("\nGlobal options:\n").unwrap()];
    for command in Cli::command().get_subcommands() {
        let (name, expected) = (command.get_name(), usize::from(!command.is_hide_set()));
        let count = listed.matches(&format!("\n  {name} ")).count();
        assert_eq!(count, expected, "correct `{name}` in HEADINGS");
    }
    assert!(help.contains("--tls-ca"), "{help}");
    for line in ["", "-h", "help"] {
        assert_eq!(help_of(line), help, "{line}");
    }
}

#[test]
fn every_help_has_its_example_first_and_only_points_to_the_global_options() {
    let mut program = help::lay_out(spellings::program()).disable_help_subcommand(true);
    program.build();
    for (path, command) in commands("", &program) {
        for help in [command.clone().render_help(), command.clone().render_long_help()] {
            let help = help.to_string();
            let top = help.split("\nOptions:").next().unwrap().split("\nCommands:").next().unwrap();
            let example = top.split_once("\nExample").map_or("", |(_, example)| example);
            assert!(example.contains(&format!("quorate {path}")), "{help}");
            assert!(!help.contains("--reconnect-timeout <"), "{help}");
            assert!(help.lines().last().unwrap().contains("`quorate --help`"), "{help}");
        }
    }
    assert_eq!(help_of("help event group create"), help_of("events groups create --help"));
    assert!(help_of("kv get -h").contains("`quorate --help`"));
}

#[test]
fn every_noun_has_a_singular_and_a_plural() {
    let program = spellings::program();
    program.clone().debug_assert();
    for (path, command) in commands("", &program) {
        let names = Vec::from_iter(command.get_all_aliases().chain([command.get_name()]));
        let is_noun = command.has_subcommands() || names.iter().any(|name| name.ends_with('s'));
        let is_plural_of = |many: &str, one| matches!(many.strip_prefix(one), Some("s" | "es"));
        let has_both = names.iter().any(|many| names.iter().any(|one| is_plural_of(many, *one)));
        // These are no countable nouns, or their other form is another command.
        let is_exempt = ["auth", "bench", "lab", "sim", "status", "links", "list", "describe"]
            .contains(&command.get_name());
        assert!(has_both || !is_noun || is_exempt, "add `{path}` to NOUNS");
    }
}

#[test]
fn no_added_verb_deletes_or_overwrites() {
    let (declared, program) = (Cli::command(), spellings::program());
    let harmless = "list get read describe watch subscribe append create open";
    for ((path, before), (_, after)) in commands("", &declared).iter().zip(commands("", &program)) {
        let names = Vec::from_iter(before.get_all_aliases().chain([before.get_name()]));
        let is_same_word = |alias: &str| {
            names.iter().any(|name| alias.starts_with(name) || name.starts_with(alias))
        };
        let is_harmless = harmless.split(' ').any(|verb| names.contains(&verb));
        assert!(
            after.get_all_aliases().all(is_same_word)
                || (is_harmless && !path.starts_with("bench")),
            "{path}"
        );
    }
}

#[test]
fn another_spelling_means_the_same() {
    for (other, usual) in [
        ("locks ls", "lock list"),
        ("--timeout 1s event group add g -o json", "events groups create g --timeout 1s -o json"),
        ("events tail s", "events subscribe s"),
        ("events produce s", "events append s"),
        ("cluster member", "cluster members"),
        ("config show c", "config get c"),
        ("sagas status s", "saga describe s"),
        ("session create", "session open"),
        ("kv list a/ --prefix", "kv list --prefix a/"),
        ("kv list a/ --limit 5 --prefix --stale", "kv list --prefix a/ --limit 5 --stale"),
        ("user list a --prefix", "user list --prefix a"),
        ("events read a --prefix", "events read --prefix a"),
        ("events export file a --prefix", "events export file --prefix a"),
    ] {
        assert_eq!(parsed(other), parsed(usual));
    }
}

#[test]
fn a_prefix_is_never_taken_from_another_argument() {
    for line in [
        "kv list --prefix",
        "kv list --limit 5 --prefix",
        "kv list a --prefix b",
        "kv import --from-etcd a:1 --prefix",
        "events read --prefix",
        "events export file --prefix",
        "events groups create g --stream s --prefix",
        "events delete s --prefix",
    ] {
        assert!(refused(line)[0].contains("--prefix"), "{line}: {:?}", refused(line));
    }
}

#[test]
fn a_node_takes_no_flag_of_a_client() {
    for (line, instead) in [
        ("node --tls-ca a.pem", "--tls-client-ca"),
        ("--tls-ca a.pem node", "--tls-client-ca"),
        ("node --tls-client-cert a.pem", "--tls-cert"),
        ("--tls-client-key a.pem node", "--tls-key"),
    ] {
        let lines = refused(line);
        assert!(lines.len() == 1 && lines[0].starts_with("error: --tls-"), "{lines:?}");
        assert!(lines[0].contains(instead), "{lines:?}");
    }
    parsed("--tls-ca a.pem status");
    parsed("node --tls-cert a.pem");
}

#[test]
fn only_global_flags_stand_before_a_command_of_lab() {
    assert!(refused("lab --base-port 8000 heal")[0].contains("--base-port cannot"));
    parsed("lab --timeout 1s heal");
}

#[test]
fn a_mistake_is_named_in_one_line_and_a_hint_names_the_step_that_helps() {
    for (line, what, hint) in [
        ("kv put a", "<VALUE>", "an example: quorate kv put "),
        ("kv get a b", "'b'", "an example: quorate kv get "),
        ("kv get a --colour", "--colour", "`quorate kv get --help`"),
        ("kv put a b --tll 5s", "--tll", "'--ttl'"),
        ("kv list a --prefix b", "cannot be used with", "an example: quorate kv list"),
        (
            "lock acquire demo --ttl 5parsecs",
            "'5parsecs' for '--ttl",
            "quorate lock acquire --help",
        ),
        ("lock acquire x echo hi", "echo", "put `--` before the command to run: -- echo"),
        ("service register web h:80", "h:80", "register web --address"),
        ("kv get a --prefix", "--prefix", "`quorate kv list --prefix"),
        ("create stream s", "create", "name the noun first"),
        ("transactions rm 1", "rm", "`quorate transactions abort ID`"),
        ("bench show", "show", "the commands here are"),
        ("kv --timeout 1s", "`quorate kv` needs a command", "are get, put, delete"),
        ("kv frobnicate", "frobnicate", "are get, put, delete"),
        ("kv gett a", "gett", "mean `quorate kv get`?"),
        ("help kv gett", "gett", "mean `quorate kv get`?"),
        ("kv rm a", "rm", "mean `quorate kv delete`?"),
        ("shards create s", "create", "mean `quorate shards define`?"),
        ("config set c file", "set", "mean `quorate config publish`?"),
        ("transactions cancel 1", "cancel", "mean `quorate transactions abort`?"),
        ("lock get a", "get", "`quorate lock acquire` or `quorate lock describe`?"),
        ("group list", "group", "mean `quorate events groups`?"),
        ("get a", "get", "`quorate kv get`"),
        ("list", "list", "such as `quorate kv list`"),
        ("nodes", "nodes", "`quorate status`"),
        ("cluster status", "status", "`quorate status`"),
        ("cluster member add h:1", "add", "`quorate cluster add`"),
        ("saga abort s", "abort", "`quorate saga cancel ID`"),
        ("backup restore file", "restore", "quorate node --restore"),
        ("election campaign e", "campaign", "quorate elect NAME"),
        ("elect list", "required", "`quorate election`"),
    ] {
        let lines = refused(line);
        let is_right = lines.len() == 2 && lines[0].contains(what) && lines[1].contains(hint);
        assert!(is_right, "{line}: {lines:?}");
    }
}

#[test]
fn a_hint_names_only_commands_and_flags_that_exist() {
    let program = Cli::command();
    for (_, _, hint) in hints::SPECIAL {
        for line in hint.split('`').filter_map(|code| code.strip_prefix("quorate ")) {
            let mut command = &program;
            let names = line.split(' ').filter(|word| *word != "--");
            for word in names {
                if let Some(flag) = word.strip_prefix("--") {
                    assert!(
                        command.get_arguments().any(|arg| arg.get_long() == Some(flag)),
                        "{hint}"
                    );
                } else if command.has_subcommands() {
                    command = command.find_subcommand(word).expect(hint);
                }
            }
        }
    }
}
