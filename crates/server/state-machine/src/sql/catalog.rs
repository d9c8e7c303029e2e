//! Sources, views and persistent queries by name.
//!
//! A definition never changes, and cannot be dropped while another one uses it. So a statement that
//! a node has checked stays valid if the definitions that it names still have the same ids.

use prost::Message as _;

use super::{
    commit::{self, QueryRow, query_key},
    inputs,
    roster::{Assignment, Roster},
};
use crate::{
    apply::{
        command::{CHECKED, Command, Properties, client_request, done},
        outcome::{Decision, invalid},
    },
    auth::usage::check_share,
    event::stream::check_writable,
    limits::{STREAM_BYTES_MAX, check_size, check_text},
    rows::{
        page::{page_size, page_start},
        tables::{Key, Table},
        view::View,
        write_buffer::{self, WriteBuffer},
    },
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{
        CatalogChanged, CreateDefinition, DropDefinition, Origin, Outcome, Reason, Refusal,
        command::Op,
    },
    refusal,
    sql::v1::{Definition, ListDefinitionsRequest, ListDefinitionsResponse, ObjectKind},
};
use quorate_store::StoreError;
use quorate_types::{Planted, planted};

/// The longest statement, in bytes.
pub const SQL_BYTES_MAX: usize = 64 << 10;
/// The largest definition with its columns, in bytes.
const DEFINITION_BYTES_MAX: usize = 256 << 10;
/// The most definitions.
const DEFINITIONS_MAX: usize = 1_000;
/// The largest size of all definitions, in bytes. A change of the catalog reads them all.
const CATALOG_BYTES_MAX: usize = 4 << 20;
/// The most persistent queries.
const QUERIES_MAX: usize = 100;
/// The largest size of the names of one query's streams, in bytes.
const STREAMS_BYTES_MAX: usize = 2 << 10;
/// A page ends after this many bytes.
const PAGE_BYTES_MAX: usize = 1 << 20;

fn key(name: &str) -> Key {
    Key::of(Table::Definition).raw(name.as_bytes())
}

/// A query may have the name of its stream.
pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    check_text("name", name, 1, STREAM_BYTES_MAX)
}

/// The word for a kind in messages.
#[must_use]
pub const fn kind_name(kind: ObjectKind) -> &'static str {
    match kind {
        ObjectKind::Unspecified => "source, view or query",
        ObjectKind::Source => "source",
        ObjectKind::View => "view",
        ObjectKind::Query => "query",
    }
}

/// The refusal for a name that is not in the catalog.
#[must_use]
pub fn definition_not_found(name: &str) -> Refusal {
    not_found(ObjectKind::Unspecified, name)
}

pub(super) fn not_found(kind: ObjectKind, name: &str) -> Refusal {
    let message = format!(
        "there is no {} \"{name}\": SHOW SOURCES, SHOW VIEWS and SHOW QUERIES list the names",
        kind_name(kind)
    );
    refusal(Reason::DefinitionNotFound, message).with("name", name)
}

fn full(limit: usize, what: &str) -> Refusal {
    let message = format!("a cluster has at most {limit} {what}: drop what is no longer needed");
    refusal(Reason::CatalogFull, message).with("limit", limit)
}

fn load_all(buffer: &WriteBuffer<'_>) -> Result<Vec<Definition>, StoreError> {
    buffer.scan_prefix(key("")).map(|row| write_buffer::decode(row?.1)).collect()
}

fn find<'a>(all: &'a [Definition], name: &str) -> Option<&'a Definition> {
    all.binary_search_by_key(&name, |definition| &definition.name).ok().map(|at| &all[at])
}

