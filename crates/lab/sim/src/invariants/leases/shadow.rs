//! Applies each committed entry to a shadow machine, and compares its outcome and its changes with
//! the model. The nodes must then have the shadow's outcomes and the model's history.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    model::{Model, PREFIX, changed, deletion},
    retention::Retained,
};
use crate::invariants::{
    Broken,
    broken::require,
    recorded::command_of,
    shadow::{Shadow, result_of},
};
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome::Result as Done},
    kv::v1::{KvEvent, RangeRequest, RequestOp, request_op::Request, retention::Limit},
};
use quorate_raft::Entry;
use quorate_state_machine::{
    Applied, ChangeFilter, ChangePosition, Head, Keyspace, MachineConfig, SessionEffect, View,
    catch_refusal, policy,
};
use quorate_store::MemoryStore;
use quorate_types::{KeyRange, Revision, SessionId};

/// The owner of the workload's sessions and leases.
pub(crate) const OWNER: &str = "leases";

const READABLE: &str = "memory is readable";
/// A lease with a longer TTL outlives any simulation.
const LASTING_SECONDS: i64 = 86_400;
/// How much of the oldest history is compared.
const HISTORY_BYTES: usize = 2_000;

/// The shadow machine and the model.
#[derive(Debug)]
pub(crate) struct Leases {
    pub(in crate::invariants) shadow: Shadow,
    /// A second shadow, whose results of deletions and transactions are all outlines.
    outlining: Shadow,
    model: Model,
    retained: Retained,
    /// The sessions that must not expire.
    lasting: BTreeSet<u64>,
    /// The responses to the workload's request ids.
    answers: BTreeMap<String, Done>,
    /// What has happened since the last call of `follow`.
    seen: Vec<&'static str>,
}

/// What an entry has done.
struct Step<'a> {
    before: &'a Head,
    applied: &'a Applied,
    /// Its changes of all keys.
    events: Vec<KvEvent>,
}

fn is_modelled(key: &[u8]) -> bool {
    key.starts_with(PREFIX.as_bytes())
}

fn without_prev(event: &KvEvent) -> KvEvent {
    KvEvent { prev_kv: None, ..event.clone() }
}

impl Leases {
    pub(crate) fn new(config: MachineConfig) -> Self {
        Self {
            retained: Retained::new(config.retained_revisions),
            outlining: Shadow::new(
                Arc::new(MemoryStore::default()),
                MachineConfig { outline_above: 0, ..config.clone() },
            ),
            shadow: Shadow::new(Arc::new(MemoryStore::default()), config),
            model: Model::default(),
            lasting: BTreeSet::new(),
            answers: BTreeMap::new(),
            seen: Vec::new(),
        }
    }

    pub(crate) fn head(&self) -> &Head {
        self.shadow.machine.head()
    }

    /// The open sessions of the workload, each with its lease id or 0.
    pub(crate) fn sessions(&self) -> &BTreeMap<u64, i64> {
        &self.model.sessions
    }

