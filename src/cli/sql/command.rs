//! The flags of `quorate sql`, and the choice between the shell and a script.

use std::{
    io::{self, IsTerminal as _},
    path::PathBuf,
};

use clap::Args;

use crate::cli::{
    Error, Globals, OutputFormat,
    common::Input,
    context::Context,
    sql::{
        flink::FlinkArgs,
        print::Style,
        script::{Runner, exit_if_stuck},
        shell,
    },
};
use quorate_client::SqlValue;
use quorate_proto::sql::v1::Parameter;

/// The largest script, in bytes.
const SCRIPT_BYTES_MAX: u64 = 64 << 20;

/// Flags of `sql`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate sql\n  quorate sql report.sql\n  quorate sql -e 'SELECT * FROM clicks LIMIT 10'\n  quorate sql -e \"CREATE SOURCE clicks (page STRING) FROM STREAM 'clicks'\"\n  quorate sql -e 'SELECT page, COUNT(*) AS n FROM clicks GROUP BY page EMIT CHANGES'\n  quorate sql -e 'SELECT * FROM totals WHERE customer = ?' --param ada --min-position 42\n  quorate sql --to-flink report.sql > flink.sql\n\nA terminal gets a table, a pipe one JSON object per row; -o table also gives a pipe a table,\nand -o csv prints CSV.\nA script stops at its first error."
)]
pub struct SqlArgs {
    /// Statements, separated by semicolons; - is standard input [default: a shell on a terminal,
    /// else standard input]
    file: Option<Input>,
    /// Run these statements
    #[arg(short, long, value_name = "SQL", conflicts_with = "file", allow_hyphen_values = true)]
    execute: Option<String>,
    /// The value of the next ? or $n, or of :NAME, in the last statement; can be repeated. It gets
    /// the type of its context. Write =VALUE if the value itself has an equals sign
    #[arg(long, value_name = "[NAME=]VALUE", value_parser = parameter)]
    #[arg(allow_hyphen_values = true, conflicts_with = "to_flink")]
    param: Vec<Parameter>,
    /// Wait until the materialized views that a query reads include the event at this position, and
    /// print the position of its result
    #[arg(long, value_name = "POSITION", conflicts_with = "to_flink")]
    min_position: Option<u64>,
    /// Print the events that queries drop as late
    #[arg(long)]
    show_late: bool,
    /// The shell's history [default: ~/.quorate_sql_history]
    #[arg(long, value_name = "FILE", env = "QUORATE_SQL_HISTORY", hide_env_values = true)]
    history: Option<PathBuf>,
    #[command(flatten)]
    flink: FlinkArgs,
}

fn parameter(text: &str) -> Result<Parameter, String> {
    let (name, value) = text.split_once('=').unwrap_or(("", text));
    if !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
        return Err(format!("{name:?} is no name; for a value with an equals sign, write ={text}"));
    }
    Ok(Parameter { name: name.into(), value: Some(SqlValue::untyped(value).into()) })
}

impl SqlArgs {
    pub(crate) async fn run(self, context: &Context, globals: &Globals) -> Result<u8, Error> {
        let style = match context.show.format {
            OutputFormat::Json | OutputFormat::Jsonl => Style::Lines,
            OutputFormat::Csv => Style::Csv,
            OutputFormat::ProtoJson => Style::Messages,
            OutputFormat::Table if context.show.terminal || globals.output.is_some() => {
                Style::Table
            }
            OutputFormat::Table => Style::Lines,
        };
        let statements = context.client.sql_script();
        let Self { show_late, param: parameters, min_position, .. } = self;
        let mut runner = Runner { context, style, show_late, parameters, min_position, statements };
        let (name, script) = match (self.execute, self.file) {
            (Some(script), _) => (None, Ok(script)),
            (None, None) if io::stdin().is_terminal() && !self.flink.to_flink => {
                if !runner.parameters.is_empty() {
                    return Err(Error::Usage("--param needs a statement; pass it with -e".into()));
                }
                let at_home = || Some(std::env::home_dir()?.join(".quorate_sql_history"));
                return shell::run(runner, self.history.or_else(at_home)).await.map(|()| 0);
            }
            (None, file) => {
                let file = file.unwrap_or_else(|| "-".into());
                ((!file.is_stdin()).then(|| file.to_string()), file.text(SCRIPT_BYTES_MAX))
            }
        };
        let name = name.as_deref();
        let script = script.map_err(|error| {
            let hint = if name.is_some_and(|name| name.contains(' ')) {
                "; pass statements with -e"
            } else {
                ""
            };
            Error::Usage(format!("{}: {error}{hint}", name.unwrap_or("standard input")))
        })?;
        if self.flink.to_flink {
            return self.flink.print(context, &script).await.map(|()| 0);
        }
        tokio::spawn(exit_if_stuck());
        runner.script(name, &script).await
    }
}
