//! Lists the objects of users that name an erased stream or may have copied from it.
//!
//! Nothing here changes these objects: only their owners know whether they are still needed.

use bytes::Bytes;

use super::{mentions::contains, rows::ErasureRow};
use crate::{
    auth::roles::role_names,
    core::{Key, Table, WriteBuffer, decode},
    event::{limits::rule_key, sweep::spend_all},
    group::{self, group_names},
    sql::roster,
};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::Role,
    event::v1::Remainder,
    sql::v1::{Definition, ObjectKind},
};
use quorate_store::StoreError;

/// The longest list, without the item that reports the cut.
const REMAINDERS_MAX: usize = 100;

impl ErasureRow {
    fn list(&mut self, kind: &str, name: &str, detail: &str) {
        let masked = self.masked(name);
        let hint = if masked == name { "" } else { "; the hash stands for the stream's name" };
        let (kind, name, detail) = match self.summary.remainders.len() {
            ..REMAINDERS_MAX => (kind, masked, format!("{detail}{hint}")),
            REMAINDERS_MAX => {
                ("more", String::new(), "remove these, and erase again for the rest".to_owned())
            }
            _ => return,
        };
        let remainder = Remainder { kind: kind.to_owned(), name, detail };
        self.summary.remainders.push(remainder);
    }

    /// Reports, once, that the name stays in records which the erasure of a tenant must not change.
    pub(super) fn list_records(&mut self) {
        if self.summary.remainders.iter().all(|remainder| remainder.kind != "record") {
            let detail = "audit events or erasures that only an administrator may change have the \
                          name: ask one to erase it again";
            self.list("record", AUDIT_STREAM, detail);
        }
    }

    /// Another name, with the hash for each erased name in it that is not part of a longer word.
    fn masked(&self, text: &str) -> String {
        if !self.summary.erases_name {
            return text.to_owned();
        }
        let mut masked = String::new();
        let mut from = 0;
        for (at, name) in text.match_indices(&self.stream) {
            let end = at + name.len();
            if !text[..at].ends_with(char::is_alphanumeric)
                && !text[end..].starts_with(char::is_alphanumeric)
            {
                masked.extend([&text[from..at], self.summary.stream_hash.as_str()]);
                from = end;
            }
        }
        masked + &text[from..]
    }
}

/// A stream or a materialized view that may have data of the erased stream.
enum Input {
    Stream(String),
    View(u64),
}

impl Input {
    fn is_read_by(&self, query: &roster::Assignment) -> bool {
        match self {
            Self::Stream(name) => query.reads(name),
            Self::View(id) => query.streams.input_views.contains(id),
        }
    }
}

/// Lists all objects except roles. The limits of the catalog and of groups bound the work.
pub(super) fn list_objects(
    buffer: &mut WriteBuffer<'_>,
    row: &mut ErasureRow,
) -> Result<(), StoreError> {
    let name = row.stream.clone();
    spend_all(buffer);
    let mut queries = roster::all(buffer)?;
    list_readers(row, &mut queries);
    if !row.summary.erases_name {
        return Ok(());
    }
    for query in queries.iter().filter(|query| query.outputs().any(|output| *output == name)) {
        row.list("query", &query.name, "it writes to the stream: drop it, then erase again");
    }
    let literal = format!("'{}'", name.replace('\'', "''"));
    let tables = [Table::Definition, Table::Replacement];
    for stored in tables.into_iter().flat_map(|table| buffer.scan_prefix(Key::of(table))) {
        let stated: Definition = decode(stored?.1)?;
        if stated.kind() == ObjectKind::Source
            && (stated.name == name || stated.sql.contains(&literal))
        {
            row.list("source", &stated.name, "it names the stream: drop it, then erase again");
        } else if stated.temporaries.iter().any(|sql| sql.contains(&literal)) {
            row.list("query", &stated.name, "it names the stream: drop it, then erase again");
        }
    }
    for group in group::all_settings(buffer)?.iter().filter(|group| group_names(group, &name)) {
        row.list("group", &group.name, "it names the stream: delete it, then erase again");
    }
    if buffer.get(&rule_key(name.as_bytes()))?.is_some() {
        row.list("prefix", &name, "a rule has the name: remove its limits, then erase again");
    }
    Ok(())
}

/// Lists the queries that read the stream, also through others, and removes them from `queries`.
fn list_readers(row: &mut ErasureRow, queries: &mut Vec<roster::Assignment>) {
    let mut reached = vec![Input::Stream(row.stream.clone())];
    while let Some(input) = reached.pop() {
        for query in queries.extract_if(.., |query| input.is_read_by(query)) {
            let outputs =
                Vec::from_iter(query.outputs().map(|output| format!("{:?}", row.masked(output))));
            let copies = if query.is_view() {
                "the rows and the state of this materialized view"
            } else {
                "its state and its output"
            };
            let then = if outputs.is_empty() { "erase again" } else { "delete and erase " };
            let detail =
                format!("{copies} may have copies: drop it, then {then}{}", outputs.join(" and "));
            row.list("query", &query.name, &detail);
            reached.extend(query.outputs().cloned().map(Input::Stream));
            reached.push(Input::View(query.id));
        }
    }
}

/// Lists a stored role if it has the name.
pub(super) fn list_role(row: &mut ErasureRow, stored: Bytes) -> Result<(), StoreError> {
    if contains(&stored, &row.stream) {
        let role: Role = decode(stored)?;
        if role_names(&role, &row.stream) {
            row.list("role", &role.name, "a grant names the stream: remove it, then erase again");
        }
    }
    Ok(())
}

/// Replaces the name in the list of an earlier erasure, which has asked the user to erase this stream.
/// A tenant changes only the erasures of its namespace.
pub(super) fn mask_remainders(
    buffer: &mut WriteBuffer<'_>,
    row: &mut ErasureRow,
    key: Bytes,
    stored: Bytes,
) -> Result<(), StoreError> {
    let mut other = decode::<ErasureRow>(stored)?;
    let name = &row.stream;
    let hash = &row.summary.stream_hash;
    let before = other.summary.remainders.clone();
    for remainder in &mut other.summary.remainders {
        remainder.name = row.masked(&remainder.name);
        remainder.detail = remainder.detail.replace(&format!("{name:?}"), &format!("{hash:?}"));
    }
    if row.namespace.is_empty() || row.namespace == other.namespace {
        buffer.save(key, &other);
    } else if other.summary.remainders != before {
        row.list_records();
    }
    Ok(())
}
