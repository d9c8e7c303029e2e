//! Applies each committed entry to a shadow machine, and compares its outcome and its effects with
//! the model. The nodes must then have the shadow's outcomes and the model's rights.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;

use super::{
    audit,
    model::{Objects, Permissions, READABLE, Session, Token, transaction},
    policy, reserve, rows,
};
use crate::invariants::{
    Broken,
    recorded::{command_of, recorded},
    shadow::Shadow,
};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::{Access, Grant, Kind, Mode, Namespace, Usage},
    command::v1::{Actor, Command, Origin, Reason, command::Op, outcome::Result as Done},
    kv::v1::{RangeRequest, request_op::Request},
};
use quorate_raft::Entry;
use quorate_state_machine::{
    Applied, Authorization, Head, MachineConfig, SessionEffect, View, policy, validate,
};
use quorate_store::{Batch, MemoryStore, Reader, Rows, Store, StoreError};
use quorate_types::{Duration, LogIndex, LogTime, SessionId};

/// Leftover work, which runs in every entry, always has a timer within this time.
const WORK_INTERVAL: Duration = Duration::from_millis(10);

/// A store that counts the rows of its last commit.
#[derive(Debug, Default)]
struct Counting {
    store: MemoryStore,
    written: AtomicUsize,
}

impl Reader for Counting {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.store.scan(start, end)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.store.scan_back(start, end)
    }
}

impl Store for Counting {
    fn commit(&self, batch: Batch) -> Result<(), StoreError> {
        self.written.store(batch.rows.len(), Ordering::Relaxed);
        self.store.commit(batch)
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.store.snapshot()
    }

