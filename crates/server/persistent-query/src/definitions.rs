//! Checks statements against the replicated catalog, and turns those that change it into commands.
//!
//! Whether a name is free or in use is left to the state machine, which also recognizes retries.

use crate::{
    convert::{columns, invalid_sql},
    options,
};
use quorate_proto::{
    command::v1::{
        CreateDefinition, DropDefinition, PauseQuery, QueryStreams, Reason, Refusal, ResumeQuery,
        command::Op,
    },
    refusal,
    sql::v1::{Definition, ListDefinitionsRequest, ObjectKind},
};
use quorate_sql::{Catalog, Column, Object, Pace, Query, Statement};
use quorate_state_machine::{SQL_BYTES_MAX, View, kind_name, validate};
use quorate_store::StoreError;

/// The sources, views and persistent queries of one state.
#[derive(Debug, Default)]
pub struct Definitions {
    all: Vec<Definition>,
    catalog: Catalog,
}

impl Definitions {
    /// Reads the definitions that the view's viewer may read, at most 4 MiB.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn read(view: &View) -> Result<Self, StoreError> {
        let mut read = Self::default();
        let mut request = ListDefinitionsRequest::default();
        loop {
            let page =
                view.definitions(&request)?.map_err(|wrong| StoreError::Failed(wrong.message))?;
            read.all.extend(page.definitions);
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        for definition in read.all.iter().filter(|of| of.kind() != ObjectKind::Query) {
            read.catalog.insert(&definition.name, &definition.sql);
        }
        Ok(read)
    }

    /// Reports the work of planning to `pace`.
    #[must_use]
    pub fn paced(mut self, pace: Pace) -> Self {
        self.catalog.set_pace(pace);
        self
    }

    /// All definitions, ordered by name.
    #[must_use]
    pub fn all(&self) -> &[Definition] {
        &self.all
    }

    /// The definition with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Definition> {
        self.all.iter().find(|definition| definition.name == name)
    }

    /// The sources and views.
    #[must_use]
    pub const fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Checks one statement.
    ///
    /// # Errors
    /// If it is wrong, or longer than 64 KiB.
    pub fn statement(&self, sql: &str) -> Result<Statement, Refusal> {
        Self::check_length(sql)?;
        self.catalog.statement(sql).map_err(invalid_sql)
    }

    /// Checks the length of a statement.
    ///
    /// # Errors
    /// If it is longer than 64 KiB.
    pub fn check_length(sql: &str) -> Result<(), Refusal> {
        if sql.len() > SQL_BYTES_MAX {
            let message = format!("`sql` has {} bytes; the limit is {SQL_BYTES_MAX}", sql.len());
            let refusal = refusal(Reason::TooLarge, message);
            return Err(refusal.with("bytes", sql.len()).with("limit", SQL_BYTES_MAX));
        }
        Ok(())
    }

    /// The command for the `statement` that `sql` contains; `None` if it changes nothing.
    ///
    /// # Errors
    /// If an option, a name or the request id is wrong.
    pub fn change(
        &self,
        sql: &str,
        statement: &Statement,
        request_id: &str,
    ) -> Result<Option<Op>, Refusal> {
        let request_id = request_id.to_owned();
        let op = match statement {
            Statement::Create { object, name, if_not_exists, columns, uses, .. } => {
                let create = self.create(sql, *object, name, columns, uses);
                let if_not_exists = *if_not_exists;
                Op::CreateDefinition(CreateDefinition { if_not_exists, request_id, ..create })
            }
            Statement::Insert { name, if_not_exists, stream, options, query, uses } => {
                let mut streams = streams(query, stream);
                let options =
                    options::parse(sql, options, Some(&mut streams.late)).map_err(invalid_sql)?;
                if streams.late == streams.output && !stream.is_empty() {
                    let message = "'late-stream' is the stream of the results; expected another";
                    return Err(invalid_sql(options::error_at(sql, "late-stream", message.into())));
                }
                Op::CreateDefinition(CreateDefinition {
                    if_not_exists: *if_not_exists,
                    request_id,
                    streams: Some(streams),
                    options: Some(options),
                    ..self.create(sql, Object::Query, name, query.columns(), uses)
                })
            }
            Statement::Drop { object, name, if_exists } => Op::DropDefinition(DropDefinition {
                name: name.clone(),
                kind: kind(*object).into(),
                if_exists: *if_exists,
                request_id,
            }),
            Statement::Pause(name) => {
                let reason = "paused by PAUSE QUERY".to_owned();
                Op::PauseQuery(PauseQuery { name: name.clone(), reason, epoch: 0, request_id })
            }
            Statement::Resume { name, options } => {
                let options = Some(options::parse(sql, options, None).map_err(invalid_sql)?);
                Op::ResumeQuery(ResumeQuery { name: name.clone(), options, request_id })
            }
            _ => return Ok(None),
        };
        validate(&op)?;
        Ok(Some(op))
    }

    fn create(
        &self,
        sql: &str,
        object: Object,
        name: &str,
        result: &[Column],
        uses: &[String],
    ) -> CreateDefinition {
        let definition = Definition {
            name: name.to_owned(),
            kind: kind(object).into(),
            sql: sql.trim().to_owned(),
            columns: columns(result),
            uses: uses.to_vec(),
            ..Definition::default()
        };
        let used_ids = uses.iter().map(|name| self.get(name).map_or(0, |used| used.id)).collect();
        CreateDefinition { definition: Some(definition), used_ids, ..CreateDefinition::default() }
    }
}

const fn kind(object: Object) -> ObjectKind {
    match object {
        Object::Source => ObjectKind::Source,
        Object::View => ObjectKind::View,
        Object::Query => ObjectKind::Query,
    }
}

fn streams(query: &Query, output: &str) -> QueryStreams {
    let mut streams = QueryStreams { output: output.to_owned(), ..QueryStreams::default() };
    for selection in query.selections() {
        let list = if selection.prefix { &mut streams.input_prefixes } else { &mut streams.inputs };
        if !list.contains(&selection.stream) {
            list.push(selection.stream);
        }
    }
    streams
}

/// What a command of [`Definitions::change`] has done, for people. `changed` is from its outcome.
#[must_use]
pub fn message(op: &Op, changed: bool) -> String {
    let (kind, name, done, needless) = match op {
        Op::CreateDefinition(CreateDefinition { definition: Some(new), .. }) => {
            (new.kind(), &new.name, "created", "exists already")
        }
        Op::DropDefinition(drop) => (drop.kind(), &drop.name, "dropped", "does not exist"),
        Op::PauseQuery(pause) => (ObjectKind::Query, &pause.name, "paused", "is paused already"),
        Op::ResumeQuery(resume) => (ObjectKind::Query, &resume.name, "resumed", "is not paused"),
        _ => return String::new(),
    };
    let kind = kind_name(kind);
    if changed { format!("{done} {kind} {name}") } else { format!("{kind} {name} {needless}") }
}
