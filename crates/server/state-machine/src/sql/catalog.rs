//! Sources, views and persistent queries by name.
//!
//! A definition cannot be dropped while another one uses it. It can be replaced only together with the
//! views that use it, and not while a query does; all of them get a new id. So a statement that a node
//! has checked stays valid if the definitions that it names still have the same ids. `dependants.rs` has
//! the exception for a user that has lost its grant.

use prost::Message as _;

use super::{
    dependants,
    query_row::MEMBER_SHIFT,
    roster::{Assignment, Roster},
    versions::{self, definition_key as key, replacement_key},
};
use crate::{
    core::{
        CHECKED, Command, Error, Key, Mention, Policy, Record, Require, Requirement, Requires,
        Retry, Table, WriteBuffer, done, invalid,
        limits::{STREAM_BYTES_MAX, check_size, check_text},
        rows::write_buffer,
        tenant::share::check_share,
    },
    event::stream::{check_not_beside_topic, check_writable, load_stream},
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{
        CatalogChanged, CreateDefinition, CreateDefinitions, DropDefinition, Origin, Outcome,
        Reason, Refusal, command::Op, outcome::Result as Answer,
    },
    refusal,
    sql::v1::{Definition, ObjectKind},
};
use quorate_store::StoreError;
use quorate_types::plant;

/// The longest statement, in bytes.
pub const SQL_BYTES_MAX: usize = 64 << 10;
/// The largest definition with its columns, in bytes.
const DEFINITION_BYTES_MAX: usize = 256 << 10;
/// The maximum number of definitions.
const DEFINITIONS_MAX: usize = 1_000;
/// The largest size of all definitions, in bytes. A change of the catalog reads them all.
const CATALOG_BYTES_MAX: usize = 4 << 20;
/// The most persistent queries.
const QUERIES_MAX: usize = 100;
/// The maximum number of definitions that one command creates or replaces.
pub const MEMBERS_MAX: usize = 100;
/// The largest size of the names of one query's streams, in bytes.
const STREAMS_BYTES_MAX: usize = 2 << 10;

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
        ObjectKind::MaterializedView => "materialized view",
    }
}

/// The refusal for a name that is not in the catalog.
#[must_use]
pub fn definition_not_found(name: &str) -> Refusal {
    not_found(ObjectKind::Unspecified, name)
}

pub(super) fn not_found(kind: ObjectKind, name: &str) -> Refusal {
    let lists = match kind {
        ObjectKind::MaterializedView => "SHOW MATERIALIZED VIEWS lists",
        _ => "SHOW SOURCES, SHOW VIEWS and SHOW QUERIES list",
    };
    let message = format!("there is no {} \"{name}\": {lists} the names", kind_name(kind));
    refusal(Reason::DefinitionNotFound, message).with("name", name)
}

fn full(limit: usize, what: &str) -> Refusal {
    let message = format!("a cluster has at most {limit} {what}: drop what is no longer needed");
    refusal(Reason::CatalogFull, message).with("limit", limit)
}

/// The definitions, or the replacements that wait, in the order of their names.
fn load_all(buffer: &WriteBuffer<'_>, table: Table) -> Result<Vec<Definition>, StoreError> {
    buffer.scan_prefix(Key::of(table)).map(|row| write_buffer::decode(row?.1)).collect()
}

fn find<'a>(all: &'a [Definition], name: &str) -> Option<&'a Definition> {
    all.binary_search_by_key(&name, |definition| &definition.name).ok().map(|at| &all[at])
}

