//! The faults that should be in force, and how a node differs from that.
//!
//! Ending a fault undoes nothing by itself: nodes and processes are made to follow what remains. So
//! overlapping faults compose, a restarted node gets its rules again, and a lost request is repeated.
//! Faults of other clients are adopted, so that they are shown and can be ended. No I/O happens here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{
    fault::{Error, FaultKind, FaultRequest, Rule, RuleId},
    feed::Feed,
};
use quorate_proto::cluster::v1::ObserveResponse;
use quorate_timeline::{Fault, Note, What};

/// The maximum number of active faults.
const FAULTS_MAX: usize = 32;

/// How long a restarted node stays down, in milliseconds.
const RESTART_MS: u64 = 500;

/// How long a fault is remembered after its planned end, in milliseconds.
const REMEMBER_MS: f64 = 10_000.0;

/// The state that faults demand of a process; the greater one wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Process {
    #[default]
    Running,
    Paused,
    Killed,
}

/// A change that a node needs.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Add { fault: u64, rule: Rule, lease: Duration },
    Clear(RuleId),
}

/// The faults of a cluster.
#[derive(Debug)]
pub(super) struct DesiredFaults {
    feed: Arc<Feed>,
    /// A rule's tag is this random number plus the id of its fault.
    tags: u64,
    last: u64,
    entries: BTreeMap<u64, Entry>,
    /// The nodes that must be killed once, however short their fault is.
    pending_kills: BTreeSet<u64>,
}

#[derive(Debug)]
struct Entry {
    shown: Fault,
    /// `None` for an adopted fault.
    kind: Option<FaultKind>,
    /// Where its rules were seen: node, boot and number.
    seen: Vec<(u64, u64, RuleId)>,
    forget_at: f64,
    failure: Option<String>,
}

impl DesiredFaults {
    pub(super) fn new(feed: Arc<Feed>) -> Self {
        Self {
            feed,
            tags: quorate_runtime::seed(),
            last: 0,
            entries: BTreeMap::new(),
            pending_kills: BTreeSet::new(),
        }
    }

    /// Begins a fault and returns its id.
    pub(super) fn add(
        &mut self,
        request: FaultRequest,
        members: &BTreeSet<u64>,
    ) -> Result<u64, Error> {
        request.check(members)?;
        if self.active().count() >= FAULTS_MAX {
            return Err(Error::Invalid(format!("{FAULTS_MAX} faults are active; end some first")));
        }
        let FaultRequest { kind, mut for_ms } = request;
        if let FaultKind::Restart { .. } = kind {
            for_ms = for_ms.min(RESTART_MS);
        }
        if let FaultKind::Kill { node } | FaultKind::Restart { node } = kind {
            self.pending_kills.insert(node);
        }
        Ok(self.begin(kind.shown(members), Some(kind), Duration::from_millis(for_ms)).shown.id)
    }

    /// Ends a fault, unless it has ended.
    pub(super) fn end(&mut self, id: u64) -> Result<(), Error> {
        if !(1..=self.last).contains(&id) {
            return Err(Error::NotFound(format!("there is no fault {id}")));
        }
        self.end_if(|entry| entry.shown.id == id);
        Ok(())
    }

    pub(super) fn end_all(&mut self) {
        self.end_if(|_| true);
    }

    /// Ends the faults that cannot be carried out, chosen by id and kind.
    pub(super) fn fail(&mut self, which: impl Fn(u64, FaultKind) -> bool, why: &str) {
        self.end_if(|entry| {
            entry.failure =
                entry.kind.filter(|kind| which(entry.shown.id, *kind)).map(|_| why.to_owned());
            entry.failure.is_some()
        });
        self.feed.emit(What::Note(Note { text: why.to_owned(), step: false }));
    }

    pub(super) fn failure(&self, id: u64) -> Option<String> {
        self.entries.get(&id)?.failure.clone()
    }

