//! `quorate events`: streams, their retention, and files of events.

pub(crate) mod batches;
mod command;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod lines;
pub(crate) mod retention;

pub(crate) use command::EventsCommand;
pub(crate) use command::{Expect, FilterArgs, From, parse_expect, parse_from, range, table};
