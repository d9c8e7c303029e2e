//! What the commands of the workload need, written a second time from the documentation.
//!
//! A range in the workload is always a prefix.

use bytes::Bytes;

use super::model::{Objects, Permissions, READABLE, everything};
use quorate_proto::{
    auth::v1::{
        Access::{self, Admin, Read, Write},
        Grant,
        Kind::{self, Cluster, Document, Group, Key, Lock, Resource, Service, Sql, Stream},
        Mode,
    },
    command::v1::{
        Actor, CreateDefinition, QueryStreams, Reason, command::Op, limited_deletion,
        record_call::Call,
    },
    event::v1::{AppendRequest, EventFilter},
    kv::v1::{
        DeleteRangeRequest, HeldLock, PutRequest, TxnRequest, compare::Target, request_op::Request,
    },
    transaction::v1 as transaction,
};
use quorate_state_machine::{RequestId, View, policy};
use quorate_types::LogTime;

/// What a command needs.
#[derive(Debug, Default)]
pub(super) struct Needs {
    grants: Vec<Grant>,
    /// The locks that it names with a token.
    locks: Vec<(String, u64)>,
    /// Whether it needs them in every mode.
    is_managed: bool,
}

/// A command without the limit that a nearly full disk adds.
pub(super) fn unlimited(op: Op) -> Op {
    let Op::LimitedDeletion(limited) = op else { return op };
    match limited.request.expect("the leader has wrapped a request") {
        limited_deletion::Request::DeleteRange(delete) => Op::DeleteRange(delete),
        limited_deletion::Request::Txn(txn) => Op::Txn(txn),
        limited_deletion::Request::Write(write) => Op::Write(write),
        limited_deletion::Request::CommitTransaction(commit) => Op::CommitTransaction(commit),
    }
}

/// The sessions without which a command cannot succeed.
pub(super) fn sessions(op: &Op, is_retry: bool) -> Vec<u64> {
    let mut named = match op {
        _ if is_retry => Vec::new(),
        Op::Put(put) => vec![put.session_id],
        Op::PutBatch(batch) => batch.puts.iter().map(|put| put.session_id).collect(),
        Op::CloseSession(request) => vec![request.session_id],
        Op::Acquire(request) => vec![request.session_id],
        Op::Register(request) => vec![request.session_id],
        _ => Vec::new(),
    };
    if let Ok(RequestId::Sequence { session, .. }) = RequestId::parse(policy(op).request_id()) {
        named.push(session.value());
    }
    named.retain(|&session| session != 0);
    named
}

/// The lease id that a command opens, or without whose lease it cannot succeed; 0 is none.
pub(super) fn lease_id(op: &Op) -> i64 {
    match op {
        Op::OpenSession(request) => request.lease_id,
        Op::CloseSession(request) => request.lease_id,
        Op::Put(put) => put.lease_id,
        _ => 0,
    }
}

/// The user that holds a lock with a token.
pub(super) fn holder(objects: &Objects, view: &View, lock: &str, token: u64) -> Option<u64> {
    let session = view.lock_session(lock, token).expect(READABLE)?;
    objects.sessions.get(&session.value()).map(|session| session.user)
}

/// Why a command must be denied; `None` if it must not. `view` is the state before it.
pub(super) fn denial(
    permissions: &Permissions,
    objects: &Objects,
    view: &View,
    actor: Actor,
    op: &Op,
    now: LogTime,
) -> Option<Reason> {
    if matches!(op, Op::RecoverAdmin(_)) {
        return Some(Reason::PermissionDenied);
    }
    let mut needs = Needs::default();
    needs.of_data(op, objects);
    needs.of_transactions(op);
    needs.of_permissions(op, permissions);
    match permissions.mode {
        None if needs.is_managed => return Some(Reason::AuthNotInitialized),
        mode if mode != Some(Mode::Enforce) && !needs.is_managed => return None,
        _ if !permissions.is_valid(actor, now) => return Some(Reason::Unauthenticated),
        _ if permissions.is_administrator(actor) => return None,
        _ => {}
    }
    let is_foreign = |(lock, token): &(String, u64)| {
        holder(objects, view, lock, *token).is_some_and(|user| user != actor.user_id)
    };
    let only_reads = permissions.grants(actor).all(|grant| grant.access() == Read);
    let is_denied = needs.grants.iter().any(|grant| !permissions.allows(actor, grant))
        || needs.locks.iter().any(is_foreign)
        || only_reads && matches!(op, Op::OpenSession(_));
    is_denied.then_some(Reason::PermissionDenied)
}

impl Needs {
    fn on(&mut self, access: Access, kind: Kind, name: impl AsRef<[u8]>) {
        self.grants.push(Grant::exact(access, kind, name));
    }

    fn keys(&mut self, access: Access, key: &Bytes, end: &Bytes) {
        self.grants.push(Grant { prefix: !end.is_empty(), ..Grant::exact(access, Key, key) });
    }

