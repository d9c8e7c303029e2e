//! What the request layer must know of a call before its request is read.

use quorate_proto::{
    Unary as _,
    auth::v1::{self as auth, Access},
    cluster::v1::{ListMembersRequest, ListProblemsRequest, StatusRequest},
};
use quorate_replica::Needs;
use quorate_state_machine::{Names, Require, RequiredAccess, Requirement, Requires};

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A read that returns.
    Read,
    /// A change that returns.
    Change,
    /// Waits as long as the caller does, such as for a lock.
    Wait,
    /// A stream that is open as long as the caller reads it.
    Stream,
    /// Health checks, reflection, observation and the lab, which must work even if all other calls
    /// are rejected.
    Exempt,
    /// A watch of the node's health: like `Exempt`, but open as long as the caller reads it.
    HealthWatch,
}

impl Kind {
    /// Whether calls of this kind have no default deadline.
    #[must_use]
    pub const fn is_open_ended(self) -> bool {
        matches!(self, Self::Wait | Self::Stream | Self::HealthWatch)
    }

    /// Whether the limits and the overload control for Quorate's own services do not apply.
    #[must_use]
    pub const fn is_exempt(self) -> bool {
        matches!(self, Self::Exempt | Self::HealthWatch)
    }
}

/// The importance of a call under overload, the highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Renewals of sessions, held locks and instances, and leadership transfers.
    Sessions,
    /// Acquiring, registering, opening and their counterparts, the cluster's status, and aborting and
    /// resolving transactions.
    Locks,
    /// Keys and events, and the start of streams.
    Keys,
    /// Reads of much data.
    Lists,
}

impl Class {
    /// All classes, the most important one first.
    pub const ALL: [Self; 4] = [Self::Sessions, Self::Locks, Self::Keys, Self::Lists];

    /// The name of the class in metrics and refusals.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sessions => "sessions",
            Self::Locks => "locks",
            Self::Keys => "keys",
            Self::Lists => "lists",
        }
    }
}

/// What the caller of an operation needs if permissions are enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Nothing. The operation shows no data.
    Public,
    /// A valid credential.
    Credential,
    /// A valid credential, and what the request [requires](Requires).
    OfRequest,
    /// An access to one of the [names of the cluster](crate::cluster_names).
    Cluster(Access, &'static str),
    /// `admin` on the whole cluster.
    Administrator,
}

impl Requires for Permission {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        let wanted = match *self {
            Self::Public | Self::Credential | Self::OfRequest => return,
            Self::Cluster(access, name) => {
                RequiredAccess::new(access, auth::Kind::Cluster, Names::exact(name))
            }
            Self::Administrator => RequiredAccess::ADMINISTRATOR,
        };
        require(Requirement::Grant(wanted));
    }
}

/// A method of a protocol. Each front end has a table of them.
#[derive(Debug)]
pub struct Operation {
    /// The operation's name in its protocol, such as a gRPC path.
    pub name: &'static str,
    /// Decides which limit applies, and whether there is a default deadline.
    pub kind: Kind,
    /// Decides whether the operation may use the reserve under overload.
    pub class: Class,
    /// Whether the operation gets time to complete when the node drains, because its outcome would
    /// otherwise be unknown. Other calls end immediately, and clients continue at another node.
    pub completes: bool,
    /// Decides during which outages of the node the operation is refused at once, and ended if it
    /// is open.
    pub needs: Needs,
    /// Decides who may call the operation.
    pub permission: Permission,
}

impl Operation {
    /// An operation that completes in a drain. If the operation waits or streams, it needs a
    /// current state.
    #[must_use]
    pub const fn new(name: &'static str, kind: Kind, class: Class, permission: Permission) -> Self {
        let needs = match kind {
            Kind::Wait | Kind::Stream => Needs::CurrentState,
            Kind::Read | Kind::Change | Kind::Exempt | Kind::HealthWatch => Needs::Nothing,
        };
        Self { name, kind, class, completes: true, needs, permission }
    }

    /// Whether `quorate status` calls the operation.
    pub(crate) fn is_status(&self) -> bool {
        const PATHS: [&str; 3] = [
            ListProblemsRequest::METHOD.path,
            StatusRequest::METHOD.path,
            ListMembersRequest::METHOD.path,
        ];
        self.class == Class::Locks && PATHS.contains(&self.name)
    }

    /// Whether the operation has a reserve, so that other calls cannot delay it.
    pub(crate) fn is_reserved(&self) -> bool {
        self.class == Class::Sessions || self.is_status()
    }
}
