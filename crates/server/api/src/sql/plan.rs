//! Checks a statement against the catalog, the caller's grants and the streams, and decides what it needs.
//!
//! Planning blocks, so it runs on the pool. It changes no state.

use crate::{
    call::Call,
    node::Api,
    read::views::first_behind,
    sql::{
        grants,
        interactive::{Interactive, SelectOptions},
        passes,
        query_state::StateOptions,
        resume::{self, Delivery},
        show,
        streams::Streams,
        temporaries,
        views::{InputMonitor, PinnedRows},
    },
    sql_pool::Lease,
};
use quorate_persistent_query::{Definitions, at_start, invalid_sql, start_after};
use quorate_proto::{
    command::v1::{Reason, Refusal, command::Op},
    refusal,
    sql::v1::{Column, ExecuteRequest, ExecuteResponse, ObjectKind, execute_response::Part},
};
use quorate_replica::to_refusal;
use quorate_sql::{
    Catalog, Inspector, Object, Query, SqlError, SqlErrorKind, Statement, is_read_only, is_stored,
};
use quorate_state_machine::{Requires, SQL_BYTES_MAX, View, definition_not_found};

/// The maximum number of streams without a source in one statement. Each costs a sample and another
/// planning.
const INFERRED_MAX: usize = 8;
/// The maximum number of notes of a statement before it runs.
const NOTES_MAX: usize = 32;

/// What a checked statement needs next.
pub(super) enum Planned {
    Responses(Vec<ExecuteResponse>),
    /// A command, and the notes to send if it succeeds.
    Change(Box<Op>, Vec<String>),
    Select(Box<Interactive>, grants::Reads),
    /// A SELECT that must wait for these materialized views.
    Behind(Vec<String>, grants::Reads),
    Streams,
}

struct Planner<'a> {
    api: &'a Api,
    call: &'a Call,
    request: &'a ExecuteRequest,
    lease: &'a Lease,
    view: &'a View,
    streams: Streams<'a>,
    definitions: Definitions,
    /// The names of the local definitions that are not temporary.
    inferred: Vec<String>,
    /// Why some of them have no columns of their data.
    sample_notes: Vec<String>,
}

pub(super) fn plan(
    api: &Api,
    call: &Call,
    request: &ExecuteRequest,
    lease: &Lease,
) -> Result<Planned, Refusal> {
    Definitions::check_length(&request.sql)?;
    let view = &api.authorized_view(api.node.view(), call, request)?;
    let mut definitions = Definitions::read(view).map_err(to_refusal)?.paced(lease.pace());
    // The last entry of an idle log is old, and this node's clock may be behind the log.
    let head = view.head().map_err(to_refusal)?;
    let now = head.time_of_day().max(api.node.time_of_day());
    let now = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
    resume::set_start(&mut definitions, &request.resume_token, now, !head.time_offset.is_zero());
    definitions.set_parameters(&request.parameters)?;
    temporaries::load(&mut definitions, request)?;
    let streams = Streams { view, proceed: &|| lease.yield_if_due() };
    let inferred = Vec::new();
    let planned = Planner {
        api,
        call,
        request,
        lease,
        view,
        streams,
        definitions,
        inferred,
        sample_notes: Vec::new(),
    }
    .run();
    lease.check().and(planned)
}

