//! The transactions of keys in commands, and the operations of nested ones.

use crate::{
    command::v1::command::Op,
    kv::v1::{TxnRequest, request_op::Request},
};

impl Op {
    /// The transaction of keys that a client's command contains, so that limits apply to all alike.
    #[must_use]
    pub fn txn(&self) -> Option<&TxnRequest> {
        match self {
            Self::Txn(txn) => Some(txn),
            Self::Write(write) => write.keys.as_deref(),
            Self::CommitTransaction(commit) => commit.keys.as_deref(),
            _ => None,
        }
    }
}

impl TxnRequest {
    /// The ranges, puts and deletions of both branches and of all nested transactions, in no
    /// particular order.
    pub fn leaves(&self) -> impl Iterator<Item = &Request> {
        let mut ops = self.success.iter().chain(&self.failure);
        let mut nested: Vec<&Self> = Vec::new();
        core::iter::from_fn(move || {
            loop {
                match ops.next().map(|op| &op.request) {
                    Some(Some(Request::Txn(txn))) => nested.push(txn),
                    Some(Some(leaf)) => return Some(leaf),
                    Some(None) => {}
                    None => {
                        let txn = nested.pop()?;
                        ops = txn.success.iter().chain(&txn.failure);
                    }
                }
            }
        })
    }
}
