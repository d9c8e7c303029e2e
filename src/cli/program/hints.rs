//! The two lines after a mistake in a command line: what is wrong, and what to type instead.
//!
//! An unknown command is looked up by its meaning first, and only then by its letters: `create`
//! looks like `locate`, but means `define`. Nothing here runs a command.

use clap::{
    Command,
    error::{ContextKind, ErrorKind},
};

use crate::cli::program::help;

/// How similar a command must be to a mistyped word, from 0 to 1.
const SIMILARITY_MIN: f32 = 0.75;

/// The most commands that a hint offers.
const SUGGESTIONS_MAX: usize = 4;

/// Verbs that people try, and the commands that may do their work, each separated by blanks.
const MEANINGS: &[(&str, &str)] = &[
    (
        "create new add make",
        "create add define register open start acquire save put publish append grant",
    ),
    ("set put write insert send push", "put publish append define update mode grant proclaim"),
    ("update edit change modify apply", "update put publish define mode grant proclaim"),
    ("publish produce append", "put"),
    ("define register init", "create"),
    ("get read show describe status info inspect", "get read describe resolve status verify"),
    ("get take lock", "acquire"),
    ("subscribe listen", "watch"),
    (
        "delete del rm remove drop destroy",
        "delete remove deregister revoke release break close resign abort delete-resource",
    ),
    ("cancel stop kill end", "abort close release resign drain heal"),
    ("unlock free", "release break"),
    ("unregister", "deregister"),
    ("rollback revert undo", "rollback abort"),
    ("resume restart undrain", "resume retry"),
    ("retry redeliver", "replay"),
    ("enable", "mode resume"),
    ("disable", "mode maintenance"),
    ("extend refresh keepalive", "renew keep"),
    ("move mv", "rename pin transfer"),
    ("log versions", "history"),
    ("reset", "seek heal"),
    ("check validate", "verify can"),
];

/// Words that need an explanation: the command before them, the words, and the hint.
pub(super) const SPECIAL: &[(&str, &str, &str)] = &[
    (
        "quorate",
        "get read",
        "name the noun first: `quorate kv get`, `quorate config get` or `quorate events read`",
    ),
    (
        "quorate",
        "put set",
        "name the noun first: `quorate kv put`, `quorate config publish` or `quorate events append`",
    ),
    (
        "quorate",
        "kafka topic topics",
        "use any Kafka client: `quorate up` prints the address, and `quorate events list` shows the streams",
    ),
    (
        "quorate",
        "etcd etcdctl",
        "use any etcd client: `quorate up` prints the address, and `quorate kv` has the same keys",
    ),
    (
        "quorate",
        "flag flags flagd feature features",
        "feature flags are documents: `quorate config publish flags/NAME FILE`; `quorate up --flagd` serves them",
    ),
    (
        "quorate",
        "login jwt oidc sso",
        "put a JWT into a file, and pass --token-file FILE; an administrator first runs `quorate issuer create`",
    ),
    (
        "quorate",
        "xds",
        "`quorate up --xds` serves xDS, and `quorate service xds-bootstrap` prints the file for its clients",
    ),
    ("quorate", "dns", "`quorate up --dns` answers DNS queries for the registered services"),
    (
        "quorate",
        "stream streams",
        "streams are in `quorate events`, such as `quorate events list` and `quorate events read STREAM`",
    ),
    (
        "quorate",
        "queue queues consumer consumers",
        "consumer groups are in `quorate events groups`",
    ),
    ("quorate", "key keys", "keys are in `quorate kv`, such as `quorate kv get KEY`"),
    ("quorate", "lease leases", "leases are in `quorate session`"),
    ("quorate", "ui dashboard console", "`quorate web` serves the web page of a cluster"),
    (
        "quorate",
        "log logs",
        "nodes log to standard error; `quorate up` prints where it keeps their logs",
    ),
    (
        "quorate",
        "txn tx",
        "`quorate kv txn` changes keys, and `quorate transactions write` keys and events",
    ),
    ("quorate", "query select", "query streams with `quorate sql`"),
    ("quorate", "nodes health leader info", "`quorate status` shows all nodes"),
    (
        "quorate",
        "start run serve server",
        "`quorate up` starts a cluster, and `quorate node` one node",
    ),
    ("quorate", "stop down", "Ctrl-C or SIGTERM stops `quorate up` and `quorate node`"),
    (
        "quorate",
        "cron",
        "let cron run `quorate lock acquire NAME --once-per PERIOD -- CMD` on each host",
    ),
    ("quorate", "lab web sim check", "this program was built without the feature `lab`"),
    (
        "backup cluster",
        "restore",
        "start new nodes with `quorate node --restore FILE` or `quorate up --restore FILE`",
    ),
    (
        "quorate cluster",
        "snapshot snapshots",
        "`quorate backup save FILE` saves the state of a cluster",
    ),
    ("quorate election", "campaign", "campaign with `quorate elect NAME -- CMD`"),
    ("election", "create start join", "campaign with `quorate elect NAME -- CMD`"),
    ("transactions", "get read", "`quorate transactions describe ID` shows one"),
    (
        "transactions",
        "delete del rm remove drop destroy",
        "`quorate transactions abort ID` ends one that is not decided",
    ),
    (
        "cluster",
        "destroy drop",
        "stop the nodes, and delete their data directories; `quorate cluster remove ID` removes one member",
    ),
    ("cluster node", "status health info", "`quorate status` shows all nodes"),
    ("cluster", "create new init start up", "`quorate up` starts a cluster"),
    (
        "members node",
        "list ls add remove rm replace promote describe",
        "the verbs for members follow `quorate cluster`, such as `quorate cluster list` and `quorate cluster add`",
    ),
    (
        "saga",
        "abort stop kill rollback compensate delete rm remove",
        "`quorate saga cancel ID` compensates what has run; `quorate saga abandon ID` ends a saga without that",
    ),
];

