//! Reads events as changes of a table: upserts, Debezium's envelopes, and the results of a query.
//!
//! It keeps no rows. `Step::Upsert` turns these changes into exact ones, and documents their kinds.

use quorate_dataflow::{Change, ChangeKind};
use serde_json::value::RawValue;

use super::connect::{Message, is_placeholder, members, unchanged};
use super::progress::DecodeError;
use super::{Decoder, Event, unframed};
use crate::source::{Field, Format, Origin, Source};
use crate::value::{Column, Row, Type, Value};

/// The advice for an event that was probably meant as a deletion.
const TOMBSTONE: &str = "a row is a JSON object, and a deletion is a tombstone: a key without data, \
    which is a null value in Kafka (kcat -Z)";

/// The JSON of a column that a deletion does not know, without quotes.
const ZEROS: [&str; 10] = [
    "null",
    "",
    "0",
    "0.0",
    "0.00",
    "false",
    "AA==",
    "[]",
    "1970-01-01T00:00:00.000000Z",
    "00000000-0000-0000-0000-000000000000",
];

/// What one event changes, in order.
pub(crate) type Changes = [Option<Change<Row>>; 2];

#[derive(Debug)]
pub(crate) struct ChangeDecoder {
    format: Format,
    fields: Vec<Field>,
    /// The columns of the primary key.
    key: Vec<(usize, Field)>,
    /// Reads a row, whose key may be missing.
    whole: Reader,
    /// Reads only the key and the metadata.
    bare: Reader,
}

#[derive(Debug)]
struct Reader {
    decoder: Decoder,
    /// A ROW of the columns that come from the data.
    ty: Type,
}

impl Reader {
    fn new(fields: &[Field], used: &[bool]) -> Self {
        let data = fields.iter().filter(|field| field.origin == Origin::Data);
        let ty = Type::Row(data.map(|field| field.column.clone()).collect());
        Self { decoder: Decoder::new(fields, used), ty }
    }

    fn columns(&self) -> &[Column] {
        match &self.ty {
            Type::Row(columns) => columns,
            _ => &[],
        }
    }
}

impl ChangeDecoder {
    /// None for a source whose events are plain rows.
    pub(crate) fn new(source: &Source, used: &[bool]) -> Option<Self> {
        if source.format == Format::Json {
            return None;
        }
        let mut fields = source.fields.clone();
        let mut used = used.to_vec();
        let key = source.primary_key.iter().map(|&at| (at, fields[at].clone())).collect();
        for &at in &source.primary_key {
            fields[at].not_null = false;
            used[at] = true;
        }
        let whole = Reader::new(&fields, &used);
        for (at, field) in fields.iter_mut().enumerate() {
            if field.origin == Origin::Data && !source.primary_key.contains(&at) {
                // A decoder ignores this metadata if it is not used.
                field.origin = Origin::Stream;
                used[at] = false;
            }
        }
        let bare = Reader::new(&fields, &used);
        Some(Self { format: source.format, fields: source.fields.clone(), key, whole, bare })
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
        let data = match self.format {
            Format::Upsert => Message::of_row(unframed(event.data), &self.fields),
            _ => Message::plain(unframed(event.data)),
        };
        let change = if self.format == Format::Changes && event.key.is_none() {
            if event.data.is_empty() {
                return Err("it has neither a key nor data, so its row is unknown".into());
            }
            let kind = if adds { ChangeKind::Insert } else { ChangeKind::UpdateBefore };
            Change { kind, row: self.checked(self.read(&self.whole, event, data)?)? }
        } else if data.schema.is_some() && data.payload == b"null" {
            self.delete(event, Message::plain(b""))?
        } else if adds && event.data.trim_ascii() == b"null" {
            return Err(format!("the data is the text `null`; {TOMBSTONE}"));
        } else if adds {
            self.upsert(event, data)?
        } else {
            self.delete(event, data)?
        };
        Ok([Some(change), None])
    }

