//! Prints the parts of one result: rows to standard output, all else to standard error.
//!
//! On a terminal, the last lines are a frame that is drawn again and again: a footer, and above it
//! the rows of an updating result. Rows that never change scroll past above the frame.

use std::{fmt::Write as _, io, mem};

use crate::cli::{
    Error,
    output::{Show, counted, json, lines, printable, say},
    sql::{
        grid::{Grid, cut},
        live::LiveRows,
    },
};
use quorate_client::csv;
use quorate_proto::sql::v1::{
    ChangeKind, ExecuteResponse, Header, Progress, Row, execute_response::Part,
};

/// The lines of a frame that are no rows: the names, the count of hidden rows, two of the footer,
/// and a spare one.
const FRAME_EXTRA_LINES: usize = 5;

/// The width of the ^C that a terminal echoes.
const ECHO_WIDTH: usize = 2;

/// The size of a terminal that reports none.
const DEFAULT_WIDTH: usize = 80;
const DEFAULT_HEIGHT: usize = 24;

/// How many bytes of rows are collected to find the widths of the columns.
const PENDING_BYTES_MAX: usize = 256 << 10;

/// The form of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    Table,
    /// One JSON object for each row.
    Lines,
    /// A header, and one line for each row.
    Csv,
    /// The canonical JSON of each response.
    Messages,
}

#[derive(Debug)]
pub(super) struct Printer {
    show: Show,
    style: Style,
    /// Whether the position of a result that ends is printed.
    shows_position: bool,
    header: Option<Header>,
    grid: Grid,
    needs_names: bool,
    pending: Vec<Row>,
    pending_bytes: usize,
    live: Option<LiveRows>,
    rows: u64,
    progress: Option<Progress>,
    notes: Vec<String>,
    /// The number of lines of the frame; the cursor is in its last.
    drawn: usize,
    /// The size of the window, if the frame is up to date.
    drawn_for: Option<(usize, usize)>,
}

impl Printer {
    pub(super) fn new(mut show: Show, style: Style, has_min_position: bool) -> Self {
        // Only a table has a frame.
        show.terminal &= style == Style::Table;
        Self {
            show,
            style,
            shows_position: has_min_position || show.terminal,
            header: None,
            grid: Grid::default(),
            needs_names: true,
            pending: Vec::new(),
            pending_bytes: 0,
            live: None,
            rows: 0,
            progress: None,
            notes: Vec::new(),
            drawn: 0,
            drawn_for: None,
        }
    }

    pub(super) fn print(&mut self, mut response: ExecuteResponse) -> Result<(), Error> {
        self.drawn_for = None;
        if self.style == Style::Messages {
            return self.show.line(&json::line(&response)?);
        }
        self.notes.append(&mut response.notes);
        response.part.map_or(Ok(()), |part| self.part(part))?;
        // The notes of a finite result wait for its end, so that its rows do not scroll them away.
        if self.is_continuous() { self.print_notes() } else { Ok(()) }
    }

    fn print_notes(&mut self) -> Result<(), Error> {
        for note in mem::take(&mut self.notes) {
            self.erase_frame()?;
            say(&format!("note: {}", printable(&note)));
        }
        Ok(())
    }

