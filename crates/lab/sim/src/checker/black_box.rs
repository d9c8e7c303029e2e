//! The black-box checker: searches for any order of the operations that respects real-time order
//! and that the services' models allow.
//!
//! Uses only calls and responses, no revisions. Independent parts are checked separately: a
//! history is legal if each part is (Herlihy and Wing, "Linearizability", theorem 1). Stale reads,
//! watches and subscriptions have weaker guarantees, and are checked by the witness.

use std::collections::BTreeMap;

use crate::{
    checker::{
        Budget, Counts, Finding, Part, Report, Verdict,
        describe::touched,
        model::{Entry, Guard, Keys, Lock, Model, Queue, Register, Service, Stream},
        ops::{self, End, Op},
        search::{Found, Stuck, search},
    },
    history::{Answer, Call, History},
};

/// The rule that this checker checks.
pub(crate) const LINEARIZABLE: &str = "linearizable";

/// Searches for a legal order of each part. If the budget is exhausted, the result is unknown,
/// never legal.
#[must_use]
pub fn black_box(history: &History, budget: &mut Budget<'_>) -> Report {
    let ops = match ops::read(history) {
        Ok(ops) => ops,
        Err(malformed) => return Report::malformed(malformed.line, malformed.message),
    };
    let mut results = Findings::default();
    let spent_before = budget.spent();
    for (name, part) in split(&ops) {
        match part.kind {
            Kind::Register => results.check_part::<Register>(name, &part.ops, budget),
            Kind::Keys => results.check_part::<Keys>(name, &part.ops, budget),
            Kind::Lock => results.check_part::<Lock>(name, &part.ops, budget),
            Kind::Guard => results.check_part::<Guard>(name, &part.ops, budget),
            Kind::Queue => results.check_part::<Queue>(name, &part.ops, budget),
            Kind::Service => results.check_part::<Service>(name, &part.ops, budget),
            Kind::Stream => results.check_part::<Stream>(name, &part.ops, budget),
            Kind::AllStreams => {
                let (model, entries) = Stream::read_by(&part.ops, true);
                results.search(name, &part.ops, &model, &entries, budget);
            }
        }
    }
    let mut counts = Counts::of(&ops);
    counts.steps = budget.spent() - spent_before;
    results.findings.sort_by_key(|finding| finding.line);
    Report::new(results.findings, results.parts, counts)
}