    fn persist(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// The shadow machine and the model.
#[derive(Debug)]
pub(crate) struct Tenants {
    pub(in crate::invariants) shadow: Shadow,
    store: Arc<Counting>,
    config: MachineConfig,
    pub(crate) permissions: Permissions,
    pub(crate) objects: Objects,
    /// The permissions after each entry that changed them.
    history: BTreeMap<LogIndex, Permissions>,
    /// All tokens, also the removed ones.
    pub(crate) issued: Vec<Token>,
    /// The sessions that tenants have opened, and the locks and tokens that they were granted.
    pub(crate) opened: Vec<u64>,
    pub(crate) granted: Vec<(String, u64)>,
    /// The request ids and put streams that took effect, with their users.
    requests: BTreeSet<(u64, Vec<u8>)>,
    /// The stream of each position.
    streams: BTreeMap<u64, String>,
    usage: BTreeMap<String, Usage>,
}

/// A command, and what the model expects of it.
struct Case {
    actor: Option<Actor>,
    origin: Origin,
    op: Op,
    now: LogTime,
    denial: Option<Reason>,
    /// Whether it took effect before.
    is_retry: bool,
    /// Whether an administrator ends something of another user.
    intervenes: bool,
    /// Whether no timer and no leftover work runs in its entry.
    is_alone: bool,
    /// The session of the lease without an owner that it names and may use.
    shared: Option<u64>,
    /// What it may set to the same value, as it was before.
    setting: Option<String>,
}

impl Case {
    fn user(&self) -> u64 {
        self.actor.unwrap_or_default().user_id
    }

    fn request(&self) -> (u64, Vec<u8>) {
        match &self.op {
            Op::PutBatch(batch) => (self.user(), batch.stream_id.to_vec()),
            // A number in a sequence belongs to its session.
            op if policy(op).request_id().contains(':') => (0, policy(op).request_id().into()),
            op => (self.user(), policy(op).request_id().into()),
        }
    }

    fn require(
        &self,
        holds: bool,
        rule: &str,
        fault: impl FnOnce() -> String,
    ) -> Result<(), Broken> {
        if holds {
            return Ok(());
        }
        Err(Broken::new(rule, format!("{:?} of {:?} {}", self.op, self.actor, fault())))
    }
}

fn reason(done: Option<&Done>) -> Option<Reason> {
    match done {
        Some(Done::Refusal(refusal)) => Some(refusal.reason()),
        _ => None,
    }
}

fn only_deletes(op: &Op) -> bool {
    let Op::Txn(txn) = op else {
        return matches!(
            op,
            Op::DeleteRange(_)
                | Op::CloseSession(_)
                | Op::Release(_)
                | Op::BreakLock(_)
                | Op::Deregister(_)
                | Op::TrimStream(_)
                | Op::DeleteStream(_)
                | Op::DeleteGroup(_)
                | Op::DeleteConfig(_)
                | Op::DropDefinition(_)
                | Op::AbortTransaction(_)
                | Op::FinishBranches(_)
                | Op::ReportScan(_)
                | Op::DeleteResource(_)
        );
    };
    !txn.leaves().any(|leaf| matches!(leaf, Request::Put(_)))
}

impl Tenants {
    pub(crate) fn new(config: MachineConfig) -> Self {
        let store = Arc::new(Counting::default());
        Self {
            shadow: Shadow::new(store.clone(), config.clone()),
            store,
            config,
            permissions: Permissions::default(),
            objects: Objects::default(),
            history: [(LogIndex::ZERO, Permissions::default())].into(),
            issued: Vec::new(),
            opened: Vec::new(),
            granted: Vec::new(),
            requests: BTreeSet::new(),
            streams: BTreeMap::new(),
            usage: BTreeMap::new(),
        }
    }

    pub(crate) fn head(&self) -> &Head {
        self.shadow.machine.head()
    }

    pub(crate) fn view(&self) -> View {
        View::new(self.store.snapshot())
    }

    /// Checks the entries that no node has applied before. Returns a line for each command of a tenant.
    pub(crate) fn follow(&mut self, entries: &[Entry]) -> Result<Vec<String>, Broken> {
        let mut lines = Vec::new();
        let through = self.head().index;
        for entry in entries.iter().filter(|entry| entry.index > through) {
            let case = self.expect(entry)?;
            let before = self.head().clone();
            let applied = self.shadow.apply(entry);
            let own =
                |case: &Case| applied.outcomes.iter().find(|outcome| outcome.0 == case.origin);
            let done = case.as_ref().and_then(own).and_then(|(_, outcome)| outcome.result.as_ref());
            if let Some(case) = &case {
                self.check_verdict(case, done, &before, &applied)?;
                self.check_sessions(case, done)?;
                self.check_transaction(case, done)?;
                if case.is_alone {
                    reserve::check(&case.op, done, &applied, &self.usage, &self.view())?;
                }
                lines.extend(describe(case, done));
            }
            self.follow_effects(case.as_ref().and_then(|case| case.actor), &applied);
            if let Some(case) = &case {
                self.follow_command(case, done, &applied)?;
            }
            // The head is always written.
            if self.store.written.load(Ordering::Relaxed) > 1 {
                self.check_usage(case.as_ref())?;
            }
        }
        Ok(lines)
    }

    /// Decides a command in the model, and checks its requirements against its rows.
    fn expect(&self, entry: &Entry) -> Result<Option<Case>, Broken> {
        let Command { actor, origin, op: Some(op), .. } = command_of(entry) else {
            return Ok(None);
        };
        let view = self.view();
        let now = entry.time.max(self.head().time);
        let next_timer = self.shadow.machine.next_timer();
        let mut case = Case {
            actor,
            origin: origin.unwrap_or_default(),
            op: policy::unlimited(op),
            now,
            denial: None,
            is_retry: false,
            intervenes: false,
            shared: None,
            setting: None,
            is_alone: next_timer.is_none_or(|due| due > now.after(WORK_INTERVAL)),
        };
        case.setting = audit::setting(&case.op, &view);
        case.is_retry = match &case.op {
            Op::InitAuth(request) => self.permissions.token_of(request.secret.as_ref()).is_some(),
            Op::RecoverAdmin(request) => {
                self.permissions.token_of(request.secret.as_ref()).is_some()
                    || self
                        .permissions
                        .recoveries
                        .contains(&request.secret.clone().map(|secret| secret.sha256))
            }
            _ => self.requests.contains(&case.request()),
        };
        let Some(actor) = actor else { return Ok(Some(case)) };
        assert_eq!(validate(&case.op), Ok(()), "tenants send valid commands");
        let used = view.trace(&self.config, entry, &case.origin, &case.op).expect(READABLE);
        let uncovered = rows::uncovered(&case.op, used, &view);
        case.require(uncovered.is_none(), "needs-cover-rows", || {
            format!("does not declare that it uses {uncovered:?}")
        })?;
        case.shared = self.shared_lease(&case, &view);
        case.denial = policy::denial(&self.permissions, &self.objects, &view, actor, &case.op, now);
        let owner = match &case.op {
            Op::CloseSession(close) => {
                let session = self.lease(&case).unwrap_or(close.session_id);
                self.objects.sessions.get(&session).map(|session| session.user)
            }
            Op::Release(release) => {
                policy::holder(&self.objects, &view, &release.name, release.fencing_token)
            }
            _ => None,
        };
        case.intervenes = self.permissions.is_administrator(actor)
            && owner.is_some_and(|user| user != actor.user_id);
        if let Some(id) = transaction(&case.op) {
            case.intervenes = !self.objects.decisions.contains_key(&id)
                && self.objects.user_of(id).is_some_and(|user| user != actor.user_id);
        }
        Ok(Some(case))
    }

    fn check_verdict(
        &self,
        case: &Case,
        done: Option<&Done>,
        before: &Head,
        applied: &Applied,
    ) -> Result<(), Broken> {
        use Reason::{AuthNotInitialized, PermissionDenied, QuotaExceeded, Unauthenticated};
        let reason = reason(done);
        let denial = reason.filter(|reason| {
            [AuthNotInitialized, Unauthenticated, PermissionDenied].contains(reason)
        });
        case.require(denial == case.denial, "verdict-of-the-model", || {
            format!("led to {done:?}; the model's denial is {:?}", case.denial)
        })?;
        let is_full = reason == Some(QuotaExceeded);
        case.require(!is_full || !only_deletes(&case.op), "quota-spares-deletions", || {
            format!("led to {done:?}")
        })?;
        if case.is_alone && (denial.is_some() || is_full) {
            let Head { index, term, time, .. } = applied.head;
            let is_same = applied.head == Head { index, term, time, ..before.clone() }
                && self.store.written.load(Ordering::Relaxed) == 1
                && applied.sessions.is_empty()
                && applied.outcomes.len() == 1;
            case.require(is_same, "denial-changes-nothing", || format!("led to {applied:?}"))?;
        }
        if let (Some(Done::Fetch(given)), Some(actor)) = (done, self.restricted(case)) {
            for stream in given.deliveries.iter().map(|event| &self.streams[&event.position]) {
                let read = Grant::exact(Access::Read, Kind::Stream, stream);
                case.require(self.permissions.allows(actor, &read), "needs-cover-rows", || {
                    format!("delivers an event of {stream}")
                })?;
            }
        }
        Ok(())
    }

    /// The caller, if it may use only what it is granted.
    fn restricted(&self, case: &Case) -> Option<Actor> {
        let is_enforced = self.permissions.mode == Some(Mode::Enforce);
        case.actor.filter(|&actor| is_enforced && !self.permissions.is_administrator(actor))
    }

    /// The session of the lease that a command names.
    fn lease(&self, case: &Case) -> Option<u64> {
        self.objects.lease(policy::lease_id(&case.op), case.user(), self.restricted(case).is_some())
    }

    /// The lease without an owner that a command names, if its caller has none with that id, belongs to
    /// no namespace, and may write all its keys.
    fn shared_lease(&self, case: &Case, view: &View) -> Option<u64> {
        let actor = self.restricted(case)?;
        if self.lease(case).is_some() {
            return None;
        }
        let session = self.objects.lease(policy::lease_id(&case.op), 0, true)?;
        let mut keys = view.lease_keys(SessionId::new(session), b"").expect(READABLE);
        let may_write = keys.all(|key| {
            let write = Grant::exact(Access::Write, Kind::Key, key.expect(READABLE));
            self.permissions.allows(actor, &write)
        });
        (may_write && self.permissions.home(actor).is_none()).then_some(session)
    }

    /// Checks that a tenant can use its own sessions and leases, and can detect no others.
    fn check_sessions(&self, case: &Case, done: Option<&Done>) -> Result<(), Broken> {
        let mut named = policy::sessions(&case.op, case.is_retry);
        if matches!(case.op, Op::OpenSession(_)) {
            let holds = match self.lease(case) {
                Some(_) => case.is_retry || reason(done).is_some(),
                None => reason(done) != Some(Reason::LeaseExists),
            };
            return case.require(holds, "session-of-its-user", || format!("led to {done:?}"));
        }
        if policy::lease_id(&case.op) != 0 && !case.is_retry {
            named.push(self.lease(case).or(case.shared).unwrap_or(u64::MAX));
        }
        if case.actor.is_none() || named.is_empty() {
            return Ok(());
        }
        let owns =
            |session: &Session| self.restricted(case).is_none_or(|me| session.user == me.user_id);
        let is_usable = named.iter().all(|id| {
            let session = self.objects.sessions.get(id);
            session.is_some_and(|session| owns(session) || case.shared == Some(*id))
        });
        let holds = match reason(done) {
            None => is_usable,
            // A key whose deletion is pending still counts as one of a shared lease.
            Some(Reason::SessionNotFound) if case.shared.is_some() && !case.is_alone => true,
            Some(Reason::SessionNotFound | Reason::SessionExpired) => !is_usable,
            Some(_) => true,
        };
        case.require(holds, "session-of-its-user", || format!("led to {done:?}"))
    }

    /// Checks that a tenant decides only its own transactions, unless it aborts for a resource.
    fn check_transaction(&self, case: &Case, done: Option<&Done>) -> Result<(), Broken> {
        let Some(id) = transaction(&case.op) else { return Ok(()) };
        let users = self.restricted(case).zip(self.objects.user_of(id));
        let is_foreign = users.is_some_and(|(caller, user)| caller.user_id != user);
        let has_resource =
            matches!(&case.op, Op::AbortTransaction(abort) if !abort.resource.is_empty());
        let holds = match reason(done) {
            None => !is_foreign || has_resource,
            Some(Reason::TransactionNotFound) => is_foreign,
            Some(_) => true,
        };
        case.require(holds, "session-of-its-user", || format!("led to {done:?}"))
    }

    fn follow_effects(&mut self, actor: Option<Actor>, applied: &Applied) {
        for effect in &applied.sessions {
            match *effect {
                SessionEffect::Started { session, .. } => {
                    self.objects.sessions.entry(session.value()).or_insert_with(|| Session {
                        user: actor.unwrap_or_default().user_id,
                        namespace: actor.and_then(|actor| self.permissions.home(actor)),
                        lease_id: 0,
                    });
                }
                SessionEffect::Closed { session } => {
                    self.objects.sessions.remove(&session.value());
                }
            }
        }
        self.streams
            .extend(recorded(applied).into_iter().map(|event| (event.position, event.stream)));
    }

    fn follow_command(
        &mut self,
        case: &Case,
        done: Option<&Done>,
        applied: &Applied,
    ) -> Result<(), Broken> {
        let audited: Vec<_> =
            recorded(applied).into_iter().filter(|event| event.stream == AUDIT_STREAM).collect();
        if let (Op::RecoverAdmin(request), Some(_), None) = (&case.op, done, reason(done)) {
            self.permissions.recoveries.insert(request.secret.clone().map(|secret| secret.sha256));
        }
        let effect = if reason(done).is_none() && !case.is_retry { done } else { None };
        let Some(done) = effect else {
            // A command that no call waits for has no outcome.
            let holds = audited.is_empty() || case.origin.sequence == 0;
            return case.require(holds, "audit-once", || format!("had no effect, but {audited:?}"));
        };
        self.requests.extend(Some(case.request()).filter(|(_, id)| !id.is_empty()));
        let key = match &case.op {
            Op::Put(put) => Some(&put.key),
            Op::PutBatch(batch) => Some(&batch.puts[0].key),
            _ => None,
        };
        let is_written =
            key.is_none_or(|key| applied.changes.iter().any(|change| change.kv.key == key));
        case.require(is_written, "request-of-its-user", || "has written nothing".to_owned())?;
        match done {
            _ if case.actor.is_none() => {}
            Done::OpenSession(opened) => match policy::lease_id(&case.op) {
                0 => self.opened.push(opened.session_id),
                lease_id => {
                    let session = self.objects.sessions.get_mut(&opened.session_id);
                    session.expect("it has just started").lease_id = lease_id;
                }
            },
            Done::Acquire(grant) => self.granted.push((grant.name.clone(), grant.fencing_token)),
            _ => {}
        }
        let token = case.actor.map(|actor| self.permissions.token(actor));
        let user =
            token.map_or("node", |token| token.map_or("anonymous", |token| &token.user)).to_owned();
        let had_administrator = !self.permissions.administrators(case.now).is_empty();
        self.objects.follow(&case.op);
        let view = self.view();
        if self.permissions.follow(&case.op, case.now, &view) {
            self.history.insert(applied.head.index, self.permissions.clone());
            let newest = self.issued.last().map_or(0, |token| token.actor.credential_id);
            let new = self.permissions.tokens.last();
            self.issued.extend(new.filter(|token| token.actor.credential_id > newest).cloned());
            let holds = !had_administrator || !self.permissions.administrators(case.now).is_empty();
            case.require(holds, "administrator-remains", || "has removed the last".to_owned())?;
        }
        let count =
            self.permissions.mode.map(|_| audit::events_of(&case.op, done, case.intervenes));
        let names_user = |data: &[u8]| {
            serde_json::from_slice::<serde_json::Value>(data)
                .is_ok_and(|record| record["user"] == user)
        };
        let may_be_repeated = case.setting.is_some()
            && (!case.is_alone || case.setting == audit::setting(&case.op, &view));
        let holds = (audited.len() == count.unwrap_or(0)
            || (may_be_repeated && audited.is_empty()))
            && audited.iter().all(|event| names_user(event.data()));
        case.require(holds, "audit-once", || format!("needs {count:?} of {user}, not {audited:?}"))
    }

    fn check_usage(&mut self, case: Option<&Case>) -> Result<(), Broken> {
        let view = self.view();
        let all = view.namespaces(&Default::default()).expect(READABLE).namespaces;
        let mut before = core::mem::take(&mut self.usage);
        for Namespace { name, quotas, usage, .. } in all {
            let usage = usage.unwrap_or_default();
            let quotas = quotas.unwrap_or_default();
            let counted = rows::recount(&view, &name, &self.objects);
            // The search across features checks the overhead, which readers cannot see.
            let data =
                Usage { bytes: usage.bytes - usage.overhead_bytes, overhead_bytes: 0, ..usage };
            if data != counted {
                let op = case.map(|case| &case.op);
                let message = format!("{name} counts {usage:?} and has {counted:?} after {op:?}");
                return Err(Broken::new("usage-equals-recount", message));
            }
            let adds = |case: &&Case| case.is_alone && policy(&case.op).needs_space();
            if let (Some(case), Some(old)) = (case.filter(adds), before.remove(&name)) {
                let fits = |old, new, quota| new <= old || quota == 0 || new <= quota;
                // The outcome of a numbered request and the retry of an acquire may add a few bytes.
                let may_exceed = policy(&case.op).request_id().contains(':')
                    || matches!(case.op, Op::Acquire(_));
                let bytes = |of: Usage| of.bytes - if may_exceed { of.overhead_bytes } else { 0 };
                let non_event = |of: Usage| bytes(of) - of.event_bytes;
                let holds = fits(bytes(old), bytes(usage), quotas.bytes())
                    && fits(non_event(old), non_event(usage), quotas.non_event_bytes())
                    && fits(old.keys, usage.keys, quotas.keys())
                    && fits(old.sessions, usage.sessions, quotas.sessions());
                case.require(holds, "quota-holds", || format!("led to {usage:?} of {quotas:?}"))?;
            }
            self.usage.insert(name, usage);
        }
        Ok(())
    }

    /// Checks that a node's view authorizes reads like the model at its index, with one in `step` of
    /// all tokens. A read index covers every acknowledged revocation, so no such read outlives one.
    pub(crate) fn check_view(&self, node: usize, view: &View, step: usize) -> Result<(), Broken> {
        let head = view.head().expect(READABLE);
        let (_, model) = self.history.range(..=head.index).next_back().expect("it starts at zero");
        for issued in self.issued.iter().skip(head.index.value() as usize % step).step_by(step) {
            let token = model.tokens.iter().find(|token| token.hash == issued.hash);
            let actor = token.map(|token| token.actor).unwrap_or_default();
            let allows = |key: &'static str| {
                model.mode != Some(Mode::Enforce)
                    || model.is_valid(actor, head.time)
                        && model.allows(actor, &Grant::exact(Access::Read, Kind::Key, key))
            };
            let found = view.rights_of_token(&issued.hash).map(|rights| {
                let serves = |key: &'static str| {
                    let read = RangeRequest { key: key.into(), ..RangeRequest::default() };
                    !matches!(
                        view.authorize(&rights, &read, head.time),
                        Ok(Authorization::Denied(_))
                    )
                };
                (rights.actor(), ["a/x", "b/x"].map(serves))
            });
            let expected = (actor, ["a/x", "b/x"].map(allows));
            if found.as_ref().ok() != Some(&expected) {
                let message = format!(
                    "at {:?}, n{} judges {issued:?} as {found:?}, not as {expected:?}",
                    head.index,
                    node + 1
                );
                return Err(Broken::new("rights-on-every-node", message));
            }
        }
        Ok(())
    }
}

/// The line of a command in the trace: its name, and `ok` or the reason of its refusal.
fn describe(case: &Case, done: Option<&Done>) -> Option<String> {
    let is_shown = case.actor.is_some() || matches!(case.op, Op::InitAuth(_) | Op::RecoverAdmin(_));
    let text = is_shown.then(|| format!("{:?}", case.op))?;
    let (name, _) = text.split_once('(')?;
    let result = reason(done).map_or_else(|| "ok".to_owned(), |reason| format!("{reason:?}"));
    Some(format!("user {}: {name} {result}", case.user()))
}
