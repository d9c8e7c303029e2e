//! How much history of keys must be kept and how much may be, from the log time of every revision.

use crate::invariants::Broken;
use quorate_proto::kv::v1::{Retention, retention::Limit};
use quorate_state_machine::Head;
use quorate_types::{Duration, LogTime};

/// The lowest and the highest compact revision that a retention allows.
struct Bounds {
    least: u64,
    most: u64,
}

#[derive(Debug)]
pub(super) struct Retained {
    pub(super) retention: Retention,
    /// When the retention last changed. The history from before counts from then.
    since: LogTime,
    /// The time of each entry, and the newest revision after it.
    entries: Vec<(LogTime, u64)>,
}

impl Retained {
    pub(super) fn new(revisions: u64) -> Self {
        let retention = Retention { limit: Some(Limit::Revisions(revisions)) };
        Self { retention, since: LogTime::ZERO, entries: Vec::new() }
    }

    pub(super) fn has_changed(&self) -> bool {
        self.since != LogTime::ZERO
    }

    /// The last entry since the setting that is at least so old.
    fn older_than(&self, age: Duration, now: LogTime) -> Option<(LogTime, u64)> {
        let entry = self.entries.iter().rfind(|(at, _)| now.since(*at) >= age);
        entry.filter(|(at, _)| *at >= self.since).copied()
    }

    /// The revisions up to which history may be compacted. Compaction may lag by a tenth of the limit.
    fn bounds(&self, head: &Head) -> Bounds {
        let newest = head.kv.revision.value();
        match self.retention.limit {
            None => Bounds { least: 0, most: 0 },
            Some(Limit::Revisions(count)) => Bounds {
                least: newest.saturating_sub(count + count / 10),
                most: newest.saturating_sub(count),
            },
            Some(Limit::Bytes(_)) => unreachable!("no simulated user sets a size"),
            Some(Limit::Age(age)) => {
                let age = Duration::try_from(age).expect("the command was valid");
                // Time passes only with entries, so the tenth counts back from one of them.
                let aged = self.older_than(age, head.time);
                let overdue = aged.and_then(|(at, _)| self.older_than(age / 10, at));
                Bounds {
                    least: overdue.map_or(0, |(_, revision)| revision),
                    most: aged.map_or(0, |(_, revision)| revision),
                }
            }
        }
    }

    /// Checks an entry, whose command has compacted up to `asked` or has set a retention.
    pub(super) fn follow(
        &mut self,
        before: &Head,
        head: &Head,
        asked: u64,
        set: Option<Retention>,
    ) -> Result<(), Broken> {
        self.entries.push((head.time, head.kv.revision.value()));
        // The old retention applies until the command.
        let earlier = self.bounds(head).most;
        if let Some(retention) = set.filter(|new| *new != self.retention) {
            self.retention = retention;
            self.since = head.time;
        }
        let Bounds { least, most } = self.bounds(head);
        let known = before.kv.compact_revision.value().max(asked);
        let allowed = least.max(known)..=most.max(earlier).max(known);
        if allowed.contains(&head.kv.compact_revision.value()) {
            return Ok(());
        }
        let message = format!(
            "at {:?}, {:?} is not compacted within {allowed:?}, as {:?} since {:?} demands",
            head.time, head.kv, self.retention, self.since
        );
        Err(Broken::new("retention-holds", message))
    }
}
