//! The old part of the log, which is only on disk: which members need it, and its removal.
//!
//! These entries are committed, so the result of a read is valid however late it arrives. The core
//! never waits for one (decision 24).

use crate::{
    Entry, Needed, Raft, ReadLog, Ready,
    progress::{Progress, ProgressState},
    state::{LeaderState, Role},
};
use quorate_types::{Duration, LogIndex};

/// A member counts as catching up for this long after it last made progress.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a member needs old entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The member makes no progress, and may return.
    Absent,
    /// The member acknowledges entries.
    CatchingUp,
    /// The member will continue with these entries after the snapshot in flight.
    Snapshot,
}

/// The entries that are only on disk: those after `origin`, up to and including `evicted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredRange {
    /// The last index that was removed from the disk.
    pub origin: LogIndex,
    /// The last index that is not in memory.
    pub evicted: LogIndex,
}

impl Raft {
    /// For each member that can continue from this log, the index after which it needs the entries.
    /// A follower keeps what its leader keeps, because it may lead before the member has caught up.
    #[must_use]
    pub fn needs(&self) -> Vec<(LogIndex, Need)> {
        let origin = self.log.origin().index;
        if let Role::Leader(leading) = &self.role {
            return self.needs_of(leading).collect();
        }
        // The leader may not have noticed yet that a member is absent.
        let absent = self.lost.keys().any(|&peer| self.membership.contains(peer));
        let unknown = absent
            || self.leader().is_none()
            || (!self.needed.by_absent.is_zero() && self.needed.by_absent <= origin);
        let announced = self.announced().filter(|&(after, _)| after >= origin);
        announced.chain(unknown.then_some((origin, Need::Absent))).collect()
    }

    fn announced(&self) -> impl Iterator<Item = (LogIndex, Need)> {
        let Needed { by_absent, by_catching_up, after_snapshot } = self.needed;
        [
            (by_absent, Need::Absent),
            (by_catching_up, Need::CatchingUp),
            (after_snapshot, Need::Snapshot),
        ]
        .into_iter()
        .filter(|(first, _)| !first.is_zero())
        .map(|(first, need)| (first.previous(), need))
    }

    fn needs_of(&self, leading: &LeaderState) -> impl Iterator<Item = (LogIndex, Need)> {
        let origin = self.log.origin().index;
        let is_recent = |at| self.now.since(at) < CATCH_UP_TIMEOUT;
        let need = move |member: &Progress| {
            let has = member.matched.max(member.installed);
            match (&member.state, member.advanced_at) {
                // The member has just reported a snapshot that an earlier leader is still sending.
                (ProgressState::Snapshot { failed: false, .. }, Some(at))
                    if is_recent(at) && has > member.matched && has >= origin =>
                {
                    (has, Need::Snapshot)
                }
                (&ProgressState::Snapshot { failed: false, through, .. }, _) => {
                    (through, Need::Snapshot)
                }
                (_, Some(at)) if is_recent(at) => (has, Need::CatchingUp),
                (_, Some(_)) => (has, Need::Absent),
                (_, None) => (origin, Need::Absent),
            }
        };
        // Until a member reports progress, it may continue what the previous leader began.
        let members = leading.progress.values();
        let inherits =
            is_recent(self.needed_at) && members.clone().any(|member| member.advanced_at.is_none());
        let inherited = if inherits { Some(self.announced()) } else { None };
        let needs = members.map(need).chain(inherited.into_iter().flatten());
        needs.filter(move |&(after, _)| after >= origin)
    }

    /// The needed entries that a leader announces in its heartbeats.
    pub(crate) fn first_needed(&self) -> Needed {
        let mut needed = Needed::default();
        let Role::Leader(leading) = &self.role else { return needed };
        for (after, need) in self.needs_of(leading) {
            let first = match need {
                Need::Absent => &mut needed.by_absent,
                Need::CatchingUp => &mut needed.by_catching_up,
                Need::Snapshot => &mut needed.after_snapshot,
            };
            if first.is_zero() || after < *first {
                *first = after.next();
            }
        }
        needed
    }

    /// The part of the log that is only on disk.
    #[must_use]
    pub const fn stored(&self) -> StoredRange {
        StoredRange { origin: self.log.origin().index, evicted: self.log.start().index }
    }

    pub(crate) fn on_log_read(&mut self, read: ReadLog, entries: &[Entry], ready: &mut Ready) {
        let is_ours = |entry: &Entry, offset: u64| {
            entry.index == read.from.forward(offset)
                && self.log.term(entry.index) == Some(entry.term)
        };
        let is_kept = read.from >= self.log.first_index();
        let is_valid = is_kept
            && !entries.is_empty()
            && entries.iter().zip(0..).all(|(entry, offset)| is_ours(entry, offset));
        if is_kept && !is_valid {
            // Without the unreadable part, the member gets a snapshot.
            self.on_purge(read.through, ready);
        }
        self.send_stored(read, if is_valid { entries } else { &[] }, ready);
    }

    pub(crate) fn on_purge(&mut self, through: LogIndex, ready: &mut Ready) {
        let through = through.min(self.applied);
        if through >= self.log.first_index() {
            self.log.purge(through);
            if let Role::Leader(leading) = &mut self.role {
                leading.progress.values_mut().for_each(|progress| progress.on_purged(&self.log));
            }
            ready.purged = Some(self.log.origin());
        }
    }
}
