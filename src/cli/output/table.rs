//! Human-readable tables: aligned columns, bytes as text, durations as `4.2s`.
//!
//! Colours are added only if the caller asks for them.

use std::fmt::Write as _;

use prost_types::{Duration, Timestamp};

/// The escape sequences of terminals.
const BOLD: &str = "\x1b[1m";
const GREEN: &str = "\x1b[32m";
const RED: &str = "\x1b[31m";
const RESET: &str = "\x1b[0m";

thread_local! {
    /// Whether the functions of this file format for programs; see [`exactly`].
    static IS_EXACT: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Builds a table for CSV: text is not escaped, durations and sizes are not rounded, and an absent
/// value is empty. So each command describes its table once.
pub(super) fn exactly<T>(build: impl FnOnce() -> T) -> T {
    IS_EXACT.set(true);
    let built = build();
    IS_EXACT.set(false);
    built
}

/// Whether a value must not be rounded.
pub(crate) fn is_exact() -> bool {
    IS_EXACT.get()
}

fn absent() -> String {
    if is_exact() { String::new() } else { "-".to_owned() }
}

/// The colour of a cell on a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paint {
    Plain,
    Good,
    Bad,
}

#[derive(Clone, Debug)]
pub(crate) struct Cell {
    text: String,
    paint: Paint,
}

impl Cell {
    pub(crate) fn painted(text: impl ToString, paint: Paint) -> Self {
        Self { text: text.to_string(), paint }
    }
}

impl<T: ToString> From<T> for Cell {
    fn from(value: T) -> Self {
        Self::painted(value, Paint::Plain)
    }
}

/// Rows under a header.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    header: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    pub(crate) fn new(header: &[&'static str]) -> Self {
        Self { header: header.to_vec(), rows: Vec::new() }
    }

    /// A table with one row for each of `items`, to which the columns are still to be added.
    pub(crate) fn of<'a, T>(items: impl IntoIterator<Item = &'a T>) -> Columns<'a, T> {
        let items = Vec::from_iter(items);
        let rows = vec![Vec::new(); items.len()];
        Columns { items, table: Self { header: Vec::new(), rows } }
    }

    pub(crate) fn row<const N: usize>(&mut self, cells: [Cell; N]) {
        assert_eq!(N, self.header.len(), "a row has a cell under each header");
        self.rows.push(cells.into());
    }

    /// The names of the columns, and the text of each row's cells.
    pub(super) fn texts(&self) -> (&[&'static str], Vec<Vec<&str>>) {
        let rows = self.rows.iter().map(|row| row.iter().map(|cell| cell.text.as_str()).collect());
        (self.header.as_slice(), rows.collect())
    }

    /// The table as text, with a line end after each row and no trailing spaces.
    pub(crate) fn render(&self, colour: bool) -> String {
        let mut widths: Vec<usize> = self.header.iter().map(|name| width(name)).collect();
        for row in &self.rows {
            for (column, cell) in row.iter().enumerate() {
                widths[column] = widths[column].max(width(&cell.text));
            }
        }
        let mut out = String::new();
        let header: Vec<Cell> = self.header.iter().map(Cell::from).collect();
        render_row(&mut out, &header, &widths, |_| if colour { BOLD } else { "" });
        for row in &self.rows {
            render_row(&mut out, row, &widths, |paint| match paint {
                Paint::Good if colour => GREEN,
                Paint::Bad if colour => RED,
                _ => "",
            });
        }
        out
    }
}

/// Builds a [`Table`] column by column, so that each name is written beside its value.
pub(crate) struct Columns<'a, T> {
    items: Vec<&'a T>,
    table: Table,
}

impl<'a, T> Columns<'a, T> {
    pub(crate) fn column<C: Into<Cell>>(
        mut self,
        name: &'static str,
        cell: impl Fn(&'a T) -> C,
    ) -> Self {
        self.table.header.push(name);
        for (row, item) in self.table.rows.iter_mut().zip(&self.items) {
            row.push(cell(*item).into());
        }
        self
    }
}

impl<T> From<Columns<'_, T>> for Table {
    fn from(columns: Columns<'_, T>) -> Self {
        columns.table
    }
}

fn render_row(
    out: &mut String,
    row: &[Cell],
    widths: &[usize],
    code: impl Fn(Paint) -> &'static str,
) {
    for (column, cell) in row.iter().enumerate() {
        let code = code(cell.paint);
        let reset = if code.is_empty() { "" } else { RESET };
        let last = column + 1 == row.len();
        let padding = if last { 0 } else { widths[column] - width(&cell.text) + 2 };
        write!(out, "{code}{}{reset}{:padding$}", cell.text, "").expect("a string takes it");
    }
    out.push('\n');
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Bytes as text: UTF-8 with control characters escaped, other bytes escaped.
pub(crate) fn text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => printable(text),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// Text with control characters escaped, so that a value cannot break a row.
pub(crate) fn printable(text: &str) -> String {
    if is_exact() {
        return text.to_owned();
    }
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.into() };
    text.chars().map(escape).collect()
}

