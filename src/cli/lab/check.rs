//! `quorate check`: checks recorded histories of calls, and draws a timeline of violations.
//!
//! Exit codes: 0 for legal, 1 for illegal, 3 for unknown, 2 for an unreadable file. The checkers
//! are in `quorate_sim::checker`; only files and clocks are handled here.

use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::cli::{
    Error, Globals, OutputFormat,
    common::{Input, Output, file, parse_duration},
    output::{Cell, Paint, Show, Shown, Table, printable, say},
};
use quorate_sim::{
    checker::{Budget, Counts, Report, Verdict, black_box, check_form, picture, witness},
    history::{History, HistoryError},
};
use quorate_types::Duration;

/// The exit codes of the verdicts.
const EXIT_LEGAL: u8 = 0;
const EXIT_ILLEGAL: u8 = 1;
const EXIT_UNKNOWN: u8 = 3;

/// Further legal parts are summarised in one line.
const PARTS_SHOWN_MAX: usize = 20;
/// The maximum number of violations to print.
const FINDINGS_SHOWN_MAX: usize = 10;

/// Flags of `check`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate check history.jsonl\n  quorate check --oracle blackbox --time-limit 10s jepsen.log\n  quorate check -o json - < history.jsonl\n\nExit code: 0 legal, 1 illegal, 3 unknown, 2 for a file that cannot be read.\nThe format is described in docs/laboratory/linearizability-checks.md."
)]
pub struct CheckArgs {
    /// Histories as JSON lines, or logs of Jepsen's register tests; - reads standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<Input>,
    /// Checker to use: witness (revisions in the responses), blackbox (search for any legal order)
    /// or both
    #[arg(long, value_enum, default_value_t = Oracle::Both, hide_possible_values = true)]
    #[arg(value_name = "witness|blackbox|both")]
    oracle: Oracle,
    /// Time limit of the search for each file; unfinished parts are reported as unknown
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "60s")]
    time_limit: Duration,
    /// File for the timeline; - is standard output [default: FILE.html if the history is illegal]
    #[arg(long, value_name = "FILE")]
    html: Option<Output>,
}

/// Which checker to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Oracle {
    /// Checks the revisions in the responses
    Witness,
    /// Searches for a legal order
    Blackbox,
    /// Uses both
    Both,
}

/// A checked history in its JSON form.
#[derive(Serialize)]
struct CheckedFile<'a> {
    file: String,
    #[serde(flatten)]
    report: &'a Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    html: Option<String>,
}

impl CheckArgs {
    pub(crate) fn run(&self, globals: &Globals) -> Result<u8, Error> {
        if self.html.is_some() && self.files.len() > 1 {
            return Err(Error::Usage("--html works only with a single FILE".into()));
        }
        file::reserve(&self.html)?;
        let show = Show::new(globals.output.unwrap_or_default());
        let mut worst = EXIT_LEGAL;
        for file in &self.files {
            let code = match read(file) {
                Ok(history) => self.check(file, &history, show)?,
                Err(error) => {
                    error.report();
                    error.exit_code()
                }
            };
            worst = worse(worst, code);
        }
        Ok(worst)
    }

    fn check(&self, file: &Input, history: &History, show: Show) -> Result<u8, Error> {
        let report = self.check_history(history);
        let html = self.draw(file, history, &report)?;
        let checked = CheckedFile { file: file.to_string(), report: &report, html };
        let json = |pretty: bool| {
            let text = if pretty {
                serde_json::to_string_pretty(&checked)
            } else {
                serde_json::to_string(&checked)
            };
            text.expect("a report is plain data")
        };
        let shown = match show.format {
            OutputFormat::Json => show.line(&json(self.files.len() == 1)),
            OutputFormat::Jsonl | OutputFormat::ProtoJson => show.line(&json(false)),
            OutputFormat::Table | OutputFormat::Csv => self.print(&checked, show),
        };
        shown.or_else(Error::unless_closed)?;
        Ok(match report.verdict {
            Verdict::Legal => EXIT_LEGAL,
            Verdict::Illegal => EXIT_ILLEGAL,
            Verdict::Unknown => EXIT_UNKNOWN,
        })
    }

    #[expect(clippy::disallowed_methods, reason = "a person's limit of time")]
    fn check_history(&self, history: &History) -> Report {
        let end = std::time::Instant::now() + self.time_limit;
        let mut budget = Budget::until(|| std::time::Instant::now() >= end);
        match self.oracle {
            Oracle::Witness => witness(history),
            Oracle::Blackbox => black_box(history, &mut budget),
            Oracle::Both => witness(history).with(black_box(history, &mut budget)),
        }
    }

