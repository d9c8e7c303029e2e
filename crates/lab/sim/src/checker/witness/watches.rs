//! Checks watches: changes are delivered in order, once, with complete revisions, without gaps and
//! without invented changes.
//!
//! When a watch begins again, it is checked from its new start; earlier changes of an incomplete
//! revision do not count.

use std::collections::BTreeMap;

use crate::{
    checker::{
        describe,
        witness::{context::Checker, keys::Change},
    },
    history::{Call, Line},
};

/// The state of a watch.
struct Watch<'a> {
    name: String,
    key: &'a str,
    range_end: &'a str,
    after: u64,
    /// All changes up to this revision were delivered.
    through: u64,
    /// The revision that is being delivered, and its keys so far.
    revision: u64,
    keys: Vec<&'a str>,
    /// Whether the last change of the revision was delivered.
    complete: bool,
    /// The index of the next change that it may have to deliver.
    next: usize,
    /// The watch was rejected, and delivers nothing until it begins again.
    over: bool,
}

/// Checks all watches against the changes, which are ordered by revision.
pub(super) fn check_all(checker: &mut Checker<'_>, changes: &[Change<'_>]) {
    let mut watches: BTreeMap<u64, Watch<'_>> = BTreeMap::new();
    let history = checker.history;
    let mut compacted = if history.header.compacts { u64::MAX } else { 0 };
    for (at, line) in history.lines.iter().enumerate() {
        match line {
            Line::Call { call: Call::Compact { revision }, .. } => {
                compacted = compacted.max(*revision);
            }
            Line::WatchBegins { watch, key, range_end, after, .. } => {
                let name = format!("watch {watch}");
                checker.note_feed(&name);
                let begun = Watch {
                    name,
                    key,
                    range_end,
                    after: *after,
                    through: *after,
                    revision: *after,
                    keys: Vec::new(),
                    complete: true,
                    next: changes.partition_point(|change| change.revision <= *after),
                    over: false,
                };
                watches.insert(*watch, begun);
            }
            Line::WatchDelivered { watch, key, value, revision, last, .. } => {
                if let Some(watch) = begun(checker, &mut watches, *watch, at) {
                    let delivered = Delivery { key, value: value.as_deref(), revision: *revision };
                    watch.delivered(checker, changes, at, delivered, *last);
                    checker.counts.delivered_changes += 1;
                }
            }
            Line::WatchProgress { watch, revision, .. } => {
                if let Some(watch) = begun(checker, &mut watches, *watch, at) {
                    watch.progress(checker, changes, at, *revision);
                }
            }
            Line::WatchCompacted { watch, through, .. } => {
                if let Some(watch) = begun(checker, &mut watches, *watch, at) {
                    watch.check_compacted(checker, at, *through, compacted);
                }
            }
            _ => {}
        }
    }
}

fn begun<'w, 'a>(
    checker: &mut Checker<'_>,
    watches: &'w mut BTreeMap<u64, Watch<'a>>,
    number: u64,
    at: usize,
) -> Option<&'w mut Watch<'a>> {
    let name = format!("watch {number}");
    checker.note_feed(&name);
    let watch = watches.get_mut(&number);
    if watch.as_ref().is_none_or(|watch| watch.over) {
        checker.find_fed("watch-range", &name, at, "the watch had not started".into());
        return None;
    }
    watch
}

/// A delivered change.
#[derive(Clone, Copy)]
struct Delivery<'a> {
    key: &'a str,
    value: Option<&'a str>,
    revision: u64,
}

impl<'a> Watch<'a> {
    fn covers(&self, key: &str) -> bool {
        key >= self.key && key < self.range_end
    }

