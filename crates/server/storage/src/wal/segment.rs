//! The files of the log: full segments, the one that is written to, and spare files.

use std::collections::BTreeMap;

use crate::{
    Error,
    wal::format::{SECTOR, SegmentId},
};
use quorate_store::files::{File, Files};
use quorate_types::{GroupId, LogIndex};

/// A segment, with the last entry of each group in it.
#[derive(Clone, Debug, Default)]
pub(super) struct Segment {
    pub(super) sequence: u64,
    pub(super) bytes: u64,
    pub(super) last: BTreeMap<GroupId, LogIndex>,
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
        close().map_err(|error| Error::io("close", files.path_of(&name), error))
    }

    /// Records that entries of a group up to `last` are in this segment.
    pub(super) fn note(&mut self, group: GroupId, last: LogIndex) {
        let known = self.last.entry(group).or_default();
        *known = last.max(*known);
    }

    /// Records that a group's entries from `from` on are void.
    pub(super) fn note_truncation(&mut self, group: GroupId, from: LogIndex) {
        if let Some(last) = self.last.get_mut(&group) {
            *last = from.previous().min(*last);
        }
    }
}

pub(super) fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}.wal")
}

pub(super) fn spare_name(sequence: u64) -> String {
    format!("{sequence:016x}.spare")
}