impl Command for CreateDefinition {
    fn properties(&self) -> Properties<'_> {
        let subject = self.definition.as_ref().map(|new| new.name.as_bytes()).unwrap_or_default();
        Properties { request_id: &self.request_id, needs_space: true, subject }
    }

    fn retried(&self) -> Op {
        let text = |new: &Definition| Definition { sql: new.sql.clone(), ..Definition::default() };
        let definition = self.definition.as_ref().map(text);
        Op::CreateDefinition(Self { definition, ..Self::default() })
    }

    fn check(&self) -> Result<(), Refusal> {
        let new = self.definition.as_ref().ok_or_else(|| invalid("`definition` is missing"))?;
        check_name(&new.name)?;
        check_size("`sql`", new.sql.len(), SQL_BYTES_MAX)?;
        check_size("the statement with its columns", new.encoded_len(), DEFINITION_BYTES_MAX)?;
        if new.uses.len() != self.used_ids.len() {
            return Err(invalid("`used_ids` must have an id for each name in `uses`"));
        }
        match (new.kind(), &self.streams) {
            (ObjectKind::Source | ObjectKind::View, None) => Ok(()),
            (ObjectKind::Query, Some(streams)) => {
                check_writable(&streams.output)?;
                if !streams.late.is_empty() {
                    check_writable(&streams.late)?;
                }
                check_size("the list of streams", streams.encoded_len(), STREAMS_BYTES_MAX)
            }
            _ => Err(invalid("`kind` is missing or does not agree with `streams`")),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        let new = Definition {
            id: buffer.entry_number(),
            create_time: Some(buffer.time_of_day().to_timestamp()),
            ..self.definition.clone().expect(CHECKED)
        };
        let all = load_all(buffer)?;
        if self.if_not_exists && find(&all, &new.name).is_some_and(|old| old.kind == new.kind) {
            return done(CatalogChanged { changed: false });
        }
        if let Err(refusal) =
            admit(&all, &new, &self.used_ids).and(check_shares(buffer, &all, &new)?)
        {
            return Ok(Err(refusal));
        }
        if let Some(streams) = self.streams.clone() {
            let mut roster = Roster::load(buffer)?;
            let name = new.name.clone();
            let user = buffer.requester().user;
            let query = Assignment { id: new.id, name, streams, user, ..Assignment::default() };
            if let Err(refusal) = admit_query(buffer, &roster.queries, &query) {
                return Ok(Err(refusal));
            }
            let at = roster.queries.partition_point(|other| other.name < query.name);
            roster.queries.insert(at, query);
            inputs::index(buffer, &roster, &roster.queries[at])?;
            roster.save(buffer)?;
            let row = QueryRow::new(self.options.unwrap_or_default(), buffer.head.position.value());
            buffer.save(query_key(new.id), &row);
        }
        buffer.save(key(&new.name), &new);
        done(CatalogChanged { changed: true })
    }
}

fn admit(all: &[Definition], new: &Definition, used_ids: &[u64]) -> Result<(), Refusal> {
    if let Some(old) = find(all, &new.name) {
        let (kind, name) = (kind_name(old.kind()), &old.name);
        let message = format!("{kind} \"{name}\" exists: drop it first, or choose another name");
        return Err(refusal(Reason::DefinitionExists, message).with("name", name));
    }
    for (name, id) in new.uses.iter().zip(used_ids) {
        if find(all, name).is_none_or(|used| used.id != *id)
            && !planted(Planted::OutdatedStatementCounts)
        {
            let message =
                format!("\"{name}\" was dropped while the statement was checked: run it again");
            return Err(refusal(Reason::CatalogChanged, message).with("name", name));
        }
    }
    if all.len() >= DEFINITIONS_MAX {
        return Err(full(DEFINITIONS_MAX, "sources, views and queries"));
    }
    if all.iter().chain([new]).map(Definition::encoded_len).sum::<usize>() > CATALOG_BYTES_MAX {
        return Err(full(CATALOG_BYTES_MAX, "bytes of definitions"));
    }
    Ok(())
}

fn check_shares(buffer: &WriteBuffer<'_>, all: &[Definition], new: &Definition) -> Decision<()> {
    let sizes = |size: fn(&Definition) -> usize| {
        all.iter().chain([new]).map(move |it| (&*it.name, size(it)))
    };
    let share = |limit, size| check_share(buffer, &new.name, limit, sizes(size));
    let queries = match new.kind() {
        ObjectKind::Query => share(("persistent queries", QUERIES_MAX), |it| {
            (it.kind() == ObjectKind::Query).into()
        })?,
        _ => Ok(()),
    };
    Ok(queries
        .and(share(("sources, views and queries", DEFINITIONS_MAX), |_| 1)?)
        .and(share(("bytes of definitions", CATALOG_BYTES_MAX), Definition::encoded_len)?))
}

fn may_read(buffer: &WriteBuffer<'_>, name: &str) -> bool {
    buffer.rights.as_ref().is_none_or(|rights| rights.may_read(Kind::Sql, name))
}

