//! Converts requests for keys to native ones, and their responses back.
//!
//! Requests are checked in etcd's order, so that one with two faults gets the same error. etcd's
//! numbers are signed, and each negative one keeps its meaning. No key or value is copied.

use bytes::Bytes;

use crate::{
    status::{self, EtcdError},
    translator::Translator,
};
use quorate_etcd_proto::{
    etcdserverpb::{
        self as pb, ResponseHeader,
        compare::{CompareResult, CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
    },
    mvccpb,
};
use quorate_proto::cluster::v1::NodeStatus;
use quorate_proto::kv::v1::{
    self as kv,
    compare::{Operator, Target},
    whole_range::SortBy,
};

impl Translator {
    /// The header of a response at this revision.
    pub(crate) fn header(&self, revision: u64) -> Option<ResponseHeader> {
        let responder = self.api.responder();
        Some(ResponseHeader {
            cluster_id: responder.cluster_id as u64,
            member_id: responder.node_id,
            revision: signed(revision),
            raft_term: responder.term,
        })
    }

    /// The header of a response that does not depend on keys.
    pub(crate) fn current_header(&self) -> Option<ResponseHeader> {
        self.header(self.api.applied_revision())
    }
}

/// A revision, count or size in etcd's type.
pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// A revision or limit for which a negative number means the same as 0.
pub(crate) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

pub(crate) fn key_value(kv: kv::KeyValue) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: kv.key,
        create_revision: signed(kv.create_revision),
        mod_revision: signed(kv.mod_revision),
        version: signed(kv.version),
        value: kv.value,
        lease: kv.lease_id,
    }
}

fn required(key: Bytes) -> Result<Bytes, EtcdError> {
    if key.is_empty() { Err(status::EMPTY_KEY) } else { Ok(key) }
}

/// The result has `whole` unless it reads one key without a filter.
pub(crate) fn range(request: pb::RangeRequest) -> Result<kv::RangeRequest, EtcdError> {
    let key = required(request.key)?;
    let order = SortOrder::try_from(request.sort_order).map_err(|_| status::INVALID_SORT)?;
    let sort_by = match SortTarget::try_from(request.sort_target) {
        Ok(SortTarget::Key) => SortBy::Unspecified,
        Ok(SortTarget::Version) => SortBy::Version,
        Ok(SortTarget::Create) => SortBy::CreateRevision,
        Ok(SortTarget::Mod) => SortBy::ModRevision,
        Ok(SortTarget::Value) => SortBy::Value,
        Err(_) => return Err(status::INVALID_SORT),
    };
    // No key passes a negative maximum.
    let maximum = |revision: i64| (revision != 0).then(|| unsigned(revision));
    let whole = kv::WholeRange {
        sort_by: sort_by.into(),
        descending: order == SortOrder::Descend,
        min_mod_revision: unsigned(request.min_mod_revision),
        max_mod_revision: maximum(request.max_mod_revision),
        min_create_revision: unsigned(request.min_create_revision),
        max_create_revision: maximum(request.max_create_revision),
    };
    let is_plain = request.range_end.is_empty() && whole == kv::WholeRange::default();
    Ok(kv::RangeRequest {
        key,
        range_end: request.range_end,
        limit: if request.count_only { 0 } else { unsigned(request.limit) },
        revision: unsigned(request.revision),
        stale: request.serializable,
        keys_only: request.keys_only,
        count_only: request.count_only,
        whole: (!is_plain).then_some(whole),
    })
}

