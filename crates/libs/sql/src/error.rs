//! Errors in statements, with their position.

use sqlparser::tokenizer::{Location, Span};

pub(crate) type Result<T, E = SqlError> = std::result::Result<T, E>;

/// The position of an error that concerns the whole statement.
pub(crate) const START: Span =
    Span { start: Location { line: 1, column: 1 }, end: Location { line: 1, column: 1 } };

/// What is wrong with a statement, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {message}")]
pub struct SqlError {
    /// The line in the statement's text, from 1.
    pub line: u32,
    /// The character in that line, from 1.
    pub column: u32,
    /// What was found and what was expected, with a suggestion if there is one.
    pub message: String,
    /// The source or view that the catalog lacks, if that is the error.
    pub missing: Option<Box<str>>,
    /// The name that this statement uses as a column, or as the table of one, if it is unknown.
    pub unknown_column: Option<Box<str>>,
    /// The kind of mistake, for callers that add advice of their own.
    pub kind: SqlErrorKind,
}

/// The mistakes in a statement that callers distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SqlErrorKind {
    /// The input has no column of that name.
    UnknownColumn,
    /// The input has no column of that name, which is that of an event's own field.
    UnknownMetadata {
        /// Identifies the field.
        index: u8,
    },
    /// An operator needs a time attribute, and was given none.
    NeedsTimeAttribute,
    /// No source or view has the name, and the message proposes a similar one.
    MisspeltRelation,
    /// No source or view has the name or a similar one.
    UnknownRelation {
        /// The length of the list of other names that ends the message. A caller with a better
        /// hint replaces that list.
        list_bytes: u32,
    },
    /// The grammar does not allow the token.
    UnexpectedToken(Expected),
    /// Any other mistake.
    Other,
}

/// The first alternative that the grammar offers in place of an unexpected token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expected {
    /// A name.
    Name,
    /// An opening parenthesis.
    Parenthesis,
    /// The keyword INSERT.
    Insert,
    /// Anything else.
    Other,
}

impl SqlError {
    pub(crate) fn at(span: Span, message: impl Into<String>) -> Self {
        Self {
            line: span.start.line as u32,
            column: span.start.column as u32,
            message: message.into(),
            missing: None,
            unknown_column: None,
            kind: SqlErrorKind::Other,
        }
    }

    pub(crate) fn needs_time_attribute(span: Span, message: impl Into<String>) -> Self {
        Self { kind: SqlErrorKind::NeedsTimeAttribute, ..Self::at(span, message) }
    }

    pub(crate) fn unexpected(span: Span, expected: Expected, message: impl Into<String>) -> Self {
        Self { kind: SqlErrorKind::UnexpectedToken(expected), ..Self::at(span, message) }
    }

    /// Supplies the position if there is none: `sqlparser` has no span for some nodes.
    pub(crate) fn or_at(self, span: Span) -> Self {
        if self.line == 0 {
            Self { line: span.start.line as u32, column: span.start.column as u32, ..self }
        } else {
            self
        }
    }
}

pub(crate) fn fail<T>(span: Span, message: impl Into<String>) -> Result<T> {
    Err(SqlError::at(span, message))
}

/// The end of a message that proposes the candidate nearest to `name`; empty if none is near.
pub fn suggest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> String {
    // The distance takes quadratic time.
    const MAX_BYTES: usize = 64;
    let name = name.to_lowercase();
    let tolerance = (name.len() + 1) / 3;
    (candidates.into_iter())
        .filter(|candidate| candidate.len().max(name.len()) <= MAX_BYTES)
        .map(|candidate| (strsim::osa_distance(&name, &candidate.to_lowercase()), candidate))
        .filter(|(distance, _)| *distance <= tolerance)
        .min_by_key(|(distance, _)| *distance)
        .map_or_else(String::new, |(_, candidate)| format!("; did you mean `{candidate}`?"))
}
