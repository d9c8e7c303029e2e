//! What Kafka Connect's JSON converter and Debezium add to rows: a schema with logical types, and a
//! placeholder for a value that an update did not change.
//!
//! A logical value is rewritten as the JSON that the decoder reads, so it gets the same range and rounding.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ethnum::I256;
use serde_json::value::RawValue;

use crate::decimal::Decimal;
use crate::expr::TIMESTAMP_RANGE;
use crate::source::{Field, Origin};
use crate::value::{Column, Type, Value};

const MILLI_NANOS: i128 = 1_000_000;
const DAY_NANOS: i128 = 86_400_000 * MILLI_NANOS;

/// Debezium's default `unavailable.value.placeholder`, then its forms for `bytea`, `uuid[]` and `hstore`.
const PLACEHOLDERS: [&str; 4] = [
    "__debezium_unavailable_value",
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
];

/// A key or a value, with its schema if it has one.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    pub(super) schema: Option<&'a RawValue>,
    pub(crate) payload: &'a [u8],
}

impl<'a> Message<'a> {
    pub(super) const fn plain(payload: &'a [u8]) -> Self {
        Self { schema: None, payload }
    }

    /// Removes what the converter adds with `schemas.enable`.
    pub(super) fn new(json: &'a [u8]) -> Self {
        // Searching is much faster than parsing, and most rows have no wrapper.
        if memchr::memmem::find(json, b"\"payload\"").is_none() {
            return Self::plain(json);
        }
        let object = members(json).filter(|object| object.len() == 2).unwrap_or_default();
        match (object.get("schema").copied(), object.get("payload").copied()) {
            (schema @ Some(_), Some(payload)) => Self { schema, payload: payload.get().as_bytes() },
            _ => Self::plain(json),
        }
    }

    /// A row without an envelope. It stays wrapped if a column can only mean a part of the wrapper.
    pub(crate) fn of_row(json: &'a [u8], fields: &[Field]) -> Self {
        let message = Self::new(json);
        let reads_wrapper = fields.iter().any(|Field { column, origin, .. }| {
            *origin == Origin::Data
                && matches!(column.name.as_str(), "schema" | "payload")
                && message.field(&column.name).is_none()
        });
        if reads_wrapper { Self::plain(json) } else { message }
    }

    /// The schema of a field of the payload.
    pub(super) fn field(self, name: &str) -> Option<&'a RawValue> {
        fields(self.schema?)?.remove(name)
    }

    /// The payload with its logical values rewritten for the declared type.
    pub(super) fn converted(self, ty: &Type) -> Result<Cow<'a, [u8]>, String> {
        let logical = self.schema.and_then(|schema| Logical::new(schema, ty));
        match (logical, str::from_utf8(self.payload)) {
            (Some(logical), Ok(json)) => Ok(Cow::Owned(logical.convert(json)?.into_bytes())),
            _ => Ok(Cow::Borrowed(self.payload)),
        }
    }
}

pub(super) fn members(json: &[u8]) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_slice(json).ok()
}

fn member<'a>(object: &'a str, name: &str) -> Option<&'a RawValue> {
    members(object.as_bytes())?.remove(name)
}

fn string(json: &RawValue) -> Option<String> {
    serde_json::from_str(json.get()).ok()
}

/// The schemas of the fields of a struct.
fn fields(schema: &RawValue) -> Option<BTreeMap<String, &RawValue>> {
    let all: Vec<&RawValue> = serde_json::from_str(member(schema.get(), "fields")?.get()).ok()?;
    all.into_iter().map(|field| Some((string(member(field.get(), "field")?)?, field))).collect()
}

/// How to rewrite a value. It is no deeper than the declared type, which bounds the passes over an event.
enum Logical {
    /// Since 1970, in a unit of so many nanoseconds.
    Instant(i128),
    /// Since midnight, likewise.
    Time(i128),
    /// With its scale.
    Decimal(i16),
    VariableDecimal,
    Array(Box<Self>),
    Row(BTreeMap<String, Self>),
}

impl Logical {
    /// None if the value is read as it is.
    fn new(schema: &RawValue, ty: &Type) -> Option<Self> {
        if let Type::Array(item) = ty {
            return Some(Self::Array(Box::new(Self::new(member(schema.get(), "items")?, item)?)));
        } else if let Type::Row(columns) = ty {
            let fields = fields(schema)?;
            let field = |Column { name, ty }: &Column| {
                Some((name.clone(), Self::new(fields.get(name)?, ty)?))
            };
            let fields: BTreeMap<_, _> = columns.iter().filter_map(field).collect();
            return (!fields.is_empty()).then_some(Self::Row(fields));
        }
        let name = string(member(schema.get(), "name")?)?;
        let name =
            name.strip_prefix("io.debezium.").or_else(|| name.strip_prefix("org.apache."))?;
        match name {
            "kafka.connect.data.Decimal" if ty.is_number() => {
                let scale = member(member(schema.get(), "parameters")?.get(), "scale")?;
                scale.get().trim_matches('"').parse().ok().map(Self::Decimal)
            }
            "data.VariableScaleDecimal" if ty.is_number() => Some(Self::VariableDecimal),
            _ if !ty.has_date() && !matches!(ty, Type::Time(_)) => None,
            "time.Date" | "kafka.connect.data.Date" => Some(Self::Instant(DAY_NANOS)),
            "time.Timestamp" | "kafka.connect.data.Timestamp" => Some(Self::Instant(MILLI_NANOS)),
            "time.MicroTimestamp" => Some(Self::Instant(1000)),
            "time.NanoTimestamp" => Some(Self::Instant(1)),
            "time.Time" | "kafka.connect.data.Time" => Some(Self::Time(MILLI_NANOS)),
            "time.MicroTime" => Some(Self::Time(1000)),
            "time.NanoTime" => Some(Self::Time(1)),
            _ => None,
        }
    }