impl Counts {
    /// Counts the outcomes of operations.
    pub(crate) fn of(ops: &[Op<'_>]) -> Self {
        let count =
            |kind: fn(&End<'_>) -> bool| ops.iter().filter(|op| kind(&op.end)).count() as u64;
        Self {
            operations: ops.len() as u64,
            ok: count(|end| matches!(end, End::Ok(_))),
            refused: count(|end| matches!(end, End::Refused { .. })),
            unknown: count(|end| matches!(end, End::Unknown)),
            ..Self::default()
        }
    }
}

/// The results of the parts that have been checked.
#[derive(Default)]
struct Findings {
    findings: Vec<Finding>,
    parts: Vec<Part>,
}

impl Findings {
    fn check_part<M: Model>(&mut self, name: String, ops: &[&Op<'_>], budget: &mut Budget<'_>) {
        let (model, entries) = M::read(ops);
        self.search(name, ops, &model, &entries, budget);
    }

    /// Searches for a legal order of one part, and records the verdict.
    fn search<M: Model>(
        &mut self,
        name: String,
        ops: &[&Op<'_>],
        model: &M,
        entries: &[Entry<M::Op>],
        budget: &mut Budget<'_>,
    ) {
        let operations = entries.len();
        let mut part =
            Part { name, operations, verdict: Verdict::Legal, why: None, order: Vec::new() };
        match search(model, entries, budget) {
            Found::Legal => {}
            Found::OutOfBudget => {
                part.verdict = Verdict::Unknown;
                part.why = Some("the search used up its budget".into());
            }
            Found::Illegal(Stuck { entry, order, legal }) => {
                part.verdict = Verdict::Illegal;
                part.order = order;
                let id = entries[entry].id;
                let op = ops.iter().find(|op| op.id == id).expect("entries are made of operations");
                self.findings.push(Finding {
                    rule: LINEARIZABLE,
                    message: format!("no legal order of {} reaches {}", part.name, op.describe()),
                    op: Some(id),
                    line: Some(op.returned),
                    legal,
                });
            }
        }
        self.parts.push(part);
    }
}

/// The model for a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Register,
    Keys,
    Lock,
    Guard,
    Queue,
    Service,
    Stream,
    AllStreams,
}

/// A part of a history.
pub(crate) struct Group<'a> {
    pub(crate) kind: Kind,
    pub(crate) ops: Vec<&'a Op<'a>>,
}

/// Splits a history into parts that are checked separately, by name. An operation can belong to
/// several: closing a session belongs to the parts of all its locks.
pub(crate) fn split<'a>(ops: &'a [Op<'a>]) -> BTreeMap<String, Group<'a>> {
    let keys = Components::of(ops);
    let session_locks = locks_by_session(ops);
    let mut groups: BTreeMap<String, Group<'a>> = BTreeMap::new();
    for op in ops.iter().filter(|op| is_relevant(op)) {
        let mut add = |name: String, kind: Kind| {
            let group = groups.entry(name).or_insert_with(|| Group { kind, ops: Vec::new() });
            group.ops.push(op);
        };
        match op.call {
            Call::Get { key, .. }
            | Call::Put { key, .. }
            | Call::Delete { key }
            | Call::Cas { key, .. } => {
                add(keys.name(key), keys.kind(key));
                if let Call::Put { require_lock: Some((lock, _)), .. } = op.call {
                    add(format!("lock {lock}"), Kind::Lock);
                }
            }
            Call::Txn { .. } => {
                if let Some(key) = touched(op.call).next() {
                    add(keys.name(key), keys.kind(key));
                }
            }
            Call::Acquire { lock, .. }
            | Call::RenewLock { lock, .. }
            | Call::Release { lock, .. }
            | Call::Describe { lock } => add(format!("lock {lock}"), Kind::Lock),
            Call::OpenSession { .. } => {
                if let End::Ok(Answer::Opened { session, .. }) = op.end {
                    for lock in session_locks.get(session).into_iter().flatten() {
                        add(format!("lock {lock}"), Kind::Lock);
                    }
                }
            }
            Call::RenewSession { session } | Call::CloseSession { session } => {
                for lock in session_locks.get(session).into_iter().flatten() {
                    add(format!("lock {lock}"), Kind::Lock);
                }
            }
            Call::GuardedWrite { lock, .. } => {
                add(format!("guarded by {lock}"), Kind::Guard);
            }
            Call::Enqueue { queue, .. } | Call::Dequeue { queue } => {
                add(format!("queue {queue}"), Kind::Queue);
            }
            Call::Register { service, .. }
            | Call::Deregister { service, .. }
            | Call::Resolve { service } => add(format!("service {service}"), Kind::Service),
            Call::Append { stream, .. } => {
                add(format!("stream {stream}"), Kind::Stream);
                add("streams".into(), Kind::AllStreams);
            }
            Call::ReadStream { stream, .. } if stream.is_empty() => {
                add("streams".into(), Kind::AllStreams);
            }
            Call::ReadStream { stream, .. } => add(format!("stream {stream}"), Kind::Stream),
            Call::Compact { .. }
            | Call::Bind { .. }
            | Call::Contend { .. }
            | Call::Clear { .. }
            | Call::Publish { .. }
            | Call::Rollback { .. }
            | Call::DeleteDocument { .. }
            | Call::CreateGroup { .. }
            | Call::Fetch { .. }
            | Call::Settle { .. } => {}
        }
    }
    groups
}

/// Whether an operation needs a position in the order.
fn is_relevant(op: &Op<'_>) -> bool {
    // A stale read has no guaranteed position.
    if matches!(op.call, Call::Get { stale: true, .. }) {
        return false;
    }
    match op.end {
        // A refused operation had no effect, except that a grant may have ended with its session.
        End::Refused { reason, .. } => {
            matches!(op.call, Call::Acquire { .. }) && reason == "SESSION_NOT_FOUND"
        }
        // A read or a renewal without a response neither observes nor changes a model's state.
        End::Unknown => !is_read_or_renewal(op.call),
        End::Ok(_) => true,
    }
}

const fn is_read_or_renewal(call: &Call) -> bool {
    matches!(
        call,
        Call::Get { .. }
            | Call::Describe { .. }
            | Call::Resolve { .. }
            | Call::ReadStream { .. }
            | Call::RenewLock { .. }
            | Call::RenewSession { .. }
    )
}

/// The locks that are or were bound to each session.
fn locks_by_session<'a>(ops: &[Op<'a>]) -> BTreeMap<u64, Vec<&'a str>> {
    let mut locks: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for op in ops {
        let Call::Acquire { lock, session: requested, .. } = op.call else { continue };
        let session = match op.end {
            End::Ok(Answer::Acquired { session, .. }) => Some(*session),
            _ => *requested,
        };
        let Some(session) = session else { continue };
        let known = locks.entry(session).or_default();
        if !known.contains(&lock.as_str()) {
            known.push(lock);
        }
    }
    locks
}

