//! A naive model of decisions, resources and atomic writes. It keeps every decision and every branch.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use uuid::Uuid;

use crate::invariants::{Broken, broken::require};
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome::Result as Done},
    event::v1::AppendRequest,
    kv::v1::{Compare, KeyValue, TxnRequest, compare::Target, request_op::Request},
    transaction::v1::{
        BranchId, CommitRequest, DeleteResourceRequest, FinishRequest, ResolveRequest,
        ResolveResponse, Resource, State, Transaction, Verdict,
    },
};
use quorate_state_machine::{Applied, ChangeKind, Keyspace};
use quorate_types::{ClusterId, LogIndex, SessionId, TransactionId};

/// The prefix of the keys and streams that transactions and sagas write.
pub(crate) const MODELLED: &str = "t/";

/// A branch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Xid {
    pub(crate) resource: String,
    pub(crate) transaction: TransactionId,
    pub(crate) number: u32,
}

/// What a database has done with a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Prepared,
    /// Prepared without a statement that has failed.
    Incomplete,
    /// Still prepared, although a commit was confirmed and scans omit it.
    Hidden,
    Committed,
    RolledBack,
}

#[derive(Clone, Debug)]
struct Decision {
    /// The decision holds from this entry on, at the latest.
    index: LogIndex,
    /// The branches of a commit; `None` for an abort.
    listed: Option<Vec<Xid>>,
}

/// The name of a key or stream, and the value or data; a deletion has none.
type Effect = (Bytes, Option<Bytes>);

#[derive(Debug, Default)]
pub(crate) struct Model {
    /// The entry that is followed.
    pub(crate) index: LogIndex,
    pub(crate) cluster: Option<ClusterId>,
    /// The id of each registered name.
    pub(crate) resources: BTreeMap<String, String>,
    pub(crate) keys: BTreeMap<Bytes, KeyValue>,
    /// When each session ended.
    pub(super) ended: BTreeMap<SessionId, LogIndex>,
    pub(super) unfinished: BTreeSet<Xid>,
    /// The branches in the last report of each resource.
    pub(super) reported: BTreeSet<Xid>,
    /// Each branch that was ever prepared.
    pub(super) stages: BTreeMap<Xid, Stage>,
    /// The transactions whose clients have reported an abort.
    pub(super) renounced: BTreeSet<TransactionId>,
    decisions: BTreeMap<TransactionId, Decision>,
    event_ids: BTreeSet<String>,
    /// What the entry must write.
    effects: Vec<Effect>,
}

/// A database with the id that it stores.
pub(crate) fn resource_of(name: &str) -> Resource {
    let id = name.bytes().fold(0, |id: u128, byte| (id << 8) | u128::from(byte));
    Resource { name: name.to_owned(), resource_id: Uuid::from_u128(id).to_string() }
}

fn parse(id: &str) -> TransactionId {
    id.parse().expect("the application's ids are valid")
}

fn name(resource: Option<&Resource>) -> &str {
    resource.map_or("", |resource| resource.name.as_str())
}

impl Xid {
    pub(crate) fn of(resource: &str, branch: &BranchId) -> Self {
        let transaction = parse(&branch.transaction_id);
        Self { resource: resource.to_owned(), transaction, number: branch.number }
    }

    pub(crate) fn branch_id(&self) -> BranchId {
        BranchId { transaction_id: self.transaction.to_string(), number: self.number }
    }
}

impl Model {
    pub(super) fn is_foreign(&self, id: TransactionId) -> bool {
        self.cluster != Some(id.cluster)
    }

    pub(super) fn is_committed(&self, id: TransactionId) -> bool {
        self.decisions.get(&id).is_some_and(|decision| decision.listed.is_some())
    }

    /// Whether a committed decision lists a branch.
    pub(super) fn lists(&self, xid: &Xid) -> bool {
        let listed =
            self.decisions.get(&xid.transaction).and_then(|decision| decision.listed.as_ref());
        listed.is_some_and(|listed| listed.contains(xid))
    }

