//! Rows from JSON, and JSON from rows.
//!
//! Decoding is most of the work of a simple query. It takes one pass without an intermediate tree,
//! and builds no values for columns that the query does not use.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Unexpected,
    Visitor,
};
use serde_json::value::RawValue;

pub(crate) use self::changes::{ChangeDecoder, Changes};
pub(crate) use self::connect::{Message, unavailable, unchanged_column};
pub(crate) use self::frame::{binary_encoding, unframed};
use self::plain::{Scalar, Scanner};
use self::progress::{DecodeError, MAX_NESTED_VALUES, Progress};
use crate::expr::{fit_integer, hex, json_text, map, parse_value, parse_whole};
use crate::source::{Binary, Field, Origin};
use crate::value::{Column, Row, Type, Value};

mod changes;
mod connect;
mod frame;
mod plain;
mod progress;
#[cfg(test)]
mod tests;

/// Stands for a value that was checked but not built, until NOT NULL is checked too.
const PRESENT: Value = Value::Bool(true);

/// A recorded event, as a query sees it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Event<'a> {
    /// The stream's name.
    pub stream: &'a str,
    /// The topic of which the stream is a partition, if any.
    pub topic: Option<&'a str>,
    /// The event's number in its stream.
    pub version: u64,
    /// The event's number in the global order.
    pub position: u64,
    /// The event's type.
    pub event_type: &'a str,
    /// Its labels.
    pub tags: &'a [String],
    /// The log time at which it was recorded, in milliseconds since 1970.
    pub record_time: i64,
    /// When it happened according to the client, in milliseconds since 1970.
    pub event_time: Option<i64>,
    /// Its key, if it has one.
    pub key: Option<&'a [u8]>,
    /// The names and values of its headers.
    pub headers: &'a [(&'a str, Option<&'a [u8]>)],
    /// A JSON object, optionally in the frame of a schema registry; empty counts as `{}`.
    pub data: &'a [u8],
    /// Whether it has a key and was appended without data. A redacted event is no tombstone.
    pub is_tombstone: bool,
    /// Whether a redaction has removed its data.
    pub is_redacted: bool,
}

/// Reads the fields of a source from events.
#[derive(Debug)]
pub(crate) struct Decoder {
    width: usize,
    data: Members,
    /// Whether the shortcut for plain objects is tried first.
    plain: bool,
    /// Each field of metadata with its column; None if it is only checked.
    metadata: Vec<(Option<usize>, Field)>,
    /// The NOT NULL fields of the data: column, name, and whether it is used.
    required: Vec<(usize, String, bool)>,
}

impl Decoder {
    /// Fields that are not `used` are checked, so that all queries skip the same events, but become NULL.
    pub(crate) fn new(fields: &[Field], used: &[bool]) -> Self {
        let mut data = Vec::new();
        let mut metadata = Vec::new();
        let mut required = Vec::new();
        for (index, (field, &used)) in fields.iter().zip(used).enumerate() {
            if field.origin == Origin::Data {
                let mut member = Member::new(index, &field.column, used);
                member.stored |= field.not_null;
                data.push(member);
                if field.not_null {
                    required.push((index, field.column.name.clone(), used));
                }
            } else if used || (field.origin.may_fail() && !field.is_implicit) {
                metadata.push((used.then_some(index), field.clone()));
            }
        }
        let plain = data.iter().all(|field| field.shape.is_plain());
        Self { width: fields.len(), plain, data: Members::new(data), metadata, required }
    }

    /// Builds only some fields of a ROW column. The others are checked, but become NULL.
    pub(crate) fn narrow(&mut self, column: usize, used: impl Fn(usize) -> bool) {
        let found = self.data.declared.iter_mut().find(|member| member.column == column);
        let Some(members) = found.and_then(|member| member.shape.members.as_mut()) else { return };
        for member in members.declared.iter_mut().filter(|member| !used(member.column)) {
            member.stored = false;
            member.shape = Shape::new(&member.shape.ty, false);
        }
    }

    /// Replaces the content of `row` by one value for each field.
    pub(crate) fn decode(&self, event: &Event<'_>, row: &mut Row) -> Result<(), DecodeError> {
        self.decode_with(event, unframed(event.data), row)
    }

