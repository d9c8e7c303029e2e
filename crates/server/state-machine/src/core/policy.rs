//! What every command declares about itself, without the state.
//!
//! The request layer, the replica, the machine and erasures act on these declarations alone.

use bytes::Bytes;

use quorate_proto::{
    command::v1::outcome::Result as Answer,
    discovery::v1::RegisterRequest,
    kv::v1::{StreamedPut, TxnRequest, request_op::Request},
};

/// The [`Policy::streams`] of a command that leaves no name of a stream outside its tables.
pub(crate) const NO_STREAMS: &[Mention] = &[];

/// The declarations of a command. There is no default: a command chooses a preset or names each
/// field (decision 54). No preset has a precheck.
#[derive(Clone, Copy, Debug)]
pub struct Policy<'a> {
    /// The first key or name that it concerns, for logs; empty if it has none.
    pub subject: &'a [u8],
    /// How it is retried.
    pub retry: Retry<'a>,
    /// Whether it runs while a disk is nearly full.
    pub disk: Disk,
    /// What it counts against the rates of namespaces.
    pub rate: Rate,
    /// Whether the quotas of namespaces can refuse it.
    pub quota: QuotaCheck,
    /// What the node that receives it checks before it proposes it.
    pub precheck: Precheck<'a>,
    /// Where it leaves the name of a stream outside its tables, so that an erasure finds it. This
    /// must not depend on the request.
    pub streams: &'static [Mention],
}

impl<'a> Policy<'a> {
    /// The policy of a command that adds data. A full disk, the rate of writes and a quota can
    /// each refuse it.
    pub(crate) const fn adding(
        subject: &'a [u8],
        retry: Retry<'a>,
        streams: &'static [Mention],
    ) -> Self {
        Self {
            subject,
            retry,
            disk: Disk::NeedsSpace,
            rate: Rate::Counted,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams,
        }
    }

    /// The policy of a command that deletes, releases or renews something. Neither a full disk nor
    /// a quota refuses it.
    pub(crate) const fn freeing(
        subject: &'a [u8],
        retry: Retry<'a>,
        streams: &'static [Mention],
    ) -> Self {
        Self {
            subject,
            retry,
            disk: Disk::Unrestricted,
            rate: Rate::Freeing,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams,
        }
    }

    /// The policy of a command that changes a setting or the state of an existing object. Only its
    /// rate limits it.
    pub(crate) const fn control(
        subject: &'a [u8],
        retry: Retry<'a>,
        streams: &'static [Mention],
    ) -> Self {
        Self {
            subject,
            retry,
            disk: Disk::Unrestricted,
            rate: Rate::Control,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams,
        }
    }

    /// The policy of the cluster's own upkeep, which no limit may stop.
    pub(crate) const fn housekeeping() -> Self {
        Self::control(&[], Retry::WithoutId, NO_STREAMS)
    }

    /// The request id; empty if the command has none.
    #[must_use]
    pub const fn request_id(&self) -> &'a str {
        match self.retry {
            Retry::ByClient(id) | Retry::ByNode(id) => id,
            Retry::WithoutId => "",
        }
    }

    /// Whether the command may make the state larger.
    #[must_use]
    pub fn needs_space(&self) -> bool {
        matches!(self.disk, Disk::AddsEvents | Disk::NeedsSpace)
    }

    /// Whether the command must leave the space that disks and quotas reserve for coordination.
    #[must_use]
    pub fn adds_events(&self) -> bool {
        self.disk == Disk::AddsEvents
    }
}

/// How a command is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry<'a> {
    /// The command has no request id: a repetition is harmless, or is recognized in the state.
    WithoutId,
    /// The command takes effect at most once for this request id, which is empty if the client gave none.
    ByClient(&'a str),
    /// Like `ByClient`, and for a protocol without request ids the node retries it with an id of its own.
    ByNode(&'a str),
}

/// Whether a command runs while a disk is nearly full (decision 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disk {
    /// No, and it is refused before all others, also near a quota of bytes: it may append events of its
    /// own (decision 67).
    AddsEvents,
    /// No: it may make the state larger.
    NeedsSpace,
    /// Until a quarter of the reserve is used, because each repetition adds rows or history.
    UsesReserve,
    /// It removes data, but its audit event may take more than it frees. If the cluster has users,
    /// only an administrator may run it once a quarter of the reserve is used.
    AuditedRemoval,
    /// Yes: it deletes, ends or renews something, and the reserve has space for its entry.
    Unrestricted,
}