/// Refuses a query that would read its own output, since it could fill the disks.
fn admit_query(
    buffer: &WriteBuffer<'_>,
    queries: &[Assignment],
    new: &Assignment,
) -> Result<(), Refusal> {
    if queries.len() >= QUERIES_MAX {
        return Err(full(QUERIES_MAX, "persistent queries"));
    }
    let (mut reached, mut others) = (vec![new], Vec::from_iter(queries));
    while let Some(writer) = reached.pop() {
        for stream in writer.outputs() {
            if new.reads(stream) && writer.id != new.id && !may_read(buffer, &writer.name) {
                return Err(invalid("the query would read its own output through other queries"));
            }
            if new.reads(stream) {
                let message = format!(
                    "query \"{}\" would read its own output, because query \"{}\" writes to stream \
                     \"{stream}\": insert into another stream",
                    new.name, writer.name
                );
                return Err(invalid(message).with("stream", stream));
            }
            reached.extend(others.extract_if(.., |other| other.reads(stream)));
        }
    }
    Ok(())
}

impl Command for DropDefinition {
    client_request!(DropDefinition, needs_space: false, subject: name);

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        let (name, all) = (&self.name, load_all(buffer)?);
        let old = match find(&all, name) {
            Some(old) if old.kind == self.kind => old,
            Some(old) => {
                let kind = kind_name(old.kind());
                let message = format!("\"{name}\" is a {kind}: use DROP {}", kind.to_uppercase());
                return Ok(Err(refusal(Reason::DefinitionNotFound, message).with("name", name)));
            }
            None if self.if_exists => return done(CatalogChanged { changed: false }),
            None => return Ok(Err(not_found(self.kind(), name))),
        };
        if let Some(user) = all.iter().find(|other| other.uses.contains(name))
            && !planted(Planted::UsedDefinitionDropped)
        {
            if !may_read(buffer, &user.name) {
                let message =
                    format!("a definition of another user reads \"{name}\": ask an administrator");
                return Ok(Err(refusal(Reason::DefinitionInUse, message).with("name", name)));
            }
            let (kind, user) = (kind_name(user.kind()), &user.name);
            let message = format!("{kind} \"{user}\" reads \"{name}\": drop that {kind} first");
            let refusal = refusal(Reason::DefinitionInUse, message);
            return Ok(Err(refusal.with("name", name).with("used_by", user)));
        }
        if old.kind() == ObjectKind::Query {
            let mut roster = Roster::load(buffer)?;
            if let Some(at) = roster.queries.iter().position(|query| query.id == old.id) {
                let query = roster.queries.remove(at);
                inputs::index(buffer, &roster, &query)?;
            }
            roster.save(buffer)?;
            commit::remove(buffer, old.id)?;
        }
        buffer.delete(key(name));
        done(CatalogChanged { changed: true })
    }
}

impl View {
    /// The source, view or persistent query with this name.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn definition(&self, name: &str) -> Result<Option<Definition>, StoreError> {
        check_name(name)
            .map_or(Ok(None), |()| write_buffer::load(self.reader().as_ref(), &key(name)))
    }

    /// `sql.v1.SqlService/ListDefinitions`.
    ///
    /// # Errors
    /// If the store cannot be read. The inner error is the refusal of a malformed request.
    pub fn definitions(
        &self,
        request: &ListDefinitionsRequest,
    ) -> Decision<ListDefinitionsResponse> {
        if let Err(refusal) = check_text("page_token", &request.page_token, 0, STREAM_BYTES_MAX) {
            return Ok(Err(refusal));
        }
        let range = key("").prefix();
        let start = page_start(range.start, &key(&request.page_token));
        let (mut page, mut bytes) = (ListDefinitionsResponse::default(), 0);
        for row in
            self.scan_visible(Kind::Sql, key(""), quorate_types::KeyRange { start, end: range.end })
        {
            let definition: Definition = write_buffer::decode(row?.1)?;
            if request.kind != 0 && request.kind != definition.kind {
                continue;
            }
            if page.definitions.len() == page_size(request.page_size) || bytes >= PAGE_BYTES_MAX {
                let last = page.definitions.last().map(|last| last.name.clone());
                page.next_page_token = last.unwrap_or_default();
                break;
            }
            bytes += definition.encoded_len();
            page.definitions.push(definition);
        }
        Ok(Ok(page))
    }
}
