//! What this node knows of the leader, without the cost of a whole status.

use crate::Handle;
use quorate_raft::RoleKind;
use quorate_types::lock;

impl Handle {
    /// Whether this node leads, and has committed nothing in its term. That is no outage yet, but it
    /// serves no read or write. [`Handle::watch_status`] notifies of a change.
    #[must_use]
    pub fn awaits_first_commit(&self) -> bool {
        let status = lock(&self.shared.status);
        status.role == RoleKind::Leader && !status.leader_ready
    }
}
