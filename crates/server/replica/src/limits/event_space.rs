//! How much of the voters' disks events may still take, so that they leave space for coordination.
//!
//! A voter whose disk nears that point reports its spare bytes every second. Between two reports the leader
//! subtracts what it proposes, so no burst takes a quorum past the point by more than a few commands. It
//! ignores more spare bytes while the voter lacks entries that the report should have counted (decision 67).

use std::collections::BTreeMap;

use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_types::{Duration, Instant, LogIndex, NodeId};

/// The disk space that a byte of an entry may take: in the log, and in the state with its garbage.
pub(crate) const SPACE_FACTOR: u64 = 4;

/// Stored queries leave this much of the spare bytes to appends, so that they pause first.
pub(crate) const APPEND_MARGIN_BYTES: u64 = 32 << 20;

/// How long a report is valid; nodes repeat it every second.
pub(crate) const REPORT_TTL: Duration = Duration::from_secs(5);

/// How long the report of a voter that still responds is valid.
/// Measuring a nearly full disk can take long.
pub(crate) const RESPONDING_TTL: Duration = Duration::from_secs(30);

/// What events may take of a disk that is nearly full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventLimit {
    /// The free space that events must leave, in bytes.
    pub needed: u64,
    /// The space that they may still take, in bytes; 0 if they are rejected.
    pub spare: u64,
}

/// The last report of a node.
#[derive(Debug)]
struct Report {
    limit: EventLimit,
    at: Instant,
    /// The spare bytes that no proposal has taken.
    left: u64,
    /// The last index of the log when `left` was last renewed.
    renewed_at: LogIndex,
}

/// The limits of this node and, on a leader, of the other voters.
#[derive(Debug, Default)]
pub(crate) struct EventLimits(BTreeMap<NodeId, Report>);

impl EventLimits {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn of(&self, node: NodeId) -> Option<EventLimit> {
        self.0.get(&node).map(|report| report.limit)
    }

    /// Stores the report of a node that has the log through `stored`, of a log that ends at `last`.
    pub(crate) fn report(
        &mut self,
        node: NodeId,
        at: Instant,
        limit: Option<EventLimit>,
        stored: LogIndex,
        last: LogIndex,
    ) {
        let before = self.0.remove(&node);
        let Some(limit) = limit else { return };
        let (left, renewed_at) = match before {
            Some(before) if stored < before.renewed_at.min(last) => {
                (before.left.min(limit.spare), before.renewed_at)
            }
            _ => (limit.spare, last),
        };
        self.0.insert(node, Report { limit, at, left, renewed_at });
    }

    /// Removes the reports of other nodes that were not repeated in time.
    pub(crate) fn expire(&mut self, now: Instant, own: NodeId, responds: impl Fn(NodeId) -> bool) {
        self.0.retain(|&node, report| {
            let ttl = if responds(node) { RESPONDING_TTL } else { REPORT_TTL };
            node == own || now < report.at.after(ttl)
        });
    }

    /// What events may take of a node's disk: until its next report, and then according to its last.
    pub(crate) fn space_of(&self, node: NodeId) -> (u64, u64) {
        self.0.get(&node).map_or((u64::MAX, u64::MAX), |report| (report.left, report.limit.spare))
    }

    /// Refuses the work of stored queries with `NO_SPACE` if the `decisive` node has little left for events.
    pub(crate) fn admit_query(&self, decisive: NodeId) -> Result<(), Refusal> {
        let Some(limit) = self.of(decisive).filter(|limit| limit.spare < APPEND_MARGIN_BYTES)
        else {
            return Ok(());
        };
        let message = format!(
            "the disk of node {decisive} is nearly full, and stored queries leave the rest to appends: free \
             disk space there, trim streams, or drop a materialized view"
        );
        Err(refusal(Reason::NoSpace, message)
            .with("node_id", decisive)
            .with("reserved_bytes", limit.needed))
    }

    /// Takes the space for a command of this many bytes that adds events, if the `decisive` node has any
    /// left. It may be more than is left, so that no command is too large.
    ///
    /// # Errors
    /// `NO_SPACE`; `OVERLOADED` if only the next report can show whether there is space.
    pub(crate) fn take(&mut self, bytes: usize, decisive: NodeId) -> Result<(), Refusal> {
        if let Some(report) = self.0.get(&decisive)
            && report.left == 0
        {
            return Err(report.limit.refusal(decisive));
        }
        for report in self.0.values_mut() {
            report.left = report.left.saturating_sub(bytes as u64 * SPACE_FACTOR);
        }
        Ok(())
    }
}

impl EventLimit {
    fn refusal(self, node: NodeId) -> Refusal {
        if self.spare > 0 {
            let message = format!(
                "the disk of node {node} is nearly full, so events are slowed down: try again in a second"
            );
            return refusal(Reason::Overloaded, message).with("node_id", node);
        }
        let message = format!(
            "the disk of node {node} is full for events, which must leave {} bytes for locks, sessions and \
             keys, and no quorum has space without it: give topics and streams a retention, trim or \
             delete them, or free disk space there",
            self.needed
        );
        refusal(Reason::NoSpace, message).with("node_id", node).with("reserved_bytes", self.needed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_takes_no_more_than_the_spare_bytes_until_the_node_has_stored_it() {
        let (mut limits, node) = (EventLimits::default(), NodeId::new(2));
        let mut accepted = |spare, stored, last| {
            let limit = Some(EventLimit { needed: 1, spare });
            limits.report(node, Instant::ZERO, limit, LogIndex::new(stored), LogIndex::new(last));
            let count = (0..100).take_while(|_| limits.take(100, node).is_ok()).count();
            (count, limits.take(0, node).expect_err("nothing is left").reason())
        };
        assert_eq!(accepted(4_000, 5, 5), (10, Reason::Overloaded));
        assert_eq!(accepted(2_000, 5, 15), (5, Reason::Overloaded));
        assert_eq!(accepted(2_000, 14, 20), (0, Reason::Overloaded), "the node lags");
        assert_eq!(accepted(1, 15, 20), (1, Reason::Overloaded));
        assert_eq!(accepted(0, 15, 21), (0, Reason::NoSpace));
    }
}
