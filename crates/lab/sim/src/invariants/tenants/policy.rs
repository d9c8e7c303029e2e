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
        limited_deletion::Request::DeleteRange(it) => Op::DeleteRange(it),
        limited_deletion::Request::Txn(it) => Op::Txn(it),
        limited_deletion::Request::Write(it) => Op::Write(it),
        limited_deletion::Request::CommitTransaction(it) => Op::CommitTransaction(it),
    }
}

/// The sessions without which a command cannot succeed.
pub(super) fn sessions(op: &Op, is_retry: bool) -> Vec<u64> {
    let mut named = match op {
        _ if is_retry => Vec::new(),
        Op::Put(it) => vec![it.session_id],
        Op::PutBatch(it) => it.puts.iter().map(|put| put.session_id).collect(),
        Op::CloseSession(it) => vec![it.session_id],
        Op::Acquire(it) => vec![it.session_id],
        Op::Register(it) => vec![it.session_id],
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
        Op::OpenSession(it) => it.lease_id,
        Op::CloseSession(it) => it.lease_id,
        Op::Put(it) => it.lease_id,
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
    (permissions, objects): (&Permissions, &Objects),
    view: &View,
    (actor, op): (Actor, &Op),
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
                Request::Range(it) => self.keys(Read, &it.key, &it.range_end),
                Request::Put(it) => self.put(it),
                Request::DeleteRange(it) => self.delete(it),
                Request::Txn(it) => self.txn(it),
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

    fn definition(&mut self, it: &CreateDefinition) {
        if let Some(new) = &it.definition {
            self.on(Write, Sql, &new.name);
            new.uses.iter().for_each(|used| self.on(Read, Sql, used));
            self.query(it.streams.as_ref());
        }
    }

    fn query(&mut self, streams: Option<&QueryStreams>) {
        let Some(streams) = streams else { return };
        streams.inputs.iter().for_each(|input| self.on(Read, Stream, input));
        self.on(Write, Stream, &streams.output);
    }

    fn of_data(&mut self, op: &Op, objects: &Objects) {
        match op {
            Op::Put(it) => self.put(it),
            Op::PutBatch(it) => it.puts.iter().for_each(|put| self.on(Write, Key, &put.key)),
            Op::DeleteRange(it) => self.delete(it),
            Op::Txn(it) => self.txn(it),
            Op::Compact(_) | Op::SetRetention(_) => self.on(Write, Cluster, "compaction"),
            Op::RecordCall(it) if matches!(it.call, Some(Call::TransferLeadership(_))) => {
                self.on(Write, Cluster, "leadership");
            }
            Op::RecordCall(_) | Op::SkipRevisions(_) => self.grants.push(everything()),
            Op::Acquire(it) => self.on(Write, Lock, &it.name),
            Op::Release(it) => self.held(&it.name, it.fencing_token),
            Op::Proclaim(it) => self.held(&format!("election/{}", it.name), it.fencing_token),
            Op::BreakLock(it) => self.on(Admin, Lock, &it.name),
            Op::Register(it) => {
                self.on(Write, Service, &it.service);
                it.probe.iter().for_each(|_| self.on(Write, Cluster, "probes"));
            }
            Op::Deregister(it) => self.on(Write, Service, &it.service),
            Op::SetInstanceState(it) => self.on(Write, Service, &it.service),
            Op::SetInstanceHealth(it) => self.on(Write, Service, &it.service),
            Op::Append(it) => self.append(it),
            Op::SetStreamLimits(it) => self.on(Admin, Stream, &it.stream),
            Op::SetPrefixLimits(it) => {
                self.grants.push(Grant::on_prefix(Admin, Stream, &it.prefix))
            }
            Op::TrimStream(it) => self.on(Admin, Stream, &it.stream),
            Op::DeleteStream(it) => self.on(Admin, Stream, &it.stream),
            Op::CreateGroup(it) => it.group.iter().for_each(|group| {
                self.on(Write, Group, &group.name);
                self.events(&group.stream, &group.filters);
            }),
            Op::Fetch(it) => {
                self.on(Write, Group, &it.group);
                self.input(&it.group, objects);
            }
            Op::SeekGroup(it) => {
                self.on(Admin, Group, &it.group);
                self.input(&it.group, objects);
            }
            Op::UpdateGroup(it) => self.on(Admin, Group, &it.group),
            Op::Settle(it) => self.on(Write, Group, &it.group),
            Op::Extend(it) => self.on(Write, Group, &it.group),
            Op::SettleParked(it) => self.on(Write, Group, &it.group),
            Op::DeleteGroup(it) => self.on(Admin, Group, &it.group),
            Op::PublishConfig(it) => {
                it.request.iter().for_each(|it| self.on(Write, Document, &it.name));
            }
            Op::RollbackConfig(it) => it.request.iter().for_each(|it| {
                self.on(Read, Document, &it.name);
                self.on(Write, Document, &it.name);
            }),
            Op::DeleteConfig(it) => self.on(Admin, Document, &it.name),
            Op::CreateDefinition(it) => self.definition(it),
            Op::CreateDefinitions(it) => it.members.iter().for_each(|it| self.definition(it)),
            Op::DropDefinition(it) => self.on(Write, Sql, &it.name),
            Op::PauseQuery(it) => self.on(Write, Sql, &it.name),
            Op::ResumeQuery(it) => {
                self.on(Write, Sql, &it.name);
                self.query(objects.queries.get(&it.name));
            }
            _ => {}
        }
    }

    fn resource(&mut self, access: Access, resource: Option<&transaction::Resource>) {
        resource.into_iter().for_each(|it| self.on(access, Resource, &it.name));
    }

    /// Each commit of the workload has a branch.
    fn of_transactions(&mut self, op: &Op) {
        match op {
            Op::Write(it) => {
                it.keys.iter().for_each(|keys| self.txn(keys));
                it.events.iter().for_each(|events| self.append(events));
            }
            Op::CommitTransaction(it) => {
                it.branches.iter().for_each(|it| self.resource(Write, it.resource.as_ref()));
                it.keys.iter().for_each(|keys| self.txn(keys));
                it.events.iter().for_each(|events| self.append(events));
            }
            Op::AbortTransaction(it) if !it.resource.is_empty() => {
                self.on(Admin, Resource, &it.resource);
            }
            Op::FinishBranches(it) => {
                it.resources.iter().for_each(|it| self.resource(Write, it.resource.as_ref()));
            }
            Op::ReportScan(it) => self.resource(Admin, it.resource.as_ref()),
            Op::RegisterResource(it) => self.resource(Admin, it.resource.as_ref()),
            Op::DeleteResource(it) => self.on(Admin, Resource, &it.name),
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
            Op::CreateUser(it) => self.user(&it.name, &it.roles, permissions),
            Op::UpdateUser(it) => self.user(&it.name, &it.add_roles, permissions),
            Op::DeleteUser(it) => self.user(&it.name, &[], permissions),
            Op::CreateToken(it) => self.user(&it.user, &[], permissions),
            Op::RevokeToken(it) => self.user(&it.user, &[], permissions),
            Op::CreateRole(it) => self.role(&it.name, &it.grants, permissions),
            Op::UpdateRole(it) => self.role(&it.name, &it.add_grants, permissions),
            Op::DeleteRole(it) => self.role(&it.name, &[], permissions),
            _ => {}
        }
    }
}
