//! Output: data to standard output, messages to standard error.
//!
//! Every write is checked, so that a closed reader ends the command without a panic.

use std::{
    io::{self, IsTerminal as _, Write as _},
    sync::Mutex,
};

use prost::Name;
use serde::Serialize;

use crate::cli::{
    Error, OutputFormat,
    common::file,
    output::{
        csv,
        json::{self, AnyMessage},
        plain,
        table::{Columns, Table, exactly, optional},
    },
};

/// The last header of CSV. The messages of a stream share one.
static CSV_HEADER: Mutex<String> = Mutex::new(String::new());

/// The output format and the capabilities of standard output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Show {
    pub(crate) format: OutputFormat,
    /// Whether standard output is a terminal.
    pub(crate) terminal: bool,
    /// Whether to use colours.
    colour: bool,
}

impl Show {
    pub(crate) fn new(format: OutputFormat) -> Self {
        let terminal = io::stdout().is_terminal();
        let unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { format, terminal, colour: terminal && !unwanted }
    }

    /// Prints a response: as JSON, or in the form that `people` returns.
    pub(crate) fn answer<M: Name + Default>(
        &self,
        answer: &M,
        people: impl FnOnce(&M) -> Shown,
    ) -> Result<(), Error> {
        self.any_answer(answer, Box::new(|| people(answer)))
    }

    fn any_answer(
        &self,
        answer: &dyn AnyMessage,
        people: Box<dyn FnOnce() -> Shown + '_>,
    ) -> Result<(), Error> {
        match self.format {
            OutputFormat::Json => self.line(&plain::text(answer, true)?),
            OutputFormat::Jsonl => self.line(&plain::text(answer, false)?),
            OutputFormat::ProtoJson => self.line(&json::line(answer)?),
            OutputFormat::Table => self.shown(&people()),
            OutputFormat::Csv => match exactly(people) {
                Shown::Lines(lines) if !lines.is_empty() => self.line(&lines.join("\n")),
                shown => {
                    csv::records(answer).map_or_else(|| self.shown(&shown), |rows| self.csv(rows))
                }
            },
        }
    }

    /// Prints one message of a stream: as one line of JSON, or in the form that `people` returns.
    /// A batch of events has one line for each event.
    pub(crate) fn message<M: Name + Default>(
        &self,
        message: &M,
        people: impl FnOnce(&M) -> Shown,
    ) -> Result<(), Error> {
        match self.format {
            OutputFormat::Json | OutputFormat::Jsonl => {
                match plain::event_lines(message).or_else(|| plain::delivery_lines(message)) {
                    Some(lines) => self.shown(&Shown::Lines(lines)),
                    None => self.line(&plain::text(message, false)?),
                }
            }
            OutputFormat::ProtoJson => self.line(&json::line(message)?),
            OutputFormat::Table => self.shown(&people(message)),
            OutputFormat::Csv => match csv::records(message) {
                Some(rows) => self.csv(rows),
                None => self.built(|| people(message)),
            },
        }
    }

    /// Prints the fields of two messages as one object of JSON; in a stream, on one line.
    pub(crate) fn joined<A: Name + Default, B: Name + Default>(
        &self,
        first: &A,
        second: &B,
        is_stream: bool,
    ) -> Result<(), Error> {
        #[derive(Serialize)]
        struct Joined<T> {
            #[serde(flatten)]
            first: T,
            #[serde(flatten)]
            second: T,
        }
        let no_form = |error| json::no_form(first, &error);
        let first = &json::dynamic(first);
        let second = &json::dynamic(second);
        let plain = Joined { first: plain::Message(first), second: plain::Message(second) };
        let text = match self.format {
            OutputFormat::ProtoJson => serde_json::to_string(&Joined { first, second }),
            OutputFormat::Json if !is_stream => serde_json::to_string_pretty(&plain),
            _ => serde_json::to_string(&plain),
        };
        self.line(&text.map_err(no_form)?)
    }

    /// Whether the format is a form of JSON.
    pub(crate) const fn is_json(&self) -> bool {
        !matches!(self.format, OutputFormat::Table | OutputFormat::Csv)
    }

    /// Prints JSON that is no message of the API.
    pub(crate) fn json(&self, value: &impl Serialize) -> Result<(), Error> {
        let text = match self.format {
            OutputFormat::Json => serde_json::to_string_pretty(value),
            _ => serde_json::to_string(value),
        };
        self.line(&text.expect("it is plain data"))
    }

    /// Prints the form that `people` returns; for CSV, with exact values.
    pub(crate) fn built(&self, people: impl FnOnce() -> Shown) -> Result<(), Error> {
        self.shown(&if self.format == OutputFormat::Csv { exactly(people) } else { people() })
    }

    fn csv(&self, (header, mut rows): csv::Rows) -> Result<(), Error> {
        let mut last = CSV_HEADER.lock().expect("no thread panics with it");
        if *last != header {
            last.clone_from(&header);
            rows.insert(0, header);
        }
        self.shown(&Shown::Lines(rows))
    }

