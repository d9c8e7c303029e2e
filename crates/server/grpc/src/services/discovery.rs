//! `quorate.discovery.v1.DiscoveryService`: the instances of services.

use super::translate::service;
use quorate_proto::discovery::v1::{self as pb, discovery_service_server::DiscoveryService};

service! {
    DiscoveryService
    unary {
        renew(pb::RenewRequest) => renew_instance,
    }
    watches {
        watch(pb::WatchRequest) => WatchStream,
    }
}