    /// Like `decode`, with the fields of `json` in place of those of the event's data.
    fn decode_with(
        &self,
        event: &Event<'_>,
        json: &[u8],
        row: &mut Row,
    ) -> Result<(), DecodeError> {
        row.clear();
        row.resize_with(self.width, || Value::Null);
        if !json.is_empty() && !self.data.declared.is_empty() {
            let text = simdutf8::basic::from_utf8(json)
                .map_err(|_| DecodeError::new("the data is not UTF-8"))?;
            // If the shortcut stops halfway, the fields that it has set are set again.
            if !self.plain || self.data.read_plain(text, row).is_none() {
                let mut json = serde_json::Deserializer::from_str(text);
                let progress = Progress::default();
                json.deserialize_map(Object { members: &self.data, row, progress: &progress })
                    .and_then(|()| json.end())
                    .map_err(|error| progress.explain(&error))?;
            }
        }
        for (index, name, used) in &self.required {
            if matches!(row[*index], Value::Null) {
                let message =
                    format!("field `{name}` is null or missing, but is declared NOT NULL");
                return Err(DecodeError::new(message));
            } else if !used {
                row[*index] = Value::Null;
            }
        }
        for (index, field) in &self.metadata {
            let value = metadata(event, field).map_err(DecodeError::new)?;
            if let Some(index) = *index {
                row[index] = value;
            }
        }
        Ok(())
    }
}

fn metadata(event: &Event<'_>, field: &Field) -> Result<Value, String> {
    let text = |text: &str| Value::String(text.into());
    let number = match field.origin {
        Origin::Data => return Ok(Value::Null),
        Origin::Stream => return Ok(text(event.stream)),
        Origin::Type => return Ok(text(event.event_type)),
        Origin::Tags => return Ok(Value::List(event.tags.iter().map(|tag| text(tag)).collect())),
        Origin::Key(form) => return binary(event.key, form, field),
        Origin::Raw(_) if event.is_tombstone || event.is_redacted => return Ok(Value::Null),
        Origin::Raw(Binary::Utf8) => {
            return binary(Some(unframed(event.data)), Binary::Utf8, field);
        }
        Origin::Raw(Binary::Hex) => return binary(Some(event.data), Binary::Hex, field),
        Origin::Headers(form) => {
            let header = |(name, value): &(&str, Option<&[u8]>)| -> Result<Value, String> {
                Ok(Value::List([text(name), binary(*value, form, field)?].into()))
            };
            return event.headers.iter().map(header).collect::<Result<_, _>>().map(Value::List);
        }
        Origin::Version => event.version.cast_signed(),
        Origin::Position => event.position.cast_signed(),
        Origin::Time => event.event_time.unwrap_or(event.record_time),
        Origin::RecordTime => event.record_time,
    };
    fit_integer(number, &field.column.ty)
        .map_err(|why| format!("field `{}`: {why}", field.column.name))
}

/// The data, a key or the value of a header. Replacing invalid bytes would make different keys equal.
fn binary(bytes: Option<&[u8]>, form: Binary, field: &Field) -> Result<Value, String> {
    let Some(bytes) = bytes else { return Ok(Value::Null) };
    if form == Binary::Hex {
        return Ok(Value::String(hex(bytes).into()));
    }
    str::from_utf8(bytes).map(|text| Value::String(text.into())).map_err(|_| {
        let name = &field.column.name;
        format!("field `{name}` is not UTF-8; read it FROM 'key_hex', 'headers_hex' or 'data_hex'")
    })
}

/// The declared fields of a JSON object.
#[derive(Debug)]
struct Members {
    declared: Vec<Member>,
    /// Indexes of `declared`, sorted by name.
    by_name: Vec<usize>,
    /// Which member came first in the last object, and which after each member. Producers keep their order.
    successors: Vec<Cell<usize>>,
}

impl Members {
    fn new(declared: Vec<Member>) -> Self {
        let mut by_name: Vec<_> = (0..declared.len()).collect();
        by_name.sort_by_key(|&index| sort_key(&declared[index].name));
        Self { successors: (0..=declared.len()).map(Cell::new).collect(), declared, by_name }
    }

    /// None if the object is not plain or does not fit.
    fn read_plain(&self, text: &str, row: &mut [Value]) -> Option<()> {
        let mut json = Scanner::open(text)?;
        self.read_members(&mut json, row, &mut 0)?;
        json.is_at_end().then_some(())
    }

    /// Reads from the first key to the closing brace. `nested` counts as `Progress::nested_values`.
    fn read_members(
        &self,
        json: &mut Scanner<'_>,
        row: &mut [Value],
        nested: &mut usize,
    ) -> Option<()> {
        let mut successor = &self.successors[0];
        loop {
            let guess = successor.get();
            let guessed = self.declared.get(guess).is_some_and(|next| json.word(&next.key));
            let mut found = Some(guess);
            if guessed {
                json.skip_spaces();
            } else {
                found = self.find(json.string()?);
                if !json.punctuation(b':') {
                    return None;
                }
            }
            if let Some(index) = found {
                successor.set(index);
                successor = &self.successors[index + 1];
                let member = &self.declared[index];
                if json.punctuation(b'{') {
                    member.store_row(json, row, nested)?;
                } else {
                    member.store(json.scalar()?, row)?;
                }
            } else {
                json.scalar()?;
            }
            if !json.punctuation(b',') {
                return json.punctuation(b'}').then_some(());
            }
        }
    }

