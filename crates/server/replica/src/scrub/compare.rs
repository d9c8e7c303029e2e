//! Finds the first row on which members disagree, and the members that a majority outvotes.

use std::collections::BTreeMap;

use quorate_proto::{
    cluster::v1::StateDifference,
    raft::v1::{ScrubStepResponse, ScrubbedRow},
};
use quorate_types::NodeId;

/// The same block of each member, at the same log index.
pub(super) type Blocks = BTreeMap<NodeId, ScrubStepResponse>;

/// The members that differ in the first row that is not the same on all.
pub(super) fn first_difference(blocks: &Blocks) -> Vec<StateDifference> {
    for at in 0.. {
        let rows = blocks.values().filter_map(|block| block.rows.get(at));
        let Some(first) = rows.min_by_key(|row| &row.row) else { break };
        let row = |id: &NodeId| blocks[id].rows.get(at).filter(|row| row.row == first.row);
        let agree = |one: &NodeId, other: &NodeId| {
            row(one).map(|row| row.hash) == row(other).map(|row| row.hash)
        };
        let right = blocks
            .keys()
            .find(|one| 2 * blocks.keys().filter(|other| agree(one, other)).count() > blocks.len());
        let odd = blocks.keys().filter(|id| right.is_none_or(|right| !agree(right, id)));
        // A damaged row may not even name its key correctly.
        let described = right.and_then(row).unwrap_or(first);
        let found: Vec<_> = odd.map(|&id| difference(id, described, right.is_some())).collect();
        if !found.is_empty() {
            return found;
        }
    }
    Vec::new()
}

/// How much of a key a message shows, in bytes.
const SHOWN_BYTES_MAX: usize = 1_024;

fn difference(node: NodeId, row: &ScrubbedRow, outvoted: bool) -> StateDifference {
    let ScrubbedRow { row, revision, key, position, .. } = row.clone();
    let place = if position > 0 {
        format!("the event at position {position}")
    } else if key.is_empty() {
        format!("internal row \"{}\"", row[..row.len().min(SHOWN_BYTES_MAX)].escape_ascii())
    } else {
        format!("key \"{}\"", key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii())
    };
    let advice = if outvoted {
        format!(
            "it repairs itself if a majority of all voters agrees and all run one version; otherwise run `quorate cluster replace {node}`"
        )
    } else {
        "no majority shows which node is damaged, so run `quorate cluster scrub` with at least three members".to_owned()
    };
    let message =
        format!("the state of node {node} differs at revision {revision} in {place}: {advice}");
    StateDifference { node_id: node.value(), outvoted, revision, key, position, row, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a row, and its case is its value.
    fn odd(members: &[&str]) -> Vec<(u64, char, bool)> {
        let row = |letter: u8| ScrubbedRow {
            row: vec![letter.to_ascii_lowercase()].into(),
            hash: letter.into(),
            ..Default::default()
        };
        let block = |rows: &&str| ScrubStepResponse {
            rows: rows.bytes().map(row).collect(),
            ..Default::default()
        };
        let found =
            first_difference(&(1..).map(NodeId::new).zip(members.iter().map(block)).collect());
        found.iter().map(|one| (one.node_id, one.row[0].into(), one.outvoted)).collect()
    }

    #[test]
    fn a_majority_names_the_members_with_a_changed_missing_or_surplus_row() {
        assert_eq!(odd(&["abc", "abc", "abc"]), []);
        assert_eq!(odd(&["aBC", "abc", "abc"]), [(1, 'b', true)]);
        assert_eq!(odd(&["abc", "ac", "abc"]), [(2, 'b', true)]);
        assert_eq!(odd(&["ab", "ab", "abc"]), [(3, 'c', true)]);
        assert_eq!(odd(&["a", "", "a", "A", "a"]), [(2, 'a', true), (4, 'a', true)]);
    }

    #[test]
    fn without_a_majority_no_member_is_blamed() {
        assert_eq!(odd(&["a", "A"]), [(1, 'a', false), (2, 'a', false)]);
    }
}
