//! Deletions of keys while a disk is nearly full (decision 7).
//!
//! A deletion frees nothing at first: it adds rows with the key, until a compaction's sweep removes
//! them together with the value. The head counts that space. During a shortage the leader adds a
//! limit for it to each request that deletes keys, so that no burst of them can fill the disk.

use crate::{
    core::{
        CHECKED, Command, Error, Keyspace, Policy, Record, Require, Requirement, WriteBuffer,
        invalid,
    },
    kv::compaction,
};
use quorate_proto::{
    command::v1::{
        LimitedDeletion, Origin, Outcome, Reason, Refusal, command::Op, limited_deletion::Request,
        outcome::Result as Answer,
    },
    kv::v1::request_op,
    refusal,
};
use quorate_types::plant;

/// Wraps a command so that it is refused if the deletions that are not swept yet would then take
/// more than `bytes_max` bytes of disk space. `None` if the command deletes no keys.
#[must_use]
pub fn limit_deletion(op: Op, bytes_max: u64) -> Option<Op> {
    let deletes = |leaf: &request_op::Request| matches!(leaf, request_op::Request::DeleteRange(_));
    let has_deletion = op.txn().is_some_and(|txn| txn.leaves().any(deletes));
    let request = match op {
        Op::DeleteRange(request) => Request::DeleteRange(request),
        Op::Txn(txn) if has_deletion => Request::Txn(txn),
        Op::Write(write) if has_deletion => Request::Write(write),
        Op::CommitTransaction(commit) if has_deletion => Request::CommitTransaction(commit),
        _ => return None,
    };
    Some(Op::LimitedDeletion(LimitedDeletion { request: Some(request), bytes_max }))
}

fn inner(deletion: &LimitedDeletion) -> Option<&dyn Command> {
    Some(match deletion.request.as_ref()? {
        Request::DeleteRange(request) => request,
        Request::Txn(request) => request,
        Request::Write(request) => request,
        Request::CommitTransaction(request) => request,
    })
}

impl Command for LimitedDeletion {
    fn policy(&self) -> Policy<'_> {
        inner(self).map_or(Policy::housekeeping(), Command::policy)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        match inner(self) {
            Some(request) => request.grants(require),
            None => require(Requirement::Node),
        }
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, response: &Answer) -> Vec<Record> {
        inner(self).expect(CHECKED).audit(buffer, response)
    }

    /// A retry is deduplicated whatever the limits of its attempts were.
    fn retried(&self) -> Op {
        inner(self).expect(CHECKED).retried()
    }

    fn check(&self) -> Result<(), Refusal> {
        inner(self).ok_or_else(|| invalid("`request` is missing"))?.check()
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, call: &Origin) -> Result<Option<Outcome>, Error> {
        let before = buffer.counters.deletion_bytes;
        let revision = buffer.head.kv.revision;
        let outcome = inner(self).expect(CHECKED).apply(buffer, call)?;
        let after = buffer.counters.deletion_bytes;
        let fits = after == before || after <= self.bytes_max;
        plant!(DeletionLimitIgnored => let fits = true);
        if fits {
            return Ok(outcome);
        }
        let bytes = after - before;
        let refused = if bytes > self.bytes_max {
            let limit = self.bytes_max;
            let message = format!(
                "a disk is nearly full, and this deletion needs {bytes} bytes until it is \
                 compacted; the limit is {limit}: split it into requests over smaller ranges"
            );
            refusal(Reason::TooLarge, message).with("bytes", bytes).with("limit", limit)
        } else if compaction::has_unswept_changes(buffer, Keyspace::User) {
            let message = "a disk is nearly full, and a compaction is still freeing it: try again";
            refusal(Reason::Overloaded, message)
        } else {
            let message = format!(
                "a disk is nearly full, and deleted keys take space until they are compacted: run \
                 `quorate kv compact {revision}`, then delete more"
            );
            refusal(Reason::NoSpace, message).with("compact_revision", revision)
        };
        Err(refused.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, delete, put};
    use quorate_proto::kv::v1::{CompactRequest, DeleteRangeRequest, RequestOp, TxnRequest};
    use quorate_raft::Payload;

    /// The space for the deletion of 100 keys of three bytes.
    const LIMIT: u64 = 100 * crate::core::rows::keyspace::deletion_bytes(b"000");

    fn limited(op: Op) -> Op {
        limit_deletion(op, LIMIT).unwrap()
    }

    fn filled() -> Harness {
        let mut h = Harness::new();
        (0..300).for_each(|key| drop(h.apply(put(&format!("{key:03}"), ""))));
        h
    }

    #[test]
    fn each_refusal_of_a_deletion_names_the_step_that_lets_it_pass() {
        let mut h = filled();
        assert_eq!(h.refused(limited(delete("000", "101"))).reason(), Reason::TooLarge);
        h.apply(limited(delete("000", "100")));
        let before = h.state();
        let refused = h.refused(limited(delete("100", "200")));
        assert_eq!((refused.reason(), h.state()), (Reason::NoSpace, before));
        let revision = refused.metadata["compact_revision"].parse().unwrap();
        h.apply(Op::Compact(CompactRequest { revision, ..Default::default() }));
        assert_eq!(h.refused(limited(delete("100", "200"))).reason(), Reason::Overloaded);
        while let Some(due) = h.machine.next_timer() {
            h.now_ms = due.as_millis();
            h.apply_payload(Payload::Noop);
        }
        assert_eq!(h.apply(limited(delete("100", "200"))).changes.len(), 100);
    }

    #[test]
    fn a_transaction_has_the_same_limit_and_a_retry_is_recognized() {
        let mut h = filled();
        let Op::DeleteRange(all) = delete("0", "\0") else { unreachable!() };
        let success =
            vec![RequestOp { request: Some(request_op::Request::DeleteRange(all.clone())) }];
        let txn = Op::Txn(TxnRequest { success, ..Default::default() });
        assert_eq!(h.refused(limited(txn)).reason(), Reason::TooLarge);
        assert_eq!(limit_deletion(Op::Txn(TxnRequest::default()), LIMIT), None);

        let request_id = "6f1d7b1e-0000-4000-8000-000000000001".into();
        let op = Op::DeleteRange(DeleteRangeRequest { request_id, ..all });
        let first = h.outcome(op.clone());
        assert_eq!(h.outcome(limited(op)), first);
    }
}
