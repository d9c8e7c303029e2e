//! A statement with the values of its placeholders. The values never become a part of its text.

use std::time::{Duration, SystemTime};

use bytes::Bytes;

use quorate_proto::sql::v1::{ExecuteRequest, Parameter, Value, value::Kind};

/// A statement for [`Client::sql`](crate::Client::sql), which also takes plain text.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::Sql;
///
/// let query = Sql::new("SELECT ? + 1 AS n, ? AS name").bind(41).bind("O'Hara");
/// let row = client.sql(query).await?.next_row().await?.expect("it has one row");
/// assert_eq!(row.json, r#"{"n":42,"name":"O'Hara"}"#);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Sql(ExecuteRequest);

impl Sql {
    /// One statement; at most 64 KiB.
    pub fn new(statement: impl Into<String>) -> Self {
        Self(ExecuteRequest { sql: statement.into(), ..Default::default() })
    }

    /// Adds the value of the next `?`, or of `$1`, `$2` and so on.
    pub fn bind(self, value: impl Into<SqlValue>) -> Self {
        self.bind_named("", value)
    }

    /// Adds the value of `:name`. The name has no colon.
    pub fn bind_named(mut self, name: impl Into<String>, value: impl Into<SqlValue>) -> Self {
        self.0.parameters.push(Parameter { name: name.into(), value: Some(value.into().0) });
        self
    }

    /// Waits until each materialized view that the query reads includes the event at this position, such
    /// as the `last_position` of an append.
    pub const fn min_position(mut self, position: u64) -> Self {
        self.0.min_position = position;
        self
    }
}

impl<T: Into<String>> From<T> for Sql {
    fn from(statement: T) -> Self {
        Self::new(statement)
    }
}

impl From<Sql> for ExecuteRequest {
    fn from(statement: Sql) -> Self {
        statement.0
    }
}

/// The value of a placeholder, or of a column of a view's key.
///
/// Booleans, numbers, text and bytes convert to it. So do [`SystemTime`] as a TIMESTAMP, [`Duration`] as an
/// INTERVAL, and `None` as NULL. The node refuses a value that does not fit its place.
#[derive(Clone, Debug, PartialEq)]
pub struct SqlValue(Value);

impl SqlValue {
    /// NULL.
    pub const NULL: Self = Self(Value { kind: None });

    /// A DECIMAL, such as `12.50`.
    pub fn decimal(text: impl Into<String>) -> Self {
        Self::of(Kind::DecimalValue(text.into()))
    }

    /// A DATE, such as `2026-12-31`.
    pub fn date(text: impl Into<String>) -> Self {
        Self::of(Kind::DateValue(text.into()))
    }

    /// A TIME, such as `16:40:00`.
    pub fn time(text: impl Into<String>) -> Self {
        Self::of(Kind::TimeValue(text.into()))
    }

    /// Text that gets the type of its context, as from a command line or a URL.
    pub fn untyped(text: impl Into<String>) -> Self {
        Self::of(Kind::UntypedValue(text.into()))
    }

    const fn of(kind: Kind) -> Self {
        Self(Value { kind: Some(kind) })
    }
}

macro_rules! convert {
    ($($($from:ty),+ => |$value:ident| $converted:expr;)+) => {
        $($(impl From<$from> for SqlValue {
            fn from($value: $from) -> Self {
                $converted
            }
        })+)+
    };
}

convert! {
    bool => |value| Self::of(Kind::BoolValue(value));
    i64 => |value| Self::of(Kind::IntValue(value));
    i8, i16, i32, u8, u16, u32, u64, usize => |value| integer(value);
    f64 => |value| Self::of(Kind::DoubleValue(value));
    f32 => |value| f64::from(value).into();
    String => |value| Self::of(Kind::StringValue(value));
    &str, &String => |value| String::from(value).into();
    Bytes => |value| Self::of(Kind::BytesValue(value));
    Vec<u8> => |value| Bytes::from(value).into();
    &[u8] => |value| Bytes::copy_from_slice(value).into();
    SystemTime => |value| Self::of(Kind::TimestampValue(value.into()));
    Duration => |value| interval(value);
    Value => |value| Self(value);
}

/// An integer beyond BIGINT is a DECIMAL.
fn integer(value: impl TryInto<i64> + ToString + Copy) -> SqlValue {
    SqlValue::of(
        value.try_into().map_or_else(|_| Kind::DecimalValue(value.to_string()), Kind::IntValue),
    )
}

/// A span beyond the range of the message stays too long for the node.
fn interval(span: Duration) -> SqlValue {
    let longest = prost_types::Duration { seconds: i64::MAX, nanos: 0 };
    SqlValue::of(Kind::IntervalValue(span.try_into().unwrap_or(longest)))
}

impl<T: Into<Self>> From<Option<T>> for SqlValue {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::NULL, Into::into)
    }
}

impl From<SqlValue> for Value {
    fn from(value: SqlValue) -> Self {
        value.0
    }
}
