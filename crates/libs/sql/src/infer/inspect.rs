//! Notes on what a query silently misses in its events.
//!
//! A declared source may name a column that no event has; it is watched until each column has appeared,
//! which is mostly in the first event. An inferred source may lack a field or round a value that its
//! sample did not have, so all its events are inspected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use memchr::memmem;
use serde_json::value::RawValue;

use super::averages::truncated;
use super::json::{Form, children, form, object};
use super::sample::quoted;
use crate::decode::{Event, Message, unframed};
use crate::parse::MAX_NAME_BYTES;
use crate::plan::Step;
use crate::query::Query;
use crate::source::{Format, Origin, Source};
use crate::value::{Column, Type};

/// The names of so many first events are proposed for an absent column, and at most so many names.
const NAMED_EVENTS: u64 = 100;
const MAX_NAMES: usize = 512;
/// The most notes of each kind.
const MAX_NOTES: usize = 10;
/// Up to so many absent columns, searching an event for their names is faster than parsing it.
const MAX_SEARCHES: usize = 8;

/// Sees the events of a query, and changes no result.
#[derive(Debug, Default)]
pub struct Inspector {
    declared: Vec<Declared>,
    /// Each inferred source, with the columns that the query reads.
    inferred: Vec<(Arc<Source>, BTreeSet<String>)>,
    /// The sources and fields that have a note.
    noted: BTreeSet<String>,
    /// The sources that would read changes as rows, and have no note on that yet; and whether each is inferred.
    plain: Vec<(Arc<Source>, bool)>,
    /// The metadata that the query reads without a declaration, until it has a note.
    implicit: Vec<Implicit>,
    notes: Vec<String>,
}

#[derive(Debug)]
struct Implicit {
    source: Arc<Source>,
    name: String,
    events: u64,
}

#[derive(Debug)]
struct Declared {
    source: Arc<Source>,
    /// The columns that the query reads, and that no event had so far.
    absent: BTreeSet<String>,
    names: BTreeSet<String>,
    events: u64,
}

impl Inspector {
    /// `is_inferred` gets the name of each source.
    pub fn new(query: &Query, is_inferred: impl Fn(&str) -> bool) -> Self {
        let mut inspector = Self::default();
        let mut read = BTreeMap::new();
        for plan in query.plan.operators() {
            let Step::Scan { source, used } = &plan.step else { continue };
            let mut used = used.clone();
            for (at, expr) in source.computed.iter().enumerate() {
                if used[source.fields.len() + at] {
                    expr.read_fields(&mut |field, _| used[field] = true);
                }
            }
            // A query that selects or reads the types knows what the events are.
            let knows_types = !source.selection.types.is_empty()
                || source
                    .fields
                    .iter()
                    .zip(&used)
                    .any(|(of, used)| *used && of.origin == Origin::Type);
            if source.format == Format::Json && !knows_types && !read.contains_key(&source.name) {
                inspector.plain.push((Arc::clone(source), is_inferred(&source.name)));
            }
            for (field, _) in
                source.fields.iter().zip(&used).filter(|(of, used)| **used && of.is_implicit)
            {
                inspector.implicit.push(Implicit {
                    source: Arc::clone(source),
                    name: field.column.name.clone(),
                    events: 0,
                });
            }
            let time = source.watermark.map(|rule| rule.column);
            let is_in_data = |at: &usize| match source.format {
                Format::Json => true,
                Format::Upsert | Format::Changes => !source.primary_key.contains(at),
                Format::Debezium => false,
            };
            let fields = source.fields.iter().enumerate().filter(|(at, field)| {
                let is_read = used[*at] || field.not_null || time == Some(*at);
                field.origin == Origin::Data && is_read && is_in_data(at)
            });
            let (_, names) =
                read.entry(&source.name).or_insert_with(|| (Arc::clone(source), BTreeSet::new()));
            names.extend(fields.map(|(_, field)| field.column.name.clone()));
        }
        inspector.notes.extend(truncated(&query.plan, &is_inferred).into_iter().take(MAX_NOTES));
        for (source, columns) in read.into_values() {
            if is_inferred(&source.name) {
                inspector.inferred.push((source, columns));
            } else {
                let names = BTreeSet::new();
                inspector.declared.push(Declared { source, absent: columns, names, events: 0 });
            }
        }
        inspector
    }

    /// For a resumed query, which does not start with the first event and has sent its first notes.
    pub fn ignore_absent_columns(&mut self) {
        self.notes.clear();
        self.declared.clear();
        self.implicit.clear();
    }