impl Command for CreateDefinition {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(
            self.definition.as_ref().map_or(&[], |new| new.name.as_bytes()),
            Retry::ByClient(&self.request_id),
            &[Mention::AuditObject("DropDefinition")],
        )
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        for definition in self.definition.iter() {
            require(Requirement::write(Kind::Sql, &definition.name));
            definition.uses.iter().for_each(|name| require(Requirement::read(Kind::Sql, name)));
        }
        self.streams.iter().for_each(|streams| streams.requires(require));
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        match (response, &self.definition) {
            (Answer::CatalogChanged(done), Some(new)) if done.replaced => {
                vec![Record::new("DropDefinition", &new.name, "replaced")]
            }
            _ => Vec::new(),
        }
    }

    fn retried(&self) -> Op {
        Op::CreateDefinition(text_only(self))
    }

    fn check(&self) -> Result<(), Refusal> {
        let new = self.definition.as_ref().ok_or_else(|| invalid("`definition` is missing"))?;
        check_name(&new.name)?;
        check_size("`sql`", new.sql.len(), SQL_BYTES_MAX)?;
        check_size("the statement with its columns", new.encoded_len(), DEFINITION_BYTES_MAX)?;
        if new.uses.len() != self.used_ids.len() {
            return Err(invalid("`used_ids` must have an id for each name in `uses`"));
        }
        let is_view = new.kind() == ObjectKind::MaterializedView;
        if self.or_replace && !is_view {
            return Err(invalid("`or_replace` is only for a materialized view"));
        }
        match (new.kind(), &self.streams) {
            (ObjectKind::Source | ObjectKind::View, None) => Ok(()),
            (ObjectKind::Query | ObjectKind::MaterializedView, Some(streams)) => {
                if !is_view {
                    check_writable(&streams.output)?;
                } else if !streams.output.is_empty() {
                    return Err(invalid("a materialized view must have no `output`"));
                }
                if !streams.late.is_empty() {
                    check_writable(&streams.late)?;
                }
                check_size("the list of streams", streams.encoded_len(), STREAMS_BYTES_MAX)
            }
            _ => Err(invalid("`kind` is missing or does not agree with `streams`")),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        match buffer.load::<Definition>(&key(&definition_of(self).name))? {
            Some(old) if self.or_replace && old.kind() == ObjectKind::MaterializedView => {
                replace_view(buffer, self, &old)
            }
            _ => create(buffer, core::slice::from_ref(self), false),
        }
    }
}

impl Command for CreateDefinitions {
    fn policy(&self) -> Policy<'_> {
        Policy::adding(
            self.members.first().map_or(&[], |first| first.policy().subject),
            Retry::ByClient(&self.request_id),
            &[Mention::AuditObject("DropDefinition")],
        )
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        self.members.requires(require);
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        self.members.first().map_or_else(Vec::new, |first| first.audit(buffer, response))
    }

    fn retried(&self) -> Op {
        // A retry may find other views that read the replaced definition.
        let stated = self.members.iter().take(if self.or_replace { 1 } else { MEMBERS_MAX });
        Op::CreateDefinitions(Self { members: stated.map(text_only).collect(), ..Self::default() })
    }

    fn check(&self) -> Result<(), Refusal> {
        if !(1..=MEMBERS_MAX).contains(&self.members.len()) {
            return Err(invalid(format!("`members` must have 1 to {MEMBERS_MAX} definitions")));
        }
        if self.members.iter().any(|member| member.streams.is_some() == self.or_replace) {
            return Err(invalid("`members` must be queries, or with `or_replace` no queries"));
        }
        if self.members.iter().any(|member| member.or_replace) {
            return Err(invalid("a member must not have `or_replace`"));
        }
        self.members.iter().try_for_each(Command::check)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        create(buffer, &self.members, self.or_replace)
    }
}

/// A member reduced to its statement, which is all that a retry has to repeat.
fn text_only(member: &CreateDefinition) -> CreateDefinition {
    let text = |new: &Definition| Definition { sql: new.sql.clone(), ..Definition::default() };
    CreateDefinition { definition: member.definition.as_ref().map(text), ..Default::default() }
}

fn definition_of(member: &CreateDefinition) -> &Definition {
    member.definition.as_ref().expect(CHECKED)
}

/// The outcome of a command that replaces nothing.
fn changed(changed: bool) -> Result<Option<Outcome>, Error> {
    done(CatalogChanged { changed, replaced: false })
}