    fn delivered(
        &mut self,
        checker: &mut Checker<'_>,
        changes: &[Change<'_>],
        at: usize,
        delivered: Delivery<'a>,
        last: bool,
    ) {
        let Delivery { key, revision, .. } = delivered;
        let mut wrong = |rule, why: String| checker.find_fed(rule, &self.name, at, why);
        if !self.covers(key) || revision <= self.after {
            let range = format!("{:?}..{:?} after {}", self.key, self.range_end, self.after);
            wrong("watch-range", format!("{key} at revision {revision} is not in {range}"));
            return;
        }
        if revision < self.revision || (revision <= self.through && revision != self.revision) {
            let why = format!("revision {revision} follows revision {}", self.revision);
            let rule = if revision <= self.through && revision > self.revision {
                "watch-progress"
            } else {
                "watch-order"
            };
            return wrong(rule, why);
        }
        if revision == self.revision {
            if self.keys.contains(&key) {
                return wrong(
                    "watch-order",
                    format!("{key} at revision {revision} was reported twice"),
                );
            }
            if self.complete {
                let why = format!("revision {revision} has changes after its last one");
                return wrong("watch-atomic", why);
            }
        } else {
            if !self.complete {
                let why = format!(
                    "revision {revision} was reported before revision {} was complete",
                    self.revision
                );
                wrong("watch-atomic", why);
            }
            self.check_gap(checker, changes, at, revision.saturating_sub(1));
            self.revision = revision;
            self.complete = false;
            self.keys.clear();
        }
        self.keys.push(key);
        self.check_value(checker, changes, at, delivered);
        if last {
            self.complete = true;
            self.check_missing_of_revision(checker, changes, at);
            self.through = revision;
        }
    }

    /// Checks that a delivered value was written at that revision.
    fn check_value(
        &self,
        checker: &mut Checker<'_>,
        changes: &[Change<'_>],
        at: usize,
        delivered: Delivery<'_>,
    ) {
        let Delivery { key, value, revision } = delivered;
        let place = changes.binary_search_by(|one| (one.revision, one.key).cmp(&(revision, key)));
        let what = |value: Option<&str>| match value {
            Some(value) => format!("{key} = {value:?}"),
            None => format!("{key} deleted"),
        };
        match place {
            Ok(place) if changes[place].value == value => {}
            Ok(place) => {
                let change = &changes[place];
                let why = format!(
                    "at revision {revision} it reported {}, but the change was {}, by {}",
                    what(value),
                    what(change.value),
                    checker.ops[change.op].describe()
                );
                checker.find_fed("watch-value", &self.name, at, why);
            }
            // The check of keys has already reported values that were never written.
            Err(_) if value.is_some() => {}
            Err(_) => {
                let why = format!("{} at revision {revision}, but no client did this", what(value));
                checker.find_fed("watch-value", &self.name, at, why);
            }
        }
    }

    /// Checks that every known change of the range up to a revision was delivered; delivered
    /// revisions are checked once they are complete.
    fn check_gap(&mut self, checker: &mut Checker<'_>, changes: &[Change<'_>], at: usize, to: u64) {
        while let Some(change) = changes.get(self.next).filter(|change| change.revision <= to) {
            self.next += 1;
            if change.revision > self.revision && change.sure && self.covers(change.key) {
                self.missing(checker, at, change);
            }
        }
    }

    fn check_missing_of_revision(
        &mut self,
        checker: &mut Checker<'_>,
        changes: &[Change<'_>],
        at: usize,
    ) {
        while let Some(change) = changes.get(self.next) {
            if change.revision > self.revision {
                break;
            }
            self.next += 1;
            let delivered = self.keys.contains(&change.key);
            if !delivered && change.sure && self.covers(change.key) {
                self.missing(checker, at, change);
            }
        }
    }

    fn missing(&self, checker: &mut Checker<'_>, at: usize, change: &Change<'_>) {
        let why = format!(
            "{} = {} at revision {} is missing; it was written by {}",
            change.key,
            describe::value(change.value),
            change.revision,
            checker.ops[change.op].describe()
        );
        checker.find_fed("watch-gap", &self.name, at, why);
    }

    fn progress(&mut self, checker: &mut Checker<'_>, changes: &[Change<'_>], at: usize, to: u64) {
        if !self.complete {
            let why =
                format!("progress was reported before revision {} was complete", self.revision);
            checker.find_fed("watch-atomic", &self.name, at, why);
        }
        if to < self.through {
            let why = format!("progress at revision {to} follows revision {}", self.through);
            return checker.find_fed("watch-progress", &self.name, at, why);
        }
        self.check_gap(checker, changes, at, to);
        self.through = to;
    }

    fn check_compacted(
        &mut self,
        checker: &mut Checker<'_>,
        at: usize,
        through: u64,
        compacted: u64,
    ) {
        self.over = true;
        if through > compacted {
            let why = format!(
                "it was refused as compacted through revision {through}, but clients requested \
                 compactions only through {compacted}"
            );
            checker.find_fed("watch-compacted", &self.name, at, why);
        } else if through < self.through {
            let why = format!(
                "it was refused as compacted through revision {through}, but had already reported \
                 everything up to {}",
                self.through
            );
            checker.find_fed("watch-compacted", &self.name, at, why);
        }
    }
}
