//! The format of an archive: a chain of log objects, bases to replay it from, and recorded hashes.
//!
//! No object is ever replaced. A log object is named by its first index alone and written only if
//! absent, so writers cannot fork the chain. Everything but the bodies can be checked without a
//! key. Nothing here calls a cluster. `docs/reference/recovery.md` describes the layout.

mod base;
mod chain;
mod contents;
mod cut;
mod error;
mod hashes;
mod log;
mod moment;
mod names;
mod object;
mod open;
mod survey;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    base::{Base, BaseWriter},
    chain::{Appended, Tip, persist},
    contents::{Contents, Hole, Range},
    cut::Cut,
    error::Error,
    hashes::Recorded,
    log::LogReader,
    moment::Moment,
    open::Archive,
    survey::Survey,
};
