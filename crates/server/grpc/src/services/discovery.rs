//! `quorate.discovery.v1.DiscoveryService`: the instances of services.

use super::translate::service;
use quorate_proto::discovery::v1::{self as pb, discovery_service_server::DiscoveryService};

service! {
    DiscoveryService
    unary {
        register(pb::RegisterRequest) => change,
        renew(pb::RenewRequest) => renew_instance,
        deregister(pb::DeregisterRequest) => change,
        set_instance_state(pb::SetInstanceStateRequest) => change,
        set_instance_health(pb::SetInstanceHealthRequest) => change,
        resolve(pb::ResolveRequest) => read,
        list_services(pb::ListServicesRequest) => read,
        list_maintenance(pb::ListMaintenanceRequest) => read,
    }
    watches {
        watch(pb::WatchRequest) => WatchStream,
    }
}