/// The sets of keys that are connected by transactions, as a union-find forest.
///
/// A transaction orders the operations on all of its keys, so they are checked as one part.
#[derive(Default)]
struct Components<'a> {
    /// The node of each key, as an index into `parent`.
    nodes: BTreeMap<&'a str, usize>,
    /// The parent of each node. A root is its own parent.
    parent: Vec<usize>,
    by_root: BTreeMap<usize, Component<'a>>,
}

/// A set of connected keys.
#[derive(Default)]
struct Component<'a> {
    /// The keys, in ascending order.
    keys: Vec<&'a str>,
    has_transaction: bool,
}

impl<'a> Components<'a> {
    fn of(ops: &[Op<'a>]) -> Self {
        let mut components = Self::default();
        let mut transaction_nodes = Vec::new();
        for op in ops.iter().filter(|op| is_relevant(op)) {
            let mut keys = touched(op.call);
            let Some(first_key) = keys.next() else { continue };
            let first = components.insert(first_key);
            for key in keys {
                let node = components.insert(key);
                components.union(first, node);
            }
            if matches!(op.call, Call::Txn { .. }) {
                transaction_nodes.push(first);
            }
        }

        // The roots are final only after the last union.
        for (&key, &node) in &components.nodes {
            let root = components.root(node);
            components.by_root.entry(root).or_default().keys.push(key);
        }
        for node in transaction_nodes {
            let root = components.root(node);
            components.by_root.entry(root).or_default().has_transaction = true;
        }
        components
    }

    /// Returns the node of a key. A new key becomes a root.
    fn insert(&mut self, key: &'a str) -> usize {
        if let Some(&node) = self.nodes.get(key) {
            return node;
        }
        let node = self.parent.len();
        self.parent.push(node);
        self.nodes.insert(key, node);
        node
    }

    /// Merges the trees of two nodes.
    fn union(&mut self, first: usize, second: usize) {
        let first_root = self.root(first);
        let second_root = self.root(second);
        self.parent[second_root] = first_root;
    }

    fn root(&self, mut node: usize) -> usize {
        while self.parent[node] != node {
            node = self.parent[node];
        }
        node
    }

    fn component(&self, key: &str) -> &Component<'a> {
        let root = self.root(self.nodes[key]);
        &self.by_root[&root]
    }

    /// The model for the part that contains a key.
    fn kind(&self, key: &str) -> Kind {
        if self.component(key).has_transaction { Kind::Keys } else { Kind::Register }
    }

    /// The name of the part that contains a key, such as `keys a b`.
    fn name(&self, key: &str) -> String {
        format!("keys {}", self.component(key).keys.join(" "))
    }
}
