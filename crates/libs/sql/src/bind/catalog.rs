//! Sources and views by name, and the statements that are checked against them.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::Ident;

use super::binder::Binder;
use crate::error::{START, SqlError, fail};
use crate::expr::{AGGREGATES, WINDOW_FUNCTIONS, function_names};
use crate::pace::Pace;
use crate::parse::statement::{Definition, Object, Options, Syntax, parse};
use crate::parse::{KEYWORDS, RESERVED};
use crate::plan::Query;
use crate::source::Selection;
use crate::value::Column;

/// A checked statement. Whether the name that it creates, drops or shows exists is not checked.
#[derive(Clone, Debug)]
pub enum Statement {
    /// CREATE SOURCE or CREATE VIEW.
    Create {
        /// What is created.
        object: Object,
        /// Its name.
        name: String,
        /// Whether it is no error that the name exists.
        if_not_exists: bool,
        /// Its columns.
        columns: Vec<Column>,
        /// The sources and views that it reads, directly or not.
        uses: Vec<String>,
        /// The events behind it.
        selections: Vec<Selection>,
    },
    /// `[CREATE QUERY [IF NOT EXISTS] name [WITH (..)] AS] INSERT INTO STREAM 's' SELECT ..`.
    Insert {
        /// The name of the persistent query; by default that of the stream.
        name: String,
        /// Whether it is no error that the name exists.
        if_not_exists: bool,
        /// The stream that receives the result.
        stream: String,
        /// Distinct keys with their values, which are not checked.
        options: Vec<(String, String)>,
        /// The query, which is continuous.
        query: Query,
        /// The sources and views that it reads, directly or not.
        uses: Vec<String>,
    },
    /// A query, with or without EMIT CHANGES.
    Select(Query),
    /// EXPLAIN of a query or of an INSERT.
    Explain(Query),
    /// DROP SOURCE, VIEW or QUERY.
    Drop {
        /// What is dropped.
        object: Object,
        /// Its name.
        name: String,
        /// Whether it is no error that the name does not exist.
        if_exists: bool,
    },
    /// SHOW SOURCES, VIEWS or QUERIES.
    Show(Object),
    /// SHOW CREATE SOURCE, VIEW or QUERY, with the name.
    ShowCreate(String),
    /// DESCRIBE, with the name.
    Describe(String),
    /// PAUSE QUERY, with the name.
    Pause(String),
    /// `RESUME QUERY name [WITH (..)]`.
    Resume {
        /// The name of the persistent query.
        name: String,
        /// Distinct keys with their new values, which are not checked.
        options: Vec<(String, String)>,
    },
}

/// Sources and views by name.
///
/// The time, memory and stack that a statement needs are bounded, so it may come from an untrusted
/// client. `docs/reference/sql.md` lists the limits.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    definitions: BTreeMap<String, String>,
    pace: Pace,
    now: Option<i64>,
}

impl Catalog {
    /// Reports the work of planning to `pace`. If that ends it, the statement fails.
    pub fn set_pace(&mut self, pace: Pace) {
        self.pace = pace;
    }

    /// Sets the present time for queries that end, in milliseconds since 1970.
    pub const fn set_now(&mut self, millis: i64) {
        self.now = Some(millis);
    }

    fn binder(&self) -> Binder<'_> {
        Binder::new(&self.definitions, &self.pace, self.now)
    }

    /// Checks a CREATE SOURCE or CREATE VIEW and adds it. An existing name is an error, unless the
    /// statement has IF NOT EXISTS.
    pub fn define(&mut self, sql: &str) -> Result<(), SqlError> {
        let (Syntax::Create { alias, if_not_exists, definition }, size) = parse(sql)? else {
            return fail(START, "expected CREATE SOURCE or CREATE VIEW");
        };
        self.binder().create(&alias, &definition, size)?;
        let Ident { value: name, span, .. } = alias.name;
        if !if_not_exists && self.definitions.contains_key(&name) {
            return fail(span, format!("`{name}` already exists"));
        }
        self.definitions.entry(name).or_insert_with(|| sql.into());
        Ok(())
    }

    /// Adds a definition that was checked earlier, in any order. It is parsed when a statement uses it.
    pub fn insert(&mut self, name: &str, sql: &str) {
        self.definitions.insert(name.into(), sql.into());
    }

    /// Checks one statement, and changes nothing.
    pub fn statement(&self, sql: &str) -> Result<Statement, SqlError> {
        let mut binder = self.binder();
        let texts =
            |options: Options| options.into_iter().map(|(a, b)| (a.value, b.value)).collect();
        let (syntax, size) = parse(sql)?;
        Ok(match syntax {
            Syntax::Create { alias, if_not_exists, definition } => {
                let relation = binder.create(&alias, &definition, size)?;
                Statement::Create {
                    object: match definition {
                        Definition::Source(..) => Object::Source,
                        Definition::View(_) => Object::View,
                    },
                    columns: relation.columns(),
                    name: alias.name.value,
                    if_not_exists,
                    uses: binder.uses(),
                    selections: relation.plan.selections(),
                }
            }
            Syntax::Insert { name, if_not_exists, stream, options, query } => {
                let query = binder.outermost(&query, true, sql)?;
                let options = texts(options);
                Statement::Insert {
                    name,
                    if_not_exists,
                    stream,
                    options,
                    query,
                    uses: binder.uses(),
                }
            }
            Syntax::Select { query, continuous, explain } => {
                let query = binder.outermost(&query, continuous, sql)?;
                if explain { Statement::Explain(query) } else { Statement::Select(query) }
            }
            Syntax::Drop { object, name, if_exists } => Statement::Drop { object, name, if_exists },
            Syntax::Show(object) => Statement::Show(object),
            Syntax::ShowCreate(name) => Statement::ShowCreate(name),
            Syntax::Describe(name) => Statement::Describe(name),
            Syntax::Pause(name) => Statement::Pause(name),
            Syntax::Resume { name, options } => Statement::Resume { name, options: texts(options) },
        })
    }

    /// The query of a SELECT, or of a persistent query's statement.
    pub fn query(&self, sql: &str) -> Result<Query, SqlError> {
        match self.statement(sql)? {
            Statement::Select(query) | Statement::Insert { query, .. } => Ok(query),
            _ => fail(START, "expected SELECT or INSERT"),
        }
    }

    /// The columns of a source or view, each with a remark such as its watermark.
    pub fn describe(&self, name: &str) -> Result<Vec<(Column, String)>, SqlError> {
        let relation = self.binder().named(&Ident::with_span(START, name))?;
        Ok(relation.columns().into_iter().zip(super::source::remarks(&relation.plan)).collect())
    }

    /// Keywords and functions in alphabetical order, for completion.
    pub fn words() -> Vec<&'static str> {
        let words = RESERVED.split(' ').chain(KEYWORDS.split(' ')).chain(function_names());
        let words = words.chain([AGGREGATES, WINDOW_FUNCTIONS].concat());
        words.collect::<BTreeSet<_>>().into_iter().collect()
    }
}
