//! A source: which events it selects, and how they become rows.

use std::sync::Arc;

use crate::value::{Column, Type};

/// What a METADATA column can read. A query can also name each without a declaration, unless a column
/// has that name; `*` omits those.
pub(crate) const METADATA: [(&str, Origin); 13] = [
    ("stream", Origin::Stream),
    ("version", Origin::Version),
    ("position", Origin::Position),
    ("type", Origin::Type),
    ("event_time", Origin::Time),
    ("record_time", Origin::RecordTime),
    ("tags", Origin::Tags),
    ("key", Origin::Key(Binary::Utf8)),
    ("key_hex", Origin::Key(Binary::Hex)),
    ("headers", Origin::Headers(Binary::Utf8)),
    ("headers_hex", Origin::Headers(Binary::Hex)),
    ("data", Origin::Raw(Binary::Utf8)),
    ("data_hex", Origin::Raw(Binary::Hex)),
];

/// A partition of one of Kafka's topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The topic's name.
    pub topic: String,
    /// The stream with the partition's events.
    pub stream: String,
    /// The last position of the log when it became a partition.
    pub created_after: u64,
}

/// Selects events by stream and type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// The name of a stream or topic, or the beginning of several.
    pub stream: String,
    /// Whether `stream` is a prefix.
    pub prefix: bool,
    /// The types of events; all if empty.
    pub types: Vec<String>,
}

impl Selection {
    /// Whether an event of this stream and type is selected. `topic` is set if the stream is a partition.
    pub fn matches(&self, stream: &str, topic: Option<&str>, event_type: &str) -> bool {
        self.has_stream(stream, topic)
            && (self.types.is_empty() || self.types.iter().any(|name| name == event_type))
    }

    /// Like [`Selection::matches`], for any type.
    pub fn has_stream(&self, stream: &str, topic: Option<&str>) -> bool {
        if self.prefix {
            stream.starts_with(&self.stream)
        } else {
            stream == self.stream || topic == Some(&self.stream)
        }
    }
}

/// Where the value of a column comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The field of the JSON data that has the column's name.
    Data,
    Stream,
    Version,
    Position,
    Type,
    /// The client's time of the event, or else the time at which it was recorded.
    Time,
    RecordTime,
    Tags,
    Key(Binary),
    Headers(Binary),
    /// The whole data.
    Raw(Binary),
}

impl Origin {
    /// The usual type of this metadata.
    pub(crate) fn ty(self) -> Type {
        match self {
            Self::Version | Self::Position => Type::BigInt,
            Self::Time | Self::RecordTime => Type::Timestamp,
            Self::Tags => Type::Array(Arc::new(Type::String)),
            Self::Headers(_) => {
                let text = |name: &str| Column { name: name.into(), ty: Type::String };
                Type::Array(Arc::new(Type::Row(["name", "value"].map(text).into())))
            }
            Self::Data | Self::Stream | Self::Type | Self::Key(_) | Self::Raw(_) => Type::String,
        }
    }

    /// Whether an event's metadata may not fit the column.
    pub(crate) const fn may_fail(self) -> bool {
        matches!(
            self,
            Self::Time
                | Self::Key(Binary::Utf8)
                | Self::Headers(Binary::Utf8)
                | Self::Raw(Binary::Utf8)
        )
    }
}

/// How bytes become a STRING.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Binary {
    Utf8,
    Hex,
}

/// A column that is read from the event.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Field {
    pub(crate) column: Column,
    pub(crate) origin: Origin,
    pub(crate) not_null: bool,
    /// Whether it is metadata that the source does not declare. It is checked only if it is read.
    pub(crate) is_implicit: bool,
}

impl Field {
    pub(crate) const fn new(column: Column, origin: Origin) -> Self {
        Self { column, origin, not_null: false, is_implicit: false }
    }
}

/// What an event means for the rows of a source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    /// The event adds a row.
    #[default]
    Json,
    Upsert,
    Debezium,
    /// The event is a result of a persistent query.
    Changes,
}

/// The values of the option 'format'.
pub(crate) const FORMATS: [(&str, Format); 4] = [
    ("json", Format::Json),
    ("upsert", Format::Upsert),
    ("debezium-json", Format::Debezium),
    ("changes", Format::Changes),
];

/// What CREATE SOURCE declares. Its rows have the fields, then the computed columns.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Source {
    pub(crate) name: String,
    pub(crate) selection: Selection,
    pub(crate) format: Format,
    pub(crate) fields: Vec<Field>,
    /// Expressions over the fields.
    pub(crate) computed: Vec<crate::expr::Expr>,
    pub(crate) watermark: Option<WatermarkRule>,
    /// Whether an event that does not fit is skipped. Otherwise it stops the query.
    pub(crate) skip_invalid: bool,
    /// The columns that identify the versions of one row; may be empty.
    pub(crate) primary_key: Vec<usize>,
    /// For how many milliseconds after its end the aggregate of a window is still corrected.
    pub(crate) lateness: i64,
}

/// WATERMARK FOR. Durations are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct WatermarkRule {
    pub(crate) column: usize,
    pub(crate) delay: i64,
    /// After so much log time without an event, the watermark advances with log time.
    pub(crate) idle_timeout: Option<i64>,
}