impl Planner<'_> {
    fn run(mut self) -> Result<Planned, Refusal> {
        let ExecuteRequest { sql, request_id, resume_token, inferred, .. } = self.request;
        self.restore(inferred)?;
        let statement = self.resolve(|catalog| catalog.statement(sql))?;
        let is_live = matches!(&statement, Statement::Select(query) if query.is_continuous());
        if self.call.only_queries && (is_live || !is_read_only(sql).map_err(invalid_sql)?) {
            let message = "only a query that ends, SHOW, DESCRIBE or EXPLAIN is served here; run \
                           changes and EMIT CHANGES with `quorate sql` or a client";
            return Err(invalid_sql(at_start(message.into())));
        }
        if !resume_token.is_empty() && !is_live {
            return Err(invalid_sql(at_start(
                "only EMIT CHANGES can have a `resume_token`".into(),
            )));
        }
        let uses = match &statement {
            Statement::Select(query) | Statement::Explain(query) => query.uses(),
            Statement::Create { uses, .. } => uses,
            _ => &[],
        };
        self.definitions.check_hiding(uses).map_err(|error| self.refuse(error))?;
        let wanted = grants::of_statement(&statement, &self.definitions);
        self.require(&wanted)?;
        let mut notes = if resume_token.is_empty() { self.notes(&statement)? } else { Vec::new() };
        if let more @ 1.. = notes.len().saturating_sub(NOTES_MAX) {
            notes.truncate(NOTES_MAX);
            notes.push(format!("there are {more} further notes"));
        }
        if let Some(response) = temporaries::change(&self.definitions, self.request, &statement)? {
            return Ok(Planned::Responses(vec![ExecuteResponse { notes, ..response }]));
        }
        let parts = match statement {
            Statement::Select(mut query) => {
                self.lease.may_select()?;
                self.use_keys(&mut query)?;
                let names = Vec::from_iter(query.views().into_iter().map(|input| input.name));
                if first_behind(self.view, &names, self.request.min_position)?.is_some() {
                    return Ok(Planned::Behind(names, wanted));
                }
                return Ok(Planned::Select(Box::new(self.select(&query, notes)?), wanted));
            }
            Statement::ShowStreams => return self.lease.may_select().map(|()| Planned::Streams),
            Statement::Explain(mut query) => {
                self.use_keys(&mut query)?;
                vec![Part::Text(query.explain() + &passes::explain(&self.passes(&query)?))]
            }
            Statement::Show(Object::Source) => show::names(&self.definitions, ObjectKind::Source),
            Statement::Show(Object::View) => show::names(&self.definitions, ObjectKind::View),
            Statement::Show(Object::Query) => show::queries(self.view)?,
            Statement::Show(Object::MaterializedView) => show::materialized(self.api, self.view)?,
            Statement::ShowCreate(name) => self.show(&name, false)?,
            Statement::Describe(name) => {
                if self.definitions.local(&name).is_none() {
                    notes.extend(show::materialized_notes(self.api, self.view, &name)?);
                }
                self.show(&name, true)?
            }
            Statement::DescribeStream(name) => self.describe_stream(&name)?,
            change @ (Statement::Create { .. }
            | Statement::CreateMaterialized { .. }
            | Statement::Insert { .. }
            | Statement::Set(_)
            | Statement::Drop { .. }
            | Statement::Pause(_)
            | Statement::Resume { .. }) => {
                let op = self.definitions.change(sql, &change, request_id)?;
                let mut op = op.expect("these statements change the catalog");
                self.set_starts(&mut op, &change)?;
                self.check_compaction(&op, &change)?;
                return Ok(Planned::Change(Box::new(op), notes));
            }
        };
        let mut responses = Vec::from_iter(parts.into_iter().map(show::response));
        responses[0].notes = notes;
        Ok(Planned::Responses(responses))
    }

    /// Resolves SINCE, so that every owner of a stored query starts at the same position.
    fn set_starts(&self, op: &mut Op, statement: &Statement) -> Result<(), Refusal> {
        let start = |query: &Query| start_after(self.view, query, "").map_err(to_refusal);
        match (op, statement) {
            (
                Op::CreateDefinition(create),
                Statement::Insert { query, .. } | Statement::CreateMaterialized { query, .. },
            ) => create.start_after = start(query)?,
            (Op::CreateDefinitions(set), Statement::Set(inserts)) => {
                for (create, (_, sql)) in set.members.iter_mut().zip(inserts) {
                    let query = self.definitions.catalog().query(sql).map_err(invalid_sql)?;
                    create.start_after = start(&query)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Refuses the new version of a view if it counts events of which compaction has removed some. The
    /// state machine checks the other kinds of retention.
    fn check_compaction(&self, op: &Op, statement: &Statement) -> Result<(), Refusal> {
        let Op::CreateDefinition(create) = op else { return Ok(()) };
        let Statement::CreateMaterialized { name, or_replace: true, query, .. } = statement else {
            return Ok(());
        };
        let Some(old) = self.definitions.get(name) else { return Ok(()) };
        let Some(state) = self.view.view_state(old.id).map_err(to_refusal)? else { return Ok(()) };
        // The statement of a view that runs replaces nothing.
        let mut new = create.definition.iter();
        let differs = new.any(|new| new.sql != old.sql || new.temporaries != old.temporaries);
        if (differs || state.paused.is_some())
            && !create.options.unwrap_or_default().skip_trimmed()
            && let Some(stream) = self.streams.first_compacted(query).map_err(to_refusal)?
        {
            let message = format!(
                "compaction has removed events of {stream:?}, so a new version of {name:?} would lack \
                 their totals: create a second view, or accept the loss by WITH ('on-trimmed' = 'skip') \
                 before AS"
            );
            return Err(refusal(Reason::QueryFailed, message));
        }
        Ok(())
    }

    fn require(&self, wanted: &dyn Requires) -> Result<(), Refusal> {
        self.api.authorized_view(self.view.clone(), self.call, wanted).map(drop)
    }

    /// A name that the caller may not read is missing from its catalog.
    fn refuse(&self, error: SqlError) -> Refusal {
        let wanted: Vec<_> = error.missing.iter().map(|name| grants::of_definition(name)).collect();
        self.require(&wanted).err().unwrap_or_else(|| invalid_sql(error))
    }

    /// A resumed query keeps its columns, although a new sample would have other events.
    fn restore(&mut self, inferred: &[String]) -> Result<(), Refusal> {
        if inferred.len() > INFERRED_MAX || inferred.iter().any(|sql| sql.len() > SQL_BYTES_MAX) {
            return Err(invalid_sql(at_start("`inferred` is not that of a header".into())));
        }
        for sql in inferred {
            self.inferred.push(self.definitions.add_local(sql).map_err(invalid_sql)?);
        }
        Ok(())
    }

    /// Plans repeatedly, each time with a source for another stream that the statement names.
    fn resolve<T>(&mut self, plan: impl Fn(&Catalog) -> Result<T, SqlError>) -> Result<T, Refusal> {
        loop {
            let mut error = match plan(self.definitions.catalog()) {
                Ok(planned) => return Ok(planned),
                Err(error) => error,
            };
            let Some(name) = error.missing.clone() else {
                if let Some(name) = self.inferred.first()
                    && error.kind == SqlErrorKind::NeedsTimeAttribute
                {
                    error.message += &format!(
                        "; the inferred `{name}` has none: add a WATERMARK to the CREATE SOURCE that \
                         DESCRIBE STREAM `{name}` prints"
                    );
                }
                if matches!(
                    error.kind,
                    SqlErrorKind::UnknownColumn | SqlErrorKind::UnknownMetadata { .. }
                ) {
                    error.message.extend(self.sample_notes.iter().map(|note| format!("; {note}")));
                    error.message += &show::replacement_hint(self.view, &self.request.sql)?;
                }
                return Err(self.refuse(error));
            };
            if !self.streams.has(&name).map_err(to_refusal)? {
                let hint = self.streams.nearest(&name).map_err(to_refusal)?;
                let has_hint = error.kind == SqlErrorKind::MisspeltRelation;
                if !has_hint && hint.is_empty() {
                    error.message += "; SHOW STREAMS lists the streams";
                } else if !has_hint {
                    if let SqlErrorKind::UnknownRelation { list_bytes } = error.kind {
                        error.message.truncate(error.message.len() - list_bytes as usize);
                    }
                    error.message += &hint;
                }
            } else if is_stored(&self.request.sql) {
                error.message = format!(
                    "the stream `{name}` has no source, which a persistent query or a stored view \
                     needs; run the CREATE SOURCE that DESCRIBE STREAM `{name}` prints, and read \
                     that source"
                );
            } else if self.inferred.len() >= INFERRED_MAX {
                error.message = format!(
                    "the statement reads more than {INFERRED_MAX} streams without a source; run the \
                     CREATE SOURCE that DESCRIBE STREAM `{name}` prints, or use one with a PREFIX"
                );
            } else {
                let sample = self.streams.infer(&name).map_err(to_refusal)?;
                self.sample_notes.extend(sample.note(&name));
                let sql = sample.source(&name);
                self.inferred.push(self.definitions.add_local(&sql).map_err(invalid_sql)?);
                continue;
            }
            return Err(self.refuse(error));
        }
    }

    fn notes(&self, statement: &Statement) -> Result<Vec<String>, Refusal> {
        match statement {
            Statement::Select(query) | Statement::Explain(query) => Ok([
                query.notes().to_vec(),
                if query.reads_raw_data() { Vec::new() } else { self.sample_notes.clone() },
                self.streams.missing_notes(&query.selections()).map_err(to_refusal)?,
            ]
            .concat()),
            Statement::Create { object: Object::Source, selections, .. } => {
                self.streams.missing_notes(selections).map_err(to_refusal)
            }
            Statement::Insert { query, .. } | Statement::CreateMaterialized { query, .. } => {
                self.streams.preview(query).map_err(to_refusal)
            }
            Statement::Set(members) => {
                let mut notes = Vec::new();
                for (_, sql) in members {
                    let query = self.definitions.catalog().query(sql).map_err(invalid_sql)?;
                    notes.extend_from_slice(query.notes());
                    notes.extend(
                        self.streams.missing_notes(&query.selections()).map_err(to_refusal)?,
                    );
                }
                notes.sort();
                notes.dedup();
                Ok(notes)
            }
            _ => Ok(Vec::new()),
        }
    }

    fn use_keys(&self, query: &mut Query) -> Result<(), Refusal> {
        passes::use_keys(&self.streams, query, self.lease.memory_max()).map_err(to_refusal)
    }

    fn passes(&self, query: &Query) -> Result<Vec<passes::LocatedPass>, Refusal> {
        if query.is_continuous() {
            return Ok(Vec::new());
        }
        passes::locate(&self.streams, query).map_err(to_refusal)
    }

    fn select(&self, query: &Query, mut notes: Vec<String>) -> Result<Interactive, Refusal> {
        let ExecuteRequest { resume_token, include_late, .. } = self.request;
        let mut monitor = InputMonitor::new(self.api, self.call, &query.views());
        // Clients skip the header of a resumed query, so its progress has the notes.
        if resume_token.is_empty() {
            notes.extend(monitor.notes(self.view)?);
        }
        let pinned = if query.is_continuous() {
            None
        } else {
            notes.extend(monitor.positions_note());
            PinnedRows::new(self.view, &query.views(), self.call.budgets.view_timeout)?
        };
        let mut inspector =
            Inspector::new(query, |name| self.inferred.iter().any(|source| source == name));
        if !resume_token.is_empty() {
            inspector.ignore_absent_columns();
        }
        let delivery = query.is_continuous().then(|| Delivery::new(self.view, self.request, query));
        let inferred = self.inferred.iter().filter_map(|name| self.definitions.local(name));
        let inferred = inferred.map(|definition| definition.sql.clone()).collect();
        let state = StateOptions {
            last: self.view.head().map_err(to_refusal)?.position.value(),
            include_late: *include_late,
            inspector,
            delivery: delivery.transpose()?,
            pinned,
            passes: self.passes(query)?,
        };
        let selected = SelectOptions { inferred, notes, monitor, state };
        Ok(Interactive::new(query, self.api.pool.clone(), self.lease.clone(), selected))
    }

    /// The inferred CREATE SOURCE. A persistent query often has the name of its stream.
    fn describe_stream(&self, stream: &str) -> Result<Vec<Part>, Refusal> {
        if !self.streams.has(stream).map_err(to_refusal)? {
            let hint = self.streams.nearest(stream).map_err(to_refusal)?;
            return Err(invalid_sql(at_start(format!("unknown stream `{stream}`{hint}"))));
        }
        let known = &self.definitions;
        let is_taken = |name: &str| known.local(name).is_some() || known.get(name).is_some();
        let sql = self.streams.infer(stream).map_err(to_refusal)?.free_source(stream, is_taken);
        Ok(vec![Part::Text(sql + ";")])
    }

    /// SHOW CREATE, or DESCRIBE if it `describes`.
    fn show(&mut self, name: &str, describes: bool) -> Result<Vec<Part>, Refusal> {
        let found = self.definitions.local(name).or_else(|| self.definitions.get(name)).cloned();
        let Some(found) = found else {
            if self.streams.has(name).map_err(to_refusal)? {
                return self.describe_stream(name);
            }
            self.require(&vec![grants::of_definition(name)])?;
            let mut absent = definition_not_found(name);
            absent.message += &self.streams.nearest(name).map_err(to_refusal)?;
            return Err(absent);
        };
        if self.definitions.local(name).is_none() {
            self.require(&vec![grants::of_definition(name)])?;
        }
        if !describes {
            let statements = found.temporaries.iter().chain([&found.sql]);
            let statements = Vec::from_iter(statements.map(|sql| sql.trim().trim_end_matches(';')));
            return Ok(vec![Part::Text(statements.join(";\n"))]);
        } else if matches!(found.kind(), ObjectKind::Query | ObjectKind::MaterializedView) {
            let describe = |column: Column| {
                let place = found.key.iter().position(|name| *name == column.name);
                let remark = place.map(|place| format!("key column {}", place + 1));
                [column.name, column.r#type, remark.unwrap_or_default()]
            };
            return Ok(show::columns(found.columns.iter().cloned().map(describe)));
        }
        let columns = self.resolve(|catalog| catalog.describe(name))?.into_iter();
        self.definitions.check_hiding(&[found.name]).map_err(|error| self.refuse(error))?;
        Ok(show::columns(
            columns.map(|(column, remark)| [column.name, column.ty.to_string(), remark]),
        ))
    }
}
