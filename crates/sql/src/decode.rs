//! Rows from JSON, and JSON from rows.

use crate::source::Field;
use crate::value::{Column, Row, Value};

/// A recorded event, as a query sees it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Event<'a> {
    /// The stream's name.
    pub stream: &'a str,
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
    /// A JSON object; empty counts as `{}`.
    pub data: &'a [u8],
}

#[derive(Debug)]
pub(crate) struct Decoder;

impl Decoder {
    /// Fields that are not `used` are checked, so that all queries skip the same events, but become NULL.
    pub(crate) fn new(fields: &[Field], used: &[bool]) -> Self {
        todo!()
    }
    /// Replaces the content of `row` by one value for each field.
    pub(crate) fn decode(&self, event: &Event<'_>, row: &mut Row) -> Result<(), String> {
        todo!()
    }
}

/// Appends a row as a JSON object.
pub fn write_row(columns: &[Column], row: &[Value], out: &mut Vec<u8>) {
    todo!()
}
