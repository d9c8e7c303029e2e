//! `run`: the archiver.
//!
//! Four tasks work independently, so that nothing delays the log: `follow` appends the entries,
//! `keep` takes bases and applies the retention, and `report` has one for reports and one for
//! hashes. They retry every outage. The archiver has no state but the archive.

mod follow;
mod keep;
mod report;
mod shared;
mod start;

pub(crate) use start::RunArgs;