/// Stores all members. A refusal undoes what was stored before it.
fn create(
    buffer: &mut WriteBuffer<'_>,
    members: &[CreateDefinition],
    or_replace: bool,
) -> Result<Option<Outcome>, Error> {
    let mut all = load_all(buffer, Table::Definition)?;
    let first = definition_of(&members[0]);
    let old = find(&all, &first.name).filter(|old| or_replace && old.kind == first.kind);
    if old.is_some_and(|old| old.sql == first.sql) {
        return changed(false);
    }
    let replaced = old.is_some();
    for member in members {
        if !is_skipped(&all, member) {
            check_uses(buffer, &all, member)?;
        }
    }
    if or_replace {
        check_readers(buffer, &all, members, replaced)?;
    }
    let mut roster = None;
    let mut created = Vec::new();
    for (number, member) in (0_u64..).zip(members) {
        let new = stamp(buffer, member, if or_replace { 0 } else { number });
        let found = all.binary_search_by_key(&&new.name, |other| &other.name);
        plant!(StatementSetInPart if found.is_ok() && members.len() > 1 => continue);
        let at = match found {
            Ok(_) if is_skipped(&all, member) => continue,
            Ok(at) if replaced => {
                all.remove(at);
                at
            }
            Ok(at) => return Err(name_exists(&all[at]).into()),
            Err(at) => at,
        };
        if member.streams.is_some() {
            let mut queries = roster.map_or_else(|| Roster::load(buffer), Ok)?;
            add_query(buffer, &mut queries, member, new.id)?;
            roster = Some(queries);
        }
        dependants::save(buffer, &new, or_replace && number > 0)?;
        all.insert(at, new);
        created.push(definition_of(member));
    }
    if created.is_empty() {
        return changed(false);
    }
    check_limits(buffer, all, &created)?;
    if let Some(roster) = roster {
        roster.save(buffer)?;
    }
    done(CatalogChanged { changed: true, replaced })
}

/// Whether a member has `IF NOT EXISTS`, and a definition of its name and kind exists.
fn is_skipped(all: &[Definition], member: &CreateDefinition) -> bool {
    let new = definition_of(member);
    member.if_not_exists && find(all, &new.name).is_some_and(|old| old.kind == new.kind)
}

/// The definition of the member with this number, as it is stored.
fn stamp(buffer: &WriteBuffer<'_>, member: &CreateDefinition, number: u64) -> Definition {
    Definition {
        id: buffer.entry_number() + (number << MEMBER_SHIFT),
        create_time: Some(buffer.time_of_day().to_timestamp()),
        ..definition_of(member).clone()
    }
}

/// Starts the next version of a materialized view, in place of another that waits.
fn replace_view(
    buffer: &mut WriteBuffer<'_>,
    member: &CreateDefinition,
    old: &Definition,
) -> Result<Option<Outcome>, Error> {
    let new = stamp(buffer, member, 0);
    let mut roster = Roster::load(buffer)?;
    let waiting: Option<Definition> = buffer.load(&replacement_key(&old.name))?;
    // The same statement builds a paused view again, such as one that has missed input.
    let runs = |id| roster.queries.iter().any(|query| query.id == id && !query.paused);
    let is_current = |stored: &Definition| {
        (&stored.sql, &stored.temporaries) == (&new.sql, &new.temporaries) && runs(stored.id)
    };
    if is_current(waiting.as_ref().unwrap_or(old)) {
        return changed(false);
    }
    // The statement of the running version only cancels the replacement that waits.
    let reverts = is_current(old);
    if let Some(waiting) = waiting {
        versions::remove(buffer, &mut roster, waiting.id)?;
        buffer.delete(replacement_key(&old.name));
    }
    if !reverts {
        if new.uses.contains(&new.name) {
            let message = format!("\"{}\" would read itself: choose another name", new.name);
            return Err(invalid(message).into());
        }
        let all = load_all(buffer, Table::Definition)?;
        check_uses(buffer, &all, member)?;
        let breaks = |reader: &Definition| is_query(reader) || new.columns != old.columns;
        versions::check_retained(buffer, &roster, old, member)?;
        // `release` may pause queries in the stored roster.
        roster.save(buffer)?;
        release(buffer, &all, &new.name, breaks)?;
        roster = Roster::load(buffer)?;
        add_query(buffer, &mut roster, member, new.id)?;
        buffer.save(replacement_key(&new.name), &new);
        check_limits(buffer, all, &[&new])?;
    }
    roster.save(buffer)?;
    done(CatalogChanged { changed: true, replaced: !reverts })
}

