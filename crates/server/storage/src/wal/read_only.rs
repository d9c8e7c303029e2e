//! The log of a stopped member, read without a change: a torn tail is ignored, not cut.

use std::sync::Arc;

use crate::{
    Error,
    wal::{reader::LogReader, recover},
};
use quorate_raft::LogStart;
use quorate_store::files::Files;
use quorate_types::{LogIndex, Term};

/// The entries that a start would recover. They stay on the disk.
#[derive(Debug)]
pub(crate) struct ReadOnlyLog {
    /// The last entry that was removed.
    pub(crate) start: LogStart,
    pub(crate) last: LogIndex,
    /// The commit index at the last write.
    pub(crate) commit: LogIndex,
    /// Whether a damaged write follows the last entry.
    pub(crate) is_torn: bool,
    pub(crate) reader: LogReader,
}

impl ReadOnlyLog {
    /// Verifies a log that is known to have begun.
    pub(crate) fn open(files: impl Files + 'static) -> Result<Self, Error> {
        let (recovered, is_torn) = recover::inspect(&files)?;
        let state = recovered.log.state;
        let reader = LogReader::new(Arc::new(files), recovered.extents);
        Ok(Self {
            start: state.start,
            last: state.last,
            commit: state.hard.commit,
            is_torn,
            reader,
        })
    }

    /// The term of an entry from the start to the last one.
    pub(crate) fn term(&self, index: LogIndex) -> Result<Term, Error> {
        if index == self.start.index {
            return Ok(self.start.term);
        }
        Ok(self.reader.read(index..=index, 0)?[0].term)
    }
}
