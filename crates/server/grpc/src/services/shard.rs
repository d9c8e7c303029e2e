//! `quorate.shard.v1.ShardService`: shards with one owner.

use super::translate::service;
use quorate_proto::shard::v1::{self as pb, shard_service_server::ShardService};

service! {
    ShardService
    unary {}
    watches {
        watch(pb::WatchRequest) => WatchStream,
    }
}