    /// JSON of another shape stays as it is, for the decoder to read or refuse.
    fn convert(&self, json: &str) -> Result<String, String> {
        let out_of_range = || format!("the time {json:.100} is out of range; declare it as BIGINT");
        let invalid = || format!("{json:.100} is not a decimal of at most 32 bytes in Base64");
        match (self, json.parse::<i64>().map(i128::from)) {
            (Self::Instant(unit), Ok(count)) => {
                let nanos = count * unit;
                let millis = i64::try_from(nanos.div_euclid(MILLI_NANOS));
                if !millis.is_ok_and(|millis| TIMESTAMP_RANGE.contains(&millis)) {
                    return Err(out_of_range());
                }
                let time = Value::Decimal(Decimal::new(nanos, 6));
                Ok(format!("\"{}\"", time.to_text(&Type::TimestampOf(9))))
            }
            (Self::Time(unit), Ok(count)) if (0..DAY_NANOS).contains(&(count * unit)) => {
                let time = Value::Int((count * unit / MILLI_NANOS) as i64);
                Ok(format!("\"{}\"", time.to_text(&Type::Time(3))))
            }
            (Self::Time(_), Ok(_)) => Err(out_of_range()),
            (Self::Decimal(scale), _) if json.starts_with('"') => {
                decimal(json, *scale).ok_or_else(invalid)
            }
            (Self::VariableDecimal, _) if json.starts_with('{') => {
                let scale = member(json, "scale").and_then(|raw| raw.get().parse::<i16>().ok());
                let parts = member(json, "value").zip(scale);
                parts.and_then(|(value, scale)| decimal(value.get(), scale)).ok_or_else(invalid)
            }
            (Self::Array(item), _) => {
                let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(json) else {
                    return Ok(json.to_owned());
                };
                let items = items.iter().map(|raw| item.convert(raw.get()));
                Ok(format!("[{}]", items.collect::<Result<Vec<_>, _>>()?.join(",")))
            }
            (Self::Row(fields), _) => {
                let Some(object) = members(json.as_bytes()) else { return Ok(json.to_owned()) };
                let mut parts = Vec::new();
                for (name, raw) in object {
                    let value = match fields.get(&name) {
                        Some(field) => field.convert(raw.get()),
                        None => Ok(raw.get().to_owned()),
                    };
                    let value = value.map_err(|why| format!("field `{name}`: {why}"))?;
                    parts.push(format!("{}:{value}", serde_json::Value::from(name)));
                }
                Ok(format!("{{{}}}", parts.join(",")))
            }
            _ => Ok(json.to_owned()),
        }
    }
}

/// A JSON number from a string with the unscaled value in Base64: big-endian, in two's complement.
fn decimal(json: &str, scale: i16) -> Option<String> {
    let bytes = BASE64.decode(serde_json::from_str::<String>(json).ok()?).ok()?;
    let mut wide = [if *bytes.first()? < 0x80 { 0_u8 } else { 0xff }; 32];
    wide[32_usize.checked_sub(bytes.len())?..].copy_from_slice(&bytes);
    Some(format!("{}e{}", I256::from_be_bytes(wide), -i32::from(scale)))
}

/// Whether Debezium sent this instead of a large value that did not change (PostgreSQL's TOAST).
pub(super) fn is_placeholder(value: &Value) -> bool {
    match value {
        Value::String(text) => {
            // An array may be declared as a STRING.
            let item = text.strip_prefix("[\"").and_then(|rest| rest.strip_suffix("\"]"));
            PLACEHOLDERS.contains(&item.unwrap_or(&**text))
        }
        Value::List(items) => {
            let codes = PLACEHOLDERS[0].bytes().map(|byte| Value::Int(byte.into()));
            (!items.is_empty() && items.iter().all(is_placeholder))
                || (items.len() == codes.len() && items.iter().cloned().eq(codes))
        }
        _ => false,
    }
}

/// Marks a column that keeps its value. No real value is infinite, and no marker passes `Step::Upsert`.
pub(super) fn unchanged(column: &str) -> Value {
    Value::List([Value::Double(f64::INFINITY), Value::String(column.into())].into())
}

/// The name of the column, if the value is the marker of [`unchanged`].
pub(crate) fn unchanged_column(value: &Value) -> Option<&str> {
    let Value::List(items) = value else { return None };
    match &items[..] {
        [Value::Double(mark), Value::String(column)] if mark.is_infinite() => Some(&**column),
        _ => None,
    }
}

/// The error for an unchanged column whose value is needed, but not known.
pub(crate) fn unavailable(column: &str, why: &str) -> String {
    format!(
        "field `{column}` is Debezium's placeholder for an unchanged value, {why}; \
        set REPLICA IDENTITY FULL on the table"
    )
}
