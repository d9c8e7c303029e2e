//! Reads events as changes of a table: upserts, Debezium's envelopes, and the results of a query.
//!
//! It keeps no rows. `Step::Upsert` turns these changes into exact ones, and documents their kinds.

use std::collections::BTreeMap;

use quorate_dataflow::{Change, ChangeKind};
use serde_json::value::RawValue;

use super::{Decoder, Event};
use crate::source::{Field, Format, Origin, Source};
use crate::value::{Row, Type, Value};

/// The advice for an event that was probably meant as a deletion.
const TOMBSTONE: &str = "a row is a JSON object, and a deletion is a tombstone: a key without data, \
    which is a null value in Kafka (kcat -Z)";

/// What one event changes, in order.
pub(crate) type Changes = [Option<Change<Row>>; 2];

#[derive(Debug)]
pub(crate) struct ChangeDecoder {
    format: Format,
    /// The columns of the primary key.
    key: Vec<(usize, Field)>,
    /// Reads a row, whose key may be missing.
    whole: Decoder,
    /// Reads only the key and the metadata.
    bare: Decoder,
}

impl ChangeDecoder {
    /// None for a source whose events are plain rows.
    pub(crate) fn new(source: &Source, used: &[bool]) -> Option<Self> {
        if source.format == Format::Json {
            return None;
        }
        let (mut fields, mut used) = (source.fields.clone(), used.to_vec());
        let key = source.primary_key.iter().map(|&at| (at, fields[at].clone())).collect();
        for &at in &source.primary_key {
            (fields[at].not_null, used[at]) = (false, true);
        }
        let whole = Decoder::new(&fields, &used);
        for (at, field) in fields.iter_mut().enumerate() {
            if field.origin == Origin::Data && !source.primary_key.contains(&at) {
                // A decoder ignores this metadata if it is not used.
                (field.origin, used[at]) = (Origin::Stream, false);
            }
        }
        Some(Self { format: source.format, key, whole, bare: Decoder::new(&fields, &used) })
    }

    pub(crate) fn decode(&self, event: &Event<'_>) -> Result<Changes, String> {
        if event.key.is_some() && event.data.is_empty() && !event.is_tombstone && !event.is_redacted
        {
            return Err(format!("the data is empty; {TOMBSTONE}"));
        }
        let adds = match (self.format, event.event_type) {
            (Format::Debezium, _) => return self.debezium(event),
            _ if event.is_tombstone => false,
            (Format::Changes, "UPDATE_BEFORE" | "DELETE") => false,
            (Format::Changes, "INSERT" | "UPDATE_AFTER") | (Format::Json | Format::Upsert, _) => {
                true
            }
            (Format::Changes, other) => {
                return Err(format!(
                    "its type is {other:.100}; expected INSERT, UPDATE_BEFORE, UPDATE_AFTER or DELETE"
                ));
            }
        };
        let change = if self.format == Format::Changes && event.key.is_none() {
            if event.data.is_empty() {
                return Err("it has neither a key nor data, so its row is unknown".into());
            }
            let kind = if adds { ChangeKind::Insert } else { ChangeKind::UpdateBefore };
            Change { kind, row: self.checked(read(&self.whole, event, event.data)?)? }
        } else if adds && event.data.trim_ascii() == b"null" {
            return Err(format!("the data is the text `null`; {TOMBSTONE}"));
        } else if adds {
            self.upsert(event, event.data)?
        } else {
            self.delete(event, event.data)?
        };
        Ok([Some(change), None])
    }

