//! Completes applied entries, independent of threads: the changes are published, calls are
//! completed, the directory is updated, and the replica gets its report.
//!
//! Both the applier's thread and the simulator use these functions.

use crate::{
    Directory, Feed, FeedHead, Published,
    calls::is_internal,
    replica::{AppliedReport, Loaded},
};
use quorate_proto::command::v1::{Origin, Outcome, Reason, outcome};
use quorate_state_machine::{Applied, Head, Machine, View, revocation};
use quorate_store::StoreError;
use quorate_types::{ClusterId, NodeId};

/// How many entries are applied in one batch of the store, approximately.
pub const ENTRIES_PER_BATCH: usize = 1_024;

/// The callers in this process that wait for outcomes.
pub trait Callers {
    /// Completes a call; `false` if no caller waits for it any more.
    fn settle(&mut self, sequence: u64, outcome: Outcome) -> bool;

    /// A call waits for a later command now.
    fn park(&mut self, sequence: u64);

    /// The log has registered this node with another disk: the node must stop (rule 20).
    fn refused_identity(&mut self, message: &str);
}

/// Publishes the changes, then completes the calls of this process, so that a caller with a
/// response finds its effect in the feed. `before` is the head before the entries, `own` identifies
/// this process.
///
/// # Panics
/// If the feed is not at `before`.
pub fn complete(
    applied: Applied,
    before: &Head,
    feed: &Feed,
    own: (NodeId, u64),
    callers: &mut impl Callers,
) -> AppliedReport {
    let head = applied.head;
    assert_eq!(feed.head().index, before.index, "the feed has no gap");
    assert!(head.revision >= before.revision, "coordination revisions never go back");
    assert!(head.kv_revision() >= before.kv_revision(), "revisions of keys never go back");
    assert!(head.position >= before.position, "positions never go back");
    if head.auth != before.auth {
        feed.permissions_changed();
    }
    if applied.leapt {
        feed.installed(feed_head(&head));
    } else {
        let batch = Published {
            revision_before: before.revision,
            revision: head.revision,
            kv_revision_before: before.kv_revision(),
            kv_revision: head.kv_revision(),
            position_before: before.position,
            position: head.position,
            changes: applied.changes,
            deletions: applied.deletions,
            events: applied.events,
            notices: head.notices,
            noticed: applied.noticed,
            erased_through: applied.erased_through,
            ..Published::default()
        };
        feed.publish(head.index, batch);
    }
    let mut report = AppliedReport {
        index: head.index,
        term: head.term,
        sessions: applied.sessions,
        next_timer: applied.next_timer,
        feature_level: applied.feature_level,
        timers_left: applied.next_timer.is_some_and(|timer| timer <= head.time),
        time_offset: head.time_offset,
        ..AppliedReport::default()
    };
    let ours = |origin: &Origin| (NodeId::new(origin.node_id), origin.boot) == own;
    for (origin, outcome) in applied.outcomes {
        if !ours(&origin) {
            continue;
        }
        report.completed.push(origin.sequence);
        if is_internal(origin.sequence) {
            check_own_outcome(&outcome, callers);
            continue;
        }
        let cancellation = revocation(&outcome, origin);
        let delivered = callers.settle(origin.sequence, outcome);
        if !delivered && let Some(cancellation) = cancellation {
            report.undelivered.push((origin.sequence, cancellation));
        }
    }
    for (origin, session) in applied.parked {
        if ours(&origin) {
            callers.park(origin.sequence);
            report.parked.push((origin.sequence, session));
        }
    }
    report
}

/// Handles the response to one of the node's own commands. If its registration is refused, it must
/// stop.
fn check_own_outcome(outcome: &Outcome, callers: &mut impl Callers) {
    if let Some(outcome::Result::Refusal(refusal)) = &outcome.result
        && refusal.reason() == Reason::WrongIdentity
    {
        callers.refused_identity(&refusal.message);
    }
}

/// The feed's position for a state that was not reached through the feed.
pub fn feed_head(head: &Head) -> FeedHead {
    let Head { index, revision, position, notices, .. } = *head;
    FeedHead { index, revision, kv_revision: head.kv_revision(), position, notices, installs: 0 }
}

/// The cluster and members in the state.
#[derive(Debug)]
pub enum Learned {
    /// The cluster is not founded.
    Nothing,
    /// The state belongs to another cluster; with the error message.
    Foreign(String),
    /// The directory has been updated with the members.
    Members {
        /// The cluster's id, if it was not known before.
        founded_now: Option<ClusterId>,
        /// Whether this node is registered, with its disk and addresses.
        registered: bool,
    },
}

impl Learned {
    /// Whether the cluster is founded, and whether this node is registered.
    #[must_use]
    pub const fn founded_and_registered(&self) -> (bool, bool) {
        match *self {
            Self::Nothing => (false, false),
            Self::Foreign(_) => (true, false),
            Self::Members { registered, .. } => (true, registered),
        }
    }
}

/// Reads what the machine and the replica keep in memory, and updates the directory.
///
/// # Errors
/// If the store cannot be read.
pub fn load(machine: &mut Machine, directory: &Directory) -> Result<(Loaded, Learned), StoreError> {
    machine.load()?;
    let view = View::new(machine.store().snapshot());
    let sessions = view.sessions()?;
    let next_timer = machine.next_timer();
    if let Some(digest) = view.restored_from()? {
        directory.set_restored_from(digest);
    }
    let learned = learn(&view, directory)?;
    let (founded, registered) = learned.founded_and_registered();
    Ok((Loaded { roster: directory.roster(), sessions, founded, registered, next_timer }, learned))
}

/// Updates the directory with the cluster and members in the state.
pub fn learn(view: &View, directory: &Directory) -> Result<Learned, StoreError> {
    let Some(cluster_id) = view.cluster_id()? else { return Ok(Learned::Nothing) };
    // All rows are read first, so that damage leaves the directory as it was.
    let members = view.members()?;
    let roster = view.roster()?;
    let founded_now = match directory.cluster_id() {
        Some(known) if known != cluster_id => {
            return Ok(Learned::Foreign(format!(
                "this data directory belongs to cluster {known}, the log to cluster {cluster_id}: \
                 a foreign directory; start with the right --data-dir"
            )));
        }
        Some(_) => None,
        None => {
            directory.found(cluster_id);
            Some(cluster_id)
        }
    };
    directory.registered(&members);
    directory.follow(roster);
    // A node that moved to other addresses registers again.
    let current = members.iter().any(|member| {
        member.node_id == directory.node_id.value()
            && member.client_address == directory.client_address
            && member.peer_address == directory.peer_address
    });
    let registered = current && directory.is_registered();
    Ok(Learned::Members { founded_now, registered })
}