    /// What to do if an event of this stream does not fit its source, if that is inferred.
    pub fn advice(&self, stream: &str) -> Option<String> {
        self.inferred.iter().any(|(of, _)| of.name == stream).then(|| advice(stream))
    }

    /// Inspects the next event.
    pub fn inspect(&mut self, event: &Event<'_>) {
        self.inspect_declared(event);
        self.note_changes(event);
        self.note_undeclared(event);
        self.inspect_inferred(event);
    }

    /// Adds a note if one of the first events has a field with the name of metadata that the query reads.
    fn note_undeclared(&mut self, event: &Event<'_>) {
        self.implicit.retain_mut(|Implicit { source, name, events }| {
            if !selects(source, event) {
                return true;
            }
            *events += 1;
            let mut is_field = false;
            if let Some(data) = object(event.data) {
                children(data, &mut |field, _| is_field |= field == name);
            }
            if is_field {
                self.notes.push(format!(
                    "`{name}` is the event's own here; to read the field `{name}` of its data, declare \
                     that column in `{}`",
                    source.name
                ));
            }
            !is_field && *events < NAMED_EVENTS
        });
    }

    /// Records which declared columns the event has, and stops watching a source once all have appeared.
    fn inspect_declared(&mut self, event: &Event<'_>) {
        self.declared.retain_mut(|check| {
            if selects(&check.source, event) {
                let data = match check.source.format {
                    Format::Upsert => {
                        Message::of_row(unframed(event.data), &check.source.fields).payload
                    }
                    _ => event.data,
                };
                check.inspect(data);
            }
            !check.absent.is_empty()
        });
    }

    /// Adds a note for each source that reads this change or tombstone as an ordinary row.
    fn note_changes(&mut self, event: &Event<'_>) {
        let Self { plain, notes, .. } = self;
        let is_change = matches!(event.event_type, "UPDATE_BEFORE" | "UPDATE_AFTER" | "DELETE");
        if is_change || event.is_tombstone {
            for (source, is_inferred) in plain.extract_if(.., |(source, _)| selects(source, event))
            {
                notes.push(changes(
                    &source.name,
                    is_inferred,
                    is_change.then_some(event.event_type),
                ));
            }
        }
    }

    /// Adds notes for the fields that an inferred source lacks, or reads with a loss.
    fn inspect_inferred(&mut self, event: &Event<'_>) {
        let Self { inferred, noted, notes, .. } = self;
        for (source, read) in inferred.iter().filter(|(source, _)| selects(source, event)) {
            if noted.len() > MAX_NOTES {
                continue;
            }
            let Some(data) = object(event.data) else { continue };
            let mut report = |path: &[&str], what: &str| {
                let name = &source.name;
                let path = path.join(".");
                if noted.len() > MAX_NOTES || !noted.insert(format!("{name} {path:.200}")) {
                    return;
                }
                notes.push(match noted.len() {
                    ..=MAX_NOTES => format!(
                        "the field `{path:.200}` of the event at position {} {what}; {}",
                        event.position,
                        advice(name)
                    ),
                    _ => format!("further fields of `{name}` differ from the inferred columns"),
                });
            };
            let mut next = 0;
            children(data, &mut |name, value| {
                // Producers keep their order, so the search begins after the last match.
                let mut order = (next..source.fields.len()).chain(0..next);
                let is_it = |at: &usize| source.fields[*at].column.name == name;
                match order.find(is_it).map(|at| (at, &source.fields[at])) {
                    Some((at, field)) if field.origin == Origin::Data => {
                        next = at + 1;
                        if read.contains(name) {
                            compare(&field.column.ty, value, &[name], &mut report);
                        }
                    }
                    _ => report(&[name], NO_COLUMN),
                }
            });
        }
    }

    /// The notes since the last call. Absent columns are reported once the query `has_read_all` the
    /// events that it needs for now, and only once.
    pub fn take_notes(&mut self, has_read_all: bool) -> Vec<String> {
        let mut notes = std::mem::take(&mut self.notes);
        for check in self.declared.extract_if(.., |check| has_read_all && check.events > 0) {
            let is_free =
                |name: &&String| check.source.fields.iter().all(|of| of.column.name != **name);
            let free: Vec<_> = check.names.iter().filter(is_free).map(String::as_str).collect();
            let source = &check.source.name;
            let events = check.events;
            notes.extend(check.absent.iter().take(MAX_NOTES).map(|column| {
                let hint = nearest(column, &free);
                format!(
                    "the column `{column}` of `{source}` was absent in every event ({events} read){hint}"
                )
            }));
            if let more @ 1.. = check.absent.len().saturating_sub(MAX_NOTES) {
                notes.push(format!("{more} more columns of `{source}` were absent in every event"));
            }
        }
        notes
    }
}

