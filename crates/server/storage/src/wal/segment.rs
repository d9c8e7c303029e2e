//! The files of the log: full segments, the one that is written to, and spare files.

use crate::{
    Error,
    wal::format::{SECTOR, SegmentId},
};
use quorate_store::files::{File, Files};
use quorate_types::LogIndex;

/// A segment, with the index of the last entry in it; 0 if it has none.
#[derive(Clone, Debug, Default)]
pub(super) struct Segment {
    pub(super) sequence: u64,
    pub(super) bytes: u64,
    pub(super) last: LogIndex,
}

/// The segment that is written to.
#[derive(Debug)]
pub(super) struct Tail {
    pub(super) segment: Segment,
    pub(super) salt: u32,
    pub(super) file: Box<dyn File>,
    /// The offset of the next batch.
    pub(super) offset: u64,
    /// The CRC of the last record.
    pub(super) chain: u32,
}

/// A file for recycling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Spare {
    pub(super) name: String,
    pub(super) bytes: u64,
}

impl Segment {
    /// The offset at which batches end and the closing mark begins.
    pub(super) const fn limit(&self) -> u64 {
        self.bytes - SECTOR
    }

    /// Records durably that the log continues in the next segment, whose start must be durable.
    pub(super) fn close(&self, files: &dyn Files, salt: u32) -> Result<(), Error> {
        let name = segment_name(self.sequence);
        let close = || {
            let mut file = files.open(&name)?;
            let mark = SegmentId { sequence: self.sequence, salt }.closing_mark();
            file.write_at(&mark, self.limit())?;
            file.sync_data()
        };
        match close() {
            // The file was deleted under the node. A start notices the gap.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            closed => closed.map_err(|error| Error::io("close", files.path_of(&name), error)),
        }
    }

    /// Records that entries up to `last` are in this segment.
    pub(super) fn note(&mut self, last: LogIndex) {
        self.last = self.last.max(last);
    }

    /// Records that the entries from `from` on are void.
    pub(super) fn record_truncation(&mut self, from: LogIndex) {
        self.last = self.last.min(from.previous());
    }
}

pub(super) fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}.wal")
}

pub(super) fn spare_name(sequence: u64) -> String {
    format!("{sequence:016x}.spare")
}