    fn held(&mut self, name: &str, token: u64) {
        self.on(Write, Lock, name);
        self.locks.push((name.to_owned(), token));
    }

    fn fenced(&mut self, lock: Option<&HeldLock>) {
        lock.into_iter().for_each(|lock| self.held(&lock.name, lock.fencing_token));
    }

    fn put(&mut self, put: &PutRequest) {
        self.on(Write, Key, &put.key);
        if put.prev_kv || put.keep_value || put.keep_session {
            self.on(Read, Key, &put.key);
        }
        self.fenced(put.require_lock.as_ref());
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) {
        self.keys(Read, &delete.key, &delete.range_end);
        self.keys(Write, &delete.key, &delete.range_end);
        self.fenced(delete.require_lock.as_ref());
    }

    fn txn(&mut self, txn: &TxnRequest) {
        for compare in &txn.compare {
            match &compare.target {
                Some(Target::HeldLock(lock)) => self.fenced(Some(lock)),
                _ => self.keys(Read, &compare.key, &compare.range_end),
            }
        }
        for part in txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request) {
            match part {
                Request::Range(range) => self.keys(Read, &range.key, &range.range_end),
                Request::Put(put) => self.put(put),
                Request::DeleteRange(delete) => self.delete(delete),
                Request::Txn(txn) => self.txn(txn),
            }
        }
    }

    fn events(&mut self, stream: &str, filters: &[EventFilter]) {
        if !stream.is_empty() {
            return self.on(Read, Stream, stream);
        }
        let prefixes = filters.iter().map(|filter| &*filter.stream_prefix);
        let prefixes = prefixes.chain(filters.is_empty().then_some(""));
        self.grants.extend(prefixes.map(|prefix| Grant::on_prefix(Read, Stream, prefix)));
    }

    fn input(&mut self, group: &str, objects: &Objects) {
        if let Some(group) = objects.groups.get(group) {
            self.events(&group.stream, &group.filters);
        }
    }

    fn append(&mut self, append: &AppendRequest) {
        let targets = append.events.iter().map(|event| &event.stream);
        let targets: Vec<_> =
            targets.map(|own| if own.is_empty() { &append.stream } else { own }).collect();
        targets.iter().for_each(|stream| self.on(Write, Stream, stream));
        if append.expected.is_some() && !targets.contains(&&append.stream) {
            self.on(Read, Stream, &append.stream);
        }
        append.checks.iter().for_each(|check| self.on(Read, Stream, &check.stream));
        append.condition.iter().for_each(|condition| self.events("", &condition.none_match));
        self.fenced(append.require_lock.as_ref());
    }

    fn definition(&mut self, request: &CreateDefinition) {
        if let Some(new) = &request.definition {
            self.on(Write, Sql, &new.name);
            new.uses.iter().for_each(|used| self.on(Read, Sql, used));
            self.query(request.streams.as_ref());
        }
    }

    fn query(&mut self, streams: Option<&QueryStreams>) {
        let Some(streams) = streams else { return };
        streams.inputs.iter().for_each(|input| self.on(Read, Stream, input));
        self.on(Write, Stream, &streams.output);
    }

    fn of_data(&mut self, op: &Op, objects: &Objects) {
        match op {
            Op::Put(put) => self.put(put),
            Op::PutBatch(batch) => batch.puts.iter().for_each(|put| self.on(Write, Key, &put.key)),
            Op::DeleteRange(delete) => self.delete(delete),
            Op::Txn(txn) => self.txn(txn),
            Op::Compact(_) | Op::SetRetention(_) => self.on(Write, Cluster, "compaction"),
            Op::RecordCall(request)
                if matches!(request.call, Some(Call::TransferLeadership(_))) =>
            {
                self.on(Write, Cluster, "leadership");
            }
            Op::RecordCall(_)
            | Op::SkipRevisions(_)
            | Op::SetWriteLimits(_)
            | Op::ReleaseRestore(_)
            | Op::SetTopicDefaults(_) => self.grants.push(everything()),
            Op::Acquire(request) => self.on(Write, Lock, &request.name),
            Op::Release(request) => self.held(&request.name, request.fencing_token),
            Op::Proclaim(request) => {
                self.held(&format!("election/{}", request.name), request.fencing_token)
            }
            Op::BreakLock(request) => self.on(Admin, Lock, &request.name),
            Op::Register(request) => {
                self.on(Write, Service, &request.service);
                request.probe.iter().for_each(|_| self.on(Write, Cluster, "probes"));
            }
            Op::Deregister(request) => self.on(Write, Service, &request.service),
            Op::SetInstanceState(request) => self.on(Write, Service, &request.service),
            Op::SetInstanceHealth(request) => self.on(Write, Service, &request.service),
            Op::Append(request) => self.append(request),
            Op::SetStreamLimits(request) => self.on(Admin, Stream, &request.stream),
            Op::SetPrefixLimits(request) => {
                self.grants.push(Grant::on_prefix(Admin, Stream, &request.prefix))
            }
            Op::TrimStream(request) => self.on(Admin, Stream, &request.stream),
            Op::DeleteStream(request) => self.on(Admin, Stream, &request.stream),
            Op::CreateGroup(request) => request.group.iter().for_each(|group| {
                self.on(Write, Group, &group.name);
                self.events(&group.stream, &group.filters);
            }),
            Op::Fetch(request) => {
                self.on(Write, Group, &request.group);
                self.input(&request.group, objects);
            }
            Op::SeekGroup(request) => {
                self.on(Admin, Group, &request.group);
                self.input(&request.group, objects);
            }
            Op::UpdateGroup(request) => self.on(Admin, Group, &request.group),
            Op::Settle(request) => self.on(Write, Group, &request.group),
            Op::Extend(request) => self.on(Write, Group, &request.group),
            Op::SettleParked(request) => self.on(Write, Group, &request.group),
            Op::DeleteGroup(request) => self.on(Admin, Group, &request.group),
            Op::PublishConfig(publish) => {
                publish.request.iter().for_each(|request| self.on(Write, Document, &request.name));
            }
            Op::RollbackConfig(rollback) => rollback.request.iter().for_each(|request| {
                self.on(Read, Document, &request.name);
                self.on(Write, Document, &request.name);
            }),
            Op::DeleteConfig(request) => self.on(Admin, Document, &request.name),
            Op::CreateDefinition(request) => self.definition(request),
            Op::CreateDefinitions(request) => {
                request.members.iter().for_each(|member| self.definition(member))
            }
            Op::DropDefinition(request) => self.on(Write, Sql, &request.name),
            Op::PauseQuery(request) => self.on(Write, Sql, &request.name),
            Op::ResumeQuery(request) => {
                self.on(Write, Sql, &request.name);
                self.query(objects.queries.get(&request.name));
            }
            _ => {}
        }
    }

    fn resource(&mut self, access: Access, resource: Option<&transaction::Resource>) {
        resource.into_iter().for_each(|resource| self.on(access, Resource, &resource.name));
    }

    /// Each commit of the workload has a branch.
    fn of_transactions(&mut self, op: &Op) {
        match op {
            Op::Write(write) => {
                write.keys.iter().for_each(|keys| self.txn(keys));
                write.events.iter().for_each(|events| self.append(events));
            }
            Op::CommitTransaction(commit) => {
                commit
                    .branches
                    .iter()
                    .for_each(|branch| self.resource(Write, branch.resource.as_ref()));
                commit.keys.iter().for_each(|keys| self.txn(keys));
                commit.events.iter().for_each(|events| self.append(events));
            }
            Op::AbortTransaction(abort) if !abort.resource.is_empty() => {
                self.on(Admin, Resource, &abort.resource);
            }
            Op::FinishBranches(finish) => {
                finish
                    .resources
                    .iter()
                    .for_each(|group| self.resource(Write, group.resource.as_ref()));
            }
            Op::ReportScan(report) => self.resource(Admin, report.resource.as_ref()),
            Op::RegisterResource(request) => self.resource(Admin, request.resource.as_ref()),
            Op::DeleteResource(request) => self.on(Admin, Resource, &request.name),
            _ => {}
        }
    }

    fn manages(&mut self, name: &str) {
        let prefix = name.find('/').map_or("", |slash| &name[..=slash]);
        self.grants.push(Grant::on_prefix(Admin, Cluster, prefix));
        self.is_managed = true;
    }

    fn role(&mut self, name: &str, added: &[Grant], permissions: &Permissions) {
        self.manages(name);
        self.grants.extend(permissions.roles.get(name).into_iter().flatten().chain(added).cloned());
    }

    fn user(&mut self, name: &str, added: &[String], permissions: &Permissions) {
        self.manages(name);
        let roles = permissions.users.get(name).into_iter().flatten().chain(added);
        roles.for_each(|role| self.role(role, &[], permissions));
    }

    fn of_permissions(&mut self, op: &Op, permissions: &Permissions) {
        match op {
            Op::SetAuthMode(_)
            | Op::CreateNamespace(_)
            | Op::UpdateNamespace(_)
            | Op::DeleteNamespace(_) => self.manages(""),
            Op::CreateUser(request) => self.user(&request.name, &request.roles, permissions),
            Op::UpdateUser(request) => self.user(&request.name, &request.add_roles, permissions),
            Op::DeleteUser(request) => self.user(&request.name, &[], permissions),
            Op::CreateToken(request) => self.user(&request.user, &[], permissions),
            Op::RevokeToken(request) => self.user(&request.user, &[], permissions),
            Op::CreateRole(request) => self.role(&request.name, &request.grants, permissions),
            Op::UpdateRole(request) => self.role(&request.name, &request.add_grants, permissions),
            Op::DeleteRole(request) => self.role(&request.name, &[], permissions),
            _ => {}
        }
    }
}
