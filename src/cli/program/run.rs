//! From the arguments to the exit code.

use std::{cell::OnceCell, ffi::OsString, path::PathBuf, process::ExitCode};

use clap::{
    ArgMatches, CommandFactory as _, FromArgMatches as _, error::ErrorKind, parser::ValueSource,
};
use tokio::runtime::Builder;

use crate::{
    cli::{
        Cli, Command, Error, OutputFormat,
        child::watchdog,
        common::file,
        context::Context,
        output::{Show, say},
    },
    server::{ConfigError, LogFormat, telemetry},
};

/// The log level of commands other than `node`, unless `QUORATE_LOG_LEVEL` is set. Commands print
/// their errors themselves; a runner of sagas logs what it continues after.
const LOG_LEVEL_DEFAULT: &str = "error,quorate_saga=warn";

/// Words that people try as commands, and what does their work.
const ELSEWHERE: [(&[&str], &str); 4] = [
    (
        &["restore"],
        "start new nodes with `quorate node --restore FILE` or `quorate up --restore FILE`",
    ),
    (&["group", "groups"], "consumer groups are in `quorate events groups`"),
    (&["campaign"], "campaign with `quorate elect NAME -- CMD`"),
    (&["cron"], "let cron run `quorate lock acquire NAME --once-per PERIOD -- CMD` on each host"),
];

/// The whole program: parses the command line, sets up logging, and runs the command.
///
/// The runtime is built here and not in the binary, so that the commands are compiled with the
/// library, once.
#[must_use]
pub fn main() -> ExitCode {
    let cli = match parse(std::env::args_os()) {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    if matches!(cli.command, Command::Watchdog) {
        return watchdog::run().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    if let Err(error) = cli.init_telemetry() {
        error.report();
        return ExitCode::from(error.exit_code());
    }
    let runtime = match runtime(&cli.command).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            say(&format!("error: cannot start: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let code = runtime.block_on(run(cli));
    // An abandoned read of standard input must not delay the exit.
    runtime.shutdown_background();
    code
}

/// A node leaves half of the processors to the threads of its log and its state. More workers would
/// only wake each other. tokio's own variable overrides this.
fn runtime(command: &Command) -> Builder {
    let mut runtime = Builder::new_multi_thread();
    if matches!(command, Command::Node(_)) && std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        runtime.worker_threads(processors.div_ceil(2));
    }
    runtime
}

/// Parses the command line. Prints help, version, or a one-line error.
///
/// # Errors
/// The exit code to end with.
pub(crate) fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Cli, ExitCode> {
    read(arguments).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            let _ = error.print();
            ExitCode::SUCCESS
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            ExitCode::from(2)
        }
        _ => {
            for line in summary(&error.to_string()) {
                say(&line);
            }
            ExitCode::from(2)
        }
    })
}

fn read(arguments: impl IntoIterator<Item = OsString>) -> Result<Cli, clap::Error> {
    let matches = file::refuse_dashes(Cli::command()).try_get_matches_from(arguments)?;
    refuse_client_tls(&matches)?;
    refuse_lab_flags(&matches)?;
    let mut cli =
        Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut Cli::command()))?;
    if let (Command::Node(args), Some((_, node))) = (&mut cli.command, matches.subcommand()) {
        let is_variable = |id: &String| node.value_source(id) == Some(ValueSource::EnvVariable);
        args.from_variables = node.ids().map(ToString::to_string).filter(is_variable).collect();
    }
    Ok(cli)
}

/// Runs a command, prints its error if it fails, and returns its exit code.
async fn run(cli: Cli) -> ExitCode {
    let code = dispatch(cli).await.unwrap_or_else(|error| {
        error.report();
        error.exit_code()
    });
    ExitCode::from(code)
}

impl Cli {
    /// Sets up logging to standard error: errors only. A node does that itself, from its settings.
    ///
    /// # Errors
    /// If the log level is invalid.
    fn init_telemetry(&self) -> Result<(), Error> {
        if matches!(self.command, Command::Node(_)) {
            return Ok(());
        }
        let level = std::env::var("QUORATE_LOG_LEVEL");
        telemetry::init(LogFormat::Text, level.as_deref().unwrap_or(LOG_LEVEL_DEFAULT))
            .map_err(|error: ConfigError| Error::Usage(error.to_string()))
    }
}

