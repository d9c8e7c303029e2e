//! What the parameters of all models share. Every number has a range, which bounds a run's work.

use serde::{Deserialize, Deserializer, de::Error as _};

use quorate_types::Instant;

/// Reads a number from `MIN` to `MAX`.
pub(super) fn within<'de, D: Deserializer<'de>, const MIN: u64, const MAX: u64>(
    from: D,
) -> Result<u64, D::Error> {
    let number = i64::deserialize(from)?;
    let valid = u64::try_from(number).ok().filter(|number| (MIN..=MAX).contains(number));
    valid.ok_or_else(|| D::Error::custom(format!("{number} is not from {MIN} to {MAX}")))
}

/// Reads milliseconds, up to 30 s.
pub(super) fn millis<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    within::<D, 0, 30_000>(from)
}

/// Reads a list of at most 32 items.
pub(super) fn few<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    let items = Vec::deserialize(from)?;
    if items.len() > 32 {
        return Err(D::Error::custom(format!("{} items are more than 32", items.len())));
    }
    Ok(items)
}

/// Refuses a parameter that names a participant or an operation that does not exist.
pub(super) fn exists(parameter: &str, number: u64, count: u64) -> Result<(), String> {
    let valid = (1..=count).contains(&number);
    valid.then_some(()).ok_or_else(|| format!("{number} is not from 1 to {count} in `{parameter}`"))
}

/// The time of a fault.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Span {
    #[serde(deserialize_with = "millis")]
    pub(super) at_ms: u64,
    #[serde(deserialize_with = "millis")]
    pub(super) for_ms: u64,
}

impl Span {
    pub(super) const fn end(self) -> u64 {
        self.at_ms + self.for_ms
    }

    pub(super) const fn covers(self, now: u64) -> bool {
        self.at_ms <= now && now < self.end()
    }

    pub(super) const fn begins(self, now: u64) -> bool {
        self.for_ms > 0 && now == self.at_ms
    }

    pub(super) const fn ends(self, now: u64) -> bool {
        self.for_ms > 0 && now == self.end()
    }
}

/// A model's milliseconds as the time of shipped code.
pub(super) const fn instant(ms: u64) -> Instant {
    Instant::from_nanos(ms * 1_000_000)
}
