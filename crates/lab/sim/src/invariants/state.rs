//! Checks the state machine across nodes: the same entry leads to the same state, with bounded work.

use crate::invariants::{Broken, Checks};
use quorate_raft::Entry;
use quorate_state_machine::{Applied, Head, Limits};
use quorate_types::LogIndex;

impl Checks {
    /// Checks a node's state after an entry.
    pub(crate) fn applied(&mut self, node: usize, head: &Head, hash: u64) -> Result<(), Broken> {
        if head.index == LogIndex::ZERO {
            return Ok(());
        }
        let known = *self.states.entry(head.index).or_insert(hash);
        if known != hash {
            let message = format!(
                "n{} and another node have different states after {:?}",
                node + 1,
                head.index
            );
            return Err(Broken::new("state-machine-safety", message));
        }
        Ok(())
    }

    /// Checks that an entry does not exceed the limits for changes and for releases of ended
    /// sessions.
    pub(crate) fn within_limits(
        entries: &[Entry],
        applied: &Applied,
        limits: Limits,
    ) -> Result<(), Broken> {
        let most = (limits.keys + limits.released).saturating_mul(entries.len() as u64);
        let changes = applied.changes.len() as u64;
        if changes <= most {
            return Ok(());
        }
        let message = format!(
            "{} entries made {changes} changes; at most {most} are possible",
            entries.len()
        );
        Err(Broken::new("entry-within-limits", message))
    }
}
