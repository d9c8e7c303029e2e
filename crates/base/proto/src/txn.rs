//! The operations of nested transactions.

use crate::kv::v1::{TxnRequest, request_op::Request};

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
