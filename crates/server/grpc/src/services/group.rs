//! `quorate.group.v1.GroupService`: consumer groups.

use super::translate::service;
use quorate_proto::group::v1::{self as pb, group_service_server::GroupService};

service! {
    GroupService
    unary {
        create(pb::CreateRequest) => change,
        describe(pb::DescribeRequest) => read,
        update(pb::UpdateRequest) => change,
        seek(pb::SeekRequest) => change,
        delete(pb::DeleteRequest) => change,
        list(pb::ListRequest) => read,
        fetch(pb::FetchRequest) => fetch,
        settle(pb::SettleRequest) => change,
        extend(pb::ExtendRequest) => change,
        list_parked(pb::ListParkedRequest) => read,
        settle_parked(pb::SettleParkedRequest) => change,
    }
    watches {}
}
