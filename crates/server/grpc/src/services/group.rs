//! `quorate.group.v1.GroupService`: consumer groups.

use super::translate::service;
use quorate_proto::group::v1::{self as pb, group_service_server::GroupService};

service! {
    GroupService
    unary {
        fetch(pb::FetchRequest) => fetch,
    }
    watches {}
}
