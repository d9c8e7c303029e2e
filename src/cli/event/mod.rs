//! `quorate events`: streams, their retention, and files of events.

mod advice;
mod append;
pub(crate) mod batches;
mod command;
mod consume;
mod defaults;
mod erase;
pub(crate) mod export;
mod filter;
mod group;
pub(crate) mod import;
mod kafka;
pub(crate) mod retention;
mod rows;
mod sender;
pub(crate) mod start;

pub(crate) use append::{Expect, parse_expect};
pub(crate) use command::EventsCommand;
pub(crate) use filter::FilterArgs;
pub(crate) use sender::range;
