//! A moment as a user names it: by its index or by its time of day.

use std::fmt;

use crate::{archive::Moment, units};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Point {
    Index(u64),
    /// In milliseconds since the Unix epoch.
    Time(u64),
}

impl Point {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let point = text.parse().map(Self::Index).or_else(|_| units::time(text).map(Self::Time));
        point.map_err(|why| format!("{why}; a log index works too"))
    }

    /// Whether this is earlier than a moment.
    pub(super) const fn is_before(self, moment: Moment) -> bool {
        match self {
            Self::Index(index) => index < moment.index,
            Self::Time(time_ms) => time_ms < moment.time_ms,
        }
    }

    /// Whether this is later than a moment.
    pub(super) const fn is_after(self, moment: Moment) -> bool {
        match self {
            Self::Index(index) => index > moment.index,
            Self::Time(time_ms) => time_ms > moment.time_ms,
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => write!(f, "index {index}"),
            Self::Time(time_ms) => f.write_str(&units::show_time(*time_ms)),
        }
    }
}
