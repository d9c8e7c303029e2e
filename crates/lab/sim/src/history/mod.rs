//! Histories of calls and responses as JSON lines, which the checkers read.
//!
//! `docs/laboratory/linearizability-checks.md` describes the format.

mod call;
mod jepsen;
mod line;
mod read;

pub use call::{Answer, Call, Change, Compare, Contention, Event, Held, Outcome, Versioned};
pub use line::{Header, History, Line, Recorder, VERSION};
pub use read::HistoryError;