    /// Draws the timeline if it was requested or the history is illegal.
    fn draw(
        &self,
        file: &Input,
        history: &History,
        report: &Report,
    ) -> Result<Option<String>, Error> {
        let beside = || {
            let mut beside = file.path().as_os_str().to_owned();
            beside.push(".html");
            let illegal = report.verdict == Verdict::Illegal;
            (illegal && !file.is_stdin()).then(|| Output::from(beside))
        };
        let Some(output) = self.html.clone().or_else(beside) else { return Ok(None) };
        let title = match history.header.source.as_str() {
            "" => file.to_string(),
            source => format!("{file}, {source}"),
        };
        match output.write(picture(history, report, &title)) {
            Ok(()) => Ok(Some(output.to_string())),
            Err(error) if self.html.is_none() => {
                say(&format!("note: {error}; choose another file with --html"));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn print(&self, checked: &CheckedFile<'_>, show: Show) -> Result<(), Error> {
        let report = checked.report;
        let verdict = match report.verdict {
            Verdict::Legal => "legal",
            Verdict::Illegal => "illegal",
            Verdict::Unknown => "unknown",
        };
        show.line(&format!("{}: {verdict}", printable(&checked.file)))?;
        show.line(&format!("  {}", counted(&report.counts)))?;
        let mut table = Table::new(&["  PART", "OPERATIONS", "VERDICT"]);
        let mut legal = 0;
        let mut shown = 0;
        for part in &report.parts {
            let paint = match part.verdict {
                Verdict::Legal => Paint::Good,
                _ => Paint::Bad,
            };
            let (verdict, why) = match (part.verdict, &part.why) {
                (Verdict::Legal, _) => ("legal".to_owned(), None),
                (Verdict::Illegal, _) => ("illegal".to_owned(), None),
                (Verdict::Unknown, why) => ("unknown".to_owned(), why.as_deref()),
            };
            if part.verdict == Verdict::Legal && shown >= PARTS_SHOWN_MAX {
                legal += 1;
                continue;
            }
            shown += 1;
            let verdict = why.map_or(verdict.clone(), |why| format!("{verdict}: {why}"));
            table.row([
                format!("  {}", printable(&part.name)).into(),
                part.operations.into(),
                Cell::painted(verdict, paint),
            ]);
        }
        if shown > 0 {
            show.shown(&Shown::Table(table))?;
        }
        if legal > 0 {
            show.line(&format!("  and {legal} more legal parts"))?;
        }
        for found in report.findings.iter().take(FINDINGS_SHOWN_MAX) {
            show.line(&format!("  broken: {}\n    {}", found.rule, printable(&found.message)))?;
            if !found.legal.is_empty() {
                show.line(&format!("    legal values: {}", printable(&found.legal.join(", or "))))?;
            }
        }
        let more = report.findings.len().saturating_sub(FINDINGS_SHOWN_MAX);
        if more > 0 {
            show.line(&format!("  and {more} more"))?;
        }
        if let Some(html) = &checked.html {
            show.line(&format!("  timeline: {html}"))?;
        }
        Ok(())
    }
}

fn counted(counts: &Counts) -> String {
    let mut text = format!(
        "{} operations: {} succeeded, {} refused, {} with an unknown outcome",
        counts.operations, counts.ok, counts.refused, counts.unknown
    );
    for (count, what) in [
        (counts.placed, "of them observed"),
        (counts.delivered_changes, "changes delivered to watches"),
        (counts.delivered_events, "events delivered to subscriptions"),
        (counts.overlaps, "overlapping lock holders"),
        (counts.steps, "search steps"),
    ] {
        if count > 0 {
            text.push_str(&format!(", {count} {what}"));
        }
    }
    text
}

/// Reads and validates a history; an error is one line that names the file.
fn read(file: &Input) -> Result<History, Error> {
    let wrong = |what: String| Error::Usage(format!("{file}: {what}"));
    let unreadable = |error: HistoryError| wrong(error.to_string());
    let input = file.open_text().map_err(|error| wrong(error.to_string()))?;
    let (history, numbers) = History::read_numbered(input).map_err(unreadable)?;
    check_form(&history).map_err(|malformed| {
        let line = numbers.get(malformed.line).copied().unwrap_or_default();
        wrong(format!("line {line}: {malformed}"))
    })?;
    Ok(history)
}

/// The exit code for several files: unreadable before illegal before unknown before legal.
const fn worse(a: u8, b: u8) -> u8 {
    const fn rank(code: u8) -> u8 {
        match code {
            EXIT_LEGAL => 0,
            EXIT_UNKNOWN => 1,
            EXIT_ILLEGAL => 2,
            _ => 3,
        }
    }
    if rank(a) >= rank(b) { a } else { b }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_of_several_files_is_the_exit_code() {
        assert_eq!([0, 3, 1, 2].into_iter().reduce(worse), Some(2));
        assert_eq!([1, 3, 0].into_iter().reduce(worse), Some(1));
        assert_eq!([0, 3, 0].into_iter().reduce(worse), Some(3));
        assert_eq!([0, 0].into_iter().reduce(worse), Some(0));
    }
}