fn selects(source: &Source, event: &Event<'_>) -> bool {
    source.selection.matches(event.stream, event.topic, event.event_type)
}

impl Declared {
    fn inspect(&mut self, data: &[u8]) {
        self.events += 1;
        let is_early = self.events <= NAMED_EVENTS;
        // An escape could hide a name from the search, so data with a backslash is always parsed.
        let may_have_one = is_early
            || self.absent.len() > MAX_SEARCHES
            || memchr::memchr(b'\\', data).is_some()
            || self.absent.iter().any(|name| memmem::find(data, name.as_bytes()).is_some());
        let Some(data) = may_have_one.then(|| object(data)).flatten() else { return };
        children(data, &mut |name, _| {
            self.absent.remove(name);
            if is_early && self.names.len() < MAX_NAMES && name.len() <= MAX_NAME_BYTES {
                self.names.insert(name.into());
            }
        });
    }
}

const NO_COLUMN: &str = "has no column";

/// Proposes one of the fields that have no column. They are few, so it may differ more than a keyword.
fn nearest(column: &str, fields: &[&str]) -> String {
    let distance =
        |field: &&&str| strsim::osa_distance(&column.to_lowercase(), &field.to_lowercase());
    match fields.iter().min_by_key(distance) {
        Some(field) if distance(&field) <= column.len() / 2 => format!("; did you mean `{field}`?"),
        Some(field) => format!("; the nearest field without a column is `{field}`"),
        None => String::new(),
    }
}

fn advice(source: &str) -> String {
    format!(
        "the columns were inferred from the first and last events: correct and run the CREATE SOURCE \
         that DESCRIBE STREAM {} prints",
        quoted(source)
    )
}

/// The note on a result of a query that updates, with its type, or else on a tombstone.
fn changes(source: &str, is_inferred: bool, event_type: Option<&str>) -> String {
    let (found, remedy) = match event_type {
        Some(name) => {
            (format!("events of type {name}, and each change"), "WITH ('format' = 'changes')")
        }
        None => (
            "tombstones, and each event".to_owned(),
            "a PRIMARY KEY and WITH ('format' = 'upsert'), or 'debezium-json',",
        ),
    };
    let statement = if is_inferred {
        format!("the CREATE SOURCE that DESCRIBE STREAM {} prints", quoted(source))
    } else {
        "its CREATE SOURCE".to_owned()
    };
    format!(
        "`{source}` has {found} counts as a row; for the current rows, add {remedy} to {statement}"
    )
}

/// Reports what the decoder would accept with a loss.
fn compare(ty: &Type, value: &RawValue, path: &[&str], report: &mut dyn FnMut(&[&str], &str)) {
    match ty {
        Type::BigInt if value.get().starts_with('"') => {
            return report(path, "is a string, not a number");
        }
        Type::Boolean if value.get().starts_with('"') => {
            return report(path, "is a string, not a truth value");
        }
        Type::String | Type::BigInt | Type::Boolean => return,
        _ => {}
    }
    match (ty, form(value)) {
        (Type::Array(element), Form::Array) => {
            children(value, &mut |_, value| compare(element, value, path, report));
        }
        (Type::Row(fields), Form::Object) => {
            children(value, &mut |name, value| {
                let path = [path, &[name]].concat();
                match fields.iter().find(|field| field.name == name) {
                    Some(Column { ty, .. }) => compare(ty, value, &path, report),
                    None => report(&path, NO_COLUMN),
                }
            });
        }
        (Type::Double, Form::Number(digits)) if !digits.is_double => {
            report(path, "is rounded to a DOUBLE");
        }
        (Type::Decimal(_, scale), Form::Number(digits)) if digits.scale > (*scale).into() => {
            report(path, &format!("is rounded to {ty}"));
        }
        (Type::Double | Type::Decimal(..), Form::Text) => report(path, "is a string, not a number"),
        (Type::Date, Form::Timestamp { .. }) => report(path, "loses its time of day in a DATE"),
        (Type::Timestamp, Form::Timestamp { is_finer_than_millis: true }) => {
            report(path, "is cut to milliseconds")
        }
        (Type::Timestamp, Form::Number(_)) => report(path, "is read as milliseconds since 1970"),
        _ => {}
    }
}