/// Checks the query of a member, and adds it to the roster.
fn add_query(
    buffer: &mut WriteBuffer<'_>,
    roster: &mut Roster,
    member: &CreateDefinition,
    id: u64,
) -> Result<(), Error> {
    let name = definition_of(member).name.clone();
    let streams = member.streams.clone();
    let mut query = Assignment { id, name, streams: streams.expect(CHECKED), ..Default::default() };
    query.adopt(buffer);
    admit_query(buffer, &roster.queries, &query)?;
    for stream in query.outputs() {
        check_not_beside_topic(buffer, stream, &load_stream(buffer, stream)?)?;
    }
    versions::add(buffer, roster, query, member)
}

fn is_query(definition: &Definition) -> bool {
    matches!(definition.kind(), ObjectKind::Query | ObjectKind::MaterializedView)
}

fn name_exists(old: &Definition) -> Refusal {
    let kind = kind_name(old.kind());
    let name = &old.name;
    let replace = match old.kind() {
        ObjectKind::Query => String::new(),
        _ => format!("use CREATE OR REPLACE {}, ", kind.to_uppercase()),
    };
    let message =
        format!("{kind} \"{name}\" exists: {replace}drop it first, or choose another name");
    refusal(Reason::DefinitionExists, message).with("name", name)
}

fn outdated(name: &str) -> Refusal {
    let message = format!("\"{name}\" changed while the statement was checked: run it again");
    refusal(Reason::CatalogChanged, message).with("name", name)
}

fn check_uses(
    buffer: &WriteBuffer<'_>,
    all: &[Definition],
    member: &CreateDefinition,
) -> Result<(), Error> {
    for (name, id) in definition_of(member).uses.iter().zip(&member.used_ids) {
        let Some(used) = find(all, name).filter(|used| used.id == *id) else {
            plant!(OutdatedStatementCounts => continue);
            return Err(outdated(name).into());
        };
        versions::check_stays(buffer, used, member.streams.is_some())?;
    }
    Ok(())
}

/// Prepares the end of a definition. Refuses if another one, or a replacement, uses its name and `breaks`
/// without it, unless that one's grant is gone.
fn release(
    buffer: &mut WriteBuffer<'_>,
    all: &[Definition],
    name: &String,
    breaks: impl Fn(&Definition) -> bool,
) -> Result<(), Error> {
    let waiting = load_all(buffer, Table::Replacement)?;
    let authors = dependants::Authors::load(buffer)?;
    for user in
        all.iter().chain(&waiting).filter(|other| other.uses.contains(name) && breaks(other))
    {
        if dependants::has_grant(buffer, &authors, user, name)? {
            return Err(in_use(buffer, name, user).into());
        }
        dependants::orphan(buffer, user, name)?;
    }
    Ok(())
}

/// Checks that the members after the first are exactly the current readers of the first.
fn check_readers(
    buffer: &mut WriteBuffer<'_>,
    all: &[Definition],
    members: &[CreateDefinition],
    replaces: bool,
) -> Result<(), Error> {
    let name = &definition_of(&members[0]).name;
    let checked = || members[1..].iter().map(definition_of);
    let is_current = |used: &Definition| find(all, &used.name).is_some_and(|now| now.id == used.id);
    if let Some(view) = checked().find(|view| !is_current(view)) {
        return Err(outdated(&view.name).into());
    }
    plant!(UsedDefinitionReplaced => return Ok(()));
    let breaks = |reader: &Definition| replaces && checked().all(|view| view.name != reader.name);
    let mut missing = all.iter().filter(|other| other.uses.contains(name) && breaks(other));
    if let Some(view) =
        missing.find(|view| view.kind() == ObjectKind::View && may_read(buffer, &view.name))
    {
        return Err(outdated(&view.name).into());
    }
    release(buffer, all, name, breaks)
}

