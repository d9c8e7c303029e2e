//! `quorate.shard.v1.ShardService`: shards with one owner.

use super::translate::service;
use quorate_proto::shard::v1::{self as pb, shard_service_server::ShardService};

service! {
    ShardService
    unary {
        define(pb::DefineRequest) => change,
        delete(pb::DeleteRequest) => change,
        join(pb::JoinRequest) => change,
        report(pb::ReportRequest) => change,
        pin(pb::PinRequest) => change,
        describe(pb::DescribeRequest) => read,
        list(pb::ListRequest) => read,
    }
    watches {
        watch(pb::WatchRequest) => WatchStream,
    }
}
