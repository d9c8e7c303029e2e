//! The findings of one source, in bounded memory, and the list that a caller sees of them.
//!
//! Each code of each tenant has a share of the memory and of the list, so that no flood hides another
//! problem. Findings beyond a share are only counted. A caller's list and counts have only what it may read.

use std::collections::BTreeMap;

use super::source::{Audience, Delay, Finding, Page};
use quorate_proto::{
    auth::v1::{Access, Kind},
    cluster::v1::{OmittedProblems, Problem, ProblemCode, ProblemScope, Unchecked},
};
use quorate_state_machine::{Names, RequiredAccess, Rights};
use quorate_types::{LogIndex, LogTime};

/// The most problems of one code in a list.
pub(super) const LISTED_PER_CODE: usize = 100;
/// The most findings that are kept of one code of one tenant.
pub(super) const KEPT_PER_SHARE: usize = 1_000;
/// Once a source has this many findings, a share grows only to [`KEPT_PER_SHARE_MIN`].
const KEPT_PER_SOURCE: usize = 5_000;
const KEPT_PER_SHARE_MIN: usize = 10;

/// The problems of applications that a caller sees.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) problems: Vec<Problem>,
    pub(crate) omitted: Vec<OmittedProblems>,
    pub(crate) unchecked: Vec<Unchecked>,
}

impl Found {
    pub(super) fn add_unchecked(&mut self, reason: String) {
        self.unchecked.push(Unchecked::new(ProblemScope::Application, reason));
    }
}

/// The last progress of an object, such as a group's position. A change restarts its delay.
#[derive(Clone, Copy, Debug)]
struct Mark {
    progress: Option<u64>,
    since: LogTime,
}

#[derive(Debug)]
struct Entry {
    finding: Finding,
    first_seen: LogTime,
    mark: Mark,
    is_listed: bool,
    /// Whether the current round has reported it.
    is_confirmed: bool,
}

/// The findings of one code of one tenant.
#[derive(Debug, Default)]
struct Share {
    entries: BTreeMap<String, Entry>,
    /// How many findings the last round could not keep.
    dropped_last_round: u64,
    /// How many findings the current round could not keep so far.
    dropped_this_round: u64,
    /// The kind of names by which the dropped findings are authorized.
    kind: Option<Kind>,
}

/// The findings of a source, by code and namespace. Names outside of namespaces share the empty one.
#[derive(Debug, Default)]
pub(super) struct Board {
    shares: BTreeMap<(ProblemCode, String), Share>,
    count: usize,
    /// Whether a round has examined a state, so that a new finding is a change.
    has_baseline: bool,
}

impl Board {
    /// Records a finding of the current round. The page learns when one that is delayed is due.
    pub(super) fn add(&mut self, namespace: String, finding: Finding, page: &mut Page) {
        let share = self.shares.entry((finding.problem.code(), namespace)).or_default();
        let now = page.now();
        let since = finding.problem.since.map(LogTime::from_timestamp);
        let known = share.entries.remove(&finding.problem.object);
        let limit = if self.count < KEPT_PER_SOURCE { KEPT_PER_SHARE } else { KEPT_PER_SHARE_MIN };
        if known.is_none() && share.entries.len() >= limit {
            // Without an entry, the node cannot know whether a count has changed.
            let (Delay::Age(age) | Delay::Observed(age, _)) = finding.delay else { return };
            share.dropped_this_round +=
                u64::from(since.is_none_or(|since| page.is_older(since, age)));
            if let Audience::Readers(kind, _) = finding.audience {
                share.kind = Some(kind);
            }
            return;
        }
        self.count += usize::from(known.is_none());
        let first_seen = known.as_ref().map_or(now, |entry| entry.first_seen.min(now));
        let mut mark = known.map_or(Mark { progress: None, since: now }, |entry| entry.mark);
        let is_listed = match finding.delay {
            Delay::Age(age) if age.is_zero() => true,
            Delay::Age(age) => page.is_older(since.unwrap_or(first_seen), age),
            Delay::Observed(age, seen) => {
                if (seen.is_some() && seen != mark.progress) || now < mark.since {
                    mark = Mark { progress: seen, since: now };
                }
                page.is_older(mark.since, age)
            }
            Delay::Recent(age, count) => {
                if mark.progress != Some(count) {
                    let since = if self.has_baseline { now } else { now.before(age) };
                    mark = Mark { progress: Some(count), since };
                }
                !page.is_older(mark.since, age)
            }
        };
        let entry = Entry { finding, first_seen, mark, is_listed, is_confirmed: true };
        share.entries.insert(entry.finding.problem.object.clone(), entry);
    }

