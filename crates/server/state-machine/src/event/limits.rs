//! Which retention limits a stream follows: its own if it has any, or else the rule for its longest
//! prefix.
//!
//! Rules are looked up each time and never copied into streams. So no event is removed by a limit
//! that was raised or removed before. `prefixes.rs` changes the rules.

use crate::{
    core::{
        CHECKED, Fields, Key, Table, WriteBuffer, audit::list, duration, invalid,
        rows::write_buffer,
    },
    event::stream::StreamRow,
};
use quorate_proto::{
    AUDIT_STREAM,
    command::v1::Refusal,
    event::v1::{Stream, StreamLimits},
};
use quorate_store::{Reader, StoreError};
use quorate_types::Duration;

/// How old an event must be to supersede an earlier one, if no lag is set.
const COMPACTION_LAG_DEFAULT: Duration = Duration::from_secs(10 * 60);
/// How long a tombstone stays after that, if no age is set.
const TOMBSTONE_AGE_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);

/// Retention limits, and the row of a rule. 0 is unlimited, or the default of compaction.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct LimitsRow {
    /// In milliseconds of log time.
    #[prost(uint64, tag = "1")]
    pub(crate) max_age_ms: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) max_count: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) max_bytes: u64,
    #[prost(bool, tag = "4")]
    pub(crate) compact: bool,
    #[prost(uint64, tag = "5")]
    pub(crate) compaction_lag_ms: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) tombstone_age_ms: u64,
}

impl LimitsRow {
    /// A stream's own limits.
    pub(crate) const fn own(row: &StreamRow) -> Self {
        Self {
            max_age_ms: row.max_age_ms,
            max_count: row.max_count,
            max_bytes: row.max_bytes,
            compact: row.compact,
            compaction_lag_ms: row.compaction_lag_ms,
            tombstone_age_ms: row.tombstone_age_ms,
        }
    }

    /// Stores these limits as a stream's own.
    pub(crate) const fn assign(self, row: &mut StreamRow) {
        row.max_age_ms = self.max_age_ms;
        row.max_count = self.max_count;
        row.max_bytes = self.max_bytes;
        row.compact = self.compact;
        row.compaction_lag_ms = self.compaction_lag_ms;
        row.tombstone_age_ms = self.tombstone_age_ms;
    }

    /// The limits that a stream follows.
    pub(crate) fn of(
        buffer: &WriteBuffer<'_>,
        name: &str,
        row: &StreamRow,
    ) -> Result<Self, StoreError> {
        if row.is_limited() || buffer.counters.prefix_rules == 0 {
            return Ok(Self::own(row));
        }
        Ok(rule_for(buffer, name)?.map(|(_, limits)| limits).unwrap_or_default())
    }

    /// The limits after a change that has passed [`check_change`]. They must pass [`Self::check`].
    pub(crate) fn changed(self, change: Option<StreamLimits>) -> Self {
        let StreamLimits { max_age, max_count, max_bytes, compact, compaction_lag, tombstone_age } =
            change.unwrap_or_default();
        let millis = |new: Option<prost_types::Duration>, old| {
            new.map_or(old, |new| duration::millis(duration::read(&new, "limits").expect(CHECKED)))
        };
        Self {
            max_age_ms: millis(max_age, self.max_age_ms),
            max_count: max_count.unwrap_or(self.max_count),
            max_bytes: max_bytes.unwrap_or(self.max_bytes),
            compact: compact.unwrap_or(self.compact),
            compaction_lag_ms: millis(compaction_lag, self.compaction_lag_ms),
            tombstone_age_ms: millis(tombstone_age, self.tombstone_age_ms),
        }
    }

    /// Checks that the limits of a stream or prefix agree with each other.
    pub(crate) fn check(self, name: &str) -> Result<(), Refusal> {
        if self.compact && name == AUDIT_STREAM {
            return Err(invalid("`$audit` has no keys and cannot be compacted; set `max_age`"));
        }
        if self.compact && self.max_count > 0 {
            let limit = match self.max_count {
                u64::MAX => "\"keep all\"".to_owned(),
                count => count.to_string(),
            };
            return Err(invalid(format!(
                "`compact` excludes `max_count`, which would be {limit}; set it to 0 in the same \
                 request, or turn compaction off"
            )));
        }
        Ok(())
    }

