//! The state of a transaction's id, and who may see it.
//!
//! An id counts as aborted only if it certainly has not committed and never will (rule T1). If the
//! record of a possible commit is lost, its state is unknown.

use crate::{
    cluster,
    core::{
        Error, Rights,
        rows::{head::Head, write_buffer::load},
    },
    session::{self, SessionRow},
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Reason, Refusal},
    refusal,
    transaction::v1::{Resource, State, Transaction},
};
use quorate_store::{Reader, StoreError};
use quorate_types::{LogTime, TransactionId, plant};

use super::rows::{DecisionRow, HistoryRow, decision_key, history_key};

/// The state of a transaction id. The first variant that applies is chosen.
pub(super) enum IdState {
    /// The transaction's decision is stored.
    Decided(DecisionRow),
    /// Another cluster may have decided the transaction, such as the one whose backup this state is
    /// (rule T6).
    OtherCluster,
    /// The transaction's number is among those of dropped commits.
    Dropped { user: u64 },
    /// The transaction's session has ended, or never existed.
    SessionEnded,
    /// An abort with this number or a higher one was dropped.
    Forgotten { user: u64 },
    /// The transaction may still commit.
    Undecided(SessionRow),
}

impl IdState {
    pub(super) fn of(reader: &dyn Reader, id: TransactionId) -> Result<Self, StoreError> {
        if let Some(row) = load(reader, &decision_key(id))? {
            return Ok(Self::Decided(row));
        }
        let is_own = cluster::id(reader)? == Some(id.cluster);
        plant!(ClusterIdIgnored => let is_own = true);
        if !is_own {
            return Ok(Self::OtherCluster);
        }
        let history: HistoryRow = load(reader, &history_key(id))?.unwrap_or_default();
        if history.committed.iter().any(|range| (range.first..=range.last).contains(&id.number)) {
            return Ok(Self::Dropped { user: history.user });
        }
        let session: Option<SessionRow> = load(reader, &session::key(id.session))?;
        Ok(match session.filter(|session| !session.is_of_node()) {
            None => Self::SessionEnded,
            Some(session) if id.number < history.aborted_below => {
                Self::Forgotten { user: session.user }
            }
            Some(session) => Self::Undecided(session),
        })
    }

    /// Like [`IdState::of`], for a client, for which an id does not exist if its session may still
    /// be opened: it would be aborted now and undecided later. `entry_number` is that of the last
    /// applied entry.
    pub(super) fn of_assigned(
        reader: &dyn Reader,
        id: TransactionId,
        entry_number: u64,
    ) -> Result<Self, Error> {
        match Self::of(reader, id)? {
            Self::SessionEnded if id.session.value() > entry_number => Err(not_found(id).into()),
            id_state => Ok(id_state),
        }
    }

    pub(super) fn state(&self) -> State {
        match self {
            Self::Decided(row) if row.is_committed() => State::Committed,
            Self::Decided(_) | Self::SessionEnded | Self::Forgotten { .. } => State::Aborted,
            Self::OtherCluster | Self::Dropped { .. } => State::Unknown,
            Self::Undecided(_) => State::Undecided,
        }
    }

    /// The number and the resource of each branch that its commit has listed.
    pub(super) fn resources(&self) -> impl Iterator<Item = (u32, &Resource)> {
        let branches = if let Self::Decided(row) = self { &row.branches[..] } else { &[] };
        branches.iter().filter_map(|branch| Some((branch.number, branch.resource.as_ref()?)))
    }

    /// The transaction's user, if that is known.
    pub(super) fn user(&self) -> Option<u64> {
        match self {
            Self::Decided(row) => Some(row.user),
            Self::Undecided(session) => Some(session.user),
            Self::Dropped { user } | Self::Forgotten { user } => Some(*user),
            Self::OtherCluster | Self::SessionEnded => None,
        }
    }

    /// Whether the transaction belongs to another user, and that matters for this caller.
    pub(super) fn is_foreign(&self, caller: Option<&Rights>) -> bool {
        caller
            .zip(self.user())
            .is_some_and(|(rights, user)| rights.is_restricted() && !rights.owns(user))
    }

    /// The transaction as a caller may see it. Its reason can quote keys and streams, so other users
    /// get only the state, the cause and the branches that they may read.
    pub(super) fn describe(
        self,
        id: TransactionId,
        head: &Head,
        caller: Option<&Rights>,
    ) -> Transaction {
        let other_user = if self.is_foreign(caller) { caller } else { None };
        let mut transaction = Transaction {
            transaction_id: id.to_string(),
            state: self.state().into(),
            ..Transaction::default()
        };
        let (cause, reason) = match self {
            Self::Decided(mut row) => {
                if let Some(other_user) = other_user {
                    row.branches.retain(|branch| {
                        branch
                            .resource
                            .iter()
                            .any(|of| other_user.may_read(Kind::Resource, &of.name))
                    });
                } else {
                    transaction.reason = row.reason;
                    transaction.revision = row.revision;
                    transaction.first_position = row.first_position;
                    transaction.last_position = row.last_position;
                }
                transaction.cause = row.cause;
                transaction.branches = row.branches;
                transaction.decide_time = Some(to_time_of_day(head, row.time_ms).to_timestamp());
                return transaction;
            }
            Self::OtherCluster => ("", "its id is of another cluster, as after a restore"),
            Self::Dropped { .. } => {
                ("", "it may have committed, but its decision is no longer kept")
            }
            Self::SessionEnded => ("SESSION_ENDED", "its session has ended without a commit"),
            Self::Forgotten { .. } => {
                ("FORGOTTEN", "it is not newer than an abort of its session that is no longer kept")
            }
            Self::Undecided(_) => ("", ""),
        };
        Transaction { cause: cause.to_owned(), reason: reason.to_owned(), ..transaction }
    }
}

/// The time of day of a time in a row.
pub(super) fn to_time_of_day(head: &Head, time_ms: u64) -> LogTime {
    LogTime::from_millis(time_ms).before(head.time_offset)
}

/// The refusal is the same for another user's transaction and for one that does not exist.
pub(super) fn not_found(id: TransactionId) -> Refusal {
    let message = format!(
        "transaction {id} does not exist, or belongs to another user: use the id of a session of yours"
    );
    refusal(Reason::TransactionNotFound, message).with("transaction_id", id)
}
