//! The types and values of SQL. Every type includes NULL.

use std::sync::Arc;

use crate::decimal::Decimal;

/// The type of a column or an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Type {
    /// The type of the literal NULL, which converts to every type.
    Null,
    /// BOOLEAN.
    Boolean,
    /// INT, 32 bits.
    Int,
    /// BIGINT, 64 bits.
    BigInt,
    /// DOUBLE.
    Double,
    /// DECIMAL with its precision and scale.
    Decimal(u8, u8),
    /// STRING.
    String,
    /// DATE.
    Date,
    /// TIMESTAMP(3), in UTC.
    Timestamp,
    /// An interval of days to milliseconds.
    Interval,
    /// `ARRAY<T>`.
    Array(Arc<Self>),
    /// `MAP<K, V>`, with the types of its keys and its values.
    Map(Arc<(Self, Self)>),
    /// `ROW<name T, ...>`: a nested JSON object.
    Row(Arc<[Column]>),
}

impl Type {
    /// Whether it is an ARRAY, a MAP or a ROW.
    pub(crate) const fn is_nested(&self) -> bool {
        matches!(self, Self::Array(_) | Self::Map(_) | Self::Row(_))
    }
}

/// A name with a type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The name; its case matters.
    pub name: String,
    /// The type.
    pub ty: Type,
}

/// A value. Its [`Type`] gives it its meaning.
#[derive(Clone, Debug, Default, PartialEq)]
// With a tag of one word, values are copied as aligned words.
#[repr(u64)]
pub enum Value {
    /// NULL.
    #[default]
    Null,
    /// A BOOLEAN.
    Bool(bool),
    /// An INT or BIGINT; the milliseconds of an interval; a TIMESTAMP or DATE in milliseconds since 1970.
    Int(i64),
    /// A DOUBLE: finite, and never -0.0.
    Double(f64),
    /// A DECIMAL, at the scale of its type.
    Decimal(Decimal),
    /// A STRING.
    String(Arc<str>),
    /// The elements of an ARRAY, the fields of a ROW, or the entries of a MAP. An entry is a list of
    /// a key and a value; the keys ascend, and none is NULL.
    List(Arc<[Self]>),
}

/// One value for each column.
pub type Row = Vec<Value>;

impl std::fmt::Display for Type {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Null => "NULL",
            Self::Boolean => "BOOLEAN",
            Self::Int => "INT",
            Self::BigInt => "BIGINT",
            Self::Double => "DOUBLE",
            Self::Decimal(precision, scale) => return write!(f, "DECIMAL({precision}, {scale})"),
            Self::String => "STRING",
            Self::Date => "DATE",
            Self::Timestamp => "TIMESTAMP(3)",
            Self::Interval => "INTERVAL",
            Self::Array(element) => return write!(f, "ARRAY<{element}>"),
            Self::Map(types) => return write!(f, "MAP<{}, {}>", types.0, types.1),
            Self::Row(fields) => {
                let fields: Vec<_> =
                    fields.iter().map(|c| format!("{} {}", c.name, c.ty)).collect();
                return write!(f, "ROW<{}>", fields.join(", "));
            }
        })
    }
}