    /// Since when a transaction is decided. The end of its session decides it too.
    fn decided_at(&self, id: TransactionId) -> Option<LogIndex> {
        self.decisions
            .get(&id)
            .map(|decision| decision.index)
            .or_else(|| self.ended.get(&id.session).copied())
    }

    fn is_open(&self, id: TransactionId) -> bool {
        !self.is_foreign(id) && self.decided_at(id).is_none()
    }

    /// Whether a dropped abort may have taken an undecided transaction with it.
    fn may_be_forgotten(&self, id: TransactionId) -> bool {
        let last = TransactionId { number: TransactionId::NUMBER_MAX, ..id };
        self.decisions.range(id..=last).any(|(_, later)| later.listed.is_none())
    }

    fn decide(&mut self, id: TransactionId, listed: Option<Vec<Xid>>) {
        self.decisions.insert(id, Decision { index: self.index, listed });
    }

    /// Checks a state that was read when the entries through `current` were committed.
    fn check_state(
        &mut self,
        id: TransactionId,
        state: State,
        current: LogIndex,
    ) -> Result<(), Broken> {
        if state == State::Aborted && self.is_open(id) && self.may_be_forgotten(id) {
            self.decide(id, None);
        }
        let decided_at = self.decided_at(id);
        let is_committed = self.is_committed(id);
        let (holds, rule) = match state {
            _ if self.is_foreign(id) => (state == State::Unknown, "no-presumption"),
            State::Undecided => (decided_at.is_none_or(|at| at > current), "verdict-is-current"),
            State::Unknown if is_committed => {
                (self.unfinished.iter().all(|xid| xid.transaction != id), "decision-is-kept")
            }
            State::Committed => (is_committed, "decision-never-changes"),
            State::Aborted => (decided_at.is_some() && !is_committed, "decision-never-changes"),
            State::Unknown | State::Unspecified => (false, "decision-never-changes"),
        };
        require(holds, rule, || {
            let stored = self.decisions.get(&id);
            let ended = self.ended.get(&id.session);
            format!(
                "{id} is {state:?} as of {current:?}; its decision is {stored:?}, and the end \
                 of its session {ended:?}"
            )
        })
    }

    /// Checks the verdicts of a read that began when the entries through `current` were committed.
    pub(crate) fn check_verdicts(
        &mut self,
        request: &ResolveRequest,
        response: &ResolveResponse,
        current: LogIndex,
    ) -> Result<(), Broken> {
        assert_eq!(request.branches.len(), response.verdicts.len(), "each branch has a verdict");
        for (branch, verdict) in request.branches.iter().zip(response.verdicts()) {
            let xid = Xid::of(name(request.resource.as_ref()), branch);
            let is_unlisted = self.is_committed(xid.transaction) && !self.lists(&xid);
            require(verdict != Verdict::Commit || !is_unlisted, "branch-follows-decision", || {
                format!("{xid:?} is to be committed, but its decision does not list it")
            })?;
            let state = match verdict {
                Verdict::Commit => State::Committed,
                Verdict::Rollback if is_unlisted => State::Committed,
                Verdict::Rollback => State::Aborted,
                Verdict::Wait => State::Undecided,
                Verdict::Unknown | Verdict::Unspecified => State::Unknown,
            };
            self.check_state(xid.transaction, state, current)?;
        }
        Ok(())
    }