    /// Whether one of the other limits is raised or removed in these.
    pub(crate) fn keeps_more_than(self, other: Self) -> bool {
        // 0 is unlimited, and so is the highest number.
        let ranks = |limits: Self| {
            [limits.max_age_ms, limits.max_count, limits.max_bytes]
                .map(|limit| limit.checked_sub(1).unwrap_or(u64::MAX).min(u64::MAX - 1))
        };
        let is_raised = ranks(self).into_iter().zip(ranks(other)).any(|(new, old)| new > old);
        let compacts_less = !self.compact
            || self.compaction_lag() > other.compaction_lag()
            || self.tombstone_retention() > other.tombstone_retention();
        is_raised || (other.compact && compacts_less)
    }

    /// How old an event must be to supersede an earlier one.
    pub(crate) const fn compaction_lag(self) -> Duration {
        match self.compaction_lag_ms {
            0 => COMPACTION_LAG_DEFAULT,
            lag => Duration::from_millis(lag),
        }
    }

    /// How old a tombstone must be to be removed.
    pub(crate) const fn tombstone_retention(self) -> Duration {
        self.compaction_lag().saturating_add(match self.tombstone_age_ms {
            0 => TOMBSTONE_AGE_DEFAULT,
            age => Duration::from_millis(age),
        })
    }

    /// The limits for responses; `None` if there are none.
    pub(crate) fn to_wire(self) -> Option<StreamLimits> {
        let time = |ms| (ms > 0).then(|| duration::to_wire(Duration::from_millis(ms)));
        (self != Self::default()).then(|| StreamLimits {
            max_age: time(self.max_age_ms),
            max_count: (self.max_count > 0).then_some(self.max_count),
            max_bytes: (self.max_bytes > 0).then_some(self.max_bytes),
            compact: self.compact.then_some(true),
            compaction_lag: time(self.compaction_lag_ms),
            tombstone_age: time(self.tombstone_age_ms),
        })
    }
}

/// Checks the limits of a request that sets some.
pub(crate) fn check_change(change: Option<StreamLimits>) -> Result<(), Refusal> {
    let limits = change.unwrap_or_default();
    if limits == StreamLimits::default() {
        return Err(invalid("`limits` is empty; set one, or 0 to take one away"));
    }
    for (field, time) in [
        ("max_age", limits.max_age),
        ("compaction_lag", limits.compaction_lag),
        ("tombstone_age", limits.tombstone_age),
    ] {
        time.map(|time| duration::read(&time, field)).transpose()?;
    }
    Ok(())
}

/// Whether a change sets no limit, and only takes some away.
pub(crate) fn only_removes(change: StreamLimits) -> bool {
    let StreamLimits { max_age, max_count, max_bytes, compact, compaction_lag, tombstone_age } =
        change;
    let mut times = [max_age, compaction_lag, tombstone_age].into_iter().flatten();
    times.all(|time| time == prost_types::Duration::default())
        && [max_count, max_bytes].into_iter().flatten().all(|limit| limit == 0)
        && compact != Some(true)
}

pub(crate) fn rule_key(prefix: &[u8]) -> Key {
    Key::of(Table::PrefixRule).raw(prefix)
}

/// The rule for the longest prefix of a name. It reads at most one row for each byte that a prefix
/// can have, and two more; usually one.
pub(super) fn rule_for(
    reader: &dyn Reader,
    name: &str,
) -> Result<Option<(String, LimitsRow)>, StoreError> {
    if name.starts_with('$') {
        return Ok(None);
    }
    let mut name = name.as_bytes();
    loop {
        let start = rule_key(b"");
        let end = rule_key(name).u8(0);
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
pub(crate) fn describe(
    reader: &dyn Reader,
    name: &str,
    row: &StreamRow,
) -> Result<Stream, StoreError> {
    let rule = if row.is_limited() { None } else { rule_for(reader, name)? };
    let (limits_prefix, limits) = rule.unzip();
    let limits = limits.unwrap_or(LimitsRow::own(row)).to_wire();
    Ok(Stream { limits, limits_prefix, ..row.describe(name)? })
}

pub(crate) fn limits_detail(limits: Option<StreamLimits>) -> String {
    let limits = limits.unwrap_or_default();
    let age = limits.max_age.map(|age| format!("max age {age}"));
    let count = limits.max_count.map(|count| format!("max count {count}"));
    let bytes = limits.max_bytes.map(|bytes| format!("max bytes {bytes}"));
    let compact = limits.compact.map(|compact| format!("compact {compact}"));
    let lag = limits.compaction_lag.map(|lag| format!("compaction lag {lag}"));
    let tombstones = limits.tombstone_age.map(|age| format!("tombstone age {age}"));
    list([age, count, bytes, compact, lag, tombstones].iter().flatten())
}
