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
    let sessions = sessions(ops);
    let mut groups: BTreeMap<String, Group<'a>> = BTreeMap::new();
    for op in ops.iter().filter(|op| counts(op)) {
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
                    for lock in sessions.get(session).into_iter().flatten() {
                        add(format!("lock {lock}"), Kind::Lock);
                    }
                }
            }
            Call::RenewSession { session } | Call::CloseSession { session } => {
                for lock in sessions.get(session).into_iter().flatten() {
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

/// Whether an operation is relevant: refused ones had no effect, a stale read has no guaranteed
/// position in the order, and a read without a response changes nothing.
const fn counts(op: &Op<'_>) -> bool {
    !matches!(
        (op.call, op.end),
        (_, End::Refused { .. })
            | (Call::Get { stale: true, .. }, _)
            | (
                Call::Get { .. }
                    | Call::Describe { .. }
                    | Call::Resolve { .. }
                    | Call::ReadStream { .. }
                    | Call::RenewLock { .. }
                    | Call::RenewSession { .. },
                End::Unknown,
            )
    )
}

/// The locks that are or were bound to each session.
fn sessions<'a>(ops: &[Op<'a>]) -> BTreeMap<u64, Vec<&'a str>> {
    let mut locks: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for op in ops {
        let Call::Acquire { lock, session: given, .. } = op.call else { continue };
        let granted = match op.end {
            End::Ok(Answer::Acquired { session, .. }) => Some(*session),
            _ => *given,
        };
        let Some(session) = granted else { continue };
        let known = locks.entry(session).or_default();
        if !known.contains(&lock.as_str()) {
            known.push(lock);
        }
    }
    locks
}

/// The sets of keys that are connected by transactions.
struct Components<'a> {
    numbers: BTreeMap<&'a str, usize>,
    parent: Vec<usize>,
    /// For each representative key: whether there is a transaction, and the keys' names.
    groups: BTreeMap<usize, (bool, String)>,
}

impl<'a> Components<'a> {
    fn of(ops: &[Op<'a>]) -> Self {
        let mut components =
            Self { numbers: BTreeMap::new(), parent: Vec::new(), groups: BTreeMap::new() };
        let mut with_txn = Vec::new();
        for op in ops.iter().filter(|op| counts(op)) {
            let mut first = None;
            for key in touched(op.call) {
                let next = components.parent.len();
                let number = *components.numbers.entry(key).or_insert(next);
                if number == next {
                    components.parent.push(number);
                }
                let root = components.root(number);
                match first {
                    None => first = Some(root),
                    Some(first) => {
                        let first = components.root(first);
                        components.parent[root] = first;
                    }
                }
            }
            if let (Call::Txn { .. }, Some(first)) = (op.call, first) {
                with_txn.push(first);
            }
        }
        for (key, number) in &components.numbers {
            let root = components.root(*number);
            let group = components.groups.entry(root).or_default();
            group.1.push(' ');
            group.1.push_str(key);
        }
        for number in with_txn {
            let root = components.root(number);
            components.groups.entry(root).or_default().0 = true;
        }
        components
    }

    fn root(&self, mut number: usize) -> usize {
        while self.parent[number] != number {
            number = self.parent[number];
        }
        number
    }

    fn group(&self, key: &str) -> &(bool, String) {
        &self.groups[&self.root(self.numbers[key])]
    }

    fn kind(&self, key: &str) -> Kind {
        if self.group(key).0 { Kind::Keys } else { Kind::Register }
    }

    fn name(&self, key: &str) -> String {
        format!("keys{}", self.group(key).1)
    }
}
