//! The commands of tenants on resources and transactions. Each session has few transactions, so that
//! callers meet on them.

use uuid::Uuid;

use super::Draw;
use quorate_proto::{
    command::v1::command::Op,
    kv::v1::{self as kv, request_op::Request},
    transaction::v1 as transaction,
};
use quorate_types::{SessionId, TransactionId};

impl Draw<'_> {
    pub(super) fn transactions(&mut self) -> Op {
        let name = self.prefix() + "x";
        let resource_id = Uuid::from_u128(1).to_string();
        let resource = Some(transaction::Resource { name: name.clone(), resource_id });
        let session = SessionId::new(self.session());
        let number = self.rng.below(3);
        let cluster = self.model.view().cluster_id().expect("memory is readable");
        let Some(cluster) = cluster else { return self.write() };
        if session.value() == 0 {
            return self.write();
        }
        let transaction_id = TransactionId { cluster, session, number }.to_string();
        let branches =
            vec![transaction::BranchId { transaction_id: transaction_id.clone(), number: 0 }];
        match self.rng.below(16) {
            0..3 => Op::RegisterResource(transaction::RegisterResourceRequest { resource }),
            3 | 4 => {
                let force = self.one_in(2);
                let request_id = self.request_id();
                Op::DeleteResource(transaction::DeleteResourceRequest { name, force, request_id })
            }
            5 | 6 => Op::ReportScan(with!(transaction::ReportRequest { resource, branches })),
            7 | 8 => {
                let resources = vec![transaction::FinishedBranches { resource, branches }];
                Op::FinishBranches(transaction::FinishRequest { resources })
            }
            9 | 10 => {
                let resource = if self.one_in(2) { name } else { String::new() };
                Op::AbortTransaction(with!(transaction::AbortRequest { transaction_id, resource }))
            }
            11..14 => {
                // A commit returns no values.
                let put = kv::PutRequest { prev_kv: false, require_lock: None, ..self.put() };
                let success = vec![kv::RequestOp { request: Some(Request::Put(put)) }];
                let keys = with!(kv::TxnRequest { compare: self.txn().compare, success });
                let stream = self.name();
                Op::CommitTransaction(transaction::CommitRequest {
                    transaction_id,
                    branches: vec![with!(transaction::Branch { resource })],
                    keys: self.one_in(2).then(|| Box::new(keys)),
                    events: self.one_in(2).then(|| Box::new(self.append(stream))),
                })
            }
            _ => self.write(),
        }
    }

    fn write(&mut self) -> Op {
        let keys = kv::TxnRequest { failure: Vec::new(), ..self.txn() };
        let stream = self.name();
        Op::Write(transaction::WriteRequest {
            keys: Some(Box::new(keys)),
            events: self.one_in(2).then(|| Box::new(self.append(stream))),
            request_id: self.request_id(),
        })
    }
}
