//! Runs the statements of a script one after another, and shows where an error is.

use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Duration, MissedTickBehavior, interval, sleep},
};
use unicode_width::UnicodeWidthStr as _;

use crate::cli::{
    Error,
    context::Context,
    output::{printable, say},
    sql::print::{Printer, Style},
};
use quorate_client::SqlScript;
use quorate_proto::sql::v1::{ExecuteRequest, Parameter};
use quorate_sql::{Piece, split};

/// The exit code after Ctrl-C, as if SIGINT had ended the process.
const INTERRUPTED: u8 = 130;

/// How often a terminal is updated.
const FRAME: Duration = Duration::from_millis(100);

/// How many characters of a line are shown on each side of an error.
const EXCERPT_CHARS: usize = 70;

/// Runs statements and prints their results.
#[derive(Debug)]
pub(super) struct Runner<'a> {
    pub(super) context: &'a Context,
    pub(super) style: Style,
    pub(super) show_late: bool,
    /// The values for the last statement of a script.
    pub(super) parameters: Vec<Parameter>,
    pub(super) min_position: Option<u64>,
    /// Keeps the temporary definitions.
    pub(super) statements: SqlScript,
}

impl Runner<'_> {
    /// Runs a script until its end, its first error or Ctrl-C, and returns the exit code.
    pub(super) async fn script(&mut self, file: Option<&str>, script: &str) -> Result<u8, Error> {
        let mut interrupts = signal(SignalKind::interrupt())
            .map_err(|error| Error::failed(format!("cannot handle Ctrl-C: {error}")))?;
        let pieces = split(script);
        for (index, piece) in pieces.iter().enumerate() {
            let mut printer =
                Printer::new(self.context.show, self.style, self.min_position.is_some());
            let left = pieces.len() - index - 1;
            let request = ExecuteRequest {
                sql: piece.text.into(),
                include_late: self.show_late,
                parameters: if left == 0 { self.parameters.clone() } else { Vec::new() },
                min_position: self.min_position.unwrap_or(0),
                ..Default::default()
            };
            let ended = tokio::select! {
                biased;
                _ = interrupts.recv() => None,
                ended = self.statement(request, &mut printer) => Some(ended),
            };
            let printed = printer.finish(ended.is_none(), matches!(ended, Some(Err(_))));
            match ended.map(|ended| ended.and(printed)) {
                None => return Ok(INTERRUPTED),
                Some(Ok(())) => {}
                Some(Err(Error::OutputClosed)) if left > 0 => {
                    return Err(Error::failed(format!(
                        "the output was closed; statements not run: {left}"
                    )));
                }
                Some(Err(Error::Call(error))) => {
                    let number = |fact| error.fact(fact)?.parse().ok();
                    let place = number("line").zip(number("column"));
                    // Among several statements, an error without a place points to its statement.
                    let start = (pieces.len() > 1 && error.reason().is_some()).then_some((1, 1));
                    let Some((line, column)) = place.or(start) else { return Err(error.into()) };
                    say(&pointed(file, script, piece, line, column, error.message()));
                    let error = Error::Call(error);
                    if let Some(hint) = error.hint() {
                        say(&format!("hint: {hint}"));
                    }
                    return Ok(error.exit_code());
                }
                Some(Err(error)) => return Err(error),
            }
        }
        Ok(0)
    }

    async fn statement(
        &mut self,
        request: ExecuteRequest,
        printer: &mut Printer,
    ) -> Result<(), Error> {
        let mut result = self.statements.sql_with(request).await?;
        let mut frames = interval(FRAME);
        frames.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                _ = frames.tick() => printer.draw()?,
                response = result.next_response() => match response.map_err(broken)? {
                    Some(response) => printer.print(response)?,
                    None => return Ok(()),
                },
            }
            // Parts that are always ready must not hide Ctrl-C.
            tokio::task::yield_now().await;
        }
    }
}

/// Ends the process soon after Ctrl-C, even if a script is blocked on a full pipe.
pub(super) async fn exit_if_stuck() {
    if tokio::signal::ctrl_c().await.is_ok() {
        sleep(Duration::from_secs(1)).await;
        std::process::exit(INTERRUPTED.into());
    }
}

/// The error of a result that had begun, and whose cluster therefore exists.
fn broken(error: quorate_client::Error) -> Error {
    if (error.reason(), error.code()) != (None, tonic::Code::Unavailable) {
        return error.into();
    }
    let what = "the connection to the query's node broke, so the result is incomplete";
    let code = Error::Call(error).exit_code();
    Error::WithCode { error: Box::new(Error::with_hint(what, "run the query again")), code }
}

/// An error at a line and column of a statement, with its place in the script and a caret.
fn pointed(
    file: Option<&str>,
    script: &str,
    piece: &Piece<'_>,
    line: usize,
    column: usize,
    message: &str,
) -> String {
    let message = message.trim_start_matches(&format!("line {line}, column {column}: "));
    let before = &script[..piece.offset];
    let indent = before.chars().rev().take_while(|c| *c != '\n').count();
    let column = column.max(1) + if line <= 1 { indent } else { 0 };
    let line = line.max(1) + before.matches('\n').count();
    let text = script.lines().nth(line - 1).unwrap_or_default().replace('\t', " ");
    let cut = (column - 1).saturating_sub(EXCERPT_CHARS);
    let part = |from, count| printable(&text.chars().skip(from).take(count).collect::<String>());
    let left = format!("{}{}", if cut > 0 { "…" } else { "" }, part(cut, column - 1 - cut));
    let right = part(column - 1, EXCERPT_CHARS);
    let place = match file {
        Some(file) => format!("{file}:{line}:{column}"),
        None => format!("line {line}, column {column}"),
    };
    format!(
        "error: {place}: {}\n  {left}{right}\n  {}^",
        printable(message),
        " ".repeat(left.width())
    )
}