async fn dispatch(cli: Cli) -> Result<u8, Error> {
    let found_ca = OnceCell::new();
    let ended = carry_out(cli, &found_ca).await;
    ended.map_err(|error| match found_ca.into_inner() {
        Some(ca) => error.of_found_ca(ca),
        None => error,
    })
}

async fn carry_out(cli: Cli, found_ca: &OnceCell<PathBuf>) -> Result<u8, Error> {
    let Cli { globals, command } = cli;
    let context = || {
        let context = Context::new(&globals)?;
        if let Some(ca) = &context.found_ca {
            found_ca.get_or_init(|| ca.clone());
        }
        Ok::<_, Error>(context)
    };
    match command {
        Command::Up(args) => args.run(globals.config.as_deref()).await?,
        Command::Node(args) => args.run(globals.config.as_deref()).await?,
        Command::Status(args) => args.run(&context()?).await?,
        Command::Kv(command) => command.run(&context()?).await?,
        Command::Lock(command) => return command.run(&context()?).await,
        Command::Elect(args) => return args.run(&context()?).await,
        Command::Election(command) => command.run(&context()?).await?,
        Command::Service(command) => return command.run(&context()?).await,
        Command::Shards(command) => command.run(&context()?).await?,
        Command::Config(command) => return command.run(&context()?).await,
        Command::Session(command) => command.run(&context()?).await?,
        Command::Events(command) => command.run(&context()?).await?,
        Command::Sql(args) => return args.run(&context()?, &globals).await,
        Command::Transactions(command) => command.run(&globals, context).await?,
        Command::Saga(args) => args.run(&context()?).await?,
        Command::Outbox(args) => return Err(args.exec("outbox", &globals)),
        Command::Cluster(command) => command.run(&context()?).await?,
        Command::Backup(command) => command.run(&context()?).await?,
        Command::Auth(command) => return command.run(&globals, context).await,
        Command::User(command) => command.run(&context()?).await?,
        Command::Role(command) => command.run(&context()?).await?,
        Command::Token(command) => command.run(&context()?).await?,
        Command::Namespace(command) => command.run(&context()?).await?,
        Command::Bench(command) => command.run(&context()?).await?,
        #[cfg(feature = "lab")]
        Command::Lab(args) => match args.command {
            Some(command) => command.run(&context()?).await?,
            None => args.run(globals.config.as_deref()).await?,
        },
        #[cfg(feature = "lab")]
        Command::Web(args) => args.run(&context()?).await?,
        #[cfg(feature = "lab")]
        Command::WebJob => return Ok(quorate_web::job::main()),
        #[cfg(feature = "lab")]
        Command::Check(args) => return args.run(&globals),
        #[cfg(feature = "lab")]
        Command::Sim(args) => return args.run(),
        Command::Completions(args) => args.run(Cli::command())?,
        Command::Manual(args) => args.run(Cli::command())?,
        Command::Version => {
            Show::new(OutputFormat::Table).line(Cli::command().render_version().trim_end())?;
        }
        Command::Watchdog => unreachable!("it runs without a runtime"),
    }
    Ok(0)
}

/// Rejects client credentials on `node`, where they would not protect the node as the user may
/// expect. Variables are accepted because they may be meant for other commands.
fn refuse_client_tls(matches: &ArgMatches) -> Result<(), clap::Error> {
    let Some(("node", node)) = matches.subcommand() else { return Ok(()) };
    for (id, flag, instead) in [
        ("tls_ca", "--tls-ca", "--tls-client-ca and --peer-tls-ca"),
        ("tls_client_cert", "--tls-client-cert", "--tls-cert and --peer-tls-cert"),
        ("tls_client_key", "--tls-client-key", "--tls-key and --peer-tls-key"),
        ("token_file", "--token-file", "--admin-token-file"),
    ] {
        if node.value_source(id) == Some(ValueSource::CommandLine) {
            let what = format!("{flag} is for client commands; for a node use {instead}");
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, what));
        }
    }
    Ok(())
}

/// Rejects the flags of a new laboratory before a command of `lab`, which would ignore them. The
/// setting of clap for this would reject global flags too.
fn refuse_lab_flags(matches: &ArgMatches) -> Result<(), clap::Error> {
    let Some(("lab", lab)) = matches.subcommand() else { return Ok(()) };
    let Some(command) = lab.subcommand_name() else { return Ok(()) };
    for id in ["nodes", "base_port", "rate", "no_open"] {
        if lab.value_source(id) == Some(ValueSource::CommandLine) {
            let what = format!("--{} cannot be used with `lab {command}`", id.replace('_', "-"));
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, what));
        }
    }
    Ok(())
}

