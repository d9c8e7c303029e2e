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
    tag_base: u64,
    last_id: u64,
    entries: BTreeMap<u64, Entry>,
    /// The nodes that must be killed once, however short their fault is.
    pending_kills: BTreeSet<u64>,
}

#[derive(Debug)]
struct Entry {
    shown: Fault,
    /// `None` for an adopted fault.
    kind: Option<FaultKind>,
    installed: Vec<InstalledRule>,
    forget_at: f64,
    failure: Option<String>,
}

/// A rule that a node has reported.
#[derive(Clone, Copy, Debug, PartialEq)]
struct InstalledRule {
    node: u64,
    boot: u64,
    id: RuleId,
}

/// A rule that an active fault needs in a node.
struct WantedRule {
    fault: u64,
    rule: Rule,
    lease: Duration,
}

impl DesiredFaults {
    pub(super) fn new(feed: Arc<Feed>) -> Self {
        Self {
            feed,
            tag_base: quorate_runtime::seed(),
            last_id: 0,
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
        if !(1..=self.last_id).contains(&id) {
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

    /// Ends the faults whose rules a node has lost, adopts those of other clients, and returns what
    /// must change in the node.
    pub(super) fn reconcile(
        &mut self,
        node: u64,
        seen: &ObserveResponse,
        members: &BTreeSet<u64>,
    ) -> Vec<Step> {
        let now = self.feed.now();
        self.entries.retain(|_, entry| entry.forget_at > now);
        let rules = Rule::all(seen);
        let ids = Vec::from_iter(rules.iter().map(|(id, ..)| *id));
        self.end_vanished(node, seen.boot, &ids);
        let mut missing = self.wanted_rules(node, members, now);
        for entry in self.entries.values_mut().filter(|entry| entry.kind.is_some()) {
            entry.installed.retain(|installed| installed.node != node);
        }
        let mut steps = Vec::new();
        for (id, rule, remaining) in rules {
            let installed = InstalledRule { node, boot: seen.boot, id };
            if let Some(at) = missing.iter().position(|wanted| wanted.rule == rule) {
                let fault = missing.remove(at).fault;
                self.entries.entry(fault).and_modify(|entry| entry.installed.push(installed));
            } else if self.is_own_tag(rule.tag()) {
                steps.push(Step::Clear(id));
            } else if let Some(adopted) =
                self.entries.values().find(|entry| entry.installed.contains(&installed))
            {
                if adopted.shown.until <= now {
                    steps.push(Step::Clear(id));
                }
            } else {
                self.begin(rule.shown(node), None, remaining).installed.push(installed);
            }
        }
        for WantedRule { fault, rule, lease } in missing {
            steps.push(Step::Add { fault, rule, lease });
        }
        steps
    }

    /// A rule that has vanished from a running node was cleared, as by `quorate lab heal`. A restart
    /// ends only adopted faults, because the others are installed again.
    fn end_vanished(&mut self, node: u64, boot: u64, present: &[RuleId]) {
        self.end_if(|entry| {
            let mut of_node = entry.installed.iter().filter(|rule| rule.node == node);
            of_node.any(|rule| {
                if rule.boot == boot { !present.contains(&rule.id) } else { entry.kind.is_none() }
            })
        });
    }

    fn wanted_rules(&self, node: u64, members: &BTreeSet<u64>, now: f64) -> Vec<WantedRule> {
        let mut wanted = Vec::new();
        for (fault, kind) in self.active() {
            let lease = Duration::from_millis((fault.until - now).ceil() as u64);
            for rule in kind.rules(node, members, self.tag_base.wrapping_add(fault.id)) {
                wanted.push(WantedRule { fault: fault.id, rule, lease });
            }
        }
        wanted
    }

    fn is_own_tag(&self, tag: u64) -> bool {
        tag.wrapping_sub(self.tag_base) <= self.last_id
    }

    /// The requested faults that have not ended.
    fn active(&self) -> impl Iterator<Item = (&Fault, FaultKind)> {
        let now = self.feed.now();
        let active = self.entries.values().filter(move |entry| entry.shown.until > now);
        active.filter_map(|entry| Some((&entry.shown, entry.kind?)))
    }

    fn begin(&mut self, shown: Fault, kind: Option<FaultKind>, lease: Duration) -> &mut Entry {
        self.last_id += 1;
        let until = self.feed.now().floor() + lease.as_millis() as f64;
        let shown = Fault { id: self.last_id, until, ..shown };
        self.feed.emit(What::Fault(shown.clone()));
        let entry = Entry {
            shown,
            kind,
            installed: Vec::new(),
            forget_at: until + REMEMBER_MS,
            failure: None,
        };
        self.entries.entry(self.last_id).or_insert(entry)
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
