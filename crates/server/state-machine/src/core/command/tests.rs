//! Each limit: just inside it passes, just outside it does not.

use bytes::Bytes;

use crate::{
    QuotaCheck, Rate, Requirement, Requires as _, Retry,
    core::{
        command::of,
        limits::{KEY_BYTES_MAX, NAMED_KEY_BYTES_MAX, VALUE_BYTES_MAX},
    },
    limit_deletion, policy,
    testing::{Harness, delete, put, range},
    validate, validate_range,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Reason, command::Op},
    kv::v1::{
        DeleteRangeRequest, HeldLock, PutRequest, RangeRequest, RequestOp, TxnRequest,
        request_op::Request,
    },
    session::v1::OpenSessionRequest,
};

fn reason(op: &Op) -> Option<Reason> {
    validate(op).err().map(|refusal| refusal.reason())
}

#[test]
fn keys_and_values_have_their_sizes() {
    let longest = "k".repeat(KEY_BYTES_MAX);
    let largest = "v".repeat(VALUE_BYTES_MAX);
    assert_eq!(reason(&put(&longest, &largest)), None);
    assert_eq!(reason(&put(&format!("{longest}{largest}"), "")), None);
    assert_eq!(reason(&put(&format!("{longest}k"), &largest)), Some(Reason::TooLarge));
    assert_eq!(reason(&put("", "")), Some(Reason::InvalidArgument));
    assert_eq!(reason(&put("k", &format!("{largest}v"))), Some(Reason::TooLarge));
    assert_eq!(reason(&delete("", "")), Some(Reason::InvalidArgument));
    assert_eq!(reason(&delete("\0", "\0")), None);
    assert!(validate_range(&range("", "", 0)).is_err());
    let end = Bytes::from(vec![b'k'; NAMED_KEY_BYTES_MAX + 1]);
    assert!(validate_range(&RangeRequest { range_end: end, ..range("a", "", 0) }).is_err());
}

#[test]
fn request_ids_have_their_forms() {
    let with = |id: &str| {
        let request = PutRequest { key: "a".into(), request_id: id.into(), ..Default::default() };
        reason(&Op::Put(request))
    };
    for id in ["", "67e55044-10b1-426f-9247-bb680e5fe0c8", "7:12:12", "7:1036:13", "1:0:0"] {
        assert_eq!(with(id), None, "{id}");
    }
    for id in ["x", "7:12", "7:12:12:1", "0:1:1", "7:11:12", "7:1037:13", "7:-1:0", "7:1:"] {
        assert_eq!(with(id), Some(Reason::InvalidArgument), "{id}");
    }
    let open = OpenSessionRequest { request_id: "7:1:1".into(), ..Default::default() };
    assert_eq!(reason(&Op::OpenSession(open)), Some(Reason::InvalidArgument));
}

#[test]
fn a_lock_that_is_required_has_a_name_and_a_token() {
    let with = |name: &str, fencing_token| {
        let lock = HeldLock { name: name.into(), fencing_token };
        let request =
            PutRequest { key: "a".into(), require_lock: Some(lock), ..Default::default() };
        reason(&Op::Put(request))
    };
    assert_eq!(with("l", 1), None);
    for (name, token) in [("", 1), ("l", 0), (&"l".repeat(513), 1)] {
        assert_eq!(with(name, token), Some(Reason::InvalidArgument));
    }
}

#[test]
fn a_transaction_needs_space_if_either_list_puts() {
    let put = RequestOp { request: Some(Request::Put(PutRequest::default())) };
    let delete = RequestOp { request: Some(Request::DeleteRange(DeleteRangeRequest::default())) };
    let txn = |success: &[&RequestOp], failure: &[&RequestOp]| {
        let list = |ops: &[&RequestOp]| ops.iter().map(|&op| op.clone()).collect();
        let (success, failure) = (list(success), list(failure));
        policy(&Op::Txn(TxnRequest { success, failure, ..TxnRequest::default() })).needs_space()
    };
    assert!(!txn(&[&delete], &[&delete]));
    assert!(txn(&[&put], &[]) && txn(&[&delete], &[&put]));
}

#[test]
fn applying_checks_again() {
    let mut harness = Harness::new();
    let before = harness.state();
    assert_eq!(harness.refused(put("", "x")).reason(), Reason::InvalidArgument);
    assert_eq!(harness.state(), before);
}

#[test]
fn a_command_with_a_field_for_a_request_id_is_deduplicated_by_it() {
    for mut op in Op::all() {
        let bare = of(&op).to_op();
        let Some(id) = op.request_id_mut() else {
            assert!(!matches!(policy(&op).retry, Retry::ByNode(_)), "{op:?} cannot take an id");
            continue;
        };
        id.push_str("7:1:1");
        assert_eq!(policy(&op).request_id(), "7:1:1", "{op:?}");
        assert_eq!(of(&op).fingerprint(), of(&bare).fingerprint(), "{op:?}");
    }
}

#[test]
fn a_command_that_needs_space_is_limited_by_rates_and_quotas() {
    for op in Op::all().filter(|op| policy(op).needs_space()) {
        assert!(!matches!(policy(&op).rate, Rate::Freeing | Rate::Control), "{op:?}");
        assert_eq!(policy(&op).quota, QuotaCheck::Enforced, "{op:?}");
    }
}

#[test]
fn a_command_that_changes_keys_on_a_full_disk_is_limited() {
    for op in Op::all().filter(|op| !policy(op).needs_space()) {
        let mut changes_keys = false;
        op.requires(&mut |requirement| {
            changes_keys |=
                matches!(requirement, Requirement::Grant(grant) if grant.kind == Kind::Key);
        });
        assert!(!changes_keys || limit_deletion(op.clone(), 0).is_some(), "{op:?}");
    }
}

#[test]
fn only_a_command_that_may_be_audited_has_an_address() {
    use super::{decode_caller_address, encode_caller_address};
    let sent = |op: &Op, address| decode_caller_address(&encode_caller_address(op, address));
    for address in ["10.0.0.1", "2001:db8::1"].map(|text| text.parse().ok()) {
        assert_eq!(sent(&delete("a", "b"), address), address);
        assert_eq!([put("a", "1"), delete("a", "")].map(|op| sent(&op, address)), [None; 2]);
    }
}
