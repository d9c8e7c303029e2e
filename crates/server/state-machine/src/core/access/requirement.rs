//! What a request requires of its caller. A requirement depends only on the request;
//! `machine/authorize.rs` looks up what some of them refer to.

use std::borrow::Cow;

use crate::core::access::names::Names;
use quorate_proto::auth::v1::{Access, Grant, Kind};

/// The names of the kind `cluster` that `read` and `write` are granted on.
pub mod cluster {
    /// `read` covers the nodes' settings, hashes of the state, metrics, and the page without names.
    pub const STATUS: &str = "status";
    /// `write` covers compaction of the history.
    pub const COMPACTION: &str = "compaction";
    /// `write` covers transfers of leadership.
    pub const LEADERSHIP: &str = "leadership";
    /// `write` covers instances with probes, for which nodes open connections.
    pub const PROBES: &str = "probes";
}

/// One access to some names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequiredAccess<'a> {
    /// The access.
    pub access: Access,
    /// The kind of the names.
    pub kind: Kind,
    /// The names.
    pub names: Names<'a>,
}

impl<'a> RequiredAccess<'a> {
    /// What only an administrator has.
    pub const ADMINISTRATOR: Self =
        Self::new(Access::Admin, Kind::Cluster, Names::Prefix(Cow::Borrowed(&[])));

    /// An access to names.
    #[must_use]
    pub const fn new(access: Access, kind: Kind, names: Names<'a>) -> Self {
        Self { access, kind, names }
    }

    /// What a grant allows.
    #[must_use]
    pub fn of(grant: &'a Grant) -> Self {
        Self::new(grant.access(), grant.kind(), Names::of(grant))
    }

    /// A copy that borrows nothing.
    #[must_use]
    pub fn into_owned(self) -> RequiredAccess<'static> {
        RequiredAccess::new(self.access, self.kind, self.names.into_owned())
    }
}

/// One condition on the caller of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Requirement<'a> {
    /// Grants that cover an access.
    Grant(RequiredAccess<'a>),
    /// Some grant to write or to administer.
    AnyWrite,
    /// Some grant on streams or on SQL's definitions.
    AnySql,
    /// The session is the caller's. The command itself checks this, since it must treat another
    /// user's session exactly like a missing one.
    Session(u64),
    /// If the lock is held with this token, the holder's session is the caller's.
    LockHolder {
        /// The lock.
        name: Cow<'a, str>,
        /// The token.
        fencing_token: u64,
    },
    /// `read` on the streams that this consumer group reads.
    GroupInput(&'a str),
    /// `read` on the streams and views that this persistent query reads, and `write` on its outputs.
    QueryStreams(&'a str),
    /// `read` on the stream with this name, or on each partition if it names a topic.
    Source(&'a str),
    /// `write` on the service of this shard set.
    ShardService(&'a str),
    /// An access to the streams of a topic.
    Partitions {
        /// The access.
        access: Access,
        /// The topic.
        topic: &'a str,
        /// One partition; `None` for all.
        partition: Option<u32>,
        /// How many writes the request counts as in the rate of the topic's namespace.
        writes: usize,
    },
    /// The right to manage this role, and all its grants.
    Role(&'a str),
    /// The right to manage this user and each of its roles, and all their grants.
    User(&'a str),
    /// The caller is this user, or may manage it.
    SelfOrManager(&'a str),
    /// The caller has this role, or may manage roles of its name.
    MemberOrManager(&'a str),
    /// The right to manage some users and roles.
    AnyManager,
    /// While the cluster has no administrator, the following requirements do not apply: any caller could
    /// become the first.
    UnlessOpen,
    /// The cluster has users, and the following requirements hold in every mode.
    AnyMode,
    /// Only a node may propose the command, never a client.
    Node,
}

impl<'a> Requirement<'a> {
    pub(crate) const ADMINISTRATOR: Self = Self::Grant(RequiredAccess::ADMINISTRATOR);

    /// `read` on one name.
    pub(crate) fn read(kind: Kind, name: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self::over(Access::Read, kind, Names::exact(name))
    }

    /// `write` on one name.
    pub(crate) fn write(kind: Kind, name: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self::over(Access::Write, kind, Names::exact(name))
    }

    /// `admin` on one name.
    pub(crate) fn admin(kind: Kind, name: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self::over(Access::Admin, kind, Names::exact(name))
    }

    pub(crate) const fn over(access: Access, kind: Kind, names: Names<'a>) -> Self {
        Self::Grant(RequiredAccess::new(access, kind, names))
    }
}

/// Receives the requirements of a request.
pub type Require<'r, 'a> = &'r mut dyn FnMut(Requirement<'a>);

/// A request or a command. There is no default: each one declares what it needs.
pub trait Requires {
    /// Reports all requirements. A request without any needs only a valid credential.
    fn requires<'a>(&'a self, require: Require<'_, 'a>);
}

impl Requires for RequiredAccess<'_> {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Grant(self.clone()));
    }
}

impl Requires for Requirement<'_> {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        require(self.clone());
    }
}

impl<T: Requires> Requires for Vec<T> {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        self.iter().for_each(|part| part.requires(require));
    }
}

pub(crate) fn require_session<'a>(session_id: u64, require: Require<'_, 'a>) {
    if session_id != 0 {
        require(Requirement::Session(session_id));
    }
}

/// A fencing token is no secret, so it works only for the user that got it.
pub(crate) fn require_holder<'a>(name: &'a str, fencing_token: u64, require: Require<'_, 'a>) {
    require(Requirement::write(Kind::Lock, name));
    require(Requirement::LockHolder { name: name.into(), fencing_token });
}
