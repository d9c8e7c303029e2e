//! An administrator who keeps changing the permissions, and tenants who send all kinds of commands
//! to any node: on their own and on foreign names, sessions, fencing tokens and request ids.
//!
//! Each name in a command is drawn separately, so that often a single field is forbidden.

use bytes::Bytes;
use uuid::Uuid;

use crate::{
    answers::span,
    invariants::{ACK_TIMEOUT_MS, Given, Tenants, Token},
    world::{
        World, WorldEvent,
        actors::groups::{answer, one_of},
        state::{Phase, TenantCalls},
    },
};
use quorate_proto::{
    auth::v1::{self as auth, Access, Grant, Kind, Mode, Quotas, Secret},
    command::v1::{self as command, Actor, command::Op, record_call::Call},
    config::v1 as config,
    discovery::v1 as discovery,
    election::v1::ProclaimRequest,
    event::v1::{self as event, Event, EventFilter, ExpectedState},
    group::v1 as group,
    kv::v1::{self as kv, HeldLock},
    lock::v1 as lock,
    session::v1 as session,
    sql::v1::{Definition, ObjectKind},
};
use quorate_state_machine::catch_refusal;
use quorate_types::{Duration, Rng};

/// The tenants with their roles. The administrator restores them when they are missing.
const TENANTS: [(&str, &str); 5] = [
    ("a/app", "a/writer"),
    ("a/boss", "a/admin"),
    ("b/app", "b/writer"),
    ("b/boss", "b/admin"),
    ("guest", "custom"),
];
const USERS: [&str; 7] = ["admin", "admin", "root", "a/app", "a/new", "b/app", "guest"];
const ROLES: [&str; 4] = ["custom", "custom", "a/custom", "spare"];
/// Tenants write data before there are users, for this many entries.
const OPEN_ENTRIES: u64 = 50;

/// A message with these fields, and defaults for the others.
macro_rules! with {
    ($type:path { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        type Message = $type;
        Message { $($field $(: $value)?,)* ..Default::default() }
    }};
}

// These modules come after the macro, which they use.
mod keys;
mod transactions;

impl World {
    pub(in crate::world) fn tenants_due(&mut self, mut calls: Box<TenantCalls>) {
        if self.phase != Phase::Faults {
            return;
        }
        let Some(model) = self.checks.tenants.as_ref() else { return };
        let TenantCalls { rng, sent } = &mut *calls;
        let number = sent.len() as u64 + 1;
        let mut draw = Draw { model, rng, number, actor: Actor::default(), home: "a" };
        let (actor, op) = draw.command(sent, &self.checks.groups.deliveries());
        sent.push((actor, op.clone()));
        self.propose_as(rng.below(self.plan.settings.nodes) as usize, actor, op);
        let pause = rng.between(Duration::ZERO, Duration::from_millis(50));
        self.after(pause, WorldEvent::TenantsDue(calls));
    }
}

struct Draw<'a> {
    model: &'a Tenants,
    rng: &'a mut Rng,
    /// The number of the command.
    number: u64,
    actor: Actor,
    /// The namespace of most of its names.
    home: &'static str,
}