    fn find(&self, name: &str) -> Option<usize> {
        let key = |index: &usize| sort_key(&self.declared[*index].name);
        Some(self.by_name[self.by_name.binary_search_by_key(&sort_key(name), key).ok()?])
    }
}

/// The length decides most comparisons.
fn sort_key(name: &str) -> (usize, &str) {
    (name.len(), name)
}

#[derive(Debug)]
struct Member {
    name: String,
    /// The name as JSON, with the colon.
    key: Vec<u8>,
    column: usize,
    stored: bool,
    shape: Shape,
}

impl Member {
    fn new(index: usize, column: &Column, used: bool) -> Self {
        Self {
            name: column.name.clone(),
            key: format!("{}:", serde_json::Value::from(&*column.name)).into_bytes(),
            column: index,
            stored: used,
            shape: Shape::new(&column.ty, used),
        }
    }

    fn store_row(
        &self,
        json: &mut Scanner<'_>,
        row: &mut [Value],
        nested: &mut usize,
    ) -> Option<()> {
        let members = self.shape.members.as_ref()?;
        *nested += members.declared.len();
        if *nested > MAX_NESTED_VALUES {
            return None;
        }
        let value = if self.shape.used {
            let mut fields: Arc<[Value]> = members.declared.iter().map(|_| Value::Null).collect();
            members.read_members(json, Arc::get_mut(&mut fields)?, nested)?;
            Value::List(fields)
        } else {
            members.read_members(json, &mut [], nested)?;
            PRESENT
        };
        if self.stored {
            row[self.column] = value;
        }
        Some(())
    }

    #[inline]
    fn store(&self, scalar: Scalar<'_>, row: &mut [Value]) -> Option<()> {
        let ty = &self.shape.ty;
        let mut unused = Value::Null;
        let slot = if self.stored { &mut row[self.column] } else { &mut unused };
        match (scalar, ty) {
            (Scalar::Null, _) => *slot = Value::Null,
            (Scalar::Bool(value), Type::Boolean) => *slot = Value::Bool(value),
            (Scalar::Integer(number, _), Type::BigInt) => *slot = Value::Int(number),
            (
                Scalar::Integer(number, _),
                Type::Int | Type::Timestamp | Type::TinyInt | Type::SmallInt,
            ) => {
                fit_integer(number, ty).ok()?;
                *slot = Value::Int(number);
            }
            (Scalar::String(text), Type::String) if self.shape.used => {
                *slot = Value::String(text.into())
            }
            (Scalar::String(_), Type::String) => *slot = PRESENT,
            (Scalar::String(text), _)
            | (
                Scalar::Integer(_, text) | Scalar::Fraction(text),
                Type::Float | Type::Double | Type::Decimal(..),
            ) => *slot = parse_value(text, ty).ok()?,
            _ => return None,
        }
        Some(())
    }
}

/// A type, prepared for decoding.
#[derive(Debug)]
struct Shape {
    ty: Type,
    used: bool,
    /// The elements of an array, or the values of a map.
    element: Option<Box<Self>>,
    key: Option<Box<Self>>,
    members: Option<Members>,
}

impl Shape {
    fn new(ty: &Type, used: bool) -> Self {
        let mut shape = Self { ty: ty.clone(), used, element: None, key: None, members: None };
        if let Type::Array(element) = ty {
            shape.element = Some(Box::new(Self::new(element, used)));
        } else if let Type::Map(types, _) = ty {
            shape.key = Some(Box::new(Self::new(&types.0, used)));
            shape.element = Some(Box::new(Self::new(&types.1, used)));
        } else if let Type::Row(fields) = ty {
            let members = fields.iter().enumerate().map(|(i, field)| Member::new(i, field, used));
            shape.members = Some(Members::new(members.collect()));
        }
        shape
    }

    fn is_plain(&self) -> bool {
        let mut members = self.members.iter().flat_map(|members| &members.declared);
        self.element.is_none() && members.all(|member| member.shape.is_plain())
    }
}

/// Reads an object into a row.
struct Object<'a> {
    members: &'a Members,
    row: &'a mut [Value],
    progress: &'a Progress,
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Self { members, row, progress } = self;
        let mut guess = 0;
        let mut unused = Value::Null;
        while let Some(found) = map.next_key_seed(Key { members, guess })? {
            let Some(index) = found else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            guess = index + 1;
            let member = &members.declared[index];
            let out = if member.stored { &mut row[member.column] } else { &mut unused };
            map.next_value_seed(Slot { shape: &member.shape, out, progress })
                .inspect_err(|_| progress.path.borrow_mut().insert(0, member.name.clone()))?;
        }
        Ok(())
    }
}

/// Finds the member with a key's name. Keys mostly come in the declared order.
struct Key<'a> {
    members: &'a Members,
    guess: usize,
}

