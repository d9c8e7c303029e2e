//! What a caller may do: the grants of all its roles, merged. Plain data; `resolve.rs` reads it
//! from the state.

use std::sync::Arc;

use crate::core::access::{
    names::{NameSet, Names, namespace_of, normalize},
    requirement::RequiredAccess,
};
use quorate_proto::{
    auth::v1::{Access, Grant, Kind, Mode},
    command::v1::{Actor, JwtIdentity, Reason, Refusal},
    refusal,
};
use quorate_types::{Duration, LogTime};

/// The name of a caller without a credential, in messages and audit events.
pub(crate) const ANONYMOUS: &str = "anonymous";

/// The maximum number of bytes of a name in a denial.
const QUOTED_BYTES_MAX: usize = 200;

/// The state of permissions as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthHead {
    /// The number of the entry that last changed permissions; 0 before the first administrator. The
    /// version shows whether [`Rights`] are current, and decides nothing.
    pub version: u64,
    /// Whether grants are enforced.
    pub mode: Mode,
}

/// Whether a caller is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum AuthStatus {
    /// The caller has no credential.
    #[default]
    Anonymous,
    /// The caller's token is unknown or revoked, or its user was deleted.
    Unknown,
    /// No name in the caller's certificate is bound to a user. `name` is the first one, and
    /// `is_by_common_name` is whether a user of its common name would have been accepted.
    Unbound { name: String, is_by_common_name: bool },
    /// The caller's JWT is not accepted. `token` is the value of that key in the refusal's metadata,
    /// and `caller` is whom the JWT names.
    Refused { reason: Reason, message: String, token: Option<String>, caller: String },
    /// The caller's credential is known.
    Known,
}

impl AuthStatus {
    pub(crate) fn refused(mut refusal: Refusal, caller: String) -> Self {
        let reason = refusal.reason();
        let token = refusal.metadata.remove("token");
        Self::Refused { reason, message: refusal.message, token, caller }
    }
}

/// What only the rights of a JWT have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubjectRights {
    /// `ISSUER:SUBJECT`. No user has a name with a colon.
    pub(crate) name: String,
    /// The roles of all its bindings, in ascending order.
    pub(crate) roles: Vec<String>,
    pub(crate) verified: Arc<JwtIdentity>,
    /// The part of `verified` that its commands carry.
    pub(crate) carried: JwtIdentity,
}

/// The namespace whose quotas a user's sessions, request ids and streams count against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HomeNamespace {
    /// The namespace's name.
    pub name: String,
    /// The namespace's number among the existing namespaces, from 1.
    pub number: u32,
}

/// The rights of one credential, at one version of the permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    pub(crate) head: AuthHead,
    pub(crate) actor: Actor,
    pub(crate) status: AuthStatus,
    pub(crate) user: String,
    pub(crate) expires: Option<LogTime>,
    /// How far log time is ahead of the time of day.
    pub(crate) time_offset: Duration,
    pub(crate) home: Option<HomeNamespace>,
    pub(crate) subject: Option<Box<SubjectRights>>,
    /// For each kind, what may be read, written and administered.
    sets: [[NameSet; 3]; Kind::ALL.len()],
    is_administrator: bool,
}

impl Rights {
    /// Sets the grants.
    pub(crate) fn grant(&mut self, grants: &[Grant]) {
        for (kind, sets) in Kind::ALL.into_iter().zip(&mut self.sets) {
            for (access, set) in Access::ALL.into_iter().zip(sets) {
                let gives = |grant: &&Grant| [access, Access::Admin].contains(&grant.access());
                *set = NameSet::of(kind, grants.iter().filter(gives));
            }
        }
        self.is_administrator = self.allows(&RequiredAccess::ADMINISTRATOR);
    }

    /// The permissions that these rights were read from.
    #[must_use]
    pub const fn head(&self) -> AuthHead {
        self.head
    }

    /// The caller as its commands name it.
    #[must_use]
    pub const fn actor(&self) -> Actor {
        self.actor
    }

    /// The caller's JWT as a node has verified it, if that is bound.
    #[must_use]
    pub fn verified_jwt(&self) -> Option<&Arc<JwtIdentity>> {
        self.subject.as_ref().map(|subject| &subject.verified)
    }

    /// The part of the verified JWT that the caller's commands carry.
    #[must_use]
    pub fn carried_jwt(&self) -> Option<&JwtIdentity> {
        self.subject.as_ref().map(|subject| &subject.carried)
    }

    /// The name of the user, `ISSUER:SUBJECT` for a JWT that is bound only to roles, or `anonymous`.
    #[must_use]
    pub fn user(&self) -> &str {
        if self.is_known() { &self.user } else { ANONYMOUS }
    }