/// A size in the units of `--bytes`, rounded down to a tenth.
pub(crate) fn size(bytes: u64) -> String {
    if is_exact() {
        return bytes.to_string();
    }
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) =
        units.into_iter().find(|(shift, _)| bytes >> *shift > 0).unwrap_or((0, "B"));
    let tenths = (u128::from(bytes) * 10) >> shift;
    match tenths % 10 {
        0 => format!("{}{unit}", tenths / 10),
        tenth => format!("{}.{tenth}{unit}", tenths / 10),
    }
}

/// A duration such as `250ms`, `4.2s`, `2m30s` or `1h5m`; `-` for `None`.
pub(crate) fn duration(duration: Option<&Duration>) -> String {
    let Some(span) = duration.and_then(|d| std::time::Duration::try_from(*d).ok()) else {
        return absent();
    };
    span_text(span)
}

/// As [`duration`].
pub(crate) fn span_text(span: std::time::Duration) -> String {
    let seconds = span.as_secs();
    if is_exact() {
        let decimal = format!("{seconds}.{:09}", span.subsec_nanos());
        return format!("{}s", decimal.trim_end_matches('0').trim_end_matches('.'));
    }
    if seconds == 0 && span.subsec_millis() > 0 {
        return format!("{}ms", span.subsec_millis());
    }
    if seconds < 120 {
        let tenths = span.subsec_millis() / 100;
        return if tenths == 0 { format!("{seconds}s") } else { format!("{seconds}.{tenths}s") };
    }
    let hours = seconds / 3600;
    let minutes = seconds / 60 % 60;
    let seconds = seconds % 60;
    let parts = [(hours, 'h'), (minutes, 'm'), (seconds, 's')];
    let mut out = String::new();
    for (count, unit) in parts.into_iter().filter(|(count, _)| *count > 0) {
        write!(out, "{count}{unit}").expect("a string takes it");
    }
    out
}

/// A time in UTC; `-` for `None`.
pub(crate) fn time(time: Option<&Timestamp>) -> String {
    time.map_or_else(absent, ToString::to_string)
}

/// An id; `-` for 0, which means none.
pub(crate) fn id(id: u64) -> String {
    if id == 0 { absent() } else { id.to_string() }
}

/// The id of a lease as etcdctl prints it.
pub(crate) fn lease_id(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}

/// Text; `-` if it is empty.
pub(crate) fn optional(text: &str) -> String {
    if text.is_empty() { absent() } else { printable(text) }
}

/// The count with its noun: `1 key`, `2 keys`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_rows_end_without_blanks() {
        let mut table = Table::new(&["NAME", "N", "LAST"]);
        table.row(["a".into(), 10.into(), "x".into()]);
        table.row(["größer".into(), 1.into(), "".into()]);
        assert_eq!(table.render(false), "NAME    N   LAST\na       10  x\ngrößer  1   \n");
    }

    #[test]
    fn colour_does_not_move_columns_and_is_absent_in_a_pipe() {
        let mut table = Table::new(&["ROLE", "ID"]);
        table.row([Cell::painted("leader", Paint::Good), 1.into()]);
        assert!(!table.render(false).contains('\x1b'));
        let plain: String = ["\x1b[1m", "\x1b[32m", "\x1b[0m"]
            .iter()
            .fold(table.render(true), |text, code| text.replace(code, ""));
        assert_eq!(plain, table.render(false));
    }

    #[test]
    fn bytes_are_text_where_they_are_utf8_and_never_break_a_row() {
        assert_eq!(text("grün".as_bytes()), "grün");
        assert_eq!(text(b"two\nlines"), "two\\nlines");
        assert_eq!(text(b"\xff\x01a"), "\\xff\\x01a");
    }

    #[test]
    fn durations_are_short() {
        let of = |millis| span_text(std::time::Duration::from_millis(millis));
        assert_eq!(
            [of(0), of(250), of(4_200), of(30_000), of(119_900), of(150_000), of(3_900_000)],
            ["0s", "250ms", "4.2s", "30s", "119.9s", "2m30s", "1h5m"]
        );
        assert_eq!(duration(None), "-");
    }

    #[test]
    fn nothing_is_rounded_or_escaped_for_csv() {
        let of = |millis| span_text(std::time::Duration::from_millis(millis));
        let cells = exactly(|| [of(4_250), of(150_000), of(0), text(b"a\nb"), id(0)]);
        assert_eq!(cells, ["4.25s", "150s", "0s", "a\nb", ""]);
        assert_eq!(id(0), "-");
    }
}
