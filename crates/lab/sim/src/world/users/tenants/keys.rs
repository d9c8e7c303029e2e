//! The commands of tenants on keys and leases. All tenants use the same two lease ids.

use bytes::Bytes;

use super::Draw;
use crate::answers::span;
use quorate_proto::{
    command::v1::{self as command, command::Op},
    kv::v1::{self as kv, compare::Target, request_op::Request, retention::Limit},
    session::v1 as session,
};
use quorate_types::KeyRange;

const LEASE_IDS: [i64; 2] = [1, -1];

impl Draw<'_> {
    /// A key or a prefix.
    fn range(&mut self) -> (Bytes, Bytes) {
        if self.one_in(2) {
            return (self.name().into(), Bytes::new());
        }
        KeyRange::prefix(self.prefix().as_bytes()).into_wire()
    }

    pub(super) fn put(&mut self) -> kv::PutRequest {
        let put = kv::PutRequest {
            key: self.name().into(),
            value: self.value(),
            session_id: self.some_session(),
            prev_kv: self.one_in(3),
            require_lock: self.fence(),
            ..Default::default()
        };
        match self.rng.below(6) {
            0 => kv::PutRequest { value: Bytes::new(), keep_value: true, ..put },
            1 => kv::PutRequest { session_id: 0, keep_session: true, ..put },
            2 | 3 => kv::PutRequest { session_id: 0, lease_id: self.pick(&LEASE_IDS), ..put },
            _ => put,
        }
    }

    fn delete(&mut self) -> kv::DeleteRangeRequest {
        let (key, range_end) = self.range();
        let prev_kv = self.one_in(2);
        with!(kv::DeleteRangeRequest { key, range_end, prev_kv })
    }

    fn branch(&mut self) -> Vec<kv::RequestOp> {
        let (key, range_end) = self.range();
        let request = match self.rng.below(3) {
            _ if self.one_in(5) => Request::Txn(self.txn()),
            0 => Request::Range(with!(kv::RangeRequest { key, range_end })),
            1 => Request::Put(kv::PutRequest { require_lock: None, ..self.put() }),
            _ => Request::DeleteRange(self.delete()),
        };
        vec![kv::RequestOp { request: Some(request) }]
    }

    pub(super) fn keys(&mut self) -> Op {
        if self.one_in(3) {
            return self.lease_or_history();
        }
        match self.rng.below(10) {
            0..4 => {
                let session = self.session();
                let number = self.number;
                let request_id = if session > 0 && self.one_in(4) {
                    format!("{session}:{number}:{number}")
                } else {
                    self.request_id()
                };
                Op::Put(kv::PutRequest { request_id, ..self.put() })
            }
            4 => {
                let put = |_| kv::StreamedPut {
                    key: self.name().into(),
                    value: self.value(),
                    session_id: self.some_session(),
                };
                let puts = (0..2).map(put).collect();
                // The id changes seldom, so that different callers use the same one.
                let stream_id = format!("{:016}", self.number / 100).into();
                Op::PutBatch(command::PutBatch { stream_id, first_sequence: 1, puts })
            }
            5 => Op::DeleteRange(kv::DeleteRangeRequest {
                require_lock: self.fence(),
                ..self.delete()
            }),
            _ => Op::Txn(kv::TxnRequest { request_id: self.request_id(), ..self.txn() }),
        }
    }

    pub(super) fn txn(&mut self) -> kv::TxnRequest {
        let ((key, range_end), target) = match self.fence() {
            Some(lock) => (Default::default(), Target::HeldLock(lock)),
            None if self.one_in(2) => (self.range(), Target::Version(0)),
            None => (self.range(), Target::Value(Bytes::new())),
        };
        let operator = kv::compare::Operator::Equal.into();
        kv::TxnRequest {
            compare: vec![kv::Compare { key, range_end, operator, target: Some(target) }],
            success: self.branch(),
            failure: self.branch(),
            request_id: String::new(),
        }
    }

    fn lease_or_history(&mut self) -> Op {
        let lease_id = self.pick(&LEASE_IDS);
        let newest = self.model.head().kv_revision().value();
        match self.rng.below(8) {
            0..4 => {
                Op::OpenSession(with!(session::OpenSessionRequest { ttl: span(4_000), lease_id }))
            }
            4 | 5 => Op::CloseSession(with!(session::CloseSessionRequest { lease_id })),
            6 => {
                let retention =
                    Some(kv::Retention { limit: self.pick(&[None, Some(Limit::Revisions(20))]) });
                Op::SetRetention(with!(kv::SetRetentionRequest { retention }))
            }
            _ => Op::SkipRevisions(with!(kv::SkipRevisionsRequest { revision: newest + 9 })),
        }
    }
}
