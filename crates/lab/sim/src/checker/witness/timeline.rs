//! The known values of a key by revision, and the observations of the key.

use std::collections::BTreeMap;

/// The value of a key from a revision on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Version<'a> {
    pub(super) at: u64,
    /// `None` if the key did not exist.
    pub(super) value: Option<&'a str>,
    /// The operation that wrote it; `None` before the first write.
    pub(super) op: Option<usize>,
    /// Whether the change certainly happened: a deletion in a transaction may have had no effect.
    pub(super) sure: bool,
    /// Whether the revision is known; otherwise it is the latest possible one.
    pub(super) exact: bool,
}

const ABSENT: Version<'static> = Version { at: 0, value: None, op: None, sure: true, exact: true };

/// The values of a key.
#[derive(Debug, Default)]
pub(super) struct Timeline<'a> {
    versions: BTreeMap<u64, Version<'a>>,
    /// For versions whose end was not observed: the lowest revision at which they were gone.
    ended: BTreeMap<u64, u64>,
}

impl<'a> Timeline<'a> {
    /// Adds a version; returns the existing one at the same revision.
    pub(super) fn add(&mut self, version: Version<'a>) -> Option<Version<'a>> {
        if let Some(there) = self.versions.get(&version.at) {
            return Some(*there);
        }
        self.versions.insert(version.at, version);
        None
    }

    /// The version with this revision.
    pub(super) fn made_at(&self, revision: u64) -> Option<Version<'a>> {
        self.versions.get(&revision).copied()
    }

    /// The last known version at or below a revision.
    pub(super) fn at(&self, revision: u64) -> Version<'a> {
        self.versions.range(..=revision).next_back().map_or(ABSENT, |(_, version)| *version)
    }

    /// The revision at or below the given one at which a version was found to be gone.
    pub(super) fn ended(&self, version: Version<'_>, revision: u64) -> Option<u64> {
        self.ended.get(&version.at).copied().filter(|ended| *ended <= revision)
    }

    /// Records that a version was found to be gone.
    pub(super) fn end(&mut self, version: Version<'_>, revision: u64) {
        self.ended.entry(version.at).or_insert(revision);
    }

    /// All versions, by revision.
    pub(super) fn versions(&self) -> impl Iterator<Item = &Version<'a>> {
        self.versions.values()
    }
}

/// An observation of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What<'a> {
    /// The key had this value.
    Is(&'a str),
    /// The key had this value, written at this revision.
    IsOf(&'a str, u64),
    /// The key did not exist.
    Absent,
    /// The key existed.
    Present,
    /// The key did not have this value.
    Not(&'a str),
}

/// An observation of a key at a revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sight<'a> {
    pub(super) key: &'a str,
    pub(super) at: u64,
    pub(super) what: What<'a>,
    /// The operation that made the observation.
    pub(super) op: usize,
    /// The line of the observation.
    pub(super) line: usize,
    /// The rule that is violated if it is wrong.
    pub(super) rule: &'static str,
}
