//! Decides whether a member may replace its state by that of others, although no checksum has failed.
//!
//! Only a bug or bad memory leads there, so the other members may be the wrong ones. A majority of those
//! that happen to answer is not enough, and states of different versions prove nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::compare::Blocks;
use quorate_raft::Membership;
use quorate_types::NodeId;

/// Why a member keeps a state that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Objection {
    #[error("no majority of all voters has one state")]
    NoMajority,
    #[error("the members run different versions")]
    Versions,
}

/// The members with the block that the most voters have.
pub(super) fn largest_group(membership: &Membership, blocks: &Blocks) -> BTreeSet<NodeId> {
    let group = |block| -> BTreeSet<NodeId> {
        blocks.iter().filter(|(_, other)| *other == block).map(|(id, _)| *id).collect()
    };
    let votes =
        |group: &BTreeSet<NodeId>| group.iter().filter(|id| membership.is_voter(**id)).count();
    blocks.values().map(group).max_by_key(votes).unwrap_or_default()
}

/// Checks that a member may take the state of the `agreeing` others. `versions` has those of all members
/// that have answered, also its own; an empty one is unknown.
pub(super) fn may_replace(
    membership: &Membership,
    agreeing: &BTreeSet<NodeId>,
    versions: &BTreeMap<NodeId, String>,
) -> Result<(), Objection> {
    let has_majority = |voters: &BTreeSet<NodeId>| 2 * (voters & agreeing).len() > voters.len();
    if !has_majority(&membership.voters)
        || (membership.is_joint() && !has_majority(&membership.outgoing))
    {
        return Err(Objection::NoMajority);
    }
    let distinct: BTreeSet<&str> = versions.values().map(String::as_str).collect();
    let are_known = agreeing.iter().all(|id| versions.contains_key(id)) && !distinct.contains("");
    if are_known && distinct.len() == 1 { Ok(()) } else { Err(Objection::Versions) }
}

#[cfg(test)]
mod tests {
    use super::{
        Objection::{NoMajority, Versions},
        *,
    };
    use quorate_proto::raft::v1::ScrubStepResponse;

    fn ids(digits: &str) -> BTreeSet<NodeId> {
        digits.bytes().map(|digit| NodeId::new((digit - b'0').into())).collect()
    }

    /// Members 6 to 8 are learners.
    fn members(voters: &str, outgoing: &str) -> Membership {
        Membership { voters: ids(voters), outgoing: ids(outgoing), learners: ids("678") }
    }

    fn versions(names: &[&str]) -> BTreeMap<NodeId, String> {
        (1..).map(NodeId::new).zip(names.iter().map(|name| (*name).to_owned())).collect()
    }

    #[test]
    fn only_a_majority_of_all_voters_may_replace_a_state() {
        for (voters, outgoing, agreeing, expected) in [
            ("123", "", "23", Ok(())),
            ("123", "", "2", Err(NoMajority)),
            ("123", "", "2678", Err(NoMajority)),
            ("12", "", "2", Err(NoMajority)),
            ("1", "", "67", Err(NoMajority)),
            ("2", "", "2", Ok(())),
            ("1234", "", "23", Err(NoMajority)),
            ("12345", "", "23", Err(NoMajority)),
            ("12345", "", "234", Ok(())),
            ("234", "123", "34", Err(NoMajority)),
            ("124", "123", "23", Err(NoMajority)),
            ("234", "123", "23", Ok(())),
        ] {
            let decided =
                may_replace(&members(voters, outgoing), &ids(agreeing), &versions(&["a"; 8]));
            assert_eq!(decided, expected, "{agreeing} of {voters} and {outgoing}");
        }
    }

    #[test]
    fn no_state_is_replaced_while_any_member_runs_another_or_an_unknown_version() {
        let decide = |names| may_replace(&members("123", ""), &ids("23"), &versions(names));
        assert_eq!(decide(&["a", "a", "a"]), Ok(()));
        for names in [
            &["b", "a", "a"][..],
            &["a", "a", "b"],
            &["a", "a", "a", "b"],
            &["", "", ""],
            &["a", "a"],
        ] {
            assert_eq!(decide(names), Err(Versions), "{names:?}");
        }
    }

    #[test]
    fn learners_do_not_outweigh_voters() {
        let block = |hash: char| ScrubStepResponse { hash: hash.into(), ..Default::default() };
        let blocks = ids("23678").into_iter().zip("aabbb".chars().map(block)).collect();
        assert_eq!(largest_group(&members("123", ""), &blocks), ids("23"));
    }
}
