//! Checks statements against the replicated catalog, and turns those that change it into commands.
//!
//! Whether a name is free or in use is left to the state machine, which also deduplicates retries.
//! Temporary and inferred definitions are *local*: only one statement sees them, and they hide stored ones.

use crate::{
    convert::{argument, columns, invalid_sql},
    options,
};
use prost::Message as _;
use quorate_proto::{
    command::v1::{
        CatalogChanged, CreateDefinition, CreateDefinitions, DropDefinition, PauseQuery,
        QueryStreams, Reason, Refusal, ResumeQuery, command::Op,
    },
    refusal,
    sql::v1::{Definition, ListDefinitionsRequest, ObjectKind, Parameter},
};
use quorate_sql::{
    Argument, Catalog, Column, Object, Pace, Query, SEMANTICS, SqlError, SqlErrorKind, Statement,
    StoredView, defined_by,
};
use quorate_state_machine::{MEMBERS_MAX, SQL_BYTES_MAX, View, catch_refusal, kind_name, validate};
use quorate_store::StoreError;

/// The most parameters of a statement, and their most bytes together.
const PARAMETERS_MAX: usize = 1_000;
const PARAMETER_BYTES_MAX: usize = 1 << 20;

/// The sources, views and persistent queries of one state.
#[derive(Debug, Default)]
pub struct Definitions {
    all: Vec<Definition>,
    local: Vec<Definition>,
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
            let page = catch_refusal(view.definitions(&request))?
                .map_err(|wrong| StoreError::Failed(wrong.message))?;
            read.all.extend(page.definitions);
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        read.all.iter().for_each(|definition| add_to_catalog(&mut read.catalog, definition));
        Ok(read)
    }

    /// Reports the work of planning to `pace`.
    #[must_use]
    pub fn paced(mut self, pace: Pace) -> Self {
        self.catalog.set_pace(pace);
        self
    }

    /// Sets the present time for queries that begin, in milliseconds since 1970.
    pub const fn set_now(&mut self, millis: i64) {
        self.catalog.set_now(millis);
    }

    /// Sets the values of the next statement's placeholders.
    ///
    /// # Errors
    /// If there are more than 1,000, one has more than 64 KiB, all have more than 1 MiB, or as [`argument`].
    pub fn set_parameters(&mut self, parameters: &[Parameter]) -> Result<(), Refusal> {
        let sizes = || parameters.iter().map(Parameter::encoded_len);
        for (size, limit, what) in [
            (parameters.len(), PARAMETERS_MAX, "values"),
            (sizes().max().unwrap_or(0), SQL_BYTES_MAX, "bytes in one value"),
            (sizes().sum(), PARAMETER_BYTES_MAX, "bytes"),
        ] {
            if size > limit {
                let message = format!("`parameters` has {size} {what}; the limit is {limit}");
                return Err(refusal(Reason::TooLarge, message).with("limit", limit));
            }
        }
        let mut values = Vec::new();
        for Parameter { name, value } in parameters {
            values.push((name.clone(), value.as_ref().map_or(Ok(Argument::Null), argument)?));
        }
        self.catalog.set_parameters(values);
        Ok(())
    }

    /// Adds a local definition, and returns its name.
    ///
    /// # Errors
    /// If the statement is no CREATE SOURCE or CREATE VIEW.
    pub fn add_local(&mut self, sql: &str) -> Result<String, SqlError> {
        let (object, name) = defined_by(sql)?;
        self.catalog.insert(&name, sql);
        self.local.retain(|definition| definition.name != name);
        let kind = kind(object).into();
        let sql = sql.to_owned();
        self.local.push(Definition { name: name.clone(), kind, sql, ..Definition::default() });
        Ok(name)
    }

    /// The local definitions, with only their names, kinds and statements.
    #[must_use]
    pub fn locals(&self) -> &[Definition] {
        &self.local
    }

    /// The local definition with this name.
    #[must_use]
    pub fn local(&self, name: &str) -> Option<&Definition> {
        self.local.iter().find(|definition| definition.name == name)
    }

    /// Checks that no local definition changes the meaning of a stored view among `uses`.
    ///
    /// # Errors
    /// If one does; the error names the hidden definition as the missing one.
    pub fn check_hiding(&self, uses: &[String]) -> Result<(), SqlError> {
        let stored = uses.iter().filter(|name| self.local(name).is_none());
        let stored = stored.filter_map(|name| self.get(name));
        // The statement of a materialized view is not planned again for its readers.
        for view in stored.filter(|used| used.kind() != ObjectKind::MaterializedView) {
            if let Some(name) = view.uses.iter().find(|name| self.local(name).is_some()) {
                let message = format!(
                    "`{}` reads the stored `{name}`, which a temporary definition hides; drop that",
                    view.name
                );
                return Err(SqlError { missing: Some(name.as_str().into()), ..at_start(message) });
            }
        }
        Ok(())
    }

    /// Plans a stored query with the temporary definitions that it was created with.
    pub(crate) fn into_query(mut self, definition: Definition) -> Result<Query, SqlError> {
        let Definition { sql, temporaries, create_time, .. } = definition;
        self.catalog.set_now(create_time.map_or(0, crate::convert::millis));
        temporaries.iter().try_for_each(|sql| self.add_local(sql).map(drop))?;
        self.catalog.query(&sql)
    }

    /// All stored definitions, ordered by name.
    #[must_use]
    pub fn all(&self) -> &[Definition] {
        &self.all
    }

    /// The stored definition with this name.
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
    /// If the statement is wrong, or longer than 64 KiB.
    pub fn statement(&self, sql: &str) -> Result<Statement, Refusal> {
        Self::check_length(sql)?;
        self.catalog.statement(sql).map_err(invalid_sql)
    }

    /// Checks the length of a statement.
    ///
    /// # Errors
    /// If the statement is longer than 64 KiB.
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
    /// If an option, a name or the request id is wrong, or a replacement would break a view.
    pub fn change(
        &self,
        sql: &str,
        statement: &Statement,
        request_id: &str,
    ) -> Result<Option<Op>, Refusal> {
        let request_id = request_id.to_owned();
        let op = match statement {
            Statement::Create { temporary: true, .. } | Statement::Drop { temporary: true, .. } => {
                return Ok(None);
            }
            Statement::Create {
                object, name, if_not_exists, or_replace, columns, uses, ..
            } => {
                self.refuse_temporary(uses)?;
                let create = self.create(sql, *object, name, columns, uses);
                if *or_replace {
                    let members = self.replacing(sql, name, create)?;
                    Op::CreateDefinitions(CreateDefinitions {
                        members,
                        request_id,
                        or_replace: true,
                    })
                } else {
                    let if_not_exists = *if_not_exists;
                    Op::CreateDefinition(CreateDefinition { if_not_exists, request_id, ..create })
                }
            }
            Statement::Insert { name, .. } | Statement::CreateMaterialized { name, .. } => {
                let create = self.create_query(sql, sql, name, statement)?;
                Op::CreateDefinition(CreateDefinition { request_id, ..create })
            }
            Statement::Set(inserts) => {
                let member = |(name, text): &(String, String)| {
                    self.create_query(sql, text, name, &self.statement(text)?)
                };
                let members = inserts.iter().map(member).collect::<Result<_, _>>()?;
                Op::CreateDefinitions(CreateDefinitions { members, request_id, or_replace: false })
            }
            Statement::Drop { name, .. } if self.local(name).is_some() => {
                let message = format!("`{name}` is temporary; use DROP TEMPORARY first");
                return Err(invalid_sql(at_start(message)));
            }
            Statement::Drop { object, name, if_exists, .. } => Op::DropDefinition(DropDefinition {
                name: name.clone(),
                kind: kind(*object).into(),
                if_exists: *if_exists,
                request_id,
            }),
            Statement::Pause(name) => {
                let kind = self.get(name).map_or(ObjectKind::Query, Definition::kind);
                let reason = format!("paused by PAUSE {}", kind_name(kind).to_uppercase());
                Op::PauseQuery(PauseQuery {
                    name: name.clone(),
                    reason,
                    request_id,
                    ..Default::default()
                })
            }
            Statement::Resume { name, options } => {
                let options = Some(options::parse(sql, options, None).map_err(invalid_sql)?);
                Op::ResumeQuery(ResumeQuery {
                    name: name.clone(),
                    options,
                    request_id,
                    ..Default::default()
                })
            }
            _ => return Ok(None),
        };
        validate(&op)?;
        Ok(Some(op))
    }

    /// Refuses a stored view that reads a temporary definition.
    fn refuse_temporary(&self, uses: &[String]) -> Result<(), Refusal> {
        if let Some(used) = uses.iter().find(|name| self.local(name).is_some()) {
            return Err(invalid_sql(at_start(format!(
                "a stored view cannot read the temporary `{used}`; use CREATE TEMPORARY VIEW, \
                 or store both"
            ))));
        }
        Ok(())
    }

    /// The query of an INSERT, or a materialized view. `sql` is its text, which is all or a part of `whole`.
    fn create_query(
        &self,
        whole: &str,
        sql: &str,
        name: &str,
        statement: &Statement,
    ) -> Result<CreateDefinition, Refusal> {
        let (object, if_not_exists, stream, options, query, uses) = match statement {
            Statement::Insert { if_not_exists, stream, options, query, uses, .. } => {
                (Object::Query, if_not_exists, stream.as_str(), options, query, uses)
            }
            Statement::CreateMaterialized { if_not_exists, options, query, uses, .. } => {
                // A view has no output stream, which the protocol writes as an empty name.
                (Object::MaterializedView, if_not_exists, "", options, query, uses)
            }
            _ => return Err(invalid_sql(at_start("expected INSERT".into()))),
        };
        self.check_hiding(uses).map_err(invalid_sql)?;
        let mut streams = streams(query, stream);
        let late = (object == Object::Query).then_some(&mut streams.late);
        let options = options::parse(whole, options, late).map_err(invalid_sql)?;
        if streams.late == streams.output && !stream.is_empty() {
            let message = "'late-stream' is the stream of the results; expected another";
            return Err(invalid_sql(options::error_at(whole, "late-stream", message.into())));
        }
        let mut create = self.create(sql, object, name, query.columns(), uses);
        let new = create.definition.get_or_insert_default();
        new.semantics = SEMANTICS;
        if object == Object::MaterializedView {
            let all = query.columns();
            let key = query.key().unwrap_or_default();
            new.hidden_key = query.key().is_none();
            new.key = key.iter().map(|&at| all[at].name.clone()).collect();
            new.columns.iter_mut().zip(all).for_each(|(new, of)| new.r#type = of.ty.to_sql());
        }
        Ok(CreateDefinition {
            or_replace: matches!(statement, Statement::CreateMaterialized { or_replace: true, .. }),
            if_not_exists: *if_not_exists,
            streams: Some(streams),
            options: Some(options),
            ..create
        })
    }

    /// A new definition, and the views that read the old one, planned again.
    fn replacing(
        &self,
        sql: &str,
        name: &str,
        new: CreateDefinition,
    ) -> Result<Vec<CreateDefinition>, Refusal> {
        let mut stored =
            Self { all: self.all.clone(), local: Vec::new(), catalog: self.catalog.clone() };
        for hidden in self.local.iter().filter_map(|local| self.get(&local.name)) {
            add_to_catalog(&mut stored.catalog, hidden);
        }
        stored.catalog.insert(name, sql);
        let mut members = vec![new];
        let reads = |definition: &&Definition| definition.uses.iter().any(|used| used == name);
        for view in self.all.iter().filter(|stored| stored.kind() == ObjectKind::View).filter(reads)
        {
            let refuse = |why: String| {
                let message = format!("view \"{}\" reads \"{name}\", {why}", view.name);
                refusal(Reason::DefinitionInUse, message)
                    .with("name", name)
                    .with("used_by", &view.name)
            };
            if members.len() == MEMBERS_MAX {
                return Err(refuse(format!(
                    "and at most {} views may: drop some",
                    MEMBERS_MAX - 1
                )));
            }
            let planned = stored.catalog.statement(&view.sql).map_err(|error| {
                refuse(format!(
                    "and would break ({}): replace or drop that view first",
                    error.message
                ))
            })?;
            if let Statement::Create { columns, uses, .. } = planned {
                let mut member =
                    stored.create(&view.sql, Object::View, &view.name, &columns, &uses);
                member.definition.get_or_insert_default().id = view.id;
                members.push(member);
            }
        }
        Ok(members)
    }

    fn create(
        &self,
        sql: &str,
        object: Object,
        name: &str,
        result: &[Column],
        uses: &[String],
    ) -> CreateDefinition {
        let stored = uses.iter().filter(|name| self.local(name).is_none());
        let definition = Definition {
            name: name.to_owned(),
            kind: kind(object).into(),
            sql: sql.trim().to_owned(),
            columns: columns(result),
            uses: stored.clone().cloned().collect(),
            temporaries: uses
                .iter()
                .filter_map(|used| Some(self.local(used)?.sql.clone()))
                .collect(),
            ..Definition::default()
        };
        let used_ids = stored.map(|name| self.get(name).map_or(0, |used| used.id)).collect();
        CreateDefinition { definition: Some(definition), used_ids, ..CreateDefinition::default() }
    }
}

