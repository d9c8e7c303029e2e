//! What the members support, and the feature level that follows from it (decision 26).
//!
//! Members announce their levels in the handshake. An announcement allows a raise only while the
//! connection lasts, because a stopped member may return with an older program.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::{
    command::v1::{Reason, Refusal},
    raft::v1::FeatureLevels,
    refusal,
};
use quorate_state_machine::{FIRST_LEVEL, RequiredLevel};
use quorate_types::{NodeId, plant};

/// The feature levels of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Support {
    /// The highest level that its program can follow.
    pub supported: u32,
    /// The highest level to which the cluster may be raised; at most `supported`.
    pub allowed: u32,
}

impl Support {
    /// The levels of a program with `--feature-level-max`; 0 is no limit.
    #[must_use]
    pub fn new(supported: u32, max: u32) -> Self {
        let allowed = if max == 0 { supported } else { max.min(supported) };
        Self { supported, allowed }
    }

    /// Whether the node runs release 0.1 or 0.2, which has no level in common with this program.
    #[must_use]
    pub const fn is_obsolete(self) -> bool {
        self.supported < FIRST_LEVEL
    }
}

impl From<Option<FeatureLevels>> for Support {
    fn from(announced: Option<FeatureLevels>) -> Self {
        let announced = announced.unwrap_or_default();
        Self::new(announced.supported, announced.allowed.max(FIRST_LEVEL))
    }
}

/// The levels as one node knows them.
#[derive(Debug)]
pub(crate) struct Levels {
    /// The level of its state.
    pub(crate) applied: u32,
    /// The last announcement of each node, this one included.
    pub(crate) announced: BTreeMap<NodeId, Support>,
    /// This node and the peers to which it is connected.
    pub(crate) connected: BTreeSet<NodeId>,
}

impl Levels {
    pub(crate) fn new(own_id: NodeId, own: Support, applied: u32) -> Self {
        Self { applied, announced: [(own_id, own)].into(), connected: [own_id].into() }
    }

    /// The level of the commands that may be proposed.
    pub(crate) fn current(&self) -> u32 {
        self.applied.max(FIRST_LEVEL)
    }

    /// What the running process of a node supports, if known.
    pub(crate) fn of(&self, node: NodeId) -> Option<Support> {
        if self.connected.contains(&node) { self.announced.get(&node).copied() } else { None }
    }

    /// The level of a new cluster. A founder that never connected has no data to roll back to, and
    /// does not count.
    pub(crate) fn of_founders(&self) -> u32 {
        self.announced.values().map(|support| support.allowed).min().unwrap_or(FIRST_LEVEL)
    }

    /// The highest level that all these nodes allow.
    pub(crate) fn allowed_by(&self, members: &BTreeSet<NodeId>) -> u32 {
        let silent = FIRST_LEVEL;
        plant!(LevelRaisedTooEarly => let silent = u32::MAX);
        let allowed = |node: &NodeId| self.of(*node).map_or(silent, |support| support.allowed);
        members.iter().map(allowed).min().unwrap_or(FIRST_LEVEL)
    }

    /// The refusal of a command above the level, if any of these nodes holds the level back.
    pub(crate) fn refuse(
        &self,
        need: RequiredLevel,
        members: &BTreeSet<NodeId>,
    ) -> Option<Refusal> {
        let RequiredLevel { level, feature, .. } = need;
        let mut nodes = Vec::new();
        let mut steps = Vec::new();
        for node in members {
            let step = match self.of(*node) {
                None => format!("start node {node}, which does not answer"),
                Some(own) if own.supported < level => format!("upgrade node {node}"),
                Some(own) if own.allowed < level => {
                    format!("raise feature_level_max on node {node}")
                }
                Some(_) => continue,
            };
            nodes.push(node.to_string());
            steps.push(step);
        }
        if nodes.is_empty() {
            return None;
        }
        let current = self.current();
        let steps = steps.join("; ");
        let message = format!(
            "`{feature}` needs feature level {level}, but the cluster is at level {current}: {steps}"
        );
        let refusal = refusal(Reason::FeatureLevelTooLow, message)
            .with("feature_level", current)
            .with("needed_level", level)
            .with("node_ids", nodes.join(","));
        Some(refusal)
    }
}
