//! What helps a member that cannot start because its files are damaged (decision 60).

use crate::Error;
use quorate_storage as storage;

/// The repair for a failed start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The state is lost. If the log is intact, the member keeps its id and its vote: any state that
    /// reaches the start of the log will do, because all states are committed.
    CopyState,
    /// The member may have lost a vote or an entry that it has acknowledged, so it must give up its id.
    Successor,
}

impl Remedy {
    /// The repair for an error of a start; `None` if that is not damage.
    #[must_use]
    pub fn of(error: &Error) -> Option<Self> {
        match error {
            Error::Gap { .. } | Error::Storage(storage::Error::DamagedState(_)) => {
                Some(Self::CopyState)
            }
            Error::Store(error) | Error::Storage(storage::Error::Store(error)) => {
                error.is_corruption().then_some(Self::CopyState)
            }
            Error::Storage(error) => error.is_damage().then_some(Self::Successor),
            _ => None,
        }
    }
}
