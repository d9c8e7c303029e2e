//! The list of the exercises.

use std::sync::Arc;

use super::{account, caller, counter, payment, raft, totals};
use crate::{
    cluster::Cluster,
    copies::Copies,
    plan::Kind,
    run::{Run, Stop},
    scenario::Scenario,
};

/// An exercise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exercise {
    /// A counter under a lock: fencing.
    Counter,
    /// A payment whose answer is lost: idempotence.
    Payment,
    /// A consumer that keeps totals: each event counts once.
    Totals,
    /// An account with concurrent commands: expected versions.
    Account,
    /// A caller of backends that fail: deadlines, retries and a circuit breaker.
    Caller,
    /// The user's own Raft, up to a stage.
    Raft(raft::Stage),
}

impl Exercise {
    /// Its name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Payment => "payment",
            Self::Totals => "totals",
            Self::Account => "account",
            Self::Caller => "caller",
            Self::Raft(_) => "raft",
        }
    }

    /// The number of copies that its rules assume.
    #[must_use]
    pub const fn copies(self) -> u8 {
        match self {
            Self::Caller => 1,
            Self::Payment | Self::Totals => 2,
            Self::Counter | Self::Account | Self::Raft(_) => 3,
        }
    }

    pub(crate) const fn faults(self) -> &'static [Kind] {
        match self {
            Self::Counter => counter::FAULTS,
            Self::Payment => payment::FAULTS,
            Self::Totals => totals::FAULTS,
            Self::Account => account::FAULTS,
            Self::Caller => caller::FAULTS,
            Self::Raft(stage) => stage.faults(),
        }
    }

    pub(crate) async fn start(
        self,
        run: Arc<Run>,
        copies: Arc<Copies>,
    ) -> Result<Box<dyn Scenario>, Stop> {
        let cluster = Cluster::start(Arc::clone(&run), Arc::clone(&copies));
        Ok(match self {
            Self::Counter => Box::new(counter::Counter(cluster.await)),
            Self::Payment => Box::new(payment::Payments::new(cluster.await)),
            Self::Totals => Box::new(totals::Totals::start(cluster.await).await?),
            Self::Account => Box::new(account::Account::new(cluster.await)),
            Self::Caller => Box::new(caller::Caller::start(cluster.await).await?),
            Self::Raft(stage) => Box::new(raft::Raft::new(run, copies, stage)),
        })
    }
}