    /// Checks the outcome of a command. Returns the name under which it is counted, if any.
    pub(super) fn follow(&mut self, op: &Op, done: &Done) -> Result<Option<&'static str>, Broken> {
        let refusal = if let Done::Refusal(refusal) = done { Some(refusal.reason()) } else { None };
        let (holds, what) = match (op, done) {
            (Op::CommitTransaction(commit), Done::CommitTransaction(done)) => {
                self.commit(commit, &done.transaction.clone().unwrap_or_default())?
            }
            (Op::AbortTransaction(abort), Done::AbortTransaction(done)) => {
                let id = parse(&abort.transaction_id);
                let state = done.transaction.as_ref();
                let is_open = self.is_open(id);
                if is_open {
                    self.decide(id, None);
                }
                self.check_state(
                    id,
                    state.map_or(State::Unspecified, |transaction| transaction.state()),
                    self.index,
                )?;
                (true, if is_open { "aborts on request" } else { "aborts that came too late" })
            }
            // A refusal is no decision.
            (Op::CommitTransaction(_) | Op::AbortTransaction(_), _) => (false, ""),
            (Op::Write(write), _) => {
                let keys = write.keys.as_deref();
                let events = write.events.as_deref();
                let succeeded =
                    if let Done::Write(written) = done { Some(written.succeeded) } else { None };
                if !self.matches(keys) {
                    (succeeded == Some(false), "writes with a failed comparison")
                } else if self.repeats(events) {
                    (refusal == Some(Reason::EventIdExists), "writes with a used event id")
                } else {
                    self.write(keys, events);
                    (succeeded == Some(true), "writes")
                }
            }
            (Op::FinishBranches(request), _) => (self.finish(request, done, refusal)?, "finishes"),
            (Op::ReportScan(request), _) => {
                let expected = self.refusal(request.resource.as_ref());
                let name = name(request.resource.as_ref());
                if expected.is_none() {
                    self.reported.retain(|xid| xid.resource != name);
                    self.reported
                        .extend(request.branches.iter().map(|branch| Xid::of(name, branch)));
                }
                (refusal == expected, "reports")
            }
            (Op::RegisterResource(request), _) => {
                let created = matches!(done, Done::RegisterResource(done) if done.created);
                let expected = self.refusal(request.resource.as_ref());
                if expected == Some(Reason::ResourceNotFound) {
                    self.resources.extend(
                        request
                            .resource
                            .clone()
                            .map(|resource| (resource.name, resource.resource_id)),
                    );
                    (created, "resources registered")
                } else {
                    (!created && refusal == expected, "registrations of a used name")
                }
            }
            (Op::DeleteResource(request), _) => {
                (self.delete(request, done, refusal), "deletions of resources")
            }
            _ => return Ok(None),
        };
        require(holds, "decision-of-the-model", || format!("{op:?} led to {done:?}"))?;
        Ok(Some(what))
    }

    /// Why a command on a resource is refused.
    fn refusal(&self, resource: Option<&Resource>) -> Option<Reason> {
        match self.resources.get(name(resource)) {
            None => Some(Reason::ResourceNotFound),
            id if id == resource.map(|resource| &resource.resource_id) => None,
            Some(_) => Some(Reason::WrongResource),
        }
    }

    fn commit(
        &mut self,
        request: &CommitRequest,
        done: &Transaction,
    ) -> Result<(bool, &'static str), Broken> {
        let id = parse(&request.transaction_id);
        let state = done.state();
        let keys = request.keys.as_deref();
        let events = request.events.as_deref();
        if !self.is_open(id) || done.cause == "FORGOTTEN" {
            self.check_state(id, state, self.index)?;
            let is_late = done.cause == "SESSION_ENDED";
            return Ok((
                true,
                if is_late { "commits without a session" } else { "commits repeated" },
            ));
        }
        let is_registered =
            request.branches.iter().all(|branch| self.refusal(branch.resource.as_ref()).is_none());
        if !is_registered || !self.matches(keys) || self.repeats(events) {
            self.decide(id, None);
            return Ok((state == State::Aborted, "commits that aborted"));
        }
        let mut listed = Vec::new();
        for branch in &request.branches {
            let resource = name(branch.resource.as_ref()).to_owned();
            let xid = Xid { resource, transaction: id, number: branch.number };
            let stage = self.stages.get(&xid);
            require(stage == Some(&Stage::Prepared), "branch-follows-decision", || {
                format!("{xid:?} is {stage:?} when its transaction commits")
            })?;
            listed.push(xid);
        }
        require(!self.renounced.contains(&id), "outcome-is-true", || {
            format!("{id} commits after its client has reported an abort")
        })?;
        self.unfinished.extend(listed.iter().cloned());
        self.decide(id, Some(listed));
        self.write(keys, events);
        Ok((state == State::Committed && done.branches == request.branches, "commits"))
    }

    fn finish(
        &mut self,
        request: &FinishRequest,
        done: &Done,
        refusal: Option<Reason>,
    ) -> Result<bool, Broken> {
        let expected =
            request.resources.iter().find_map(|group| self.refusal(group.resource.as_ref()));
        if expected.is_some() {
            return Ok(refusal == expected);
        }
        let mut count = 0;
        for group in &request.resources {
            for xid in
                group.branches.iter().map(|branch| Xid::of(name(group.resource.as_ref()), branch))
            {
                if self.unfinished.remove(&xid) {
                    count += 1;
                    require(self.stages[&xid] != Stage::Prepared, "decision-is-kept", || {
                        format!("{xid:?} is finished while it is prepared")
                    })?;
                }
            }
        }
        Ok(matches!(done, Done::FinishBranches(finished) if finished.finished_count == count))
    }

    fn delete(
        &mut self,
        request: &DeleteResourceRequest,
        done: &Done,
        refusal: Option<Reason>,
    ) -> bool {
        let count = self.unfinished.iter().filter(|xid| xid.resource == request.name).count();
        if !self.resources.contains_key(&request.name) {
            return refusal == Some(Reason::ResourceNotFound);
        }
        if count > 0 && !request.force {
            return refusal == Some(Reason::ResourceInUse);
        }
        self.resources.remove(&request.name);
        self.unfinished.retain(|xid| xid.resource != request.name);
        self.reported.retain(|xid| xid.resource != request.name);
        matches!(done, Done::DeleteResource(deleted) if deleted.abandoned_count as usize == count)
    }

    /// Whether the comparisons hold. All of them test for equality.
    fn matches(&self, keys: Option<&TxnRequest>) -> bool {
        keys.into_iter().flat_map(|keys| &keys.compare).all(|Compare { key, target, .. }| {
            let stored = self.keys.get(key);
            match target {
                Some(Target::Version(version)) => *version == stored.map_or(0, |kv| kv.version),
                Some(Target::ModRevision(revision)) => {
                    *revision == stored.map_or(0, |kv| kv.mod_revision)
                }
                _ => unreachable!("the application does not compare {target:?}"),
            }
        })
    }

    fn repeats(&self, events: Option<&AppendRequest>) -> bool {
        events
            .into_iter()
            .flat_map(|append| &append.events)
            .any(|event| self.event_ids.contains(&event.id))
    }

    fn write(&mut self, keys: Option<&TxnRequest>, events: Option<&AppendRequest>) {
        for operation in keys.into_iter().flat_map(|keys| &keys.success) {
            self.effects.extend(match &operation.request {
                Some(Request::Put(put)) => Some((put.key.clone(), Some(put.value.clone()))),
                Some(Request::DeleteRange(delete)) => {
                    self.keys.contains_key(&delete.key).then(|| (delete.key.clone(), None))
                }
                _ => None,
            });
        }
        let Some(AppendRequest { stream, events, .. }) = events else { return };
        for event in events {
            self.effects.push((stream.clone().into(), event.data.clone()));
            self.event_ids.extend(Some(event.id.clone()).filter(|id| !id.is_empty()));
        }
    }

    /// Checks that an entry has written the keys and events of its command, and no others.
    pub(super) fn check_effects(&mut self, applied: &Applied) -> Result<(), Broken> {
        let mut found: Vec<Effect> = Vec::new();
        for change in applied.changes.iter().filter(|change| change.keyspace == Keyspace::User) {
            let kv = &change.kv;
            if !kv.key.starts_with(MODELLED.as_bytes()) {
                continue;
            }
            let is_put = change.kind != ChangeKind::Delete;
            found.push((kv.key.clone(), is_put.then(|| kv.value.clone())));
            self.keys.remove(&kv.key);
            self.keys.extend(is_put.then(|| (kv.key.clone(), kv.clone())));
        }
        let events = crate::invariants::recorded::recorded(applied);
        let events = events.iter().filter(|event| event.stream.starts_with(MODELLED));
        found.extend(events.map(|event| (event.stream.clone().into(), event.data.clone())));
        let expected = core::mem::take(&mut self.effects);
        require(found == expected, "effects-follow-decision", || {
            format!("{:?} has written {found:?}, not {expected:?}", self.index)
        })
    }
}
