//! The shared data of the checks: the known revisions at each call, and the operation that made each
//! revision.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    checker::{
        Counts, Finding, Part, Report, Verdict,
        black_box::{Group, Kind, split},
        ops::{End, Op},
    },
    history::{Answer, Call, History, Line},
};

/// The maximum number of reported violations.
const FINDINGS_MAX: usize = 100;

/// A known revision, and its source.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Floor {
    pub(super) revision: u64,
    /// The operation whose response contained it; `None` for a watch.
    op: Option<usize>,
}

/// The revision counters. What holds for each of them also holds if a history has only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Counter {
    Keys,
    Coordination,
}

impl Counter {
    /// The counter of the revision in the response to a call.
    pub(super) const fn of(call: &Call) -> Self {
        match call {
            Call::Get { .. }
            | Call::Put { .. }
            | Call::Delete { .. }
            | Call::Cas { .. }
            | Call::Txn { .. }
            | Call::Compact { .. }
            | Call::Bind { .. }
            | Call::Clear { .. }
            | Call::OpenSession { .. }
            | Call::CloseSession { .. } => Self::Keys,
            _ => Self::Coordination,
        }
    }
}

/// The kind of operation that made a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Maker {
    /// An operation with its own revision.
    Entry(usize),
    /// A release, which may also grant the lock to the next waiter.
    Release(usize),
    /// A grant; an event that ends several holds grants several locks at once.
    Grant(usize),
}

/// The shared data of the checks.
pub(super) struct Checker<'a> {
    pub(super) history: &'a History,
    pub(super) ops: Vec<Op<'a>>,
    /// The known revision at each call, of the call's own counter.
    pub(super) floors: Vec<Floor>,
    /// The known coordination revision at each call.
    pub(super) coordination_floors: Vec<u64>,
    pub(super) counts: Counts,
    makers: BTreeMap<(Counter, u64), Maker>,
    findings: Vec<Finding>,
    placed: BTreeSet<usize>,
    /// Watches and subscriptions, with the number of their lines.
    feeds: BTreeMap<String, usize>,
    /// Watches and subscriptions with a violation.
    broken_feeds: BTreeSet<String>,
}

impl<'a> Checker<'a> {
    pub(super) fn new(history: &'a History, ops: Vec<Op<'a>>) -> Self {
        let (floors, coordination_floors) = floors(history, &ops);
        let counts = Counts::of(&ops);
        Self {
            history,
            ops,
            floors,
            coordination_floors,
            counts,
            makers: BTreeMap::new(),
            findings: Vec::new(),
            placed: BTreeSet::new(),
            feeds: BTreeMap::new(),
            broken_feeds: BTreeSet::new(),
        }
    }

    /// Records a violation that an operation shows.
    pub(super) fn find(
        &mut self,
        rule: &'static str,
        op: usize,
        why: impl core::fmt::Display,
        legal: Vec<String>,
    ) {
        let op = &self.ops[op];
        let line = if op.returned == usize::MAX { op.called } else { op.returned };
        self.findings.push(Finding {
            rule,
            message: format!("{}: {why}", op.describe()),
            op: Some(op.id),
            line: Some(line),
            legal,
        });
    }

    /// Records a violation that a watch or a subscription shows.
    pub(super) fn find_fed(&mut self, rule: &'static str, feed: &str, line: usize, why: String) {
        self.broken_feeds.insert(feed.to_owned());
        let time = self.history.lines.get(line).map_or(0, Line::time);
        let message = format!("{feed} ({}): {why}", super::super::describe::time(time));
        self.findings.push(Finding {
            rule,
            message,
            op: None,
            line: Some(line),
            legal: Vec::new(),
        });
    }

    /// Counts a line of a watch or a subscription.
    pub(super) fn note_feed(&mut self, feed: &str) {
        match self.feeds.get_mut(feed) {
            Some(lines) => *lines += 1,
            None => {
                self.feeds.insert(feed.to_owned(), 1);
            }
        }
    }

    /// Records that the effect of an operation with an unknown outcome was observed.
    pub(super) fn note_placed(&mut self, op: usize) {
        self.placed.insert(op);
    }

    /// Records that an operation made its own revision.
    pub(super) fn note_entry(&mut self, revision: u64, op: usize) {
        self.note_maker(revision, Maker::Entry(op));
    }

