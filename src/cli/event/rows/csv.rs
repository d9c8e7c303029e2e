//! Splits lines of CSV (RFC 4180) into cells, in bounded memory.
//!
//! `csv_core` finds a parse for any input. Here, quotes that it would drop or leave open are errors.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use crate::cli::common::BYTE_ORDER_MARK;
use quorate_state_machine::DATA_BYTES_MAX;

/// The input around a quoted cell: two quotes, and the delimiter or line end.
const QUOTED_FRAME_BYTES: usize = 3;

/// A row that is being read. A quoted cell may span lines.
#[derive(Debug)]
pub(super) struct Splitter {
    reader: Reader,
    /// The cells one after the other, in `..length`.
    bytes: Vec<u8>,
    length: usize,
    /// Where each complete cell ends.
    ends: Vec<usize>,
    /// How much input the row and its last cell have taken, in bytes.
    row_read: usize,
    cell_read: usize,
    /// Whether a cell can be quoted, and whether the last one is.
    has_quotes: bool,
    is_quoted: bool,
}

impl Splitter {
    pub(super) fn new(delimiter: u8, has_quotes: bool) -> Self {
        Self {
            reader: ReaderBuilder::new().delimiter(delimiter).quoting(has_quotes).build(),
            bytes: vec![0; DATA_BYTES_MAX + 2],
            length: 0,
            ends: Vec::new(),
            row_read: 0,
            cell_read: 0,
            has_quotes,
            is_quoted: false,
        }
    }

    pub(super) const fn is_within_row(&self) -> bool {
        self.row_read > 0
    }

    /// Takes a line with its end, which only the last one lacks. Returns the cells of the row that
    /// it completes. Blank lines between rows are skipped.
    pub(super) fn line(&mut self, mut line: &str) -> Result<Option<Vec<&str>>, String> {
        let is_last = !line.ends_with('\n');
        if !self.is_within_row() {
            line = line.trim_start_matches(BYTE_ORDER_MARK).trim_start_matches(['\r', '\n']);
            if line.is_empty() {
                return Ok(None);
            }
            self.length = 0;
            self.ends.clear();
        }
        if self.row_read + line.len() > DATA_BYTES_MAX {
            let cause = if self.is_within_row() { "; a quote may not be closed" } else { "" };
            return Err(format!("the row has more than {DATA_BYTES_MAX} bytes{cause}"));
        }
        self.row_read += line.len();
        let is_complete = if is_last {
            self.read(format!("{line}\n").as_bytes())?
        } else {
            self.read(line.as_bytes())?
        };
        if !is_complete {
            let unclosed = format!("the quote of cell {} is never closed", self.ends.len() + 1);
            return if is_last { Err(unclosed) } else { Ok(None) };
        }
        self.row_read = 0;
        let text = std::str::from_utf8(&self.bytes[..self.length]).expect("only ASCII was removed");
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        Ok(Some(starts.zip(&self.ends).map(|(start, end)| &text[start..*end]).collect()))
    }

    /// Returns whether the row is complete.
    fn read(&mut self, mut input: &[u8]) -> Result<bool, String> {
        while let Some(first) = input.first() {
            if self.cell_read == 0 {
                self.is_quoted = self.has_quotes && *first == b'"';
            }
            let (result, read, written) =
                self.reader.read_field(input, &mut self.bytes[self.length..]);
            let (taken, rest) = input.split_at(read);
            input = rest;
            self.cell_read += read;
            self.length += written;
            let ReadFieldResult::Field { record_end } = result else { break };
            self.end_cell(taken)?;
            if record_end && rest.iter().any(|byte| !matches!(byte, b'\r' | b'\n')) {
                return Err("a carriage return is not quoted; end lines with LF or CRLF".to_owned());
            } else if record_end {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// `taken` is the cell's input on this line, with the delimiter or line end behind it.
    fn end_cell(&mut self, taken: &[u8]) -> Result<(), String> {
        let cell = &self.bytes[self.ends.last().copied().unwrap_or(0)..self.length];
        let read = std::mem::take(&mut self.cell_read);
        self.ends.push(self.length);
        if self.is_quoted {
            // A quote within the cell takes two bytes of input. Any other length shows a stray one.
            let doubled = cell.iter().filter(|byte| **byte == b'"').count();
            if !matches!(taken, [.., b'"', _]) || read != cell.len() + doubled + QUOTED_FRAME_BYTES
            {
                return Err(format!(
                    "cell {} has text after its closing quote; close each quote, and write \"\" \
                     for a quote within quotes",
                    self.ends.len()
                ));
            }
        }
        Ok(())
    }
}