impl<'de> DeserializeSeed<'de> for Key<'_> {
    type Value = Option<usize>;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error> {
        json.deserialize_str(self)
    }
}

impl Visitor<'_> for Key<'_> {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    #[inline]
    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        let guessed = self.members.declared.get(self.guess).is_some_and(|next| next.name == name);
        Ok(if guessed { Some(self.guess) } else { self.members.find(name) })
    }
}

/// Reads one value.
struct Slot<'a> {
    shape: &'a Shape,
    out: &'a mut Value,
    progress: &'a Progress,
}

impl Slot<'_> {
    #[inline]
    fn set<E>(self, value: Value) -> Result<(), E> {
        *self.out = value;
        Ok(())
    }

    /// Reads an object as a MAP. A key of a nested type is a string with its JSON text.
    fn entries<'de, A: MapAccess<'de>>(
        self,
        mut object: A,
        keys: &Shape,
        values: &Shape,
    ) -> Result<(), A::Error> {
        let mut entries = Vec::new();
        let progress = self.progress;
        while let Some(name) = object.next_key::<String>()? {
            // An entry is three values: its list, its key and its value.
            progress.count(3)?;
            let [mut key, mut value] = [Value::Null, Value::Null];
            let slot = Slot { shape: keys, out: &mut key, progress };
            if keys.ty.is_nested() {
                let json: &RawValue = serde_json::from_str(&name).map_err(de::Error::custom)?;
                slot.deserialize(json).map_err(de::Error::custom)?;
            } else {
                slot.visit_str::<A::Error>(&name).inspect_err(|_| progress.refuse(&keys.ty))?;
            }
            object.next_value_seed(Slot { shape: values, out: &mut value, progress })?;
            // Even if the map is not used, a key that is NULL is an error.
            if values.used || key == Value::Null {
                entries.push([key, value]);
            }
        }
        self.set(map(entries).map_err(de::Error::custom)?)
    }

    #[inline]
    fn read<'de, D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        let is_whole = match self.shape.ty {
            Type::Int | Type::BigInt | Type::Timestamp | Type::Interval => true,
            Type::TinyInt | Type::SmallInt | Type::TimestampOf(_) => true,
            Type::String | Type::Float | Type::Double | Type::Decimal(..) => false,
            _ => return json.deserialize_any(self),
        };
        // A STRING takes any JSON as text, and serde_json would round the digits of a number.
        let raw = <&RawValue>::deserialize(json)?;
        if is_whole && raw.get().starts_with(|c: char| c == '-' || c.is_ascii_digit()) {
            let value = parse_whole(raw.get(), &self.shape.ty).map_err(de::Error::custom)?;
            return self.set(value);
        }
        match json_text(raw).map_err(de::Error::custom)? {
            None => self.set(Value::Null),
            Some(text) => self.visit_str(&text),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Slot<'_> {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        let Self { shape, progress, .. } = self;
        self.read(json).inspect_err(|_| progress.refuse(&shape.ty))
    }
}

impl<'de> Visitor<'de> for Slot<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.shape.ty)
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.set(Value::Null)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        match self.shape.ty {
            Type::Boolean => self.set(Value::Bool(value)),
            _ => Err(E::invalid_type(Unexpected::Bool(value), &self)),
        }
    }

    #[inline]
    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        match &self.shape.ty {
            Type::String if self.shape.used => self.set(Value::String(text.into())),
            Type::String => self.set(PRESENT),
            ty => self.set(parse_value(text, ty).map_err(E::custom)?),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        let (Some(shape), None, progress) = (&self.shape.element, &self.shape.key, self.progress)
        else {
            return Err(de::Error::invalid_type(Unexpected::Other("array"), &self));
        };
        let mut elements = Vec::new();
        let mut element = Value::Null;
        while array.next_element_seed(Slot { shape, out: &mut element, progress })?.is_some() {
            progress.count(1)?;
            if shape.used {
                elements.push(std::mem::take(&mut element));
            }
        }
        self.set(if shape.used { Value::List(elements.into()) } else { PRESENT })
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        if let (Some(key), Some(value)) = (&self.shape.key, &self.shape.element) {
            return self.entries(map, key, value);
        }
        let (Some(members), progress) = (&self.shape.members, self.progress) else {
            return Err(de::Error::invalid_type(Unexpected::Other("object"), &self));
        };
        progress.count(members.declared.len())?;
        if !self.shape.used {
            Object { members, row: &mut [], progress }.visit_map(map)?;
            return self.set(PRESENT);
        }
        let mut fields: Arc<[Value]> = members.declared.iter().map(|_| Value::Null).collect();
        let row = Arc::get_mut(&mut fields).expect("it is not shared yet");
        Object { members, row, progress }.visit_map(map)?;
        self.set(Value::List(fields))
    }
}
