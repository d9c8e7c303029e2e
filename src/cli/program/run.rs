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
        context::Context,
        output::{Show, say},
        program::{help, hints, spellings},
    },
    server::{ConfigError, LogFormat, telemetry},
};

/// The log level of commands other than `node`, unless `QUORATE_LOG_LEVEL` is set. Commands print
/// their errors themselves; a runner of sagas logs what it continues after. Only simulated nodes
/// report lost rows here.
const LOG_LEVEL_DEFAULT: &str =
    "error,quorate_saga=warn,quorate_net::denials=warn,quorate_replica::repair=off";

/// The whole program: parses the command line, sets up logging, and runs the command.
///
/// The runtime is built here and not in the binary, so that the commands are compiled with the
/// library, once.
pub fn main() -> ExitCode {
    let cli = match parse(&Vec::from_iter(std::env::args_os())) {
        Ok(cli) => cli,
        Err(Stop::Help(help)) => {
            let _ = help.print();
            return ExitCode::from(if help.use_stderr() { 2 } else { 0 });
        }
        Err(Stop::Mistake(lines)) => {
            for line in lines {
                say(&line);
            }
            return ExitCode::from(2);
        }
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

/// Why a command line runs no command.
#[derive(Debug)]
pub(super) enum Stop {
    /// The help or the version, which clap returns as an error.
    Help(clap::Error),
    /// One line that names the mistake, and one with the next step.
    Mistake(Vec<String>),
}

/// Parses the command line.
pub(super) fn parse(arguments: &[OsString]) -> Result<Cli, Stop> {
    let mut command = spellings::program();
    read(&mut command, arguments).map_err(|error| {
        // Only the help needs the layout, so other runs do not pay for it.
        let error = match error.kind() {
            ErrorKind::DisplayHelp
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            | ErrorKind::MissingSubcommand => {
                let laid_out = help::lay_out(spellings::program());
                laid_out.try_get_matches_from(arguments).err().unwrap_or(error)
            }
            _ => error,
        };
        match error.kind() {
            ErrorKind::DisplayHelp
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            | ErrorKind::DisplayVersion => Stop::Help(error),
            _ => Stop::Mistake(hints::summary(&command, &error)),
        }
    })
}

fn read(command: &mut clap::Command, arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = command
        .try_get_matches_from_mut(arguments)
        .or_else(|error| spellings::prefix_as_switch(arguments, &error).ok_or(error))?;
    if spellings::prefix(&matches).is_some_and(|word| word == "list") {
        say("note: `list` is taken as a prefix here; omit it to see all names");
    }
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
        Command::Archive(command) => command.run(&globals, context).await?,
        Command::Restore(command) => command.run(&context()?).await?,
        Command::Salvage(args) => args.run(&globals)?,
        Command::Auth(command) => return command.run(&globals, context).await,
        Command::User(command) => command.run(&context()?).await?,
        Command::Role(command) => command.run(&context()?).await?,
        Command::Issuer(command) => command.run(&context()?).await?,
        Command::Token(command) => command.run(&context()?).await?,
        Command::Namespace(command) => command.run(&context()?).await?,
        Command::Bench(command) => command.run(&context()?).await?,
        #[cfg(feature = "lab")]
        Command::Lab(args) => match args.command {
            Some(command) => return command.run(&context()?).await,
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
