//! The disk of the exhaustive exploration, and entries to fill it.

pub(crate) use quorate_explore::{Disk, Snapshot};
use quorate_raft::{Entry, Payload};
use quorate_types::LogTime;

use crate::network::{i, t};

/// An entry whose command names its place and term.
pub(crate) fn entry(index: u64, term: u64) -> Entry {
    Entry {
        index: i(index),
        term: t(term),
        time: LogTime::ZERO,
        payload: Payload::Command(format!("{index}.{term}").into()),
    }
}
