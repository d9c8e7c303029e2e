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
    /// TINYINT, 8 bits.
    TinyInt,
    /// SMALLINT, 16 bits.
    SmallInt,
    /// INT, 32 bits.
    Int,
    /// BIGINT, 64 bits.
    BigInt,
    /// FLOAT, 32 bits.
    Float,
    /// DOUBLE.
    Double,
    /// DECIMAL with its precision and scale.
    Decimal(u8, u8),
    /// STRING.
    String,
    /// BYTES.
    Bytes,
    /// DATE.
    Date,
    /// TIME with a precision up to 3. It holds milliseconds, whatever its precision.
    Time(u8),
    /// TIMESTAMP(3), in UTC.
    Timestamp,
    /// TIMESTAMP with another precision. It holds milliseconds if that is lower, and else nanoseconds.
    /// As in Flink, the precision is the least number of places that is written.
    TimestampOf(u8),
    /// An interval of days to milliseconds.
    Interval,
    /// `ARRAY<T>`.
    Array(Arc<Self>),
    /// `MAP<K, V>`, with the types of its keys and its values.
    Map(Arc<(Self, Self)>, MapKind),
    /// `ROW<name T, ...>`: a nested JSON object.
    Row(Arc<[Column]>),
}

/// What the entries of a map mean. Only UNNEST distinguishes the kinds, and both are written as MAP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapKind {
    /// Each key has a value.
    Plain,
    /// `MULTISET<T>`: each key is an element, and its value is how often it occurs.
    Multiset,
}

impl Type {
    pub(crate) const fn timestamp(precision: u8) -> Self {
        if precision == 3 { Self::Timestamp } else { Self::TimestampOf(precision) }
    }

    /// The precision of a TIME or TIMESTAMP.
    pub(crate) const fn places(&self) -> Option<u8> {
        match self {
            Self::Timestamp => Some(3),
            Self::Time(places) | Self::TimestampOf(places) => Some(*places),
            _ => None,
        }
    }

    /// Whether it is a TIMESTAMP that holds milliseconds.
    pub(crate) const fn is_millis(&self) -> bool {
        matches!(self, Self::Timestamp | Self::TimestampOf(..3))
    }

    /// Whether it is a DATE or a TIMESTAMP.
    pub(crate) const fn has_date(&self) -> bool {
        matches!(self, Self::Date | Self::Timestamp | Self::TimestampOf(_))
    }

    pub(crate) const fn integer_bits(&self) -> Option<u32> {
        match self {
            Self::TinyInt => Some(8),
            Self::SmallInt => Some(16),
            Self::Int => Some(32),
            Self::BigInt => Some(64),
            _ => None,
        }
    }

    pub(crate) const fn is_integer(&self) -> bool {
        self.integer_bits().is_some()
    }

    pub(crate) const fn is_number(&self) -> bool {
        self.is_integer() || matches!(self, Self::Float | Self::Double | Self::Decimal(..))
    }

    /// Whether it is an ARRAY, a MAP or a ROW.
    pub(crate) const fn is_nested(&self) -> bool {
        matches!(self, Self::Array(_) | Self::Map(..) | Self::Row(_))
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
    /// An integer; the milliseconds of an interval or a TIME; a TIMESTAMP or DATE in milliseconds since 1970.
    Int(i64),
    /// A DOUBLE or FLOAT: finite, and never -0.0.
    Double(f64),
    /// A DECIMAL, at the scale of its type; a TIMESTAMP of a precision above 3, in milliseconds with 6 places.
    Decimal(Decimal),
    /// A STRING; BYTES, with each byte as the character of that number, which keeps their order.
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
            Self::TinyInt => "TINYINT",
            Self::SmallInt => "SMALLINT",
            Self::Int => "INT",
            Self::BigInt => "BIGINT",
            Self::Float => "FLOAT",
            Self::Double => "DOUBLE",
            Self::Decimal(precision, scale) => return write!(f, "DECIMAL({precision}, {scale})"),
            Self::String => "STRING",
            Self::Bytes => "BYTES",
            Self::Date => "DATE",
            Self::Time(places) => return write!(f, "TIME({places})"),
            Self::Timestamp => "TIMESTAMP(3)",
            Self::TimestampOf(places) => return write!(f, "TIMESTAMP({places})"),
            Self::Interval => "INTERVAL",
            Self::Array(element) => return write!(f, "ARRAY<{element}>"),
            Self::Map(types, _) => return write!(f, "MAP<{}, {}>", types.0, types.1),
            Self::Row(fields) => {
                let fields: Vec<_> =
                    fields.iter().map(|c| format!("{} {}", c.name, c.ty)).collect();
                return write!(f, "ROW<{}>", fields.join(", "));
            }
        })
    }
}
