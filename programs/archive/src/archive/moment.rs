//! A point in a cluster's history.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::units::show_time;

/// The state after the log entry with this index.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Moment {
    pub(crate) index: u64,
    /// The entry's time of day, in milliseconds since 1970.
    pub(crate) time_ms: u64,
}

impl Moment {
    pub(crate) fn json(&self) -> Value {
        json!({ "index": self.index, "time": show_time(self.time_ms) })
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (index {})", show_time(self.time_ms), self.index)
    }
}
