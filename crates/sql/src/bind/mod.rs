//! From text to plans.

use crate::error::SqlError;
use crate::plan::Query;
use crate::value::Column;

/// One statement of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    /// The text, without the semicolon.
    pub text: &'a str,
    /// Where the text starts in the script, in bytes.
    pub offset: usize,
    /// Whether a semicolon follows.
    pub complete: bool,
}

/// Splits a script at the semicolons outside of quotes and comments.
pub fn split(script: &str) -> Vec<Piece<'_>> {
    todo!()
}

/// A kind of named object. All kinds share one set of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Object {
    /// A source.
    Source,
    /// A view.
    View,
    /// A persistent query.
    Query,
}

/// A checked statement.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Statement {
    /// CREATE SOURCE or CREATE VIEW. `uses` names the sources and views that it reads.
    Create {
        object: Object,
        name: String,
        if_not_exists: bool,
        columns: Vec<Column>,
        uses: Vec<String>,
    },
    /// `[CREATE QUERY [IF NOT EXISTS] name [WITH (..)] AS] INSERT INTO STREAM 's' SELECT ..`; the name defaults to the stream's.
    /// Options are not checked.
    Insert {
        name: String,
        if_not_exists: bool,
        stream: String,
        options: Vec<(String, String)>,
        query: Query,
        uses: Vec<String>,
    },
    Select(Query),
    Explain(Query),
    Drop {
        object: Object,
        name: String,
        if_exists: bool,
    },
    /// SHOW SOURCES, VIEWS or QUERIES.
    Show(Object),
    /// SHOW CREATE SOURCE|VIEW|QUERY name.
    ShowCreate(String),
    /// DESCRIBE name; the name is not checked.
    Describe(String),
    /// PAUSE QUERY name.
    Pause(String),
    /// `RESUME QUERY name [WITH (..)]`.
    Resume {
        name: String,
        options: Vec<(String, String)>,
    },
}

/// Sources and views by name.
#[derive(Clone, Debug, Default)]
pub struct Catalog {}

impl Catalog {
    /// Checks a CREATE SOURCE or CREATE VIEW and adds it.
    pub fn define(&mut self, sql: &str) -> Result<(), SqlError> {
        todo!()
    }
    /// Adds a definition that was checked earlier, in any order. It is parsed when a statement uses it.
    pub fn insert(&mut self, name: &str, sql: &str) {
        todo!()
    }
    /// Checks one statement, and changes nothing.
    pub fn statement(&self, sql: &str) -> Result<Statement, SqlError> {
        todo!()
    }
    /// The query of a SELECT, or of a persistent query's statement.
    pub fn query(&self, sql: &str) -> Result<Query, SqlError> {
        todo!()
    }
    /// The columns of a source or view, each with a remark such as its watermark.
    pub fn describe(&self, name: &str) -> Result<Vec<(Column, String)>, SqlError> {
        todo!()
    }
    /// Keywords and functions, for completion.
    pub fn words() -> Vec<&'static str> {
        todo!()
    }
}
