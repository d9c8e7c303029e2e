//! `quorate.transaction.v1.TransactionService`: atomic writes, and the decisions of two-phase commits.

use super::translate::service;
use quorate_proto::transaction::v1::{self as pb, transaction_service_server::TransactionService};

service! {
    TransactionService
    unary {
        write(pb::WriteRequest) => write,
    }
    watches {}
}