    /// Starts a round, also after one that has failed.
    pub(super) fn begin_round(&mut self) {
        for share in self.shares.values_mut() {
            share.dropped_this_round = 0;
            share.entries.values_mut().for_each(|entry| entry.is_confirmed = false);
        }
    }

    /// Removes what the round that began at this index has not reported.
    /// Returns whether another round could keep more findings.
    pub(super) fn end_round(&mut self, index: LogIndex) -> bool {
        // A new member has no state before its first snapshot.
        self.has_baseline = !index.is_zero();
        self.shares.retain(|_, share| {
            share.entries.retain(|_, entry| entry.is_confirmed);
            share.dropped_last_round = share.dropped_this_round;
            !share.entries.is_empty() || share.dropped_last_round > 0
        });
        let before = self.count;
        self.count = self.shares.values().map(|share| share.entries.len()).sum();
        self.count < before && self.shares.values().any(|share| share.dropped_last_round > 0)
    }

    /// Adds what a caller sees; `None` sees all.
    pub(super) fn list(&self, rights: Option<&Rights>, found: &mut Found) {
        let mut codes = BTreeMap::<ProblemCode, (Vec<(usize, &Entry)>, u64)>::new();
        for ((code, namespace), share) in &self.shares {
            let (ranked, count) = codes.entry(*code).or_default();
            let visible = share.entries.values().filter(|entry| {
                entry.is_listed
                    && rights.is_none_or(|rights| entry.finding.audience.includes(rights))
            });
            for (rank, entry) in visible.enumerate() {
                *count += 1;
                ranked.extend((rank < LISTED_PER_CODE).then_some((rank, entry)));
            }
            let dropped = share.dropped_last_round.max(share.dropped_this_round);
            match rights.filter(|rights| dropped > 0 && !share.is_readable(namespace, rights)) {
                None => *count += dropped,
                Some(rights) if rights.home().map_or("", |home| &*home.name) == namespace => {
                    let code = code.name();
                    found.add_unchecked(format!("there are too many problems {code} to keep all"));
                }
                Some(_) => {}
            }
        }
        for (code, (mut ranked, count)) in codes {
            // Tenants take turns.
            ranked.sort_by_key(|(rank, _)| *rank);
            ranked.truncate(LISTED_PER_CODE);
            if let count @ 1.. = count - ranked.len() as u64 {
                found.omitted.push(OmittedProblems { code: code.into(), count });
            }
            found.problems.extend(ranked.into_iter().map(|(_, entry)| entry.shown(rights)));
        }
    }
}

impl Share {
    /// Whether a caller may read every object that the share could have.
    fn is_readable(&self, namespace: &str, rights: &Rights) -> bool {
        let prefix = if namespace.is_empty() { String::new() } else { format!("{namespace}/") };
        let all = |kind| RequiredAccess::new(Access::Read, kind, Names::prefix(&prefix));
        self.kind.is_some_and(|kind| rights.allows(&all(kind)))
    }
}

impl Entry {
    fn shown(&self, rights: Option<&Rights>) -> Problem {
        let mut problem = self.finding.problem.clone();
        problem.since.get_or_insert(self.first_seen.to_timestamp());
        if let Some((quote, needs)) = &self.finding.quote
            && rights.is_none_or(|rights| needs.iter().all(|wanted| rights.allows(wanted)))
        {
            problem.summary += quote;
        }
        problem
    }
}