    /// The processes that must not run now. The caller carries this out.
    pub(super) fn take_demands(&mut self) -> BTreeMap<u64, Process> {
        let pending = std::mem::take(&mut self.pending_kills);
        let mut demands: BTreeMap<_, _> =
            pending.into_iter().map(|node| (node, Process::Killed)).collect();
        for (_, kind) in self.active() {
            let (node, state) = match kind {
                FaultKind::Kill { node } | FaultKind::Restart { node } => (node, Process::Killed),
                FaultKind::Pause { node } => (node, Process::Paused),
                _ => continue,
            };
            let demand = demands.entry(node).or_default();
            *demand = state.max(*demand);
        }
        demands
    }

    /// Compares the rules of a node with the book, and returns what must change in the node.
    pub(super) fn compare(
        &mut self,
        node: u64,
        seen: &ObserveResponse,
        members: &BTreeSet<u64>,
    ) -> Vec<Step> {
        let now = self.feed.now();
        self.entries.retain(|_, entry| entry.forget_at > now);
        let rules = Rule::all(seen);
        // A rule that has vanished from a running node was cleared, as by `quorate lab heal`.
        self.end_if(|entry| {
            entry.seen.iter().filter(|(at, ..)| *at == node).any(|(_, boot, id)| {
                if *boot == seen.boot {
                    rules.iter().all(|rule| rule.0 != *id)
                } else {
                    entry.kind.is_none()
                }
            })
        });
        let mut missing = Vec::new();
        for (fault, kind) in self.active() {
            let lease = Duration::from_millis((fault.until - now).ceil() as u64);
            let wanted = kind.rules(node, members, self.tags.wrapping_add(fault.id));
            missing.extend(wanted.into_iter().map(|rule| (fault.id, rule, lease)));
        }
        for entry in self.entries.values_mut().filter(|entry| entry.kind.is_some()) {
            entry.seen.retain(|(at, ..)| *at != node);
        }
        let mut steps = Vec::new();
        for (id, rule, remaining) in rules {
            let place = (node, seen.boot, id);
            if let Some(at) = missing.iter().position(|wanted| wanted.1 == rule) {
                self.entries.entry(missing.remove(at).0).and_modify(|entry| entry.seen.push(place));
            } else if rule.tag().wrapping_sub(self.tags) <= self.last {
                steps.push(Step::Clear(id));
            } else if let Some(adopted) =
                self.entries.values().find(|entry| entry.seen.contains(&place))
            {
                steps.extend((adopted.shown.until <= now).then_some(Step::Clear(id)));
            } else {
                self.begin(rule.shown(node), None, remaining).seen.push(place);
            }
        }
        steps.extend(missing.into_iter().map(|(fault, rule, lease)| Step::Add {
            fault,
            rule,
            lease,
        }));
        steps
    }

    /// The requested faults that have not ended.
    fn active(&self) -> impl Iterator<Item = (&Fault, FaultKind)> {
        let now = self.feed.now();
        let active = self.entries.values().filter(move |entry| entry.shown.until > now);
        active.filter_map(|entry| Some((&entry.shown, entry.kind?)))
    }

    fn begin(&mut self, shown: Fault, kind: Option<FaultKind>, lease: Duration) -> &mut Entry {
        self.last += 1;
        let until = self.feed.now().floor() + lease.as_millis() as f64;
        let shown = Fault { id: self.last, until, ..shown };
        self.feed.emit(What::Fault(shown.clone()));
        let entry =
            Entry { shown, kind, seen: Vec::new(), forget_at: until + REMEMBER_MS, failure: None };
        self.entries.entry(self.last).or_insert(entry)
    }

    fn end_if(&mut self, mut ends: impl FnMut(&mut Entry) -> bool) {
        let now = self.feed.now();
        for entry in self.entries.values_mut() {
            if entry.shown.until > now && ends(entry) {
                entry.shown.until = now;
                self.feed.emit(What::Fault(entry.shown.clone()));
            }
        }
    }
}