    /// The name of a caller with a JWT, also if that is refused. It is only for the node's log.
    #[must_use]
    pub fn jwt_caller(&self) -> Option<&str> {
        match &self.status {
            AuthStatus::Refused { caller, .. } => Some(caller.as_str()),
            _ => self.subject.is_some().then_some(self.user.as_str()),
        }
    }

    /// Whether the credential belongs to a user. The credential may have expired.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.status == AuthStatus::Known
    }

    /// The user's namespace: that of its name, or else the first in which it has a grant. An
    /// administrator has none.
    #[must_use]
    pub const fn home(&self) -> Option<&HomeNamespace> {
        self.home.as_ref()
    }

    /// Whether the user has `admin` on the whole cluster. That includes every grant, because a caller
    /// that can add a member or take a backup can get all data.
    #[must_use]
    pub const fn is_administrator(&self) -> bool {
        self.is_administrator
    }

    /// Whether anything is hidden from or denied to this caller now.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        self.head.mode == Mode::Enforce && !self.is_administrator
    }

    /// The log time that corresponds to a node's wall clock.
    #[must_use]
    pub fn log_time(&self, wall: LogTime) -> LogTime {
        wall.after(self.time_offset)
    }

    /// When the credential expires, in log time.
    #[must_use]
    pub const fn expires(&self) -> Option<LogTime> {
        self.expires
    }

    /// Whether the grants cover an access, whatever the mode is.
    #[must_use]
    pub fn allows(&self, wanted: &RequiredAccess<'_>) -> bool {
        let RequiredAccess { access, kind, names } = wanted;
        let covers =
            |kind, names: &Names<'_>| self.set(*access, kind).is_some_and(|set| set.covers(names));
        match normalize(*kind, names.first()) {
            _ if self.is_administrator => true,
            // A grant on all locks includes those of shards.
            (Kind::Shards, set) if *kind == Kind::Lock => {
                let sets = if names.is_exact() { Names::exact(set) } else { Names::prefix(set) };
                covers(Kind::Shards, &sets) || covers(Kind::Lock, &Names::prefix(""))
            }
            _ => covers(*kind, names),
        }
    }

    /// Whether a name may be shown to this caller in the current mode.
    #[must_use]
    pub fn may_read(&self, kind: Kind, name: impl AsRef<[u8]>) -> bool {
        !self.is_restricted()
            || self.allows(&RequiredAccess::new(Access::Read, kind, Names::exact(&name)))
    }

    /// Whether something of this user is the caller's to use, whatever the mode is.
    pub(crate) fn owns(&self, user_id: u64) -> bool {
        self.is_administrator || self.actor.user_id == user_id
    }

    /// The names of a kind with this access; `None` if either is unspecified, which has the number
    /// 0.
    pub(crate) fn set(&self, access: Access, kind: Kind) -> Option<&NameSet> {
        self.sets.get((kind as usize).checked_sub(1)?)?.get((access as usize).checked_sub(1)?)
    }

    /// The namespaces besides `own` in which the user may write resources; `None` if that may be any.
    pub(crate) fn other_resource_namespaces(&self, own: &str) -> Option<Vec<String>> {
        let mut others = Vec::new();
        for range in self.set(Access::Write, Kind::Resource).map_or(&[][..], NameSet::ranges) {
            let start = &range.start[..];
            let end = range.end.as_deref()?;
            match [start, end].map(|name| namespace_of(Kind::Resource, name)) {
                // A single name outside all namespaces.
                [None, _] if end.strip_suffix(&[1]) == Some(start) => {}
                // The prefix of a namespace ends at the byte after the slash.
                [Some(name), last] if last.or(end.strip_suffix(b"0")) == Some(name) => {
                    let is_other = name != own.as_bytes();
                    others.extend(is_other.then(|| String::from_utf8_lossy(name).into_owned()));
                }
                _ => return None,
            }
        }
        others.dedup();
        (!self.is_administrator).then_some(others)
    }

    /// Whether the user has any grant to write or to administer.
    #[must_use]
    pub fn may_write_anything(&self) -> bool {
        self.sets.iter().any(|[_, write, _]| !write.ranges().is_empty())
    }

    pub(crate) fn may_use_sql(&self) -> bool {
        let has_any =
            |kind, access| self.set(access, kind).is_some_and(|set| !set.ranges().is_empty());
        self.is_administrator
            || [Kind::Stream, Kind::Sql]
                .into_iter()
                .any(|kind| has_any(kind, Access::Read) || has_any(kind, Access::Write))
    }

    /// The approximate size of the rights in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let ranges = self.sets.iter().flatten().flat_map(NameSet::ranges);
        let subject = self.subject.iter().flat_map(|subject| {
            let texts = subject.roles.iter().chain(&subject.verified.groups);
            texts.map(|text| 64 + text.len()).chain([512 + 4 * subject.name.len()])
        });
        let parts = ranges.map(|range| 128 + 2 * range.start.len()).chain(subject);
        size_of::<Self>() + 512 + parts.sum::<usize>()
    }

    /// Checks that the credential is valid at a log time, whatever the mode is.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`.
    pub fn authenticate(&self, now: LogTime) -> Result<(), Refusal> {
        let message = match (&self.status, self.expires) {
            (AuthStatus::Known, Some(expires)) if expires <= now && self.subject.is_some() => {
                let user = &self.user;
                let at = expires.before(self.time_offset).to_timestamp();
                let message = format!(
                    "the JWT of user {user:?} expired at {at}: get a new one from its issuer"
                );
                return Err(refusal(Reason::Unauthenticated, message).with("token", "expired"));
            }
            (AuthStatus::Refused { reason, message, token, .. }, _) => {
                let refused = refusal(*reason, message);
                return Err(match token {
                    Some(why) => refused.with("token", why),
                    None => refused,
                });
            }
            (AuthStatus::Known, Some(expires)) if expires <= now => format!(
                "the token of user {:?} expired at {}: ask an administrator for a new one",
                self.user,
                expires.before(self.time_offset).to_timestamp()
            ),
            (AuthStatus::Known, _) => return Ok(()),
            (AuthStatus::Anonymous, _) => {
                "the call has no credential: send a token, or a client certificate".to_owned()
            }
            (AuthStatus::Unknown, _) => {
                "the credential is unknown or was revoked: ask an administrator for a token"
                    .to_owned()
            }
            (AuthStatus::Unbound { name, is_by_common_name: true }, _) => {
                let message = format!(
                    "the client certificate {name:?} names no user: add a user with its common \
                     name, bind one of its names, or send a token"
                );
                let refused = refusal(Reason::Unauthenticated, message).with("token", "absent");
                return Err(refused.with("common_name", "unknown"));
            }
            (AuthStatus::Unbound { name, .. }, _) => format!(
                "no name of the client certificate {name:?} is bound to a user: bind one, send a \
                 token, or add a user with its common name and run `quorate auth common-names on`"
            ),
        };
        let refused = refusal(Reason::Unauthenticated, message);
        let has_no_token =
            matches!(self.status, AuthStatus::Anonymous | AuthStatus::Unbound { .. });
        Err(if has_no_token { refused.with("token", "absent") } else { refused })
    }

    /// Checks that the grants cover an access, whatever the mode is.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, with the user and the missing grant.
    pub fn require(&self, wanted: &RequiredAccess<'_>) -> Result<(), Refusal> {
        if self.allows(wanted) { Ok(()) } else { Err(self.denial(wanted)) }
    }

    /// The denial of an access. The message depends only on the user and the request.
    #[must_use]
    pub fn denial(&self, wanted: &RequiredAccess<'_>) -> Refusal {
        let RequiredAccess { access, kind, names } = wanted;
        let (kind, name) = match names {
            Names::Exact(name) | Names::Prefix(name) => normalize(*kind, name),
            // The longest prefix that all keys of the range have.
            Names::Range(range) => {
                let end = range.end.as_deref().unwrap_or_default();
                let common = range.start.iter().zip(end).take_while(|(a, b)| a == b).count();
                (*kind, &range.start[..common])
            }
        };
        let is_cut = name.len() > QUOTED_BYTES_MAX;
        let grant = Grant {
            prefix: is_cut || !matches!(names, Names::Exact(_)),
            ..Grant::exact(*access, kind, &name[..name.len().min(QUOTED_BYTES_MAX)])
        };
        let user = self.user();
        // A caller that added this grant to its role would become an administrator.
        let advice = if grant.access() == Access::Admin && kind == Kind::Cluster {
            "ask an administrator".to_owned()
        } else if let Some(own) = self.name_at_home(wanted) {
            format!("the names of its namespace have a prefix, so use {own:?}")
        } else {
            "add it to one of its roles".to_owned()
        };
        let message = format!("user {user:?} lacks the grant {grant}: {advice}");
        refusal(Reason::PermissionDenied, message).with("user", user).with("grant", grant)
    }

    /// The wanted name with the prefix of the user's namespace, if the access to that is allowed.
    fn name_at_home(&self, wanted: &RequiredAccess<'_>) -> Option<String> {
        let name = str::from_utf8(wanted.names.first()).ok()?;
        if name.len() > QUOTED_BYTES_MAX {
            return None;
        }
        let own = format!("{}/{name}", self.home.as_ref()?.name);
        let names = if wanted.names.is_exact() { Names::exact(&own) } else { Names::prefix(&own) };
        let is_allowed = self.allows(&RequiredAccess::new(wanted.access, wanted.kind, names));
        is_allowed.then_some(own)
    }
}