    fn debezium(&self, event: &Event<'_>) -> Result<Changes, String> {
        let message = Message::new(unframed(event.data));
        let data = message.payload;
        // The tombstones of a table without a primary key have no key.
        if data == b"null" || (data.is_empty() && !event.is_redacted) {
            // A tombstone repeats a deletion, so it is no error if its key is not the declared one.
            return Ok([self.delete(event, Message::plain(b"")).ok(), None]);
        } else if data.is_empty() {
            return Ok([Some(self.upsert(event, message)?), None]);
        }
        let envelope = members(data).ok_or("the data is not a JSON object")?;
        let part =
            |name: &str| envelope.get(name).map(|raw| raw.get()).filter(|raw| *raw != "null");
        let before = part("before").unwrap_or_default().as_bytes();
        let schema = if before.is_empty() { None } else { message.field("before") };
        let before = Message { schema, payload: before };
        match (part("op"), part("after")) {
            (Some(r#""d""#), _) => {
                self.check_identity(event, before.payload)?;
                Ok([Some(self.delete(event, before)?), None])
            }
            (Some(op @ (r#""c""# | r#""r""# | r#""u""#)), Some(after)) => {
                if op == r#""u""# {
                    self.check_identity(event, before.payload)?;
                }
                let after = Message { schema: message.field("after"), payload: after.as_bytes() };
                let new = self.upsert(event, after)?;
                let old = self.read(&self.bare, event, before)?;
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

    /// If the declared key is not the table's, only a complete `before` identifies the old row.
    fn check_identity(&self, event: &Event<'_>, before: &[u8]) -> Result<(), String> {
        let Some(key) = event.key.and_then(|key| members(Message::new(unframed(key)).payload))
        else {
            return Ok(());
        };
        let Some(column) = self.bare.columns().iter().find(|of| !key.contains_key(&of.name)) else {
            return Ok(());
        };
        // Without the old row, Debezium fills the NOT NULL columns of a deletion with zeros.
        let is_known = members(before).unwrap_or_default().iter().any(|(name, raw)| {
            !key.contains_key(name) && !ZEROS.contains(&raw.get().trim_matches('"'))
        });
        if is_known {
            return Ok(());
        }
        Err(format!(
            "the key `{}` is not in the event's key, and `before` lacks its old value; \
            declare the table's PRIMARY KEY, or set REPLICA IDENTITY FULL on the table",
            column.name
        ))
    }

    fn upsert(&self, event: &Event<'_>, data: Message<'_>) -> Result<Change<Row>, String> {
        let mut row = self.keyed(event, self.read(&self.whole, event, data)?)?;
        for (at, (value, field)) in row.iter_mut().zip(&self.fields).enumerate() {
            if self.format != Format::Changes
                && field.origin == Origin::Data
                && is_placeholder(value)
                && self.key.iter().all(|(key, _)| *key != at)
            {
                *value = unchanged(&field.column.name);
            }
        }
        Ok(Change { kind: ChangeKind::UpdateAfter, row })
    }

    fn delete(&self, event: &Event<'_>, data: Message<'_>) -> Result<Change<Row>, String> {
        let row = self.keyed(event, self.read(&self.bare, event, data)?)?;
        Ok(Change { kind: ChangeKind::Delete, row })
    }

    fn read(&self, reader: &Reader, event: &Event<'_>, data: Message<'_>) -> Result<Row, String> {
        let json = data.converted(&reader.ty)?;
        let mut row = Row::new();
        match reader.decoder.decode_with(event, &json, &mut row) {
            Ok(()) => Ok(row),
            Err(error) if data.schema.is_none() && self.format != Format::Changes => {
                Err(advised(error))
            }
            Err(error) => Err(error.message),
        }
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
        let found = self.read_key(event, Message::new(unframed(key)));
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

    /// Reads the columns of the primary key from an event's key.
    fn read_key(&self, event: &Event<'_>, key: Message<'_>) -> Result<Row, String> {
        let columns = self.bare.columns();
        if let Some(object) = members(key.payload) {
            return match columns.iter().find(|column| !object.contains_key(&column.name)) {
                Some(column) => Err(format!("it has no field `{}`", column.name)),
                None => self.read(&self.bare, event, key),
            };
        }
        let [column] = columns else {
            return Err("expected a JSON object with the columns of the PRIMARY KEY".into());
        };
        let key = key.converted(&column.ty)?;
        let text = str::from_utf8(&key).map_err(|_| "it is not UTF-8; read it FROM 'key_hex'")?;
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        let is_json = (column.ty != Type::String || text.starts_with('"'))
            && serde_json::from_str::<&RawValue>(text).is_ok();
        let value = if is_json { text.to_owned() } else { quoted(text) };
        let json = format!("{{{}:{value}}}", quoted(&column.name));
        self.read(&self.bare, event, Message::plain(json.as_bytes()))
    }
}

/// Adds the remedy to an error about a type that Debezium encodes in a way that only the schema explains.
fn advised(error: DecodeError) -> String {
    let advice = match error.refused_type {
        Some(Type::Decimal(..)) => "set decimal.handling.mode=string",
        Some(Type::Timestamp | Type::TimestampOf(_)) => {
            "declare microseconds as BIGINT and use TO_TIMESTAMP_LTZ(t, 6)"
        }
        Some(Type::Date | Type::Time(_)) => "declare days and times of day as BIGINT",
        _ => return error.message,
    };
    format!("{error}; for Debezium's events without a schema, {advice}")
}