impl Draw<'_> {
    fn one_in(&mut self, count: u64) -> bool {
        self.rng.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        one_of(all, self.rng)
    }

    /// One of the last items.
    fn recent<T: Clone>(&mut self, all: &[T], count: usize) -> Option<T> {
        (!all.is_empty()).then(|| self.pick(&all[all.len().saturating_sub(count)..]))
    }

    fn command(&mut self, sent: &[(Option<Actor>, Op)], given: &[Given]) -> (Option<Actor>, Op) {
        let model = self.model;
        let head = self.model.head();
        let administrator = self.recent(&model.permissions.administrators(head.time), 8);
        self.log_in();
        match (model.permissions.mode, administrator) {
            (None, _) if head.index.value() > OPEN_ENTRIES => {
                let mode = self.pick(&[Mode::Off, Mode::Observe]).into();
                return (
                    None,
                    Op::InitAuth(auth::InitRequest { secret: self.secret(), ttl: None, mode }),
                );
            }
            (Some(_), None) => return (None, self.recovery()),
            (Some(_), _) if self.one_in(300) => return (None, self.recovery()),
            (Some(_), Some(_)) if self.one_in(2) => {
                if let Some(op) = self.missing() {
                    return (administrator, op);
                }
            }
            _ => {}
        }
        match self.rng.below(20) {
            // The same request again, from its own caller or from another one.
            0 | 1 if !sent.is_empty() => {
                let (actor, op) = self.recent(sent, 12).expect("there is one");
                let is_own = actor.is_none() || self.one_in(2);
                (if is_own { actor } else { Some(self.actor) }, op)
            }
            2 | 3 => (administrator.or(Some(self.actor)), self.administration()),
            4 => (Some(self.actor), self.administration()),
            _ if self.one_in(3) => (Some(self.actor), self.transactions()),
            5..10 => (Some(self.actor), self.keys()),
            10..14 => (Some(self.actor), self.coordination()),
            14..18 => (Some(self.actor), self.events(given)),
            _ => (Some(self.actor), self.catalog()),
        }
    }

    /// Usually a current token; otherwise none, or one that may have been removed.
    fn log_in(&mut self) {
        let model = self.model;
        let token: Option<Token> = match self.rng.below(24) {
            0 => None,
            1 | 2 => self.recent(&model.issued, 16),
            _ => self.recent(&model.permissions.tokens, usize::MAX),
        };
        self.actor = token.as_ref().map(|token| token.actor).unwrap_or_default();
        let own = ["a", "b"].into_iter().find(|namespace| {
            token.as_ref().is_some_and(|token| token.user.split('/').next() == Some(namespace))
        });
        self.home = own.unwrap_or_else(|| self.pick(&["a", "b", "c"]));
    }

    fn prefix(&mut self) -> String {
        format!("{}/", if self.one_in(6) { self.pick(&["a", "b", "c"]) } else { self.home })
    }

    fn name(&mut self) -> String {
        self.prefix() + self.pick(&["x", "y"])
    }

    fn value(&mut self) -> Bytes {
        vec![b'v'; self.rng.below(40) as usize].into()
    }

    fn request_id(&self) -> String {
        Uuid::from_u128(self.number.into()).to_string()
    }

    fn secret(&self) -> Option<Secret> {
        Some(Secret { sha256: format!("{:032}", self.number).into(), scram: None })
    }

    fn recovery(&self) -> Op {
        Op::RecoverAdmin(command::RecoverAdmin { secret: self.secret() })
    }

    /// The caller's newest session, or a recent one of any tenant; 0 if there is none.
    fn session(&mut self) -> u64 {
        let model = self.model;
        let user = |id: &u64| model.objects.sessions.get(id).map(|session| session.user);
        let own = model.opened.iter().rfind(|id| user(id) == Some(self.actor.user_id)).copied();
        match own {
            Some(own) if self.one_in(2) => own,
            _ => self.recent(&model.opened, 4).unwrap_or(0),
        }
    }

    fn some_session(&mut self) -> u64 {
        if self.one_in(3) { self.session() } else { 0 }
    }

    /// A grant in force: mostly one in the caller's namespace, of any user.
    fn held(&mut self, before: &str) -> HeldLock {
        let prefix = format!("{before}{}", self.prefix());
        let view = self.model.view();
        let mut grants = self.model.granted.clone();
        grants.retain(|(name, token)| {
            name.starts_with(&prefix) && matches!(view.lock_session(name, *token), Ok(Some(_)))
        });
        let (name, fencing_token) = self.recent(&grants, 2).unwrap_or((prefix + "x", 1));
        HeldLock { name, fencing_token }
    }

    fn fence(&mut self) -> Option<HeldLock> {
        self.one_in(8).then(|| self.held(""))
    }

    fn quotas(&mut self) -> Option<Quotas> {
        let (bytes, non_event) = self.pick(&[(0, 0), (0, 0), (0, 1_500), (800, 0), (3_000, 0)]);
        Some(Quotas {
            bytes: Some(bytes),
            non_event_bytes: Some(non_event),
            keys: Some(self.pick(&[0, 0, 1])),
            sessions: Some(self.pick(&[0, 0, 3])),
            ..Quotas::default()
        })
    }

    fn grant(&mut self) -> Grant {
        let mut kinds = Kind::ALL.to_vec();
        // Tenants have no shard sets.
        kinds.retain(|kind| *kind != Kind::Shards);
        let access = self.pick(&Access::ALL);
        let kind = self.pick(&kinds);
        match self.rng.below(8) {
            _ if kind == Kind::Cluster => Grant::exact(
                Access::Write,
                kind,
                self.pick(&["compaction", "leadership", "probes"]),
            ),
            0 => Grant::on_prefix(access, kind, ""),
            1 | 2 => Grant::exact(access, kind, self.name()),
            _ => Grant::on_prefix(access, kind, self.prefix()),
        }
    }

    fn create_namespace(&mut self, name: &str) -> Op {
        let name = name.to_owned();
        let quotas = self.quotas();
        let request_id = self.request_id();
        Op::CreateNamespace(auth::CreateNamespaceRequest { name, quotas, request_id })
    }

    fn create_role(&mut self, name: &str) -> Op {
        let grants = (0..if name == "custom" { 16 } else { 1 }).map(|_| self.grant()).collect();
        let name = name.to_owned();
        let request_id = self.request_id();
        Op::CreateRole(auth::CreateRoleRequest { name, grants, request_id })
    }

    fn create_user(&self, name: &str, role: &str) -> Op {
        let name = name.to_owned();
        let roles = vec![role.to_owned()];
        let request_id = self.request_id();
        Op::CreateUser(with!(auth::CreateUserRequest { name, roles, request_id }))
    }

    fn create_token(&self, user: &str, ttl_ms: u64) -> Op {
        let user = user.to_owned();
        let secret = self.secret();
        let request_id = self.request_id();
        Op::CreateToken(with!(auth::CreateTokenRequest {
            user,
            secret,
            ttl: span(ttl_ms),
            request_id
        }))
    }

    /// A command that restores something of the tenants.
    fn missing(&mut self) -> Option<Op> {
        let known = &self.model.permissions;
        let now = self.model.head().time;
        if let Some(name) = ["a", "b"].into_iter().find(|name| !known.namespaces.contains(*name)) {
            return Some(self.create_namespace(name));
        }
        let (user, role) = self.pick(&TENANTS);
        let request_id = self.request_id();
        Some(match known.users.get(user) {
            _ if !known.roles.contains_key(role) => self.create_role(role),
            None => self.create_user(user, role),
            Some(roles) if !roles.contains(role) => {
                let name = user.to_owned();
                let add_roles = vec![role.to_owned()];
                Op::UpdateUser(with!(auth::UpdateUserRequest { name, add_roles, request_id }))
            }
            _ if !known.tokens.iter().any(|token| token.user == user && now < token.expires) => {
                self.create_token(user, 600_000)
            }
            _ if known.mode != Some(Mode::Enforce) && self.one_in(8) => {
                Op::SetAuthMode(auth::SetModeRequest {
                    mode: Mode::Enforce.into(),
                    request_id,
                    common_names: None,
                })
            }
            _ => return None,
        })
    }

    fn administration(&mut self) -> Op {
        let known = &self.model.permissions;
        let user = self.pick(&USERS);
        let role = self.pick(&ROLES);
        let request_id = self.request_id();
        let given = self.pick(&["a/reader", "b/reader", "a/custom", "custom", "admin"]);
        let name = user.to_owned();
        match self.rng.below(18) {
            0 => {
                let mode = self.pick(&[Mode::Off, Mode::Observe, Mode::Enforce]).into();
                Op::SetAuthMode(auth::SetModeRequest { mode, request_id, common_names: None })
            }
            1 => self.create_user(user, if user == "root" { "admin" } else { given }),
            2 => {
                let add_roles = vec![given.to_owned()];
                Op::UpdateUser(with!(auth::UpdateUserRequest { name, add_roles, request_id }))
            }
            3 | 4 => {
                let roles = Vec::from_iter(known.users.get(user).into_iter().flatten().cloned());
                let remove_roles = Vec::from_iter(self.recent(&roles, usize::MAX));
                Op::UpdateUser(with!(auth::UpdateUserRequest { name, remove_roles, request_id }))
            }
            5 => Op::DeleteUser(auth::DeleteUserRequest { name, request_id }),
            6 | 7 => {
                let ttl_ms = 1_000 + self.rng.below(2_000);
                self.create_token(user, ttl_ms)
            }
            8 | 9 => {
                let token = self.recent(&known.tokens, usize::MAX);
                let (user, token_id) =
                    token.map_or((name, 1), |token| (token.user, token.actor.credential_id));
                Op::RevokeToken(auth::RevokeTokenRequest { user, token_id, request_id })
            }
            10 => self.create_role(role),
            11 => {
                let old = known.roles.get(role).and_then(|grants| self.recent(grants, usize::MAX));
                Op::UpdateRole(auth::UpdateRoleRequest {
                    name: role.to_owned(),
                    add_grants: vec![self.grant()],
                    remove_grants: Vec::from_iter(old),
                    request_id,
                })
            }
            12 => Op::DeleteRole(auth::DeleteRoleRequest { name: role.to_owned(), request_id }),
            // The first has data from before, and the second never has any.
            13 => {
                let name = self.pick(&["c", "empty", "empty"]);
                self.create_namespace(name)
            }
            14 => {
                let name = self.home.to_owned();
                let quotas = self.quotas();
                Op::UpdateNamespace(auth::UpdateNamespaceRequest { name, quotas, request_id })
            }
            15 => {
                let name = self.pick(&["a", "c", "empty", "empty"]).to_owned();
                Op::DeleteNamespace(auth::DeleteNamespaceRequest { name, request_id })
            }
            16 => {
                let transfer = Call::TransferLeadership(Default::default());
                let call = Some(self.pick(&[transfer, Call::SaveSnapshot(Default::default())]));
                Op::RecordCall(command::RecordCall { call })
            }
            _ if self.one_in(2) => self.recovery(),
            _ => {
                let revision = self.model.head().kv_revision().value().saturating_sub(8).max(1);
                Op::Compact(with!(kv::CompactRequest { revision }))
            }
        }
    }

    fn coordination(&mut self) -> Op {
        let name = self.name();
        let session_id = self.some_session();
        let ttl = if session_id == 0 { span(3_000) } else { None };
        let service = self.prefix() + "x";
        let instance_id = "i".to_owned();
        let before = self.pick(&["", "election/"]);
        match self.rng.below(20) {
            0..3 => Op::OpenSession(with!(session::OpenSessionRequest { ttl: span(4_000) })),
            3 => {
                // Not one of the clients' sessions, which their history would miss.
                let session_id = Some(self.session()).filter(|&id| id > 0).unwrap_or(u64::MAX);
                Op::CloseSession(with!(session::CloseSessionRequest { session_id }))
            }
            4..9 => {
                let name = format!("{before}{name}");
                let wait = span(self.pick(&[0, 0, 800]));
                Op::Acquire(with!(lock::AcquireRequest { name, ttl, wait, session_id }))
            }
            9 | 10 => {
                let HeldLock { name, fencing_token } = self.held(before);
                Op::Release(with!(lock::ReleaseRequest { name, fencing_token }))
            }
            11 | 18 | 19 => {
                let HeldLock { name, fencing_token } = self.held("election/");
                let name = name.replace("election/", "");
                let value = fencing_token.to_string();
                Op::Proclaim(with!(ProclaimRequest { name, fencing_token, value }))
            }
            12 => {
                let name = self.held(before).name;
                let reason = "stuck".to_owned();
                Op::BreakLock(with!(lock::BreakRequest { name, reason }))
            }
            13 | 14 => Op::Register(with!(discovery::RegisterRequest {
                service,
                instance_id,
                address: "host:80".to_owned(),
                ttl,
                session_id,
                probe: self.one_in(4).then(discovery::Probe::tcp),
            })),
            15 => Op::Deregister(with!(discovery::DeregisterRequest { service, instance_id })),
            16 => Op::SetInstanceState(with!(discovery::SetInstanceStateRequest {
                service,
                instance_id,
                state: self.pick(&[1, 2, 3]),
            })),
            _ => Op::SetInstanceHealth(with!(discovery::SetInstanceHealthRequest {
                service,
                instance_id,
                health: self.pick(&[1, 2, 3]),
            })),
        }
    }

    fn event(&mut self, stream: String) -> Event {
        let r#type = self.pick(&["t", "u"]).to_owned();
        with!(Event { r#type, data: Some(self.value()), stream })
    }

    fn filter(&mut self, kind: &str) -> EventFilter {
        let stream_prefix = if self.one_in(8) { String::new() } else { self.prefix() };
        EventFilter { stream_prefix, types: vec![kind.to_owned()], tags: Vec::new() }
    }

    /// An append that names further streams.
    fn append(&mut self, stream: String) -> event::AppendRequest {
        let other = self.name();
        let exists = ExpectedState::Exists.into();
        let own = self.one_in(2).then(|| self.event(String::new()));
        let check = event::StreamCheck {
            stream: self.name(),
            expected: Some(event::stream_check::Expected::ExpectedState(exists)),
        };
        let condition = event::AppendCondition { none_match: vec![self.filter("none")], after: 0 };
        event::AppendRequest {
            stream,
            events: own.into_iter().chain([self.event(other)]).collect(),
            expected: self
                .one_in(4)
                .then_some(event::append_request::Expected::ExpectedState(exists)),
            checks: Vec::from_iter(self.one_in(4).then_some(check)),
            condition: self.one_in(4).then_some(condition),
            record_limits: false,
            require_lock: self.fence(),
            request_id: String::new(),
        }
    }

    fn events(&mut self, given: &[Given]) -> Op {
        let stream = self.name();
        let group = self.prefix() + "x";
        // The model of groups follows limits only on streams that are appended to alone.
        let limited = self.prefix() + "limited";
        match self.rng.below(20) {
            0..3 => {
                let stream = self.pick(&[stream, limited]);
                let events = vec![self.event(String::new())];
                Op::Append(with!(event::AppendRequest { stream, events }))
            }
            3..7 => Op::Append(self.append(stream)),
            7 => {
                let limits =
                    Some(with!(event::StreamLimits { max_count: Some(self.pick(&[0, 2])) }));
                Op::SetStreamLimits(with!(event::SetStreamLimitsRequest {
                    stream: limited,
                    limits
                }))
            }
            8 => {
                let before =
                    event::trim_stream_request::Before::BeforeVersion(1 + self.rng.below(20));
                Op::TrimStream(with!(event::TrimStreamRequest { stream, before: Some(before) }))
            }
            9 => Op::DeleteStream(with!(event::DeleteStreamRequest { stream })),
            10 | 11 => {
                let filters = Vec::from_iter(self.one_in(2).then(|| self.filter("t")));
                let stream =
                    if filters.is_empty() && !self.one_in(4) { stream } else { String::new() };
                let ack_timeout = span(ACK_TIMEOUT_MS);
                let group = with!(group::Group {
                    name: group,
                    stream,
                    filters,
                    ack_timeout,
                    max_attempts: 2
                });
                Op::CreateGroup(group.into())
            }
            12 => Op::DeleteGroup(with!(group::DeleteRequest { group })),
            13..17 if !given.is_empty() => answer(given, self.rng),
            19 if self.number % 5 == 3 => Op::SeekGroup(with!(group::SeekRequest { group })),
            19 if self.number % 5 == 1 => {
                Op::UpdateGroup(with!(group::UpdateRequest { group, max_attempts: 3 }))
            }
            19 if self.number % 5 == 2 => {
                let limits = Some(with!(event::StreamLimits { max_count: Some(self.number % 2) }));
                Op::SetPrefixLimits(with!(event::SetPrefixLimitsRequest {
                    prefix: limited,
                    limits
                }))
            }
            _ => Op::Fetch(group::FetchRequest {
                group,
                consumer: "c".to_owned(),
                max: 3,
                wait: None,
            }),
        }
    }

    fn catalog(&mut self) -> Op {
        let name = self.name();
        let document = self.prefix() + "x";
        let view = self.model.view();
        let find = |name: &str| view.definition(name).expect("memory is readable");
        let query = self.prefix() + "query";
        match self.rng.below(12) {
            0..3 => {
                let format = config::Format::Text.into();
                let content = self.number.to_string();
                let request =
                    Some(with!(config::PublishRequest { name: document, format, content }));
                Op::PublishConfig(command::PublishConfig { request, check: None })
            }
            3 => {
                let newest =
                    catch_refusal(view.document(&document, 0)).expect("memory is readable");
                let version = newest.map_or(1, |newest| newest.version.max(2) - 1);
                let request = Some(with!(config::RollbackRequest { name: document, version }));
                Op::RollbackConfig(command::RollbackConfig { request, check: None })
            }
            4 => Op::DeleteConfig(with!(config::DeleteRequest { name: document })),
            5 | 6 => {
                let used = find(&self.name());
                let kind =
                    if used.is_some() { ObjectKind::View } else { ObjectKind::Source }.into();
                let (uses, used_ids) =
                    used.into_iter().map(|definition| (definition.name, definition.id)).unzip();
                let old = find(&name).filter(|old| old.id % 2 == 0);
                let sql = old.iter().map(|old| old.id.to_string()).collect();
                let definition = Some(with!(Definition { name, kind, sql, uses }));
                let create = with!(command::CreateDefinition { definition, used_ids });
                match old.map(|_| (vec![create.clone()], true)) {
                    Some((members, or_replace)) => {
                        Op::CreateDefinitions(with!(command::CreateDefinitions {
                            members,
                            or_replace
                        }))
                    }
                    None => Op::CreateDefinition(create),
                }
            }
            7 | 8 => {
                let inputs = vec![self.name()];
                let output = self.prefix() + "output";
                let streams = Some(with!(command::QueryStreams { inputs, output }));
                let kind = ObjectKind::Query.into();
                let definition = Some(with!(Definition { name: query, kind }));
                Op::CreateDefinition(with!(command::CreateDefinition { definition, streams }))
            }
            9 => {
                let name = self.pick(&[name, query]);
                let kind = find(&name).map_or(ObjectKind::Source.into(), |known| known.kind);
                Op::DropDefinition(with!(command::DropDefinition { name, kind }))
            }
            10 => Op::PauseQuery(with!(command::PauseQuery { name: query })),
            _ => Op::ResumeQuery(with!(command::ResumeQuery { name: query })),
        }
    }
}