    fn note_maker(&mut self, revision: u64, maker: Maker) {
        use Maker::{Entry, Grant, Release};
        let (Entry(op) | Release(op) | Grant(op)) = maker;
        let counter = Counter::of(self.ops[op].call);
        let Some(before) = self.makers.insert((counter, revision), maker) else { return };
        let (mut one, mut two) = match (before, maker) {
            (Grant(_), Grant(_)) => return,
            (Release(_), Grant(_)) | (Grant(_), Release(_)) => return,
            (Entry(one) | Release(one) | Grant(one), Entry(two) | Release(two) | Grant(two)) => {
                (one, two)
            }
        };
        if one == two {
            return;
        }
        if self.ops[one].returned > self.ops[two].returned {
            core::mem::swap(&mut one, &mut two);
        }
        let why = format!("revision {revision} was made by {}", self.ops[one].describe());
        self.find("revision-unique", two, why, Vec::new());
    }

    /// Records the revisions that operations made according to their responses.
    pub(super) fn note_entries(&mut self) {
        for at in 0..self.ops.len() {
            let Some(Stamp { revision, writes: true }) = stamp(&self.ops[at]) else { continue };
            let maker = match self.ops[at].call {
                Call::Acquire { .. } | Call::Contend { .. } => Maker::Grant(at),
                Call::Release { .. } => Maker::Release(at),
                _ => Maker::Entry(at),
            };
            self.note_maker(revision, maker);
        }
    }

    /// Checks that an operation that returned before a call is not ordered after it.
    pub(super) fn check_order(&mut self) {
        for at in 0..self.ops.len() {
            let op = &self.ops[at];
            if matches!(op.call, Call::Get { stale: true, .. }) {
                continue;
            }
            let Some(Stamp { revision, writes }) = stamp(op) else { continue };
            let floor = self.floors[at];
            if revision < floor.revision || (writes && revision == floor.revision) {
                let by = self.known_by(floor);
                let legal = if writes { "above" } else { "from" };
                let legal = vec![format!("a revision {legal} {}", floor.revision)];
                let why = format!("revision {} was known before the call, by {by}", floor.revision);
                self.find("real-time-order", at, why, legal);
            }
        }
    }

    /// Which operation knew a revision, as text.
    pub(super) fn known_by(&self, floor: Floor) -> String {
        floor.op.map_or_else(|| "a watch".to_owned(), |op| self.ops[op].describe())
    }

    /// Checks that a client's stale reads never go back to an older revision.
    pub(super) fn check_stale_reads(&mut self) {
        let mut last: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for at in 0..self.ops.len() {
            let op = self.ops[at];
            let (Call::Get { stale: true, .. }, Some(Stamp { revision, .. })) =
                (op.call, stamp(&op))
            else {
                continue;
            };
            let reads = last.entry(op.client).or_default();
            let seen = |read: &usize| {
                let read = &self.ops[*read];
                match stamp(read) {
                    Some(stamp) if read.before(&op) => stamp.revision,
                    _ => 0,
                }
            };
            let floor = reads.iter().map(seen).max().unwrap_or(0);
            // A client has one open call at a time, so only the last few reads can overlap.
            if reads.len() > 4 {
                reads.sort_by_key(|read| stamp(&self.ops[*read]).map(|stamp| stamp.revision));
                reads.drain(..reads.len() - 4);
            }
            reads.push(at);
            if revision < floor {
                let why = format!("the client had read at revision {floor} before");
                let legal = vec![format!("a revision from {floor}")];
                self.find("stale-read-goes-back", at, why, legal);
            }
        }
    }

    pub(super) fn report(mut self) -> Report {
        self.counts.placed = self.placed.len() as u64;
        let broken: BTreeSet<u64> = self.findings.iter().filter_map(|found| found.op).collect();
        let mut parts: Vec<Part> =
            split(&self.ops).into_iter().map(|(name, group)| part(name, &group, &broken)).collect();
        for (name, lines) in &self.feeds {
            let broken = self.broken_feeds.contains(name);
            let verdict = if broken { Verdict::Illegal } else { Verdict::Legal };
            let name = name.clone();
            let operations = *lines;
            parts.push(Part { name, operations, verdict, why: None, order: Vec::new() });
        }
        self.findings.sort_by_key(|found| found.line);
        self.findings.truncate(FINDINGS_MAX);
        Report::new(self.findings, parts, self.counts)
    }
}

