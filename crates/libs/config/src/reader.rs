//! Reads a typed value from merged layers, and records how the type reacted.
//!
//! serde has no reflection, and hides the fields of flattened structs and of tagged enums. So the
//! variables find their fields by probes: reads of a tree in which one key has a value that no type
//! accepts. The [`Trace`] has each error of a read, also those that serde discards.

use std::{
    cell::RefCell,
    fmt,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    mem, vec,
};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, MapAccess,
    Unexpected, Visitor,
    value::{MapAccessDeserializer, SeqDeserializer},
};
use serde_json::Value;
use serde_path_to_error::Segment;

use crate::error::{Fault, catch_panic};

/// The bytes of [`Node::Invalid`]. They are not UTF-8, so a string refuses them too.
const INVALID: &[u8] = b"\xffprobe";

pub(crate) type Entries<'a> = Vec<(&'a str, Node<'a>)>;

/// A value with changes. Only the tables and lists on the way to a change are copied.
pub(crate) enum Node<'a> {
    Value(&'a Value),
    /// Infinity or NaN, for a field that does not ask for a float.
    Float(f64),
    /// What no type accepts.
    Invalid,
    List(Vec<Self>),
    Table(Entries<'a>),
    /// The table that a probe is about. If it is a struct or an enum, the read ends there.
    Probed(Entries<'a>),
}

impl<'a> Node<'a> {
    /// Takes the entries; none unless it is a table.
    pub(crate) fn take_entries(&mut self) -> Entries<'a> {
        match mem::replace(self, Self::Invalid).expand() {
            Self::Table(entries) | Self::Probed(entries) => entries,
            _ => Vec::new(),
        }
    }

    /// Replaces the value at a path of keys and indexes, if it exists.
    pub(crate) fn replace(&mut self, path: &[String], new: Self) {
        let Some((key, rest)) = path.split_first() else {
            *self = new;
            return;
        };
        *self = mem::replace(self, Self::Invalid).expand();
        let child = match self {
            Self::Table(entries) => {
                entries.iter_mut().find(|entry| entry.0 == key).map(|entry| &mut entry.1)
            }
            Self::List(items) => key.parse().ok().and_then(|index: usize| items.get_mut(index)),
            _ => None,
        };
        if let Some(child) = child {
            child.replace(rest, new);
        }
    }

    fn expand(self) -> Self {
        match self {
            Self::Value(Value::Array(items)) => Self::List(items.iter().map(Self::Value).collect()),
            Self::Value(Value::Object(table)) => Self::Table(
                table.iter().map(|(key, value)| (key.as_str(), Self::Value(value))).collect(),
            ),
            other => other,
        }
    }
}

/// The float that a layer holds as a string, because JSON has no such number.
pub(crate) fn non_finite(value: &Value) -> Option<f64> {
    let text = value.as_str().filter(|text| text.ends_with(char::is_alphabetic))?;
    text.parse().ok()
}

/// What a type did during a read.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    /// All errors, in order.
    pub(crate) errors: Vec<String>,
    /// The fields and variants that those errors name.
    pub(crate) mentioned: Vec<&'static str>,
    /// The fields with their aliases, or the variants, of the probed table.
    pub(crate) names: Option<&'static [&'static str]>,
    pub(crate) is_enum: bool,
    /// Whether the read ended with an error. Otherwise the type has discarded all errors.
    pub(crate) has_failed: bool,
    /// Identifies the field that the first key of the probed struct names.
    pub(crate) field: Option<u64>,
}

impl Trace {
    /// The errors about [`Node::Invalid`]. There is one if the type has a field in its place.
    pub(crate) fn refusals(&self) -> Vec<&str> {
        // serde calls the bytes a "byte array", or quotes them lossily as an unknown variant.
        let is_refusal =
            |line: &&str| line.contains(": byte array, ") || line.contains("\u{fffd}probe");
        self.errors.iter().map(String::as_str).filter(is_refusal).collect()
    }

    pub(crate) fn has(&self, part: &str) -> bool {
        self.errors.iter().any(|error| error.contains(part))
    }
}

thread_local! {
    /// serde creates errors without a context, so they cannot reach their trace otherwise.
    static TRACE: RefCell<Trace> = RefCell::default();
}

/// Why a read failed.
pub(crate) struct Failure {
    /// The keys that lead to the faulty value, as far as they are known.
    pub(crate) keys: Vec<String>,
    pub(crate) fault: Fault,
}

