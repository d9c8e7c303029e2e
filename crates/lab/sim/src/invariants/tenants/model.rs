//! A naive model of users, roles, tokens and sessions: lists, searched from the start each time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use quorate_proto::{
    auth::v1::{Access, Grant, Kind, Mode, Secret},
    command::v1::{Actor, CreateDefinition, QueryStreams, command::Op},
    group::v1::Group,
};
use quorate_state_machine::View;
use quorate_types::{Duration, LogTime, TransactionId};

pub(super) const READABLE: &str = "memory is readable";
const DAY: Duration = Duration::from_secs(86_400);
/// The most tokens of a user. A recovery then replaces the oldest.
const TOKENS_MAX: usize = 32;

/// A token that was issued.
#[derive(Clone, Debug)]
pub(crate) struct Token {
    pub(crate) actor: Actor,
    pub(crate) user: String,
    pub(crate) expires: LogTime,
    pub(super) hash: Bytes,
}

/// The permissions after an entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Permissions {
    /// `None` before there are users.
    pub(crate) mode: Option<Mode>,
    /// The roles of each user.
    pub(crate) users: BTreeMap<String, BTreeSet<String>>,
    pub(crate) roles: BTreeMap<String, Vec<Grant>>,
    /// The tokens that were not removed; some have expired.
    pub(crate) tokens: Vec<Token>,
    pub(crate) namespaces: BTreeSet<String>,
    /// The hashes of all recovery tokens. Each works once, so it stays revoked.
    pub(super) recoveries: BTreeSet<Option<Bytes>>,
}

/// The objects that decide what a command needs.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    pub(crate) sessions: BTreeMap<u64, Session>,
    pub(super) groups: BTreeMap<String, Group>,
    pub(super) queries: BTreeMap<String, QueryStreams>,
    /// The user of each stored decision. None is old enough to be dropped.
    pub(super) decisions: BTreeMap<TransactionId, u64>,
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) user: u64,
    pub(super) namespace: Option<String>,
    /// 0 unless it is a lease.
    pub(super) lease_id: i64,
}

/// The transaction that a command decides.
pub(super) fn transaction(op: &Op) -> Option<TransactionId> {
    match op {
        Op::CommitTransaction(commit) => commit.transaction_id.parse().ok(),
        Op::AbortTransaction(abort) => abort.transaction_id.parse().ok(),
        _ => None,
    }
}

pub(super) fn everything() -> Grant {
    Grant::on_prefix(Access::Admin, Kind::Cluster, "")
}

impl Permissions {
    pub(super) fn token(&self, actor: Actor) -> Option<&Token> {
        self.tokens.iter().find(|token| token.actor == actor)
    }

    pub(super) fn token_of(&self, secret: Option<&Secret>) -> Option<&Token> {
        self.tokens.iter().find(|token| secret.is_some_and(|secret| secret.sha256 == token.hash))
    }

    pub(super) fn is_valid(&self, actor: Actor, now: LogTime) -> bool {
        self.token(actor).is_some_and(|token| now < token.expires)
    }

    pub(super) fn grants(&self, actor: Actor) -> impl Iterator<Item = &Grant> {
        let roles = self.token(actor).into_iter().flat_map(|token| &self.users[&token.user]);
        roles.flat_map(|role| &self.roles[role])
    }

    pub(super) fn is_administrator(&self, actor: Actor) -> bool {
        self.grants(actor).any(|grant| *grant == everything())
    }

    pub(super) fn allows(&self, actor: Actor, wanted: &Grant) -> bool {
        let name = match wanted.name.strip_prefix(b"election/") {
            Some(election) if wanted.kind() == Kind::Lock => election,
            _ => &wanted.name[..],
        };
        let covers = |grant: &Grant| {
            if grant.prefix {
                name.starts_with(&grant.name)
            } else {
                !wanted.prefix && *name == *grant.name
            }
        };
        self.is_administrator(actor)
            || self.grants(actor).any(|grant| {
                grant.kind == wanted.kind
                    && [wanted.access(), Access::Admin].contains(&grant.access())
                    && covers(grant)
            })
    }

    /// The valid tokens of the users with the role `admin`.
    pub(crate) fn administrators(&self, now: LogTime) -> Vec<Actor> {
        let is_one =
            |token: &&Token| now < token.expires && self.users[&token.user].contains("admin");
        self.tokens.iter().filter(is_one).map(|token| token.actor).collect()
    }

    /// The namespace that a caller's sessions count against.
    pub(super) fn home(&self, actor: Actor) -> Option<String> {
        let user = &self.token(actor)?.user;
        if self.is_administrator(actor) {
            return None;
        }
        let prefix = |namespace: &String| format!("{namespace}/");
        let own = self.namespaces.iter().find(|namespace| user.starts_with(&prefix(namespace)));
        let is_granted = |namespace: &&String| {
            self.grants(actor).any(|of| of.name.starts_with(prefix(namespace).as_bytes()))
        };
        own.or_else(|| self.namespaces.iter().find(is_granted)).cloned()
    }