    fn part(&mut self, part: Part) -> Result<(), Error> {
        match part {
            Part::Message(message) => say(&printable(&message)),
            Part::Text(text) if self.show.is_json() => {
                self.show.line(&serde_json::json!({ "text": text }).to_string())?;
            }
            Part::Text(text) => {
                for line in text.lines() {
                    self.show
                        .line(&line.split('\t').map(printable).collect::<Vec<_>>().join("\t"))?;
                }
            }
            Part::Header(header) => {
                if self.style == Style::Csv {
                    let names = header.columns.iter().map(|column| csv::cell(&column.name));
                    let op = if header.updating { "op," } else { "" };
                    self.show.line(&format!("{op}{}", names.collect::<Vec<_>>().join(",")))?;
                }
                self.grid = Grid::new(&header);
                self.live = (header.updating && self.show.terminal).then(LiveRows::default);
                self.header = Some(header);
            }
            Part::Rows(part) => self.add(part.rows)?,
            Part::Late(late) => {
                self.erase_frame()?;
                for event in &late.events {
                    say(&format!("late: {}", printable(&lines::render(event))));
                }
            }
            Part::Progress(progress) => {
                // A pipe has no footer and may never end. So each doubling of the late or
                // skipped events is reported.
                let lost = |of: &Progress| [of.late, of.skipped].map(u64::checked_ilog2);
                let grew = lost(&progress) != self.progress.as_ref().map_or([None; 2], lost);
                self.progress = Some(progress);
                if self.is_continuous() && !self.show.terminal {
                    self.flush()?;
                    if grew {
                        say(&format!("so far: {}", self.counts()));
                    }
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, rows: Vec<Row>) -> Result<(), Error> {
        self.rows += rows.len() as u64;
        if let Some(live) = &mut self.live {
            rows.iter().for_each(|row| live.apply(row.kind(), &row.json));
            return Ok(());
        }
        self.pending_bytes += rows.iter().map(|row| row.json.len()).sum::<usize>();
        self.pending.extend(rows);
        if self.style != Style::Table || self.pending_bytes >= PENDING_BYTES_MAX {
            self.flush()?;
        }
        Ok(())
    }

    /// Prints the collected rows. The names are repeated if the columns had to grow.
    fn flush(&mut self) -> Result<(), Error> {
        let rows = mem::take(&mut self.pending);
        self.pending_bytes = 0;
        if rows.is_empty() {
            return Ok(());
        }
        let updating = self.is_updating();
        let mut lines = Vec::new();
        if self.style == Style::Lines {
            lines.extend(rows.into_iter().map(|row| {
                if updating {
                    format!(r#"{{"op":"{}","row":{}}}"#, symbol(&row), row.json)
                } else {
                    row.json
                }
            }));
        } else if self.style == Style::Csv {
            let columns = self.header.as_ref().map_or(&[][..], |header| &header.columns[..]);
            lines.extend(rows.iter().map(|row| {
                let cells =
                    csv::from_json(&row.json, columns.iter().map(|column| column.name.as_str()));
                if updating { format!("{},{cells}", symbol(row)) } else { cells }
            }));
        } else {
            let cells: Vec<_> = rows.iter().map(|row| self.grid.cells(&row.json)).collect();
            cells.iter().for_each(|cells| self.needs_names |= self.grid.widen(cells));
            let line = |op: &str, cells: &[String]| {
                if updating {
                    format!("{op}  {}", self.grid.line(cells))
                } else {
                    self.grid.line(cells)
                }
            };
            if mem::take(&mut self.needs_names) {
                lines.push(self.show.bold(&line("op", &self.grid.names())));
            }
            lines.extend(rows.iter().zip(&cells).map(|(row, cells)| line(symbol(row), cells)));
        }
        self.write(&(lines.join("\n") + "\n"))
    }

    /// Updates the frame on a terminal.
    pub(super) fn draw(&mut self) -> Result<(), Error> {
        let size = window();
        let Some(progress) = &self.progress else { return Ok(()) };
        if !self.show.terminal || self.drawn_for == Some(size) {
            return Ok(());
        }
        let mut state = if progress.caught_up { "live" } else { "catching up" }.to_owned();
        if let Some(watermark) = &progress.watermark {
            write!(state, ", watermark {watermark}").expect("a string takes it");
        }
        if self.is_continuous() {
            self.flush()?;
        }
        let (width, height) = size;
        let mut lines = self.live_lines(width, height);
        lines.extend(
            [self.counts(), state + "; Ctrl-C ends the query"].map(|line| cut(&line, width)),
        );
        self.write(&lines.join("\n"))?;
        self.drawn = lines.len();
        self.drawn_for = Some(size);
        Ok(())
    }

    /// The table of an updating result, with the last rows that fit.
    fn live_lines(&mut self, width: usize, height: usize) -> Vec<String> {
        let Some(live) = &self.live else { return Vec::new() };
        let fit = height.saturating_sub(FRAME_EXTRA_LINES).max(1);
        let rows: Vec<_> = live.last(fit).map(|json| self.grid.cells(json)).collect();
        for cells in &rows {
            self.grid.widen(cells);
        }
        let mut lines = self.grid.fitted(&rows, width);
        lines[0] = self.show.bold(&lines[0]);
        let hidden = live.count.saturating_sub(rows.len() as u64);
        if hidden > 0 {
            lines.insert(1, cut(&format!("… {hidden} more"), width));
        }
        lines
    }

    /// Prints the rest, and the counts: below a table always, else if events were dropped. A query
    /// that has `failed` before it read anything has no table.
    pub(super) fn finish(&mut self, interrupted: bool, failed: bool) -> Result<(), Error> {
        if interrupted && self.show.terminal && self.style == Style::Table {
            // The terminal has echoed ^C.
            self.drawn = self.drawn.max(1);
        }
        self.flush()?;
        let (width, height) = window();
        let mut lines = self.live_lines(width, height);
        let has_read =
            self.rows > 0 || self.progress.as_ref().is_some_and(|progress| progress.events > 0);
        let is_table = self.style == Style::Table && self.header.is_some() && (has_read || !failed);
        if is_table && self.needs_names && lines.is_empty() {
            lines.push(self.show.bold(&self.grid.line(&self.grid.names())));
        }
        self.write(&lines.into_iter().map(|line| line + "\n").collect::<String>())?;
        let Progress { late, skipped, last_skipped, position, log_time, .. } =
            self.progress.clone().unwrap_or_default();
        if is_table || late > 0 || skipped > 0 {
            say(&format!("({}{})", self.counts(), if interrupted { "; interrupted" } else { "" }));
        }
        let has_ended = !(interrupted || failed || self.is_continuous());
        if let Some(time) = log_time
            && self.shows_position
            && has_ended
        {
            say(&format!("(at position {position}, log time {time})"));
        }
        if !last_skipped.is_empty() {
            say(&format!("last skipped: {}", printable(&last_skipped)));
        }
        self.print_notes()
    }

    fn counts(&self) -> String {
        let rows = match &self.live {
            Some(live) => counted(live.count, "row"),
            None => counted(self.rows, if self.is_updating() { "change" } else { "row" }),
        };
        let Some(Progress { events, late, skipped, log_time, .. }) = self.progress else {
            return rows;
        };
        // Only a query of materialized views has a log time, and `events` counts their rows too.
        match log_time {
            Some(_) if late == 0 && skipped == 0 => rows,
            Some(_) => format!("{rows}, {late} late, {skipped} skipped"),
            None => {
                format!("{rows} from {}, {late} late, {skipped} skipped", counted(events, "event"))
            }
        }
    }

    fn erase_frame(&mut self) -> Result<(), Error> {
        self.write("")
    }

    /// Writes text in place of the frame.
    fn write(&mut self, text: &str) -> Result<(), Error> {
        let erase = match mem::take(&mut self.drawn) {
            0 => String::new(),
            lines => format!("\r{}\x1b[J", "\x1b[A".repeat(lines - 1)),
        };
        self.show.bytes((erase + text).as_bytes())
    }

    fn is_continuous(&self) -> bool {
        self.header.as_ref().is_some_and(|header| header.continuous)
    }

    fn is_updating(&self) -> bool {
        self.header.as_ref().is_some_and(|header| header.updating)
    }
}

fn symbol(row: &Row) -> &'static str {
    match row.kind() {
        ChangeKind::Unspecified | ChangeKind::Insert => "+I",
        ChangeKind::UpdateBefore => "-U",
        ChangeKind::UpdateAfter => "+U",
        ChangeKind::Delete => "-D",
    }
}

/// The usable width and the height of the terminal. An echoed ^C must not begin a new line.
fn window() -> (usize, usize) {
    let size = rustix::termios::tcgetwinsize(io::stdout())
        .ok()
        .filter(|size| usize::from(size.ws_col) > ECHO_WIDTH);
    size.map_or((DEFAULT_WIDTH - ECHO_WIDTH, DEFAULT_HEIGHT), |size| {
        (usize::from(size.ws_col) - ECHO_WIDTH, size.ws_row.into())
    })
}
