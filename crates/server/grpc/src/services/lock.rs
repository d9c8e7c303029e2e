//! `quorate.lock.v1.LockService`: locks with fencing tokens.

use super::translate::service;
use quorate_proto::lock::v1::{self as pb, lock_service_server::LockService};

service! {
    LockService
    unary {
        renew(pb::RenewRequest) => renew_lock,
    }
    watches {
        watch(pb::WatchRequest) => WatchStream,
    }
}