fn add_to_catalog(catalog: &mut Catalog, definition: &Definition) {
    match definition.kind() {
        ObjectKind::Query => {}
        ObjectKind::MaterializedView => {
            catalog.insert_view(&definition.name, stored_view(definition))
        }
        _ => catalog.insert(&definition.name, &definition.sql),
    }
}

/// What a statement needs to read a materialized view.
#[must_use]
pub fn stored_view(definition: &Definition) -> StoredView {
    let columns = definition.columns.iter().map(|of| (of.name.clone(), of.r#type.clone()));
    let key = (!definition.hidden_key).then(|| definition.key.clone());
    StoredView { id: definition.id, columns: columns.collect(), key }
}

/// An error that concerns the whole statement.
#[must_use]
pub const fn at_start(message: String) -> SqlError {
    SqlError {
        line: 1,
        column: 1,
        message,
        missing: None,
        unknown_column: None,
        kind: SqlErrorKind::Other,
    }
}

/// The kind of an object in the protocol.
#[must_use]
pub const fn kind(object: Object) -> ObjectKind {
    match object {
        Object::Source => ObjectKind::Source,
        Object::View => ObjectKind::View,
        Object::Query => ObjectKind::Query,
        Object::MaterializedView => ObjectKind::MaterializedView,
    }
}

fn streams(query: &Query, output: &str) -> QueryStreams {
    let mut streams = QueryStreams { output: output.to_owned(), ..QueryStreams::default() };
    streams.input_views = query.views().iter().map(|input| input.id).collect();
    for selection in query.selections() {
        let list = if selection.prefix { &mut streams.input_prefixes } else { &mut streams.inputs };
        if !list.contains(&selection.stream) {
            list.push(selection.stream);
        }
    }
    streams
}

/// What a command of [`Definitions::change`] has done, for people. `view` shows its effect.
#[must_use]
pub fn message(
    op: &Op,
    CatalogChanged { changed, replaced }: CatalogChanged,
    view: &View,
) -> String {
    // The kind only words the message, so a failed read falls back to "query".
    let kind_of =
        |name| view.definition(name).ok().flatten().map_or(ObjectKind::Query, |of| of.kind());
    let (kind, name, done, unchanged) = match op {
        Op::CreateDefinition(CreateDefinition { definition: Some(new), .. }) if replaced => {
            let name = &new.name;
            return format!(
                "replacing materialized view {name}; readers keep the old one until the new one has \
                 caught up, which SHOW MATERIALIZED VIEWS shows"
            );
        }
        Op::CreateDefinition(CreateDefinition { definition: Some(new), or_replace, .. }) => (
            new.kind(),
            &new.name,
            "created",
            if *or_replace { "is unchanged" } else { "exists already" },
        ),
        Op::CreateDefinitions(CreateDefinitions { members, or_replace, .. }) => {
            let all = members.iter().filter_map(|member| member.definition.as_ref());
            let subject = if *or_replace || members.len() == 1 { all.clone().next() } else { None };
            let Some(new) = subject else {
                let names = Vec::from_iter(all.map(|member| member.name.as_str())).join(", ");
                let some = members.iter().any(|member| member.if_not_exists);
                return if changed {
                    format!(
                        "created {}queries {names}",
                        if some { "the missing ones of the " } else { "" }
                    )
                } else {
                    format!("queries {names} exist already")
                };
            };
            let unchanged = if *or_replace { "is unchanged" } else { "exists already" };
            (new.kind(), &new.name, if replaced { "replaced" } else { "created" }, unchanged)
        }
        Op::DropDefinition(drop) => (drop.kind(), &drop.name, "dropped", "does not exist"),
        Op::PauseQuery(pause) => (kind_of(&pause.name), &pause.name, "paused", "is paused already"),
        Op::ResumeQuery(resume) => {
            (kind_of(&resume.name), &resume.name, "resumed", "is not paused")
        }
        _ => return String::new(),
    };
    let kind = kind_name(kind);
    if changed { format!("{done} {kind} {name}") } else { format!("{kind} {name} {unchanged}") }
}