pub(crate) fn put(request: pb::PutRequest) -> Result<kv::PutRequest, EtcdError> {
    let key = required(request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(status::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(status::LEASE_PROVIDED);
    }
    Ok(kv::PutRequest {
        key,
        value: request.value,
        prev_kv: request.prev_kv,
        lease_id: request.lease,
        keep_value: request.ignore_value,
        keep_session: request.ignore_lease,
        ..kv::PutRequest::default()
    })
}

pub(crate) fn deletion(
    request: pb::DeleteRangeRequest,
) -> Result<kv::DeleteRangeRequest, EtcdError> {
    let pb::DeleteRangeRequest { key, range_end, prev_kv } = request;
    Ok(kv::DeleteRangeRequest { key: required(key)?, range_end, prev_kv, ..Default::default() })
}

/// `max` is the longest list, added to the longest lists of the transactions around it. Leaves the
/// search for keys that are written twice to the request layer; etcd does that last too.
pub(crate) fn txn(request: pb::TxnRequest, max: usize) -> Result<kv::TxnRequest, EtcdError> {
    let pb::TxnRequest { compare, success, failure } = request;
    let longest = compare.len().max(success.len()).max(failure.len());
    let left = max.checked_sub(longest).ok_or(status::TOO_MANY_OPERATIONS)?;
    let operations = |list: Vec<pb::RequestOp>| -> Result<Vec<_>, EtcdError> {
        list.into_iter().map(|op| operation(op, left)).collect()
    };
    Ok(kv::TxnRequest {
        compare: compare.into_iter().map(comparison).collect::<Result<_, _>>()?,
        success: operations(success)?,
        failure: operations(failure)?,
        request_id: String::new(),
    })
}

fn operation(op: pb::RequestOp, max: usize) -> Result<kv::RequestOp, EtcdError> {
    use kv::request_op::Request as Native;
    use pb::request_op::Request;

    let request = match op.request.ok_or(status::KEY_NOT_FOUND)? {
        Request::RequestRange(inner) => {
            Native::Range(kv::RangeRequest { stale: false, ..range(inner)? })
        }
        Request::RequestPut(inner) => Native::Put(put(inner)?),
        Request::RequestDeleteRange(inner) => Native::DeleteRange(deletion(inner)?),
        Request::RequestTxn(inner) => Native::Txn(txn(inner, max)?),
    };
    Ok(kv::RequestOp { request: Some(request) })
}

fn comparison(compare: pb::Compare) -> Result<kv::Compare, EtcdError> {
    let (operator, target) = condition(compare.result, compare.target, compare.target_union);
    Ok(kv::Compare {
        key: required(compare.key)?,
        range_end: compare.range_end,
        operator: operator.into(),
        target: Some(target),
    })
}

/// etcd rejects no condition: a value of another target counts as 0, an unknown operator holds, and
/// an unknown target is equal.
fn condition(result: i32, target: i32, given: Option<TargetUnion>) -> (Operator, Target) {
    // A comparison that always or never holds. It still names the key, so that its permission is
    // checked.
    let constant = |holds| {
        let (operator, version) =
            if holds { (Operator::NotEqual, u64::MAX) } else { (Operator::Less, 0) };
        (operator, Target::Version(version))
    };
    let target = CompareTarget::try_from(target).ok();
    let operator = match CompareResult::try_from(result) {
        Ok(CompareResult::Equal) => Operator::Equal,
        Ok(CompareResult::Greater) => Operator::Greater,
        Ok(CompareResult::Less) => Operator::Less,
        Ok(CompareResult::NotEqual) => Operator::NotEqual,
        // No comparison of a value holds for a missing key.
        Err(_) if target == Some(CompareTarget::Value) => {
            return (Operator::Greater, Target::Version(0));
        }
        Err(_) => return constant(true),
    };
    let Some(target) = target else { return constant(operator == Operator::Equal) };
    let number = match (target, &given) {
        (CompareTarget::Version, Some(TargetUnion::Version(number)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    };
    let target = match (target, given) {
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Target::Value(value),
        (CompareTarget::Value, _) => Target::Value(Bytes::new()),
        (CompareTarget::Lease, _) => Target::LeaseId(number),
        _ if number < 0 => {
            return constant(matches!(operator, Operator::Greater | Operator::NotEqual));
        }
        (CompareTarget::Version, _) => Target::Version(unsigned(number)),
        (CompareTarget::Create, _) => Target::CreateRevision(unsigned(number)),
        (CompareTarget::Mod, _) => Target::ModRevision(unsigned(number)),
    };
    (operator, target)
}

/// Makes the header of a response from its revision.
pub(crate) trait Header: FnOnce(u64) -> Option<ResponseHeader> {}

impl<F: FnOnce(u64) -> Option<ResponseHeader>> Header for F {}

pub(crate) fn range_response(native: kv::RangeResponse, header: impl Header) -> pb::RangeResponse {
    pb::RangeResponse {
        header: header(native.revision),
        kvs: native.kvs.into_iter().map(key_value).collect(),
        more: native.more,
        count: signed(native.count),
    }
}

pub(crate) fn put_response(native: kv::PutResponse, header: impl Header) -> pb::PutResponse {
    pb::PutResponse { header: header(native.revision), prev_kv: native.prev_kv.map(key_value) }
}

pub(crate) fn deletion_response(
    native: kv::DeleteRangeResponse,
    header: impl Header,
) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header: header(native.revision),
        deleted: signed(native.deleted),
        prev_kvs: native.prev_kvs.into_iter().map(key_value).collect(),
    }
}

pub(crate) fn txn_response(native: kv::TxnResponse, header: impl Header) -> pb::TxnResponse {
    pb::TxnResponse {
        header: header(native.revision),
        succeeded: native.succeeded,
        responses: native.responses.into_iter().map(operation_response).collect(),
    }
}

/// In etcd, the header of an operation has only its revision, and that of a nested transaction is
/// empty.
fn operation_response(op: kv::ResponseOp) -> pb::ResponseOp {
    use kv::response_op::Response as Native;
    use pb::response_op::Response;

    let bare =
        |revision: u64| Some(ResponseHeader { revision: signed(revision), ..Default::default() });
    let response = op.response.map(|response| match response {
        Native::Range(inner) => Response::ResponseRange(range_response(inner, bare)),
        Native::Put(inner) => Response::ResponsePut(put_response(inner, bare)),
        Native::DeleteRange(inner) => Response::ResponseDeleteRange(deletion_response(inner, bare)),
        Native::Txn(inner) => Response::ResponseTxn(txn_response(inner, |_: u64| bare(0))),
    });
    pb::ResponseOp { response }
}

/// The size that a node's state can reach on its disk.
pub(crate) fn quota_bytes(node: &NodeStatus) -> i64 {
    let spare = node.disk_free_bytes.saturating_sub(node.disk_min_free_bytes);
    signed(node.state_bytes.saturating_add(spare))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pb::request_op::Request;

    fn of(operations: Vec<Request>) -> pb::TxnRequest {
        let success = operations.into_iter().map(|op| pb::RequestOp { request: Some(op) });
        pb::TxnRequest { success: success.collect(), ..Default::default() }
    }

    fn reads(key: &'static str, count: usize) -> Vec<Request> {
        let read = pb::RangeRequest { key: key.into(), ..Default::default() };
        vec![Request::RequestRange(read); count]
    }

    #[test]
    fn a_transaction_gets_the_error_that_etcd_finds_first() {
        let around = |key, inner| {
            txn(
                of([reads(key, 99), vec![Request::RequestTxn(of(reads("a", inner)))]].concat()),
                128,
            )
        };
        assert!(around("a", 28).is_ok());
        assert_eq!(around("a", 29), Err(status::TOO_MANY_OPERATIONS));
        assert_eq!(around("", 29), Err(status::EMPTY_KEY));
        assert_eq!(txn(of(reads("", 129)), 128), Err(status::TOO_MANY_OPERATIONS));
    }

    #[test]
    fn negative_numbers_keep_their_meaning() {
        let request = pb::RangeRequest {
            key: "a".into(),
            limit: -1,
            revision: -1,
            min_mod_revision: -1,
            max_mod_revision: -1,
            ..Default::default()
        };
        let native = range(request).unwrap();
        assert_eq!((native.limit, native.revision), (0, 0));
        let nothing = kv::WholeRange { max_mod_revision: Some(0), ..Default::default() };
        assert_eq!(native.whole, Some(nothing));

        let compared = |result: CompareResult, target: CompareTarget, given| {
            condition(result.into(), target.into(), Some(given))
        };
        let modified = |result| compared(result, CompareTarget::Mod, TargetUnion::ModRevision(-1));
        let always = (Operator::NotEqual, Target::Version(u64::MAX));
        assert_eq!(modified(CompareResult::Greater), always);
        assert_eq!(modified(CompareResult::Equal), (Operator::Less, Target::Version(0)));
        let leased = compared(CompareResult::Equal, CompareTarget::Lease, TargetUnion::Lease(-7));
        assert_eq!(leased, (Operator::Equal, Target::LeaseId(-7)));
    }
}
