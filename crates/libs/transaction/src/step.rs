//! The named steps of a commit and of a resolver's round, for tracing and for tests of faults.

use std::{fmt, str::FromStr, sync::Arc};

/// A step that a client or a resolver has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The transaction has its id.
    Begun,
    /// Its statements have run, and no branch is prepared yet.
    Preparing,
    /// One branch is prepared; once for each.
    BranchPrepared,
    /// All branches are prepared, and Commit is not sent yet.
    Prepared,
    /// Commit was handed to the connection, and its response is not read yet.
    CommitSent,
    /// The client has the decision.
    Decided,
    /// One branch is committed; once for each.
    BranchCommitted,
    /// All branches are committed.
    Committed,
    /// The cluster has recorded that the client's branches are finished.
    Finished,
    /// The resolver has read a page of the branches in doubt.
    Listed,
    /// It has scanned the database.
    Scanned,
    /// It has verdicts, and has carried out none of them.
    Resolved,
    /// It has committed or rolled back one branch.
    BranchSettled,
    /// The cluster has recorded that branches which a scan lacked are finished.
    ResolverFinished,
}

impl Step {
    /// The steps of a client that commits, in their order.
    pub const CLIENT: [Self; 9] = [
        Self::Begun,
        Self::Preparing,
        Self::BranchPrepared,
        Self::Prepared,
        Self::CommitSent,
        Self::Decided,
        Self::BranchCommitted,
        Self::Committed,
        Self::Finished,
    ];

    /// The steps of a resolver, in the order in which one branch passes them.
    pub const RESOLVER: [Self; 5] =
        [Self::Listed, Self::Scanned, Self::Resolved, Self::BranchSettled, Self::ResolverFinished];

    /// Its name, such as `commit-sent`, which `parse` accepts.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Begun => "begun",
            Self::Preparing => "preparing",
            Self::BranchPrepared => "branch-prepared",
            Self::Prepared => "prepared",
            Self::CommitSent => "commit-sent",
            Self::Decided => "decided",
            Self::BranchCommitted => "branch-committed",
            Self::Committed => "committed",
            Self::Finished => "finished",
            Self::Listed => "listed",
            Self::Scanned => "scanned",
            Self::Resolved => "resolved",
            Self::BranchSettled => "branch-settled",
            Self::ResolverFinished => "resolver-finished",
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A name that no [`Step`] has.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown step {name:?}; use one of {}", known.join(", "))]
pub struct UnknownStep {
    name: String,
    known: Vec<&'static str>,
}

impl FromStr for Step {
    type Err = UnknownStep;

    fn from_str(name: &str) -> Result<Self, UnknownStep> {
        let all = || Self::CLIENT.into_iter().chain(Self::RESOLVER);
        all().find(|step| step.name() == name).ok_or_else(|| UnknownStep {
            name: name.to_owned(),
            known: all().map(Self::name).collect(),
        })
    }
}

type Hook = dyn Fn(Step, &str) + Send + Sync;

/// The application's function that is called at each step, if it has set one.
#[derive(Clone, Default)]
pub(crate) struct Observer(Option<Arc<Hook>>);

impl Observer {
    pub(crate) fn new(hook: impl Fn(Step, &str) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(hook)))
    }

    pub(crate) const fn is_set(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn notify(&self, step: Step, transaction_id: &str) {
        if let Some(hook) = &self.0 {
            hook(step, transaction_id);
        }
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Observer").field(&self.is_set()).finish()
    }
}
