//! Sources and views by name, and the statements that are checked against them.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::Ident;
use sqlparser::tokenizer::Span;

use super::binder::Binder;
use super::materialized::{materialize, remark};
use crate::error::{START, SqlError, SqlErrorKind, fail};
use crate::expr::{AGGREGATES, Argument, Parameters, WINDOW_FUNCTIONS, function_names};
use crate::lookup::StoredView;
use crate::pace::Pace;
use crate::parse::statement::{
    Insert, Materialized, Object, Options, Syntax, covered, is_stored, parse_with,
};
use crate::parse::{KEYWORDS, RESERVED, query as syntax};
use crate::query::Query;
use crate::source::{METADATA, Selection};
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
        /// Whether it replaces a definition with its name.
        or_replace: bool,
        /// Whether it lasts only for one script.
        temporary: bool,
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
    /// `CREATE MATERIALIZED VIEW name [(column, .., PRIMARY KEY (..))] [WITH (..)] AS SELECT ..`.
    CreateMaterialized {
        /// Its name.
        name: String,
        /// Whether it is no error that the name exists.
        if_not_exists: bool,
        /// Whether it replaces a materialized view with its name.
        or_replace: bool,
        /// Distinct keys with their values, which are not checked.
        options: Vec<(String, String)>,
        /// The query, which is continuous.
        query: Query,
        /// The sources and views that it reads, directly or through views that are not materialized.
        uses: Vec<String>,
    },
    /// A statement set: the name of each persistent query, and its INSERT or CREATE QUERY. Their plans
    /// are not kept, so that a set needs no more memory than one statement.
    Set(Vec<(String, String)>),
    /// A query, with or without EMIT CHANGES.
    Select(Query),
    /// EXPLAIN of a query, an INSERT or a CREATE MATERIALIZED VIEW.
    Explain(Query),
    /// DROP SOURCE, VIEW or QUERY.
    Drop {
        /// What is dropped.
        object: Object,
        /// Its name.
        name: String,
        /// Whether it is no error that the name does not exist.
        if_exists: bool,
        /// Whether it is a temporary one.
        temporary: bool,
    },
    /// SHOW SOURCES, VIEWS or QUERIES.
    Show(Object),
    /// SHOW STREAMS.
    ShowStreams,
    /// SHOW CREATE SOURCE, VIEW or QUERY, with the name.
    ShowCreate(String),
    /// DESCRIBE, with the name.
    Describe(String),
    /// DESCRIBE STREAM, with the name of the stream.
    DescribeStream(String),
    /// PAUSE QUERY or MATERIALIZED VIEW, with the name.
    Pause(String),
    /// `RESUME {QUERY | MATERIALIZED VIEW} name [WITH (..)]`.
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
    views: BTreeMap<String, StoredView>,
    pace: Pace,
    now: Option<i64>,
    parameters: Parameters,
}

impl Catalog {
    /// Reports the work of planning to `pace`. If that ends it, the statement fails.
    pub fn set_pace(&mut self, pace: Pace) {
        self.pace = pace;
    }

    /// Sets the time at which queries begin, in milliseconds since 1970.
    pub const fn set_now(&mut self, millis: i64) {
        self.now = Some(millis);
    }

    /// Sets the values of the next statements' placeholders: of `:name`, or with an empty name, of the
    /// next `?` or number. A statement must use them all. The caller bounds their number and size.
    pub fn set_parameters(&mut self, values: Vec<(String, Argument)>) {
        self.parameters = Parameters::new(values);
    }