/// Which rate of a namespace a command counts against. No command of a caller is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    /// One write for each name that its grants let it write. A lock only fences it, and is free.
    Counted,
    /// Like `Counted`, but its lock counts too. Only locks and sessions share its part of the rate.
    CountedWithLocks,
    /// Nothing more: its proposer has waited for the rate before it made the command.
    CountedEarlier,
    /// As `Counted`, but it commits or aborts prepared branches, so other writes cannot use up its part.
    Commit {
        /// Without keys or events to write, it is delayed beyond the rate, and never refused.
        has_writes: bool,
    },
    /// Any other abort: one write with a part of its own. Beyond that it is treated as `Freeing`.
    Abort {
        /// Resolvers have a separate part, because they end what clients have left behind.
        by_resolver: bool,
    },
    /// The rate of calls that deliver events, or change the state of an existing object.
    Control,
    /// The rate of resolvers' reports. A reported transaction can be aborted beyond the rate of aborts,
    /// so each such abort counts as a report.
    Report,
    /// The rate of erasures, which make every member purge its files. Beyond it, one that frees a
    /// deleted stream is delayed, and the others are refused.
    Erasure,
    /// The rate of deletions, releases, renewals and acknowledgements. Beyond it, the command is
    /// refused only if it would change nothing ([`View::frees`](crate::View::frees)).
    Freeing,
}

impl Rate {
    /// Whether the command passes beyond its rate if it frees something.
    #[must_use]
    pub const fn spares_freeing(self) -> bool {
        matches!(self, Self::Freeing | Self::Abort { .. })
    }
}

/// Whether a command is refused if it takes a namespace above a quota. Its rows count in any case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaCheck {
    /// The command is refused.
    Enforced,
    /// Only its `apply` knows whether it adds an object, and enforces the quotas then.
    ChecksItself,
    /// The command is never refused. A deletion, for example, may pass a lock to a waiter.
    Exempt,
}

/// A check that needs more than the replicated state, so that the receiving node makes it.
#[derive(Clone, Copy, Debug)]
pub enum Precheck<'a> {
    /// There is none.
    None,
    /// These keys must exist already if the node's index of keys is full.
    NewKeys(PutKeys<'a>),
    /// The instance must not be that of a node.
    Instance {
        /// Its service.
        service: &'a str,
    },
    /// Like `Instance`, and nodes must be allowed to send its probe.
    Registration(&'a RegisterRequest),
    /// The document must parse and match its schema.
    Document,
    /// The key set of an issuer must parse, and its addresses must have TLS.
    Issuer,
    /// A majority of the remaining voters must be reachable.
    Majority {
        /// The member that leaves.
        without: u64,
        /// The peer address of the member that replaces it.
        successor: Option<&'a str>,
    },
}

/// The keys that a command may put.
#[derive(Clone, Copy, Debug)]
pub enum PutKeys<'a> {
    /// The key of a put.
    One(&'a Bytes),
    /// The keys of a part of a put stream.
    Batch(&'a [StreamedPut]),
    /// The keys of both branches of a transaction.
    Txn(&'a TxnRequest),
}

impl PutKeys<'_> {
    /// Whether one of the keys passes a test.
    pub fn any(self, mut test: impl FnMut(&Bytes) -> bool) -> bool {
        match self {
            Self::One(key) => test(key),
            Self::Batch(puts) => puts.iter().any(|put| test(&put.key)),
            Self::Txn(txn) => {
                txn.leaves().any(|leaf| matches!(leaf, Request::Put(put) if test(&put.key)))
            }
        }
    }
}

/// A place in which a command leaves the name of a stream.
#[derive(Clone, Copy, Debug)]
pub enum Mention {
    /// The object of its audit events with this action.
    AuditObject(&'static str),
    /// Like `AuditObject`, if that object is a prefix.
    AuditPrefix(&'static str),
    /// The grants in the detail of its audit events with this action.
    AuditGrants(&'static str),
    /// Its remembered outcome, if this function finds the name there.
    Outcome(fn(&Answer, &str) -> bool),
}
