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

/// The largest script, in bytes.
const SCRIPT_BYTES_MAX: u64 = 64 << 20;

/// Flags of `sql`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate sql\n  quorate sql report.sql\n  quorate sql -e 'SELECT * FROM clicks LIMIT 10'\n  quorate sql -e \"CREATE SOURCE clicks (page STRING) FROM STREAM 'clicks'\"\n  quorate sql -e 'SELECT page, COUNT(*) AS n FROM clicks GROUP BY page EMIT CHANGES'\n  quorate sql --to-flink report.sql > flink.sql\n\nA terminal gets a table, a pipe one JSON object per row; -o table also gives a pipe a table,\nand -o csv prints CSV.\nA script stops at its first error."
)]
pub struct SqlArgs {
    /// Statements, separated by semicolons; - is standard input [default: a shell on a terminal,
    /// else standard input]
    file: Option<Input>,
    /// Run these statements
    #[arg(short, long, value_name = "SQL", conflicts_with = "file", allow_hyphen_values = true)]
    execute: Option<String>,
    /// Print the events that queries drop as late
    #[arg(long)]
    show_late: bool,
    /// The shell's history [default: ~/.quorate_sql_history]
    #[arg(long, value_name = "FILE", env = "QUORATE_SQL_HISTORY", hide_env_values = true)]
    history: Option<PathBuf>,
    #[command(flatten)]
    flink: FlinkArgs,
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
        let mut runner = Runner { context, style, show_late: self.show_late, statements };
        let (name, script) = match (self.execute, self.file) {
            (Some(script), _) => (None, Ok(script)),
            (None, None) if io::stdin().is_terminal() && !self.flink.to_flink => {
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