/// The error of an invalid command line in one line, and a second line with the next step if known.
fn summary(rendered: &str) -> Vec<String> {
    let mut what = Vec::new();
    let mut hint = own_hint(rendered).map(|hint| format!("hint: {hint}"));
    let lines = rendered.lines().map(str::trim).filter(|line| !line.is_empty());
    // An unknown flag is a mistake, and hardly ever meant as a value.
    for line in lines.filter(|line| !line.starts_with("tip: to pass '--")) {
        if let Some(tip) = line.strip_prefix("tip: ") {
            hint.get_or_insert_with(|| format!("hint: {tip}"));
        } else if line.starts_with("Usage:") || line.starts_with("For more information") {
            hint.get_or_insert_with(|| format!("hint: {line}"));
        } else {
            what.push(line);
        }
    }
    std::iter::once(what.join(" ")).chain(hint).collect()
}

/// The next step after the mistakes for which clap has no tip, or a misleading one.
fn own_hint(rendered: &str) -> Option<String> {
    if let Some(rest) = rendered.strip_prefix("error: unrecognized subcommand '") {
        let word = rest.split_once('\'')?.0;
        let hint = ELSEWHERE.iter().find(|(words, _)| words.contains(&word))?.1;
        return Some(hint.to_owned());
    }
    if rendered.contains("required arguments") && rendered.contains("--leader|--observe") {
        return Some("campaign with `-- CMD`; `quorate election` has the other verbs".to_owned());
    }
    let (word, _) = rendered.strip_prefix("error: unexpected argument '")?.split_once('\'')?;
    (!word.starts_with('-') && rendered.contains("-- <CMD>"))
        .then(|| format!("put `--` before the command to run: -- {word}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(line: &str) -> Vec<String> {
        let error = read(line.split(' ').map(OsString::from)).expect_err(line);
        summary(&error.to_string())
    }

    #[test]
    fn a_node_takes_no_flag_of_a_client() {
        for (line, instead) in [
            ("quorate node --tls-ca a.pem", "--tls-client-ca"),
            ("quorate --tls-ca a.pem node", "--tls-client-ca"),
            ("quorate node --tls-client-cert a.pem", "--tls-cert"),
            ("quorate --tls-client-key a.pem node", "--tls-key"),
        ] {
            let lines = refused(line);
            assert!(lines.len() == 1 && lines[0].starts_with("error: --tls-"), "{lines:?}");
            assert!(lines[0].contains(instead), "{lines:?}");
        }
        for line in ["quorate --tls-ca a.pem status", "quorate node --tls-cert a.pem"] {
            read(line.split(' ').map(OsString::from)).expect(line);
        }
    }

    #[test]
    fn only_global_flags_stand_before_a_command_of_lab() {
        assert!(refused("quorate lab --base-port 8000 heal")[0].contains("--base-port cannot"));
        read("quorate lab --timeout 1s heal".split(' ').map(OsString::from)).expect("global");
    }

    #[test]
    fn a_wrong_value_is_one_line_that_names_it() {
        let lines = refused("quorate lock acquire demo --ttl 5parsecs");
        assert!(lines[0].starts_with("error: invalid value '5parsecs' for '--ttl"), "{lines:?}");
        assert!(lines.len() <= 2, "{lines:?}");
    }

    #[test]
    fn a_hint_names_the_step_that_helps() {
        for (line, hint) in [
            ("quorate lock acquire x echo hi", "put `--` before the command to run: -- echo"),
            ("quorate kv get a --colour", "Usage: quorate kv get"),
            ("quorate kv put a b --tll 5s", "'--ttl'"),
            ("quorate backup restore file", "quorate node --restore"),
            ("quorate groups list", "quorate events groups"),
            ("quorate election campaign e", "quorate elect NAME"),
            ("quorate elect list", "`quorate election`"),
        ] {
            assert!(refused(line)[1].contains(hint), "{line}: {:?}", refused(line));
        }
    }

    #[test]
    fn what_is_missing_is_named_in_one_line() {
        let lines = refused("quorate kv put a");
        assert!(lines[0].contains("<VALUE>"), "{lines:?}");
        assert!(lines[1].starts_with("hint: Usage: quorate kv put"), "{lines:?}");
        let lines = refused("quorate kv gett a");
        assert!(lines[0].contains("gett") && lines[1].contains("'get'"), "{lines:?}");
    }
}