    /// Checks the entries that no node has applied before. Returns what has happened, for the counts.
    pub(crate) fn follow(&mut self, entries: &[Entry]) -> Result<Vec<&'static str>, Broken> {
        let through = self.head().index;
        for entry in entries.iter().filter(|entry| entry.index > through) {
            self.follow_entry(entry)?;
        }
        Ok(core::mem::take(&mut self.seen))
    }

    fn follow_entry(&mut self, entry: &Entry) -> Result<(), Broken> {
        let before = self.head().clone();
        let applied = self.shadow.apply(entry);
        let changes = applied.changes.iter().filter(|change| change.keyspace == Keyspace::User);
        let events = changes.map(|change| without_prev(&change.clone().into())).collect();
        let mut step = Step { before: &before, applied: &applied, events };
        let command = command_of(entry);
        let done = result_of(&command, &applied);
        let mut asked = 0;
        let mut set = None;
        if let (Some(op), Some(done)) = (&command.op, done)
            && !self.is_retry(op, done)?
        {
            match (op, done) {
                (Op::Compact(request), Done::Compact(_)) => asked = request.revision,
                (Op::SetRetention(request), Done::SetRetention(_)) => set = request.retention,
                (Op::SkipRevisions(request), _) => {
                    asked = self.check_skip(request.revision, done, &step)?
                }
                (Op::OpenSession(_) | Op::CloseSession(_), _) => self.check_lease(op, done)?,
                _ => self.check_write(op, done, &mut step)?,
            }
        }
        self.check_endings(done, &step)?;
        self.retained.follow(&before, &applied.head, asked, set)?;
        let is_compacted = applied.head.kv.compact_revision != before.kv.compact_revision;
        if is_compacted && asked == 0 {
            let limit = self.retained.retention.limit;
            let is_aged = matches!(limit, Some(Limit::Age(_)));
            self.seen.push(if is_aged { "compactions by age" } else { "compactions by count" });
        }
        let view = self.shadow.view();
        if is_compacted {
            self.check_history(&view)?;
        }
        if set.is_some() || !applied.sessions.is_empty() {
            self.check_lists(&view)?;
        }
        self.check_outline(entry, done)
    }

    /// Checks that an outline and the history give the result that the entry has returned whole.
    fn check_outline(&mut self, entry: &Entry, whole: Option<&Done>) -> Result<(), Broken> {
        let applied = self.outlining.apply(entry);
        let command = command_of(entry);
        let (Some(op), Some(Done::Outline(outline)), Some(Done::DeleteRange(_) | Done::Txn(_))) =
            (&command.op, result_of(&command, &applied), whole)
        else {
            return Ok(());
        };
        let read = catch_refusal(self.outlining.view().complete(op, outline)).expect(READABLE);
        // A retry may come after a compaction, and the entry itself may compact a past revision.
        let is_compacted = read.as_ref().is_err_and(|lost| lost.reason() == Reason::Compacted);
        self.seen.extend(read.is_ok().then_some("outlines completed"));
        require(is_compacted || read.as_ref().ok() == whole, "keys-of-the-model", || {
            format!("the outline of {op:?} leads to {read:?}, not to {whole:?}")
        })
    }

    /// Whether a command of the workload has taken effect before. It then gets the same response.
    fn is_retry(&mut self, op: &Op, done: &Done) -> Result<bool, Broken> {
        let Some(first) = self.answers.get(policy(op).request_id()) else { return Ok(false) };
        let holds = match first {
            Done::OpenSession(opened) if !self.model.sessions.contains_key(&opened.session_id) => {
                matches!(done, Done::Refusal(refusal) if refusal.reason() == Reason::GrantEnded)
            }
            _ => done == first,
        };
        require(holds, "keys-of-the-model", || format!("{op:?} led to {first:?}, then {done:?}"))?;
        self.seen.push("retries of the model's commands");
        Ok(true)
    }

    fn remember(&mut self, op: &Op, done: &Done) {
        let request_id = policy(op).request_id();
        if !request_id.is_empty() && !matches!(done, Done::Refusal(_)) {
            self.answers.insert(request_id.to_owned(), done.clone());
        }
    }

    /// Checks a command on the keys of the model, and removes its changes from the step.
    fn check_write(&mut self, op: &Op, done: &Done, step: &mut Step<'_>) -> Result<(), Broken> {
        let is_own = match op {
            Op::Put(put) => is_modelled(&put.key),
            Op::DeleteRange(delete) => is_modelled(&delete.key),
            Op::Txn(txn) => txn.compare.iter().any(|compare| is_modelled(&compare.key)),
            _ => false,
        };
        if !is_own {
            return Ok(());
        }
        let predict = |compacted: &Head| {
            let compacted = compacted.kv.compact_revision.value();
            self.model.predict(op, step.before.kv.revision.value(), compacted)
        };
        let fits = |predicted: &Result<(Done, Vec<KvEvent>), Reason>| match (predicted, done) {
            (Err(reason), Done::Refusal(refusal)) => *reason == refusal.reason(),
            (Err(_), _) => false,
            (Ok((expected, events)), _) => {
                let made = step.events.iter().take(events.len()).cloned();
                expected == done && events.iter().map(without_prev).eq(made)
            }
        };
        // The retention may have compacted before the command or after it.
        let predicted = Some(predict(step.before)).filter(fits);
        let predicted = predicted.unwrap_or_else(|| predict(&step.applied.head));
        require(fits(&predicted), "keys-of-the-model", || {
            format!("{op:?} led to {done:?} and {:?}, not to {predicted:?}", step.events)
        })?;
        self.seen.push(describe(op, predicted.as_ref().err()));
        let events = predicted.map(|(_, events)| events).unwrap_or_default();
        step.events.drain(..events.len());
        events.into_iter().for_each(|event| self.model.record(event));
        self.remember(op, done);
        Ok(())
    }

    /// Checks that a lease id is in use exactly from its grant to its end.
    fn check_lease(&mut self, op: &Op, done: &Done) -> Result<(), Broken> {
        let exists = |lease_id| lease_id != 0 && self.model.lease(lease_id).is_some();
        let expected = match op {
            Op::OpenSession(open) if open.owner == OWNER => {
                exists(open.lease_id).then_some(Reason::LeaseExists)
            }
            Op::CloseSession(close) if close.lease_id != 0 => {
                (!exists(close.lease_id)).then_some(Reason::SessionNotFound)
            }
            _ => return Ok(()),
        };
        let reason = if let Done::Refusal(refusal) = done { Some(refusal.reason()) } else { None };
        require(reason == expected, "lease-ids", || {
            format!("{op:?} led to {done:?}; the sessions are {:?}", self.model.sessions)
        })?;
        match (op, done) {
            (Op::OpenSession(open), Done::OpenSession(opened)) => {
                self.model.sessions.insert(opened.session_id, open.lease_id);
                if open.ttl.is_some_and(|ttl| ttl.seconds > LASTING_SECONDS) {
                    self.lasting.insert(opened.session_id);
                }
            }
            (Op::CloseSession(close), Done::CloseSession(_)) => {
                let session = self.model.lease(close.lease_id).expect("as just checked");
                self.model.sessions.remove(&session);
                self.seen.push("leases revoked");
                self.check_revoked(session)?;
            }
            (Op::OpenSession(_), _) => self.seen.push("lease ids refused as in use"),
            _ => {}
        }
        self.remember(op, done);
        Ok(())
    }

    /// Checks that the keys of a lease are gone when its revocation is answered.
    fn check_revoked(&self, session: u64) -> Result<(), Broken> {
        let view = self.shadow.view();
        let exists = |key| {
            let request = RangeRequest { key, ..RangeRequest::default() };
            catch_refusal(view.range(&request)).expect(READABLE).is_ok_and(|found| found.count > 0)
        };
        let left = self.model.bound_to(session).find(|kv| exists(kv.key.clone()));
        require(left.is_none(), "lease-ends-at-once", || format!("{left:?} outlives its lease"))
    }

    /// Checks the changes that no command has made: each deletes a key of an ended session, and a
    /// lease has one revision for all its keys and for nothing else.
    fn check_endings(&mut self, done: Option<&Done>, step: &Step<'_>) -> Result<(), Broken> {
        for effect in &step.applied.sessions {
            let SessionEffect::Closed { session } = effect else { continue };
            let lease_id = self.model.sessions.remove(&session.value());
            if lease_id.is_some_and(|id| id != 0) && !matches!(done, Some(Done::CloseSession(_))) {
                let is_early = self.lasting.contains(&session.value());
                require(!is_early, "session-lives", || format!("lease {lease_id:?} has expired"))?;
                self.seen.push("leases expired");
            }
        }
        for events in
            step.events.chunk_by(|a, b| changed(a).mod_revision == changed(b).mod_revision)
        {
            let revision = changed(&events[0]).mod_revision;
            let mut expected = Vec::new();
            for event in events.iter().filter(|event| is_modelled(&changed(event).key)) {
                let old = self.model.keys.get(&changed(event).key).filter(|old| {
                    old.session_id != 0 && !self.model.sessions.contains_key(&old.session_id)
                });
                let deleted = old.map(|old| deletion(old, revision));
                let holds = deleted.as_ref().is_some_and(|deleted| without_prev(deleted) == *event);
                require(holds, "keys-of-the-model", || format!("nothing explains {event:?}"))?;
                expected.extend(deleted);
            }
            let mut old = expected.iter().flat_map(|event| &event.prev_kv);
            if let Some(leased) = old.find(|old| old.lease_id != 0) {
                let all = self.model.bound_to(leased.session_id).map(|old| deletion(old, revision));
                let all: Vec<_> = all.map(|event| without_prev(&event)).collect();
                require(all == events, "lease-ends-at-once", || {
                    format!("lease {} ends with {events:?}, not with {all:?}", leased.lease_id)
                })?;
                self.seen.extend((all.len() > 16).then_some("large leases ended"));
            }
            expected.into_iter().for_each(|event| self.model.record(event));
        }
        Ok(())
    }

    /// Returns the revision up to which history must be gone.
    fn check_skip(&mut self, to: u64, done: &Done, step: &Step<'_>) -> Result<u64, Broken> {
        let old = step.before.kv.revision.value();
        let new = step.applied.head.kv;
        let asked = if to > old { to } else { 0 };
        let holds = matches!(done, Done::SkipRevisions(skipped) if skipped.revision == to.max(old))
            && new.revision.value() >= to
            && new.compact_revision.value() >= asked;
        require(holds, "skip-discards-history", || {
            format!("a skip from {old} to {to} led to {done:?} and {new:?}")
        })?;
        self.seen.extend((to > old).then_some("skips of revisions"));
        Ok(asked)
    }

    /// Checks the reads of leases and of the retention.
    fn check_lists(&self, view: &View) -> Result<(), Broken> {
        let mut listed = view.lease_ids(|_| Ok(())).expect("there are few");
        listed.sort_unstable();
        let open = self.model.sessions.iter().filter(|(_, lease_id)| **lease_id != 0);
        let open: BTreeMap<_, _> = open.map(|(session, lease_id)| (*lease_id, *session)).collect();
        require(listed.iter().eq(open.keys()), "lease-ids", || {
            format!("{listed:?} are listed, and {open:?} are open")
        })?;
        for (lease_id, session) in open {
            let found = view.lease(lease_id).expect(READABLE).map(|lease| lease.session.value());
            let keys = view.lease_keys(SessionId::new(session), b"").expect(READABLE);
            let keys = Vec::from_iter(keys.map(|key| key.expect(READABLE)));
            let expected = self.model.bound_to(session).map(|kv| &kv.key);
            require(found == Some(session) && keys.iter().eq(expected), "lease-ids", || {
                format!("lease {lease_id} of session {session} is read as {found:?} with {keys:?}")
            })?;
        }
        let read = view.retention().expect(READABLE).retention;
        // A view reports the default of real nodes, which a simulation lowers.
        let is_default = !self.retained.has_changed();
        require(is_default || read == Some(self.retained.retention), "retention-holds", || {
            format!("{:?} is read as {read:?}", self.retained.retention)
        })
    }

    /// Checks the oldest history of a view: the keys at the compact revision, and a watch from there.
    pub(crate) fn check_history(&self, view: &View) -> Result<(), Broken> {
        let oldest = view.head().expect(READABLE).kv.compact_revision.value();
        if oldest == 0 {
            return Ok(());
        }
        let range = KeyRange::prefix(PREFIX.as_bytes());
        let (key, range_end) = range.clone().into_wire();
        let request = RangeRequest { key, range_end, revision: oldest, ..RangeRequest::default() };
        let read = catch_refusal(view.range(&request)).expect(READABLE).map(|found| found.kvs);
        let expected: Vec<_> = self.model.at(oldest).into_values().collect();
        require(read.as_ref() == Ok(&expected), "oldest-history-is-whole", || {
            format!("revision {oldest} has {read:?}, not {expected:?}")
        })?;

        let filter = ChangeFilter { keyspace: Keyspace::User, range, with_prev: true };
        let after = ChangePosition::after(Revision::new(oldest - 1));
        let list = catch_refusal(view.changes(&filter, after, HISTORY_BYTES)).expect(READABLE);
        let revision = |event: &KvEvent| changed(event).mod_revision;
        let kept = self.model.history.iter().skip_while(|event| revision(event) < oldest);
        let mut kept =
            kept.map(
                |event| if revision(event) > oldest { event.clone() } else { without_prev(event) },
            );
        let holds = list.as_ref().is_ok_and(|list| {
            list.changes.iter().all(|change| kept.next() == Some(change.clone().into()))
                && kept.next().is_none_or(|next| revision(&next) > list.position.revision.value())
        });
        require(holds, "oldest-history-is-whole", || {
            format!("a watch from the compact revision {oldest} gets {list:?}")
        })
    }
}

/// The name under which a command on keys is counted.
fn describe(op: &Op, refused: Option<&Reason>) -> &'static str {
    let is_nested = |op: &RequestOp| matches!(op.request, Some(Request::Txn(_)));
    match (op, refused) {
        (_, Some(Reason::KeyNotFound)) => "puts that found no key to keep",
        (_, Some(Reason::SessionNotFound)) => "puts that found no lease",
        (_, Some(_)) => "ranges outside the history",
        (Op::Txn(txn), None) if txn.success.iter().any(is_nested) => "nested transactions",
        _ => "other commands of the model",
    }
}
