//! The log that archives still need (decision 77). Each member learns that from its own state.
//!
//! An archive counts as an absent member, so the limits of decision 24 apply. Nothing here delays a write.

use quorate_raft::Need;
use quorate_state_machine::ArchiveRecord;
use quorate_types::{Duration, Instant, LogIndex};

/// An archive that lacks entries and reports no progress for this long has stopped.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// An index after which an archive needs the log.
#[derive(Clone, Copy, Debug)]
struct Position {
    after: LogIndex,
    /// Later entries make the archive report again.
    complete_through: LogIndex,
    /// Since when there are such entries.
    behind_since: Option<Instant>,
}

/// The positions of all archives.
#[derive(Debug, Default)]
pub(super) struct Archives(Vec<Position>);

impl Archives {
    pub(super) fn set(&mut self, records: &[ArchiveRecord]) {
        let mut positions = Vec::new();
        for record in records {
            for after in record.needs_log_after() {
                let complete_through = record.complete_through().max(after);
                let same = self.0.iter().find(|known| known.complete_through == complete_through);
                let behind_since = same.and_then(|known| known.behind_since);
                positions.push(Position { after, complete_through, behind_since });
            }
        }
        self.0 = positions;
    }

    pub(super) fn applied(&mut self, now: Instant, index: LogIndex) {
        for position in self.0.iter_mut().filter(|position| position.complete_through < index) {
            position.behind_since.get_or_insert(now);
        }
    }

    /// What they need of a log that begins after `origin`. A range without its start is useless.
    pub(super) fn needs(&self, origin: LogIndex) -> impl Iterator<Item = (LogIndex, Need)> {
        let usable = self.0.iter().filter(move |position| position.after >= origin);
        usable.map(|position| (position.after, Need::Absent))
    }

    /// Whether an archive that makes progress would get a gap if the log were cut at `through`.
    pub(super) fn would_miss(&self, now: Instant, origin: LogIndex, through: LogIndex) -> bool {
        self.0.iter().any(|position| {
            (origin..through).contains(&position.after)
                && position.behind_since.is_none_or(|since| now.since(since) < PROGRESS_TIMEOUT)
        })
    }
}