fn part(name: String, group: &Group<'_>, broken: &BTreeSet<u64>) -> Part {
    let bare = group.ops.iter().filter(|op| lacks_stamp(op)).count();
    let (verdict, why) = if group.ops.iter().any(|op| broken.contains(&op.id)) {
        (Verdict::Illegal, None)
    } else if group.kind == Kind::Queue {
        (Verdict::Unknown, Some("the log witness does not check queues".to_owned()))
    } else if bare > 0 {
        (Verdict::Unknown, Some(format!("{bare} answers have no revision")))
    } else {
        (Verdict::Legal, None)
    };
    Part { name, operations: group.ops.len(), verdict, why, order: Vec::new() }
}

/// Whether a response should have a revision but does not.
fn lacks_stamp(op: &Op<'_>) -> bool {
    let End::Ok(answer) = op.end else { return false };
    let answer_carries = !matches!(
        answer,
        Answer::Renewed
            | Answer::Guarded { .. }
            | Answer::Dequeued { .. }
            | Answer::Appended { .. }
            | Answer::Events { .. }
            | Answer::Opened { .. }
    );
    answer_carries && stamp(op).is_none() && !matches!(op.call, Call::CloseSession { .. })
}

/// The position of a response in the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) revision: u64,
    /// Whether the operation certainly made this revision.
    pub(super) writes: bool,
}

/// The position of a response, if it has one.
pub(super) fn stamp(op: &Op<'_>) -> Option<Stamp> {
    let End::Ok(answer) = op.end else { return None };
    let (revision, writes) = match answer {
        Answer::Got { revision, .. }
        | Answer::Described { revision, .. }
        | Answer::Resolved { revision, .. }
        | Answer::Opened { revision, .. } => (*revision, false),
        Answer::Done { revision } => {
            let writes = matches!(
                op.call,
                Call::Put { .. } | Call::Release { .. } | Call::Deregister { .. }
            );
            (*revision, writes)
        }
        Answer::Deleted { existed, revision } => (*revision, *existed),
        Answer::Swapped { swapped, revision } => (*revision, *swapped),
        Answer::Txn { succeeded, revision, .. } => {
            let puts = match op.call {
                Call::Txn { changes, .. } => changes.iter().any(|change| change.value.is_some()),
                _ => false,
            };
            (*revision, *succeeded && puts)
        }
        Answer::Acquired { fencing_token, .. } => (Some(*fencing_token), true),
        Answer::Registered { revision } => (*revision, true),
        Answer::Renewed
        | Answer::Guarded { .. }
        | Answer::Dequeued { .. }
        | Answer::Appended { .. }
        | Answer::Events { .. }
        | Answer::Fetched { .. } => (None, false),
    };
    revision.map(|revision| Stamp { revision, writes })
}

/// The largest known revisions at each call: of its own counter, and the coordination revision.
fn floors(history: &History, ops: &[Op<'_>]) -> (Vec<Floor>, Vec<u64>) {
    let mut returns: Vec<(usize, usize)> = ops
        .iter()
        .enumerate()
        .filter(|(_, op)| op.returned != usize::MAX)
        .map(|(at, op)| (op.returned, at))
        .collect();
    returns.sort_unstable();
    let mut returns = returns.into_iter().peekable();
    let mut calls = ops.iter().peekable();
    let mut floors = Vec::with_capacity(ops.len());
    let mut floor = [Floor::default(); 2];
    for (at, line) in history.lines.iter().enumerate() {
        if let Some(op) = calls.next_if(|op| op.called == at) {
            let coordination = floor[Counter::Coordination as usize].revision;
            floors.push((floor[Counter::of(op.call) as usize], coordination));
        }
        let known = match line {
            Line::Return { .. } => returns
                .next_if(|(line, _)| *line == at)
                .and_then(|(_, op)| Some((stamp(&ops[op])?.revision, Some(op)))),
            Line::WatchDelivered { revision, .. } | Line::WatchProgress { revision, .. } => {
                Some((*revision, None))
            }
            _ => None,
        };
        let Some((revision, op)) = known else { continue };
        let floor = &mut floor[op.map_or(Counter::Keys, |op| Counter::of(ops[op].call)) as usize];
        if revision > floor.revision {
            *floor = Floor { revision, op };
        }
    }
    floors.into_iter().unzip()
}
