//! Output: data to standard output, messages to standard error.
//!
//! Every write is checked, so that a closed reader ends the command without a panic.

use std::io::{self, IsTerminal as _, Write as _};

use prost::Name;

use crate::cli::{
    Error, OutputFormat,
    output::{json, table::Table},
    program::file,
};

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
        match self.format {
            OutputFormat::Json => self.line(&json::pretty(answer)?),
            OutputFormat::Jsonl => self.line(&json::line(answer)?),
            OutputFormat::Table => self.shown(&people(answer)),
        }
    }

    /// Prints one message of a stream: as one line of JSON, or in the form that `people` returns.
    pub(crate) fn message<M: Name + Default>(
        &self,
        message: &M,
        people: impl FnOnce(&M) -> Shown,
    ) -> Result<(), Error> {
        match self.format {
            OutputFormat::Json | OutputFormat::Jsonl => self.line(&json::line(message)?),
            OutputFormat::Table => self.shown(&people(message)),
        }
    }

    pub(crate) fn shown(&self, shown: &Shown) -> Result<(), Error> {
        match shown {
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
        if done >= self.shown + self.step && is_heard() {
            self.shown = done;
            say_over(&text());
        }
    }

    /// Shows the same as a bar.
    pub(crate) fn bar(&mut self, stage: &str, done: u64, total: u64) {
        const WIDTH: usize = 30;
        self.show(done, || {
            let filled = "#".repeat((done.min(total) * WIDTH as u64 / total.max(1)) as usize);
            format!("{stage:<9} [{filled:.<WIDTH$}] {done} of {total}")
        });
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown > 0 {
            say_over("");
        }
    }
}

/// Whether standard error is a terminal.
pub(crate) fn is_heard() -> bool {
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
