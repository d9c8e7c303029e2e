//! Which retention limits a stream follows: its own if it has any, or else the rule for its longest
//! prefix.
//!
//! Rules are looked up each time and never copied into streams. So no event is removed by a limit
//! that was raised or removed before. `prefixes.rs` changes the rules.

use crate::{
    apply::{command::CHECKED, outcome::invalid},
    duration,
    event::stream::StreamRow,
    rows::{
        tables::{Fields, Key, Table},
        write_buffer::{self, WriteBuffer},
    },
};
use quorate_proto::{
    command::v1::Refusal,
    event::v1::{Stream, StreamLimits},
};
use quorate_store::{Reader, StoreError};
use quorate_types::Duration;

/// Retention limits, and the row of a rule. 0 is unlimited.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct LimitsRow {
    /// In milliseconds of log time.
    #[prost(uint64, tag = "1")]
    pub(super) max_age_ms: u64,
    #[prost(uint64, tag = "2")]
    pub(super) max_count: u64,
    #[prost(uint64, tag = "3")]
    pub(super) max_bytes: u64,
}

impl LimitsRow {
    /// A stream's own limits.
    pub(super) const fn own(row: &StreamRow) -> Self {
        Self { max_age_ms: row.max_age_ms, max_count: row.max_count, max_bytes: row.max_bytes }
    }

    /// The limits that a stream follows.
    pub(super) fn of(
        buffer: &WriteBuffer<'_>,
        name: &str,
        row: &StreamRow,
    ) -> Result<Self, StoreError> {
        if row.is_limited() || buffer.counters.prefix_rules == 0 {
            return Ok(Self::own(row));
        }
        Ok(rule_for(buffer, name)?.map(|(_, limits)| limits).unwrap_or_default())
    }

    /// The limits after a change that has passed [`check_change`].
    pub(super) fn changed(self, change: Option<StreamLimits>) -> Self {
        let StreamLimits { max_age, max_count, max_bytes } = change.unwrap_or_default();
        let age = max_age.map(|age| duration::read(&age, "max_age").expect(CHECKED));
        Self {
            max_age_ms: age.map_or(self.max_age_ms, duration::millis),
            max_count: max_count.unwrap_or(self.max_count),
            max_bytes: max_bytes.unwrap_or(self.max_bytes),
        }
    }

    /// The limits in answers; `None` if there are none.
    pub(super) fn to_wire(self) -> Option<StreamLimits> {
        let age = Duration::from_millis(self.max_age_ms);
        (self != Self::default()).then(|| StreamLimits {
            max_age: (self.max_age_ms > 0).then(|| duration::to_wire(age)),
            max_count: (self.max_count > 0).then_some(self.max_count),
            max_bytes: (self.max_bytes > 0).then_some(self.max_bytes),
        })
    }
}

/// Checks the limits of a request that sets some.
pub(super) fn check_change(change: Option<StreamLimits>) -> Result<(), Refusal> {
    let limits = change.unwrap_or_default();
    if limits == StreamLimits::default() {
        return Err(invalid("`limits` is empty; set one, or 0 to take one away"));
    }
    limits.max_age.as_ref().map_or(Ok(()), |age| duration::read(age, "max_age").map(|_| ()))
}

pub(super) fn rule_key(prefix: &[u8]) -> Key {
    Key::of(Table::PrefixRule).raw(prefix)
}

/// The rule for the longest prefix of a name. It reads at most one row for each byte that a prefix
/// can have, and two more; usually one.
fn rule_for(reader: &dyn Reader, name: &str) -> Result<Option<(String, LimitsRow)>, StoreError> {
    if name.starts_with('$') {
        return Ok(None);
    }
    let mut name = name.as_bytes();
    loop {
        let (start, end) = (rule_key(b""), rule_key(name).u8(0));
        let Some((key, row)) = reader.scan_back(&start, Some(&end)).next().transpose()? else {
            return Ok(None);
        };
        let prefix = Fields::of_key(&key).rest();
        if name.starts_with(prefix) {
            return Ok(Some((write_buffer::text(prefix)?, write_buffer::decode(row)?)));
        }
        // A rule that matches sorts before this one, so it is a prefix of this one too.
        name = &name[..name.iter().zip(prefix).take_while(|(a, b)| a == b).count()];
    }
}

/// A stream as it is shown to readers.
pub(super) fn describe(
    reader: &dyn Reader,
    name: &str,
    row: &StreamRow,
) -> Result<Stream, StoreError> {
    let rule = if row.is_limited() { None } else { rule_for(reader, name)? };
    let (limits_prefix, limits) = rule.unzip();
    let limits = limits.unwrap_or(LimitsRow::own(row)).to_wire();
    Ok(Stream { limits, limits_prefix, ..row.describe(name)? })
}