/// The error in one line, and a second line with the next step. `program` has parsed the arguments.
pub(super) fn summary(program: &Command, error: &clap::Error) -> Vec<String> {
    let rendered = error.to_string();
    let (path, command) = place(program, &rendered);
    if error.kind() == ErrorKind::MissingSubcommand {
        return vec![format!("error: `{path}` needs a command"), format!("hint: {}", all(command))];
    }
    let mut what = Vec::new();
    let mut tip = None;
    let lines = rendered.lines().map(str::trim).filter(|line| !line.is_empty());
    for line in
        lines.take_while(|line| !line.starts_with("Usage:") && !line.starts_with("For more"))
    {
        match line.strip_prefix("tip: ") {
            // An unknown flag is a mistake, and hardly ever meant as a value.
            Some(text) if text.starts_with("to pass '--") => {}
            Some(text) => tip = tip.or(Some(text)),
            None => what.push(line),
        }
    }
    // Our own errors have no context, and name the next step themselves.
    let hint = error.context().next().map(|_| {
        let hint = own_hint(&path, command, error).or_else(|| tip.map(str::to_owned));
        format!("hint: {}", hint.unwrap_or_else(|| by_example(&path, command)))
    });
    std::iter::once(what.join(" ")).chain(hint).collect()
}

/// The command in which parsing ended, with the words that lead to it.
fn place<'a>(program: &'a Command, rendered: &str) -> (String, &'a Command) {
    let mut path = program.get_name().to_owned();
    let mut command = program;
    // clap sets `bin_name` when it enters a command. After `help`, only the usage shows where it was.
    while let Some(inner) = command.get_subcommands().find(|inner| {
        inner.get_bin_name().is_some()
            || rendered.contains(&format!("Usage: {path} {} ", inner.get_name()))
    }) {
        path = format!("{path} {}", inner.get_name());
        command = inner;
    }
    (path, command)
}

