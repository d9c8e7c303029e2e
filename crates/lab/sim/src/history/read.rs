//! Reads histories: JSON lines, or the log of one of Jepsen's register tests.

use std::io::BufRead;

use crate::history::{Header, History, VERSION, jepsen};

/// Why a history cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A line is malformed.
    #[error("line {line}: {what}")]
    Line {
        /// Its number, from 1.
        line: usize,
        /// What is wrong.
        what: String,
    },
    /// The version is unknown.
    #[error("unknown version {0} of the history format; this program reads version {VERSION}")]
    UnknownVersion(u32),
}

impl HistoryError {
    fn line(at: usize, what: impl Into<String>) -> Self {
        Self::Line { line: at + 1, what: what.into() }
    }
}

impl History {
    /// Reads JSON lines, or the log of one of Jepsen's register tests.
    ///
    /// # Errors
    /// If a line is malformed, or the version is unknown.
    pub fn read(input: impl BufRead) -> Result<Self, HistoryError> {
        Self::read_numbered(input).map(|(history, _)| history)
    }

    /// As [`Self::read`], with the number of each line in the file, from 1.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_numbered(input: impl BufRead) -> Result<(Self, Vec<usize>), HistoryError> {
        let mut reader = None;
        let mut numbers = Vec::new();
        for (at, line) in input.lines().enumerate() {
            let line = line.map_err(|error| match error.kind() {
                std::io::ErrorKind::InvalidData => HistoryError::line(at, "it is not UTF-8"),
                _ => HistoryError::Io(error),
            })?;
            if line.trim().is_empty() {
                continue;
            }
            let Some(reader) = &mut reader else {
                let first = Reader::first(&line, at)?;
                numbers.extend(first.counts_first().then_some(at + 1));
                reader = Some(first);
                continue;
            };
            if reader.line(&line).map_err(|what| HistoryError::line(at, what))? {
                numbers.push(at + 1);
            }
        }
        let Some(reader) = reader else {
            return Err(HistoryError::line(
                0,
                "a history begins with a header such as {\"quorate_history\":1}",
            ));
        };
        Ok((reader.finish(), numbers))
    }
}

/// Reads a file.
enum Reader {
    Json(History),
    Jepsen(jepsen::Reader),
}

impl Reader {
    /// Detects the format by the first line.
    fn first(line: &str, at: usize) -> Result<Self, HistoryError> {
        if jepsen::is_jepsen(line) && !line.trim_start().starts_with('{') {
            let mut reader = jepsen::Reader::default();
            reader.line(line).map_err(|what| HistoryError::line(at, what))?;
            return Ok(Self::Jepsen(reader));
        }
        let header: Header =
            serde_json::from_str(line).map_err(|error| HistoryError::line(at, json(&error)))?;
        if header.quorate_history != VERSION {
            return Err(HistoryError::UnknownVersion(header.quorate_history));
        }
        Ok(Self::Json(History { header, lines: Vec::new() }))
    }

    /// Whether the first line is part of the history, and not a header.
    const fn counts_first(&self) -> bool {
        match self {
            Self::Json(_) => false,
            Self::Jepsen(reader) => !reader.is_empty(),
        }
    }

    /// Reads another line; returns whether it is part of the history.
    fn line(&mut self, line: &str) -> Result<bool, String> {
        match self {
            Self::Json(history) => {
                history.lines.push(serde_json::from_str(line).map_err(|error| json(&error))?);
                Ok(true)
            }
            Self::Jepsen(reader) => reader.line(line),
        }
    }

    fn finish(self) -> History {
        match self {
            Self::Json(history) => history,
            Self::Jepsen(reader) => reader.finish(),
        }
    }
}

/// The error of a JSON line, without the redundant line number.
fn json(error: &serde_json::Error) -> String {
    error.to_string().replace(" at line 1 column ", " at column ")
}