    /// Binds a statement. If it names an event's own field that no source declares, all sources get that
    /// column, and it is bound again. So the plan has only the fields that the statement needs.
    fn bind<T>(
        &self,
        bind: impl Fn(&mut Binder<'_>) -> Result<T, SqlError>,
    ) -> Result<T, SqlError> {
        let mut offered = Vec::new();
        loop {
            let mut binder = Binder::new(&self.definitions, &offered, &self.pace, self.now);
            binder.budget.parameters = self.parameters.clone();
            binder.views = Some(&self.views);
            match bind(&mut binder) {
                Err(SqlError { kind: SqlErrorKind::UnknownMetadata { index }, .. })
                    if !offered.contains(&METADATA[usize::from(index)]) =>
                {
                    offered.push(METADATA[usize::from(index)])
                }
                bound => return bound,
            }
        }
    }

    /// Checks a CREATE SOURCE or CREATE VIEW and adds it. An existing name is an error, unless the
    /// statement has IF NOT EXISTS or OR REPLACE.
    pub fn define(&mut self, sql: &str) -> Result<(), SqlError> {
        let Statement::Create { name, if_not_exists, or_replace, .. } = self.statement(sql)? else {
            return fail(START, "expected CREATE SOURCE or CREATE VIEW");
        };
        if or_replace || !self.definitions.contains_key(&name) {
            self.definitions.insert(name, sql.into());
        } else if !if_not_exists {
            return fail(START, format!("`{name}` already exists"));
        }
        Ok(())
    }

    /// Adds a definition that was checked earlier, in any order. It is parsed when a statement uses it.
    pub fn insert(&mut self, name: &str, sql: &str) {
        self.definitions.insert(name.into(), sql.into());
    }

    /// Adds a materialized view. A definition with its name hides it.
    pub fn insert_view(&mut self, name: &str, view: StoredView) {
        self.views.insert(name.into(), view);
    }

    /// Checks one statement, and changes nothing.
    pub fn statement(&self, sql: &str) -> Result<Statement, SqlError> {
        let (syntax, size) = parse_with(sql, Some(&self.parameters))?;
        Ok(match syntax {
            Syntax::Create { alias, if_not_exists, or_replace, temporary, definition } => {
                let (relation, uses) = self.bind(|binder| {
                    Ok((binder.create(&alias, &definition, size)?, binder.uses()))
                })?;
                let Ident { value: name, span, .. } = alias.name;
                if (or_replace || temporary) && !if_not_exists && uses.contains(&name) {
                    return fail(span, format!("`{name}` would read itself; choose another name"));
                }
                Statement::Create {
                    object: definition.object(),
                    columns: relation.declared_columns(),
                    name,
                    if_not_exists,
                    or_replace,
                    temporary,
                    uses,
                    selections: relation.plan.selections(),
                }
            }
            Syntax::Insert(insert) => {
                self.check_target(&insert)?;
                let query = self.persistent(&insert, sql)?;
                let Insert { name, if_not_exists, stream, options, .. } = insert;
                Statement::Insert {
                    name: name.unwrap_or_else(|| stream.value.clone()),
                    if_not_exists,
                    stream: stream.value,
                    options: texts(options),
                    uses: query.uses().to_vec(),
                    query,
                }
            }
            Syntax::Materialize { view, explain: true } => {
                Statement::Explain(self.materialized(&view, sql)?)
            }
            Syntax::Materialize { view, .. } => {
                let query = self.materialized(&view, sql)?;
                Statement::CreateMaterialized {
                    name: view.name.value,
                    if_not_exists: view.if_not_exists,
                    or_replace: view.or_replace,
                    options: texts(view.options),
                    uses: query.uses().to_vec(),
                    query,
                }
            }
            Syntax::Set(inserts) => self.statement_set(&inserts, sql)?,
            Syntax::Select { query, continuous, explain } => {
                let query = self.bind(|binder| binder.outermost(&query, continuous, sql))?;
                if explain { Statement::Explain(query) } else { Statement::Select(query) }
            }
            Syntax::Drop { object, name, if_exists, temporary } => {
                Statement::Drop { object, name, if_exists, temporary }
            }
            Syntax::ShowStreams => Statement::ShowStreams,
            Syntax::Show(object) => Statement::Show(object),
            Syntax::ShowCreate(name) => Statement::ShowCreate(name),
            Syntax::Describe(name) => Statement::Describe(name),
            Syntax::DescribeStream(name) => Statement::DescribeStream(name),
            Syntax::Pause(name) => Statement::Pause(name),
            Syntax::Resume { name, options } => Statement::Resume { name, options: texts(options) },
        })
    }

    /// Checks each INSERT of a statement set, and names its query.
    fn statement_set(&self, inserts: &[(Span, Insert)], sql: &str) -> Result<Statement, SqlError> {
        let mut members: Vec<(String, String)> = Vec::new();
        for (at, (span, insert)) in inserts.iter().enumerate() {
            self.check_target(insert)?;
            // The query is planned only for its errors; see `Statement::Set`.
            self.persistent(insert, covered(sql, *span))?;
            // Several INSERTs may write to one stream, but their queries need distinct names.
            let stream = &insert.stream.value;
            let is_rival =
                |insert: &Insert| insert.name.is_none() && insert.stream.value == *stream;
            let name = match inserts[..at].iter().filter(|(_, insert)| is_rival(insert)).count() {
                0 => stream.clone(),
                rivals => format!("{stream}_{}", rivals + 1),
            };
            members.push((insert.name.clone().unwrap_or(name), covered(sql, *span).into()));
        }
        Ok(Statement::Set(members))
    }

    /// Refuses an INSERT whose target has the name of a source or view, if it is ambiguous: Flink would
    /// write to that table, and a query without a name would take that of its stream.
    fn check_target(&self, insert: &Insert) -> Result<(), SqlError> {
        let Ident { value: name, span, .. } = &insert.stream;
        let definition = self.definitions.get(name);
        let is_view = self.views.contains_key(name);
        let problem = if insert.is_bare && (is_view || definition.is_some()) {
            format!("INSERT INTO the source or view `{name}` is not supported")
        } else if insert.name.is_none() && (is_view || definition.is_some_and(|sql| is_stored(sql)))
        {
            format!(
                "INSERT starts a query named after its stream, but `{name}` is a source or view"
            )
        } else {
            return Ok(());
        };
        let message = format!(
            "{problem}; to add events, use `quorate events append`; to write the results of a query, \
             name it and its stream: CREATE QUERY name AS INSERT INTO STREAM 'stream' (column, ...) SELECT ..."
        );
        fail(*span, message)
    }

    fn materialized(&self, view: &Materialized, sql: &str) -> Result<Query, SqlError> {
        materialize(self.renamed(&view.query, &view.columns, sql)?, view)
    }

    /// A continuous query, with other names for its columns unless there are none.
    fn renamed(
        &self,
        query: &syntax::Query,
        names: &[Ident],
        sql: &str,
    ) -> Result<Query, SqlError> {
        let mut query = self.bind(|binder| binder.outermost(query, true, sql))?;
        let given = names.len();
        let needed = query.columns.len();
        for (at, name) in names.iter().enumerate() {
            if given != needed {
                return fail(
                    name.span,
                    format!("{given} columns are named, but the query has {needed}"),
                );
            } else if names[..at].iter().any(|other| other.value == name.value) {
                return fail(name.span, format!("the column `{}` is named twice", name.value));
            }
            query.columns[at].name.clone_from(&name.value);
            query.titles[at] = None;
        }
        Ok(query)
    }

    fn persistent(&self, insert: &Insert, sql: &str) -> Result<Query, SqlError> {
        let mut query = self.renamed(&insert.query, &insert.columns, sql)?;
        if query.selections().is_empty() && query.views().is_empty() {
            let note = "the query reads no source, but stays until DROP QUERY; to add events to a \
                stream, use `quorate events append`";
            query.notes.push(note.into());
        }
        Ok(query)
    }

    /// The query of a SELECT, or of a persistent query's statement.
    pub fn query(&self, sql: &str) -> Result<Query, SqlError> {
        match parse_with(sql, Some(&self.parameters))?.0 {
            Syntax::Select { query, continuous, explain: false } => {
                self.bind(|binder| binder.outermost(&query, continuous, sql))
            }
            // A later definition with the name of its stream must not stop a persistent query.
            Syntax::Insert(insert) => self.persistent(&insert, sql),
            Syntax::Materialize { view, explain: false } => self.materialized(&view, sql),
            _ => fail(START, "expected SELECT or INSERT"),
        }
    }

    /// The columns of a source or view, each with a remark such as its watermark.
    pub fn describe(&self, name: &str) -> Result<Vec<(Column, String)>, SqlError> {
        let relation = self.bind(|binder| binder.named(&Ident::with_span(START, name)))?;
        if let Some(view) = self.views.get(name)
            && !self.definitions.contains_key(name)
        {
            let remarks = view
                .columns
                .iter()
                .map(|(column, _)| remark(view.key.as_deref().unwrap_or_default(), column));
            return Ok(relation.columns().into_iter().zip(remarks).collect());
        }
        Ok(relation.columns().into_iter().zip(super::source::remarks(&relation.plan)).collect())
    }

    /// Keywords and functions in alphabetical order, for completion.
    pub fn words() -> Vec<&'static str> {
        let words = RESERVED.split(' ').chain(KEYWORDS.split(' ')).chain(function_names());
        let words = words.chain([AGGREGATES, WINDOW_FUNCTIONS].concat());
        words.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

fn texts(options: Options) -> Vec<(String, String)> {
    options.into_iter().map(|(key, value)| (key.value, value.value)).collect()
}