    /// Follows a command that took effect. Returns whether it concerns permissions. Of `view`, it
    /// takes only the ids of a new token, and the user of a recovery.
    pub(super) fn follow(&mut self, op: &Op, now: LogTime, view: &View) -> bool {
        match op {
            Op::InitAuth(request) => {
                self.admit_administrator(request.secret.as_ref(), now, DAY * 90, view);
                self.mode = Some(request.mode().max(Mode::Off));
            }
            Op::RecoverAdmin(request) => {
                self.admit_administrator(request.secret.as_ref(), now, DAY, view)
            }
            Op::SetAuthMode(request) => self.mode = Some(request.mode()),
            Op::CreateUser(request) => {
                self.users.insert(request.name.clone(), request.roles.iter().cloned().collect());
            }
            Op::UpdateUser(request) => {
                let roles = self.users.entry(request.name.clone()).or_default();
                roles.retain(|role| !request.remove_roles.contains(role));
                roles.extend(request.add_roles.iter().cloned());
            }
            Op::DeleteUser(request) => {
                self.users.remove(&request.name);
                self.tokens.retain(|token| token.user != request.name);
            }
            Op::CreateToken(request) => {
                let ttl = request.ttl.and_then(|ttl| ttl.try_into().ok()).unwrap_or(DAY * 90);
                self.issue(&request.user, request.secret.as_ref(), now, ttl, view);
            }
            Op::RevokeToken(request) => {
                self.tokens.retain(|token| token.actor.credential_id != request.token_id);
            }
            Op::CreateRole(request) => {
                drop(self.roles.insert(request.name.clone(), request.grants.clone()))
            }
            Op::UpdateRole(request) => {
                let grants = self.roles.entry(request.name.clone()).or_default();
                grants.retain(|grant| !request.remove_grants.contains(grant));
                grants.extend(request.add_grants.iter().cloned());
            }
            Op::DeleteRole(request) => drop(self.roles.remove(&request.name)),
            Op::CreateNamespace(request) => self.create_namespace(&request.name),
            Op::DeleteNamespace(request) => {
                self.namespaces.remove(&request.name);
                self.roles.retain(|role, _| !role.starts_with(&format!("{}/", request.name)));
            }
            _ => return false,
        }
        true
    }

    fn create_namespace(&mut self, name: &str) {
        self.namespaces.insert(name.to_owned());
        let prefix = format!("{name}/");
        let on_all = |access| {
            let kinds = Kind::ALL.into_iter();
            let kinds = kinds.filter(|kind| *kind != Kind::Cluster || access == Access::Admin);
            kinds.map(|kind| Grant::on_prefix(access, kind, &prefix)).collect::<Vec<_>>()
        };
        let [read, write, admin] = Access::ALL.map(on_all);
        let writer = [read.clone(), write].concat();
        for (role, grants) in [("reader", read), ("writer", writer), ("admin", admin)] {
            self.roles.insert(format!("{prefix}{role}"), grants);
        }
    }

    fn admit_administrator(
        &mut self,
        secret: Option<&Secret>,
        now: LogTime,
        ttl: Duration,
        view: &View,
    ) {
        self.mode.get_or_insert(Mode::Off);
        self.roles.insert("admin".to_owned(), vec![everything()]);
        let hash = &secret.expect("the command was valid").sha256;
        let user = view.rights_of_token(hash).expect(READABLE).user().to_owned();
        let is_ordinary = self.users.get(&user).is_some_and(|roles| !roles.contains("admin"));
        assert!(!is_ordinary, "a recovery raises the rights of no user");
        if user == "admin" || !self.users.contains_key(&user) {
            self.users.insert(user.clone(), ["admin".to_owned()].into());
        }
        let own: Vec<_> = self.tokens.iter().filter(|token| token.user == user).collect();
        if own.len() == TOKENS_MAX {
            let oldest = own[0].actor;
            self.tokens.retain(|token| token.actor != oldest);
        }
        self.issue(&user, secret, now, ttl, view);
    }

    fn issue(
        &mut self,
        user: &str,
        secret: Option<&Secret>,
        now: LogTime,
        ttl: Duration,
        view: &View,
    ) {
        self.tokens.retain(|token| token.user != user || now < token.expires);
        let hash = secret.expect("the command was valid").sha256.clone();
        let actor = view.rights_of_token(&hash).expect(READABLE).actor();
        self.tokens.push(Token { actor, user: user.to_owned(), expires: now.after(ttl), hash });
    }
}

impl Objects {
    /// The session of a user's lease. Unless the user is restricted, it may be another user's.
    pub(super) fn lease(&self, lease_id: i64, user: u64, is_restricted: bool) -> Option<u64> {
        let all = self
            .sessions
            .iter()
            .filter(|(_, session)| lease_id != 0 && session.lease_id == lease_id);
        let visible = all.filter(|(_, session)| session.user == user || !is_restricted);
        visible
            .min_by_key(|(_, session)| (session.user != user, session.user))
            .map(|(session, _)| *session)
    }

    /// The user of a transaction, while it has a decision or its session.
    pub(super) fn user_of(&self, id: TransactionId) -> Option<u64> {
        let session = self.sessions.get(&id.session.value());
        self.decisions.get(&id).copied().or(session.map(|session| session.user))
    }

    /// Follows a command that took effect.
    pub(super) fn follow(&mut self, op: &Op) {
        let decided = transaction(op).and_then(|id| Some((id, self.user_of(id)?)));
        self.decisions.extend(decided);
        let query = |request: &CreateDefinition| {
            Some((request.definition.clone()?.name, request.streams.clone()?))
        };
        match op {
            Op::CreateGroup(request) => {
                self.groups.extend(request.group.clone().map(|group| (group.name.clone(), group)));
            }
            Op::DeleteGroup(request) => drop(self.groups.remove(&request.group)),
            Op::CreateDefinition(request) => self.queries.extend(query(request)),
            Op::CreateDefinitions(request) => {
                self.queries.extend(request.members.iter().filter_map(query))
            }
            Op::DropDefinition(request) => drop(self.queries.remove(&request.name)),
            _ => {}
        }
    }
}
