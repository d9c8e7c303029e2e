//! Checks that the cluster serves while a quorum is fit, in plans with only troubles of disks.
//!
//! A put counts once a leader has applied it. So a veto, a leader that stays on a hanging disk, and
//! elections without an end all break the rule.

use crate::invariants::{Broken, recorded::command_of};
use quorate_proto::command::v1::command::Op;
use quorate_raft::Entry;
use quorate_types::{Duration, Instant};

/// How long puts may wait: for a stall to be noticed and a client to leave that node, or for three slow syncs.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// Since when clients have tried to put a key in vain.
#[derive(Debug, Default)]
pub(super) struct Progress {
    waiting_since: Option<Instant>,
}

impl Progress {
    /// A client sends a put, for the first time or again.
    pub(super) fn put_sent(&mut self, now: Instant) -> Result<(), Broken> {
        let waited = now.since(*self.waiting_since.get_or_insert(now));
        if waited <= WAIT_MAX {
            return Ok(());
        }
        let message =
            format!("no leader has applied a put for {waited:?}, although a quorum is fit");
        Err(Broken::new("fit-quorum-serves", message))
    }

    pub(super) fn leader_applied(&mut self, entries: &[Entry]) {
        if entries.iter().any(|entry| matches!(command_of(entry).op, Some(Op::Put(_)))) {
            self.waiting_since = None;
        }
    }
}