    pub(crate) fn shown(&self, shown: &Shown) -> Result<(), Error> {
        match shown {
            Shown::Table(table) if self.format == OutputFormat::Csv => self.csv(csv::table(table)),
            Shown::Table(table) => self.bytes(table.render(self.colour).as_bytes()),
            Shown::Lines(lines) if lines.is_empty() => Ok(()),
            Shown::Lines(lines) => self.line(&lines.join("\n")),
        }
    }

    /// Text in bold, if colours are used.
    pub(crate) fn bold(&self, text: &str) -> String {
        if self.colour { format!("\x1b[1m{text}\x1b[0m") } else { text.to_owned() }
    }

    pub(crate) fn line(&self, text: &str) -> Result<(), Error> {
        self.bytes(format!("{text}\n").as_bytes())
    }

    /// Writes raw bytes and flushes them.
    #[expect(clippy::unused_self, reason = "all writing goes through the one who knows how")]
    pub(crate) fn bytes(&self, bytes: &[u8]) -> Result<(), Error> {
        let mut out = file::report();
        out.write_all(bytes).and_then(|()| out.flush()).map_err(|error| Error::output(&error))
    }
}

/// The human-readable form of a response.
#[derive(Debug)]
pub(crate) enum Shown {
    Table(Table),
    Lines(Vec<String>),
}

impl From<Table> for Shown {
    fn from(table: Table) -> Self {
        Self::Table(table)
    }
}

impl<T> From<Columns<'_, T>> for Shown {
    fn from(columns: Columns<'_, T>) -> Self {
        Self::Table(columns.into())
    }
}

impl From<String> for Shown {
    fn from(line: String) -> Self {
        Self::Lines(vec![line])
    }
}

/// Prints a message to standard error. Ignores errors: a closed stream is no reason to stop.
pub(crate) fn say(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

/// Replaces the last message on a terminal.
pub(crate) fn say_over(text: &str) {
    // A line that wraps could not be replaced.
    let size = rustix::termios::tcgetwinsize(io::stderr()).ok().filter(|size| size.ws_col > 0);
    let width = size.map_or(text.len(), |size| usize::from(size.ws_col) - 1);
    let _ = write!(io::stderr(), "\r\x1b[K{text:.width$}");
}

/// A message on a terminal that is replaced while work proceeds, and removed at the end.
#[derive(Debug)]
pub(crate) struct Progress {
    step: u64,
    shown: u64,
}

impl Progress {
    /// Is updated after this much work.
    pub(crate) const fn every(step: u64) -> Self {
        Self { step, shown: 0 }
    }

    /// Shows that this much is done.
    pub(crate) fn show(&mut self, done: u64, text: impl FnOnce() -> String) {
        if done >= self.shown + self.step && stderr_is_terminal() {
            self.shown = done;
            say_over(&text());
        }
    }

    /// Shows the same as a bar.
    pub(crate) fn bar(&mut self, stage: &str, done: u64, total: u64) {
        self.show(done, || format!("{stage:<9} {} {done} of {total}", bar(done, total)));
    }

    /// Shows a count, with a bar if its share of the whole is known.
    pub(crate) fn share(&mut self, done: u64, noun: &str, percent: Option<u64>) {
        self.show(done, || match percent {
            Some(percent) => format!("{} {percent} %, {done} {noun}", bar(percent, 100)),
            None => format!("{done} {noun}"),
        });
    }
}

fn bar(done: u64, total: u64) -> String {
    const WIDTH: usize = 30;
    let filled = "#".repeat((done.min(total) * WIDTH as u64 / total.max(1)) as usize);
    format!("[{filled:.<WIDTH$}]")
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown > 0 {
            say_over("");
        }
    }
}

/// Whether standard error is a terminal.
pub(crate) fn stderr_is_terminal() -> bool {
    io::stderr().is_terminal()
}

/// Reports a stream's markers and interruptions on standard error.
#[derive(Debug, Default)]
pub(crate) struct Markers {
    breaks: u64,
}

impl Markers {
    pub(crate) fn annotate(
        &mut self,
        breaks: u64,
        caught_up: bool,
        fell_behind: bool,
        place: &str,
    ) {
        if breaks > self.breaks {
            self.breaks = breaks;
            say("connection lost, resumed");
        }
        if fell_behind {
            say(&format!("fell behind at {place}; catching up without losing anything"));
        }
        if caught_up {
            say(&format!("caught up at {place}"));
        }
    }
}

/// The table of a `describe` command: one row for each fact, with `-` for an empty value.
pub(crate) fn fields(facts: impl IntoIterator<Item = (&'static str, String)>) -> Shown {
    let mut table = Table::new(&["FIELD", "VALUE"]);
    for (name, value) in facts {
        table.row([name.into(), optional(&value).into()]);
    }
    table.into()
}
