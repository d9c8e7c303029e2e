//! The audit records of deletions of keys.

use crate::core::{Record, audit::key_text};
use quorate_proto::kv::v1::{
    DeleteRangeRequest, DeleteRangeResponse, TxnRequest, TxnResponse, request_op::Request,
    response_op::Response,
};
use quorate_types::plant;

/// One record for each range in which a transaction has deleted keys.
pub(crate) fn range_deletions(txn: &TxnRequest, response: &TxnResponse) -> Vec<Record> {
    plant!(DeletionNotAudited => return Vec::new());
    let mut records = Vec::new();
    let ops = if response.succeeded { &txn.success } else { &txn.failure };
    for (op, done) in ops.iter().zip(&response.responses) {
        match (&op.request, &done.response) {
            (Some(Request::DeleteRange(op)), Some(Response::DeleteRange(done))) => {
                records.extend(range_deletion(op, done))
            }
            (Some(Request::Txn(op)), Some(Response::Txn(done))) => {
                records.extend(range_deletions(op, done))
            }
            _ => {}
        }
    }
    records
}

/// The record of a deletion, unless that is of a single key, which is ordinary work.
pub(super) fn range_deletion(
    request: &DeleteRangeRequest,
    response: &DeleteRangeResponse,
) -> Option<Record> {
    (response.deleted > 0 && !request.range_end.is_empty()).then(|| {
        let detail =
            format!("{} keys before \"{}\"", response.deleted, key_text(&request.range_end));
        Record::new("DeleteRange", key_text(&request.key), detail)
    })
}