fn in_use(buffer: &WriteBuffer<'_>, name: &str, user: &Definition) -> Refusal {
    if !may_read(buffer, &user.name) {
        let message =
            format!("a definition of another user reads \"{name}\": ask an administrator");
        return refusal(Reason::DefinitionInUse, message).with("name", name);
    }
    let alternative = match user.kind() {
        ObjectKind::MaterializedView => {
            ", or create a definition with another name and switch the view to it with CREATE OR \
             REPLACE MATERIALIZED VIEW"
        }
        _ => "",
    };
    let kind = kind_name(user.kind());
    let user = &user.name;
    let message =
        format!("{kind} \"{user}\" reads \"{name}\": drop that {kind} first{alternative}");
    refusal(Reason::DefinitionInUse, message).with("name", name).with("used_by", user)
}

/// Checks the limits of the cluster, and the shares of namespaces. `all` includes the new ones.
fn check_limits(
    buffer: &WriteBuffer<'_>,
    mut all: Vec<Definition>,
    new: &[&Definition],
) -> Result<(), Error> {
    let current = all.len();
    all.extend(load_all(buffer, Table::Replacement)?);
    let sizes = |size: fn(&Definition) -> usize| {
        Vec::from_iter(all.iter().map(|definition| (&*definition.name, size(definition))))
    };
    // A replacement counts with its view, so that a view can be corrected at the limit.
    let mut queries = sizes(|definition| is_query(definition).into());
    queries.truncate(current);
    let limits = [
        ("persistent queries", QUERIES_MAX, queries),
        ("sources, views and queries", DEFINITIONS_MAX, sizes(|_| 1)),
        ("bytes of definitions", CATALOG_BYTES_MAX, sizes(Definition::encoded_len)),
    ];
    // The first limit concerns only queries.
    let limits = if is_query(new[0]) { &limits[..] } else { &limits[1..] };
    for (what, limit, sizes) in limits {
        if sizes.iter().map(|(_, size)| size).sum::<usize>() > *limit {
            return Err(full(*limit, what).into());
        }
    }
    for (what, limit, sizes) in limits {
        for definition in new {
            check_share(buffer, &definition.name, what, *limit, sizes.iter().copied())?;
        }
    }
    Ok(())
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
    let mut reached = vec![new];
    let mut others = Vec::from_iter(queries);
    while let Some(writer) = reached.pop() {
        if new.streams.input_views.contains(&writer.id) {
            return Err(invalid("the query would read its own output through a materialized view"));
        }
        reached
            .extend(others.extract_if(.., |other| other.streams.input_views.contains(&writer.id)));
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
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(
            self.name.as_bytes(),
            Retry::ByClient(&self.request_id),
            &[Mention::AuditObject("DropDefinition")],
        )
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Sql, &self.name));
    }

    fn audit(&self, _: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        match response {
            Answer::CatalogChanged(drop) if drop.changed => {
                vec![Record::new("DropDefinition", &self.name, "")]
            }
            _ => Vec::new(),
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let name = &self.name;
        let all = load_all(buffer, Table::Definition)?;
        let old = match find(&all, name) {
            Some(old) if old.kind == self.kind => old,
            Some(old) => {
                let kind = kind_name(old.kind());
                let message = format!("\"{name}\" is a {kind}: use DROP {}", kind.to_uppercase());
                return Err(refusal(Reason::DefinitionNotFound, message).with("name", name).into());
            }
            None if self.if_exists => return changed(false),
            None => return Err(not_found(self.kind(), name).into()),
        };
        let unused = release(buffer, &all, name, |_| true);
        plant!(UsedDefinitionDropped => let unused = unused.or(Ok::<(), Error>(())));
        unused?;
        if is_query(old) {
            let mut roster = Roster::load(buffer)?;
            if let Some(waiting) = buffer.load::<Definition>(&replacement_key(name))? {
                versions::remove(buffer, &mut roster, waiting.id)?;
                buffer.delete(replacement_key(name));
            }
            versions::remove(buffer, &mut roster, old.id)?;
            roster.save(buffer)?;
        }
        buffer.delete(key(name));
        changed(true)
    }
}
