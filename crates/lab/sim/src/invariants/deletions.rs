//! Checks the limit for deletions of keys while a disk is nearly full (decision 7).

use crate::invariants::{Broken, recorded::command_of};
use quorate_proto::{
    command::v1::{Outcome, command::Op, outcome},
    kv::v1::{TxnResponse, response_op::Response},
};
use quorate_raft::Entry;
use quorate_state_machine::{
    Applied, ChangeFilter, ChangeKind, ChangePosition, Keyspace, View, catch_refusal,
};
use quorate_types::KeyRange;

/// The least disk space of a deletion, in bytes.
const DELETION_BYTES_MIN: u64 = 160;

/// If a single limited entry has deleted keys, recounts the deletions that are not compacted.
pub(crate) fn check_deletions(
    entries: &[Entry],
    applied: &Applied,
    view: &View,
) -> Result<(), Broken> {
    let [entry] = entries else { return Ok(()) };
    let Some(Op::LimitedDeletion(limited)) = command_of(entry).op else { return Ok(()) };
    // The same entry may release keys of an ended session, which has no limit.
    let deleted_nothing = |(_, outcome): &(_, Outcome)| match &outcome.result {
        Some(outcome::Result::DeleteRange(response)) => response.deleted == 0,
        Some(outcome::Result::Txn(response)) => !has_deleted(response),
        Some(outcome::Result::Write(response)) => !response.keys.as_ref().is_some_and(has_deleted),
        result => matches!(result, Some(outcome::Result::Refusal(_))),
    };
    if applied.outcomes.iter().any(deleted_nothing) {
        return Ok(());
    }
    let mut changes = applied.changes.iter();
    if !changes.any(|change| change.keyspace == Keyspace::User && change.kind == ChangeKind::Delete)
    {
        return Ok(());
    }
    let all = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b""));
    let compacted = ChangePosition::after(applied.head.kv.compact_revision);
    let kept =
        catch_refusal(view.changes(&all, compacted, usize::MAX)).expect("the store is in memory");
    let kept = kept.expect("history is kept after the compact revision").changes;
    let count = kept.iter().filter(|change| change.kind == ChangeKind::Delete).count() as u64;
    if count * DELETION_BYTES_MIN <= limited.bytes_max {
        return Ok(());
    }
    let message = format!("{count} deletions are kept; the limit is {} bytes", limited.bytes_max);
    Err(Broken::new("deletions-within-limit", message))
}

fn has_deleted(txn: &TxnResponse) -> bool {
    txn.responses.iter().any(|op| match &op.response {
        Some(Response::DeleteRange(response)) => response.deleted > 0,
        Some(Response::Txn(nested)) => has_deleted(nested),
        _ => false,
    })
}