    fn debezium(&self, event: &Event<'_>) -> Result<Changes, String> {
        let data = payload(event.data);
        if event.is_tombstone || data == b"null" {
            // It repeats a deletion, so it is no error if its key is not the declared one.
            return Ok([self.delete(event, b"").ok(), None]);
        } else if data.is_empty() {
            return Ok([Some(self.upsert(event, data)?), None]);
        }
        let envelope = members(data).ok_or("the data is not a JSON object")?;
        let part =
            |name: &str| envelope.get(name).map(|raw| raw.get()).filter(|raw| *raw != "null");
        let before = part("before").unwrap_or_default().as_bytes();
        match (part("op"), part("after")) {
            (Some(r#""d""#), _) => Ok([Some(self.delete(event, before)?), None]),
            (Some(r#""c""# | r#""r""# | r#""u""#), Some(after)) => {
                let new = self.upsert(event, after.as_bytes())?;
                let old = read(&self.bare, event, before)?;
                let is_moved =
                    self.has_key(&old) && self.key.iter().any(|(at, _)| old[*at] != new.row[*at]);
                Ok([is_moved.then_some(Change { kind: ChangeKind::Delete, row: old }), Some(new)])
            }
            (Some(r#""c""# | r#""r""# | r#""u""#), None) => {
                Err("`after` is null or missing".into())
            }
            (Some(op), _) => Err(format!("`op` is {op:.100}; expected c, r, u or d")),
            (None, _) => Err("`op` is missing; for rows without an envelope, use 'upsert'".into()),
        }
    }

    fn upsert(&self, event: &Event<'_>, data: &[u8]) -> Result<Change<Row>, String> {
        let row = self.keyed(event, read(&self.whole, event, data)?)?;
        Ok(Change { kind: ChangeKind::UpdateAfter, row })
    }

    fn delete(&self, event: &Event<'_>, data: &[u8]) -> Result<Change<Row>, String> {
        let row = self.keyed(event, read(&self.bare, event, data)?)?;
        Ok(Change { kind: ChangeKind::Delete, row })
    }

    fn has_key(&self, row: &[Value]) -> bool {
        self.key.iter().all(|(at, _)| row[*at] != Value::Null)
    }

    /// Takes the columns of the key that the data lacks from the event's key.
    fn keyed(&self, event: &Event<'_>, mut row: Row) -> Result<Row, String> {
        let Some((_, lacking)) = self.key.iter().find(|(at, _)| row[*at] == Value::Null) else {
            return Ok(row);
        };
        let name = &lacking.column.name;
        let key = event.key.ok_or_else(|| {
            format!("the key `{name}` is null or missing, and the event has no key")
        })?;
        let found = self.key_object(payload(key)).and_then(|json| read(&self.bare, event, &json));
        let mut found = found.map_err(|why| format!("the event's key: {why}"))?;
        for (at, _) in &self.key {
            if row[*at] == Value::Null {
                row[*at] = std::mem::take(&mut found[*at]);
            }
        }
        self.checked(row)
    }

    fn checked(&self, row: Row) -> Result<Row, String> {
        match self.key.iter().find(|(at, field)| field.not_null && row[*at] == Value::Null) {
            Some((_, Field { column, .. })) => {
                Err(format!("field `{}` is null or missing, but is declared NOT NULL", column.name))
            }
            None => Ok(row),
        }
    }

    /// An event's key as a JSON object with the columns of the primary key.
    fn key_object(&self, key: &[u8]) -> Result<Vec<u8>, String> {
        let fields = self.key.iter().map(|(_, field)| field);
        let columns: Vec<_> = fields
            .filter(|field| field.origin == Origin::Data)
            .map(|field| &field.column)
            .collect();
        if let Some(object) = members(key) {
            return match columns.iter().find(|column| !object.contains_key(&column.name)) {
                Some(column) => Err(format!("it has no field `{}`", column.name)),
                None => Ok(key.to_vec()),
            };
        }
        let [column] = columns[..] else {
            return Err("expected a JSON object with the columns of the PRIMARY KEY".into());
        };
        let text = str::from_utf8(key).map_err(|_| "it is not UTF-8; read it FROM 'key_hex'")?;
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        let is_json = (column.ty != Type::String || text.starts_with('"'))
            && serde_json::from_str::<&RawValue>(text).is_ok();
        let value = if is_json { text.to_owned() } else { quoted(text) };
        Ok(format!("{{{}:{value}}}", quoted(&column.name)).into_bytes())
    }
}

fn read(decoder: &Decoder, event: &Event<'_>, data: &[u8]) -> Result<Row, String> {
    let mut row = Row::new();
    decoder.decode(&Event { data, ..*event }, &mut row).map(|()| row)
}

fn members(json: &[u8]) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_slice(json).ok()
}

/// Removes what Kafka Connect's JSON converter adds with `schemas.enable`.
fn payload(json: &[u8]) -> &[u8] {
    let wrapper = members(json).filter(|object| object.len() == 2 && object.contains_key("schema"));
    wrapper.and_then(|mut object| object.remove("payload")).map_or(json, |raw| raw.get().as_bytes())
}
