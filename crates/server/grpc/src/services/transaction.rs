//! `quorate.transaction.v1.TransactionService`: atomic writes, and the decisions of two-phase commits.

use super::translate::service;
use quorate_proto::transaction::v1::{self as pb, transaction_service_server::TransactionService};

service! {
    TransactionService
    unary {
        write(pb::WriteRequest) => write,
        commit(pb::CommitRequest) => change,
        abort(pb::AbortRequest) => change,
        resolve(pb::ResolveRequest) => read,
        finish(pb::FinishRequest) => change,
        report(pb::ReportRequest) => change,
        list(pb::ListRequest) => read,
        describe(pb::DescribeRequest) => read,
        register_resource(pb::RegisterResourceRequest) => change,
        delete_resource(pb::DeleteResourceRequest) => change,
        list_resources(pb::ListResourcesRequest) => read,
    }
    watches {}
}