/// The next step after the mistakes for which clap has no tip, or a misleading one.
fn own_hint(path: &str, command: &Command, error: &clap::Error) -> Option<String> {
    if error.kind() == ErrorKind::InvalidSubcommand {
        let word = error.get(ContextKind::InvalidSubcommand)?.to_string();
        return Some(unknown_command(path, command, &word));
    }
    let argument = error.get(ContextKind::InvalidArg)?.to_string();
    match error.kind() {
        ErrorKind::MissingRequiredArgument if path.ends_with(" elect") => {
            Some("campaign with `-- CMD`; `quorate election` has the other verbs".to_owned())
        }
        ErrorKind::UnknownArgument if path.ends_with("kv get") && argument == "--prefix" => {
            Some("`quorate kv list --prefix PREFIX` shows keys with their values".to_owned())
        }
        ErrorKind::UnknownArgument if !argument.starts_with('-') => {
            let takes_cmd = command.get_positionals().any(|arg| arg.to_string().contains("CMD"));
            let takes_cmd = takes_cmd && !argument.contains([':', '=']);
            let dashes = format!("put `--` before the command to run: -- {argument}");
            special(command, &argument).map(str::to_owned).or(takes_cmd.then_some(dashes))
        }
        _ => None,
    }
}

fn by_example(path: &str, command: &Command) -> String {
    match help::example(command) {
        Some(example) => format!("`{path} --help` explains the arguments; an example: {example}"),
        None => format!("`{path} --help` explains the arguments"),
    }
}

fn unknown_command(path: &str, parent: &Command, word: &str) -> String {
    if let Some(hint) = special(parent, word) {
        return hint.to_owned();
    }
    let word = word.to_lowercase();
    let mut found = meant(path, parent, &word);
    if found.is_empty() {
        let nouns = visible(parent).filter(|noun| noun.get_name() != "bench");
        found.extend(
            nouns.flat_map(|noun| meant(&format!("{path} {}", noun.get_name()), noun, &word)),
        );
    }
    if found.is_empty() {
        let names = Vec::from_iter(visible(parent).map(Command::get_name));
        let close = similar::get_close_matches(word.as_str(), &names, 1, SIMILARITY_MIN);
        found.extend(close.iter().map(|name| format!("`{path} {name}`")));
    }
    match found.len() {
        0 if parent.get_name() == "restore" => {
            format!("to restore a file, use `quorate node --restore FILE`; {}", all(parent))
        }
        0 => all(parent),
        1..=SUGGESTIONS_MAX => format!("did you mean {}?", found.join(" or ")),
        _ => format!("name the noun first, such as {}; {}", found[0], all(parent)),
    }
}

/// The hint for a word after this command, if it has one of its own.
pub(super) fn special(parent: &Command, word: &str) -> Option<&'static str> {
    let (_, _, hint) = SPECIAL
        .iter()
        .find(|(places, words, _)| has(places, parent.get_name()) && has(words, word))?;
    Some(*hint)
}

/// The commands of `parent` that the word names, or else those that it may mean.
fn meant(path: &str, parent: &Command, word: &str) -> Vec<String> {
    let named = parent.find_subcommand(word).map(Command::get_name);
    // The first level has nouns, and `status` is not what `quorate get` means.
    let means = |name: &str| {
        path.contains(' ')
            && parent.get_name() != "bench"
            && MEANINGS.iter().any(|(words, names)| has(words, word) && has(names, name))
    };
    let names = visible(parent).map(Command::get_name);
    let names = names.filter(|name| named.map_or_else(|| means(name), |named| named == *name));
    names.map(|name| format!("`{path} {name}`")).collect()
}

fn all(parent: &Command) -> String {
    let names = Vec::from_iter(visible(parent).map(Command::get_name));
    if names.is_empty() {
        format!("`{}` has no commands", parent.get_name())
    } else {
        format!("the commands here are {}", names.join(", "))
    }
}

fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
    parent
        .get_subcommands()
        .filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

fn has(words: &str, word: &str) -> bool {
    words.split(' ').any(|one| one == word)
}
