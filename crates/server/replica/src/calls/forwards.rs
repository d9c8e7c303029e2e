//! Joins several messages to one leader.
//!
//! The transport and the simulator use [`join`] for messages that wait for a busy stream. The
//! function names every field of the message, so a new field does not compile until it is handled
//! here.

use quorate_proto::raft::v1::ForwardRequest;
use quorate_types::plant;

/// Appends a later message to an earlier one. Returns the later one if one message cannot hold
/// both.
pub fn join(batch: &mut ForwardRequest, later: ForwardRequest) -> Option<ForwardRequest> {
    if batch.transfer_sequence > 0 && later.transfer_sequence > 0 {
        return Some(later);
    }
    let ForwardRequest {
        identity,
        mut proposals,
        mut reads,
        mut renewals,
        transfer_target,
        transfer_sequence,
        space,
        accepts_clock_jump,
    } = later;
    batch.accepts_clock_jump |= accepts_clock_jump;
    batch.identity = identity.or_else(|| batch.identity.take());
    batch.proposals.append(&mut proposals);
    batch.reads.append(&mut reads);
    batch.renewals.append(&mut renewals);
    if transfer_sequence > 0 {
        batch.transfer_target = transfer_target;
        batch.transfer_sequence = transfer_sequence;
    }
    // The latest report replaces earlier ones.
    plant!(BatchDropsSpace => return None);
    if space.is_some() {
        batch.space = space;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::raft::v1::{
        Identity,
        forward_request::{Propose, ReadIndex, Renew, Space},
    };

    fn full(sequence: u64, transfer_sequence: u64) -> ForwardRequest {
        ForwardRequest {
            identity: Some(Identity::default()),
            proposals: vec![Propose { sequence, ..Propose::default() }],
            reads: vec![ReadIndex { sequence, term: 1 }],
            renewals: vec![Renew { sequence, session_id: 7, only_asks: true }],
            transfer_target: 2,
            accepts_clock_jump: true,
            transfer_sequence,
            space: Some(Space { needed_bytes: sequence, ..Space::default() }),
        }
    }

    #[test]
    fn a_batch_holds_every_field_of_what_is_joined() {
        let mut batch = ForwardRequest::default();
        assert_eq!(join(&mut batch, full(1, 9)), None);
        assert_eq!(batch, full(1, 9));
        assert_eq!(join(&mut batch, full(2, 0)), None);
        let (first, second) = (full(1, 9), full(2, 0));
        let both = ForwardRequest {
            proposals: [first.proposals, second.proposals].concat(),
            reads: [first.reads, second.reads].concat(),
            renewals: [first.renewals, second.renewals].concat(),
            space: second.space,
            ..full(1, 9)
        };
        assert_eq!(batch, both);
        assert_eq!(
            join(&mut batch, full(3, 8)),
            Some(full(3, 8)),
            "two transfers are two messages"
        );
        assert_eq!(batch, both);
    }
}
