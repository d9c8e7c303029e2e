//! The limits of repairs, the events that they handle, and the jobs that they return.
//!
//! A *base* is an older state from which a member replays its log, to serve rows at another member's
//! index. An *anchor* is an index at which all members take a base (`bases.rs`).

use std::collections::BTreeSet;

use quorate_proto::raft::v1::{
    RepairRequest,
    repair_request::{Content, Fetch, Page, Signal},
};
use quorate_raft::SendSnapshot;
use quorate_store::{Damage, Replacement, Row};
use quorate_types::{Duration, KeyRange, LogIndex, NodeId};

/// The sizes of a repair. Only tests change them; all members must have the same anchors.
#[derive(Clone, Copy, Debug)]
pub struct RepairLimits {
    /// The bytes of rows in one message; it may have one row more.
    pub page_bytes: usize,
    /// The bytes of rows after which a round ends, so that the applier continues.
    pub round_bytes: u64,
    /// The bytes of fetched rows from which on a snapshot is preferred.
    pub snapshot_bytes: u64,
    /// The most memory for the changes of one replay, in bytes.
    pub replay_bytes: usize,
    /// The bytes of the state's file that one step verifies.
    pub verify_bytes: u64,
    /// The average bytes of log between two anchors.
    pub anchor_bytes: u64,
    /// Each such period of log time begins with an anchor.
    pub anchor_period: Duration,
    /// A pause of this length in log time ends with an anchor.
    pub anchor_pause: Duration,
}

impl Default for RepairLimits {
    fn default() -> Self {
        Self {
            page_bytes: 256 << 10,
            round_bytes: 16 << 20,
            snapshot_bytes: 256 << 20,
            replay_bytes: 256 << 20,
            verify_bytes: 4 << 20,
            anchor_bytes: 64 << 20,
            anchor_period: Duration::from_secs(30),
            anchor_pause: Duration::from_secs(1),
        }
    }
}

/// The inputs of repairs.
#[derive(Debug)]
pub enum RepairEvent {
    /// All damage that the store knows, in the first turn after it has changed.
    Damage(Vec<Damage>),
    /// The store has repaired damage by itself.
    Rewritten,
    /// The result of a scrub.
    Verdict {
        /// Whether this member's state is wrong, so that it must serve no rows.
        is_outvoted: bool,
        /// The members from which it replaces its state; none if it may not.
        sources: BTreeSet<NodeId>,
    },
    /// A message of a member whose identity was checked.
    Message {
        /// The member.
        from: NodeId,
        /// The message.
        message: RepairRequest,
    },
    /// The applier has met damage, and waits for [`HoldJob::Resume`].
    Stuck,
    /// [`HoldJob::Hold`] has stopped the applier after this entry.
    Held(LogIndex),
    /// [`HoldJob::Resume`] has ended.
    Resumed {
        /// Whether the applier has met damage again.
        is_stuck: bool,
    },
    /// A snapshot has replaced the store, and so all damage.
    Installed,
    /// The indexes of the bases may have changed.
    Bases {
        /// The bases that survive a restart, ascending: at most two.
        retained: Vec<LogIndex>,
        /// The newer ones in memory, ascending.
        candidates: Vec<LogIndex>,
        /// Whether a job that retains or drops bases has ended.
        ends_job: bool,
    },
    /// The applier has reached the anchor that the entry with this index asks for.
    AnchorRequested(LogIndex),
    /// [`WorkerJob::Verify`] has ended, with the position of the next step if there is one.
    Verified(Option<u64>),
    /// [`WorkerJob::Rebuild`] has ended.
    Rebuilt {
        /// Whether there is less damage.
        has_repaired: bool,
    },
    /// [`WorkerJob::Serve`] has ended.
    Served {
        /// The member that has asked.
        to: NodeId,
        /// The response.
        page: Page,
        /// What the replay must fetch, and at which index: a damaged range of the oldest base, or the key
        /// of an entry that the log cannot read.
        lacks: Option<(LogIndex, KeyRange)>,
    },
}

/// The jobs of repairs in one turn.
#[derive(Debug, Default)]
pub struct RepairJobs {
    /// Messages to send. They may be lost.
    pub messages: Vec<(NodeId, RepairRequest)>,
    /// Jobs for the applier's queue.
    pub applier: Vec<HoldJob>,
    /// Jobs for the queue of the [`Worker`](super::Worker).
    pub work: Vec<WorkerJob>,
    /// Full snapshots to send, also if this member does not lead.
    pub snapshots: Vec<SendSnapshot>,
    /// The new status.
    pub status: Option<RepairStatus>,
    /// The kind of the repair that has ended: `rows`, `snapshot`, or `local` without any peer.
    pub completed: Option<&'static str>,
}

impl RepairJobs {
    /// The sender's condition is added at the end of the turn.
    pub(super) fn send(&mut self, to: NodeId, content: Content) {
        self.messages.push((to, RepairRequest { content: Some(content), ..Default::default() }));
    }

    pub(super) fn signal(&mut self, to: impl IntoIterator<Item = NodeId>, signal: Signal) {
        to.into_iter().for_each(|to| self.send(to, Content::Signal(signal.into())));
    }
}

/// A job of the applier.
#[derive(Debug)]
pub enum HoldJob {
    /// Stops applying entries; completed with [`RepairEvent::Held`].
    Hold,
    /// Stores rows and continues; completed with [`RepairEvent::Resumed`].
    Resume(Resume),
}

/// The result of a round.
#[derive(Debug, Default)]
pub struct Resume {
    /// The only index at which the rows are valid.
    pub index: LogIndex,
    /// The fetched ranges, ascending.
    pub parts: Vec<Replacement>,
    /// The ranges that no member has served. The store tries to correct them.
    pub correct: Vec<KeyRange>,
}

/// A job of the [`Worker`](super::Worker).
#[derive(Debug)]
pub enum WorkerJob {
    /// Verifies the state's file from this position on.
    Verify(u64),
    /// Reads rows for a member.
    Serve {
        /// The member.
        to: NodeId,
        /// Its request.
        fetch: Fetch,
        /// The last entry that the log no longer has.
        origin: LogIndex,
    },
    /// Replaces damaged ranges of the base at this index, or damaged entries, in memory.
    Patch(LogIndex, Vec<Replacement>),
    /// Lets the store rebuild damaged blocks from these ascending rows of any index.
    Rebuild(Vec<Row>),
    /// Retains the base at this index, which may be the current state, beside the oldest one.
    Retain(LogIndex),
    /// Drops the bases before this index.
    DropBefore(LogIndex),
    /// Makes the current state a base.
    Mark,
    /// Drops the results of replays.
    DropReplays,
    /// Drops the results of replays, and all bases.
    DropAll,
}

/// What a member shows of its repairs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairStatus {
    /// Rises when fetched rows or a snapshot may have become visible.
    pub replacements: u64,
    /// Whether a repair is in progress. It ends when nothing is damaged and the file is verified.
    pub is_active: bool,
    /// Whether the state has known damage or is outvoted, so that no snapshot can be made of it.
    pub is_damaged: bool,
    /// Whether the applier is held for a full snapshot, which then need not be ahead of the state.
    pub wants_snapshot: bool,
    /// The ranges of which no member has a copy.
    pub lost: Vec<KeyRange>,
    /// What the repair does; it follows the node's name. Only the part after a colon may name keys.
    pub text: String,
}