/// Deserializes a `T`. A panic is a failure.
pub(crate) fn read<T: DeserializeOwned>(node: Node<'_>) -> (Result<T, Failure>, Trace) {
    // The program's `Deserialize` may itself load a configuration, so reads can nest.
    let outer = TRACE.take();
    let result = match catch_panic("`Deserialize`", || serde_path_to_error::deserialize(node)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => {
            let keys = error.path().iter().map_while(|segment| match segment {
                Segment::Map { key } | Segment::Enum { variant: key } => Some(key.clone()),
                Segment::Seq { .. } | Segment::Unknown => None,
            });
            let keys: Vec<_> = keys.collect();
            let path = if keys.is_empty() { String::new() } else { error.path().to_string() };
            Err(Failure { keys, fault: Fault::at(path, error.inner()) })
        }
        Err(fault) => Err(Failure { keys: Vec::new(), fault }),
    };
    let trace = Trace { has_failed: result.is_err(), ..TRACE.replace(outer) };
    (result, trace)
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ReadError(String);

impl ReadError {
    fn naming(names: &[&'static str], error: de::value::Error) -> Self {
        TRACE.with_borrow_mut(|trace| trace.mentioned.extend(names));
        Self::custom(error)
    }
}

impl de::Error for ReadError {
    fn custom<M: fmt::Display>(message: M) -> Self {
        let message = message.to_string();
        TRACE.with_borrow_mut(|trace| trace.errors.push(message.clone()));
        Self(message)
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        Self::naming(expected, de::Error::unknown_variant(variant, expected))
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Self {
        Self::naming(expected, de::Error::unknown_field(field, expected))
    }

    fn missing_field(field: &'static str) -> Self {
        Self::naming(&[field], de::Error::missing_field(field))
    }
}

type Read<'de, V> = Result<<V as Visitor<'de>>::Value, ReadError>;

macro_rules! scalars {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Read<'de, V> {
            match self.expand() {
                Self::Value(value) => value.$method(visitor).map_err(ReadError::custom),
                Self::Invalid => Err(ReadError::invalid_type(Unexpected::Bytes(INVALID), &visitor)),
                other => other.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Node<'de> {
    type Error = ReadError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Read<'de, V> {
        match self.expand() {
            Self::Value(value) => value.deserialize_any(visitor).map_err(ReadError::custom),
            Self::Float(number) => visitor.visit_f64(number),
            Self::Invalid => visitor.visit_bytes(INVALID),
            Self::List(items) => SeqDeserializer::new(items.into_iter()).deserialize_any(visitor),
            Self::Table(entries) | Self::Probed(entries) => visitor.visit_map(Table::new(entries)),
        }
    }

    scalars! {
        deserialize_bool deserialize_char deserialize_str deserialize_string deserialize_bytes
        deserialize_byte_buf deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_i128 deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
        deserialize_u128
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Read<'de, V> {
        self.deserialize_f64(visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Read<'de, V> {
        match self {
            Self::Value(value) => non_finite(value).map_or(self, Self::Float),
            other => other,
        }
        .deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Read<'de, V> {
        match self {
            Self::Value(Value::Null) => visitor.visit_none(),
            other => visitor.visit_some(other),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Read<'de, V> {
        match self {
            // Only serde_json can make its `RawValue`.
            Self::Value(value) if name.starts_with("$serde_json") => {
                value.deserialize_newtype_struct(name, visitor).map_err(ReadError::custom)
            }
            other => visitor.visit_newtype_struct(other),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Read<'de, V> {
        let Self::Probed(entries) = self else { return self.deserialize_any(visitor) };
        TRACE.with_borrow_mut(|trace| trace.names = Some(fields));
        visitor.visit_map(Table { is_probed: true, ..Table::new(entries) })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Read<'de, V> {
        match self.expand() {
            Self::Value(value) => {
                value.deserialize_enum(name, variants, visitor).map_err(ReadError::custom)
            }
            Self::Table(entries) if entries.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Table::new(entries)))
            }
            Self::Table(_) => {
                Err(ReadError::invalid_value(Unexpected::Map, &"map with a single key"))
            }
            Self::Probed(_) => {
                TRACE.with_borrow_mut(|trace| {
                    trace.names = Some(variants);
                    trace.is_enum = true;
                });
                Err(ReadError::custom("the probe has ended"))
            }
            other => other.deserialize_any(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Read<'de, V> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! { unit unit_struct seq tuple tuple_struct map identifier }
}

impl<'de> IntoDeserializer<'de, ReadError> for Node<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

struct Table<'a> {
    entries: vec::IntoIter<(&'a str, Node<'a>)>,
    value: Node<'a>,
    is_probed: bool,
}

impl<'a> Table<'a> {
    fn new(entries: Entries<'a>) -> Self {
        Self { entries: entries.into_iter(), value: Node::Invalid, is_probed: false }
    }
}

impl<'de> MapAccess<'de> for Table<'de> {
    type Error = ReadError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, ReadError> {
        let Some((key, value)) = self.entries.next() else { return Ok(None) };
        self.value = value;
        let key = seed.deserialize(Key(key))?;
        if self.is_probed {
            // A derived struct has an enum of its fields, in which aliases share a variant.
            let mut hasher = DefaultHasher::new();
            mem::discriminant(&key).hash(&mut hasher);
            TRACE.with_borrow_mut(|trace| trace.field = Some(hasher.finish()));
            return Err(ReadError::custom("the probe has ended"));
        }
        Ok(Some(key))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, ReadError> {
        seed.deserialize(mem::replace(&mut self.value, Node::Invalid))
    }
}

/// The key of a table, which may stand for a number, a boolean or a variant.
struct Key<'a>(&'a str);

macro_rules! parsed_keys {
    ($($method:ident $visit:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Read<'de, V> {
            match self.0.parse() {
                Ok(key) => visitor.$visit(key),
                Err(_) => Err(ReadError::invalid_value(Unexpected::Str(self.0), &visitor)),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Key<'de> {
    type Error = ReadError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Read<'de, V> {
        visitor.visit_borrowed_str(self.0)
    }

    parsed_keys! {
        deserialize_bool visit_bool deserialize_f32 visit_f32 deserialize_f64 visit_f64
        deserialize_i8 visit_i64 deserialize_i16 visit_i64 deserialize_i32 visit_i64
        deserialize_i64 visit_i64 deserialize_i128 visit_i128 deserialize_u8 visit_u64
        deserialize_u16 visit_u64 deserialize_u32 visit_u64 deserialize_u64 visit_u64
        deserialize_u128 visit_u128
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Read<'de, V> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Read<'de, V> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Read<'de, V> {
        visitor.visit_enum(self.0.into_deserializer())
    }

    serde::forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map struct identifier
        ignored_any
    }
}
