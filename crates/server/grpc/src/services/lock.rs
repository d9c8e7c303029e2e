//! `quorate.lock.v1.LockService`: locks with fencing tokens.

use super::translate::service;
use quorate_proto::lock::v1::{self as pb, lock_service_server::LockService};

service! {
    LockService
    unary {
        acquire(pb::AcquireRequest) => change,
        renew(pb::RenewRequest) => renew_lock,
        release(pb::ReleaseRequest) => change,
        r#break(pb::BreakRequest) => change,
        describe(pb::DescribeRequest) => read,
        list(pb::ListRequest) => read,
    }
    watches {
        watch(pb::WatchRequest) => WatchStream,
    }
}
