//! The routes of the client listener: services, health and reflection behind the gate.

use core::fmt;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tower::ServiceExt as _;

use crate::discovery::ProbeTargets;
use crate::services::{
    call::Context,
    cluster::Cluster,
    config::{Configs, Effective},
    discovery::Discovery,
    election::Elections,
    event::EventStreams,
    gate::{Admission, Gate, Limits},
    group::Groups,
    health::NodeHealth,
    kv::Kv,
    lab::{self, Lab},
    leader::LeaderHint,
    lock::Locks,
    methods,
    peer::{LinkLab, PeerTransport},
    peer_reads::PeerReads,
    reads::Reads,
    reflection,
    router::{ClientRoutes, Services},
    session::Sessions,
    sql::Sql,
};
use crate::sql::pool::Pool;
use quorate_proto::{
    cluster::v1::cluster_service_server::ClusterServiceServer,
    config::v1::config_service_server::ConfigServiceServer,
    discovery::v1::discovery_service_server::DiscoveryServiceServer,
    election::v1::election_service_server::ElectionServiceServer,
    event::v1::event_service_server::EventServiceServer,
    group::v1::group_service_server::GroupServiceServer,
    kv::v1::kv_service_server::KvServiceServer, lab::v1::lab_service_server::LabServiceServer,
    lock::v1::lock_service_server::LockServiceServer,
    session::v1::session_service_server::SessionServiceServer,
    sql::v1::sql_service_server::SqlServiceServer,
};
use quorate_replica::Handle;

/// The client side of a node.
pub(crate) struct ClientSide {
    pub routes: ClientRoutes,
    /// Must be updated with [`NodeHealth::follow`].
    pub health: NodeHealth,
    /// Must be updated with [`LeaderHint::follow`].
    pub leader: LeaderHint,
    /// Checks requests when they arrive.
    pub(crate) admission: Admission,
    /// Must be updated when the settings change.
    pub(crate) effective: Effective,
}

impl fmt::Debug for ClientSide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientSide").field("health", &self.health).finish_non_exhaustive()
    }
}

/// What the clients of a node may use.
#[derive(Debug)]
pub(crate) struct ServiceLimits {
    pub(crate) calls: Limits,
    pub(crate) probe_targets: ProbeTargets,
    pub(crate) pool: Pool,
}

/// Puts the services of a node behind the gate. Cancelling `drain` ends all streams and refuses
/// new calls; calls in flight complete. The lab service exists only if `lab` is set. Reads that
/// this node cannot serve are forwarded to `peer_reads`, if set.
#[must_use]
pub(crate) fn client_side(
    node: Handle,
    peers: Arc<PeerTransport>,
    drain: CancellationToken,
    limits: ServiceLimits,
    lab: Option<Arc<LinkLab>>,
    peer_reads: Option<Arc<dyn PeerReads>>,
) -> ClientSide {
    let ServiceLimits { calls: limits, probe_targets, pool } = limits;
    let leader = LeaderHint::default();
    let metrics = node.metrics().clone();
    let admission = Admission::new(&limits, drain.clone(), leader.clone(), &metrics);
    let gate = Gate::new(limits, admission.clone(), metrics).closed_during(node.outages());
    let context = Context { node, drain, peer_reads, reads: Reads::default() };
    let health = NodeHealth::new(context.node.clone());

    macro_rules! server {
        ($server:ident, $service:expr) => {
            $server::new($service)
                .max_decoding_message_size(limits.message_bytes_max)
                .max_encoding_message_size(usize::MAX)
        };
    }
    let activity = peers.activity();
    let effective = Effective::default();
    let faults = lab.map(|lab| {
        Lab::new(context.node.directory().node_id, lab, Arc::clone(context.node.faults()))
    });
    let mut routes = Services::default()
        .with(server!(KvServiceServer, Kv(context.clone())))
        .with(server!(LockServiceServer, Locks(context.clone())))
        .with(server!(ElectionServiceServer, Elections(context.clone())))
        .with(server!(DiscoveryServiceServer, Discovery(context.clone(), probe_targets)))
        .with(server!(EventServiceServer, EventStreams(context.clone())))
        .with(server!(GroupServiceServer, Groups::new(context.clone())))
        .with(server!(ConfigServiceServer, Configs(context.clone(), Arc::clone(&effective))))
        .with(server!(SessionServiceServer, Sessions(context.clone())))
        .with(server!(SqlServiceServer, Sql(context.clone(), pool)))
        .with(server!(ClusterServiceServer, Cluster::new(context, peers, activity, faults.clone())))
        .with(health.registry.grpc());
    let mut services: Vec<&str> = methods::services().collect();
    if let Some(faults) = faults {
        routes = routes.with(LabServiceServer::new(faults));
        services.push(lab::SERVICE);
    }
    let reflected = reflection::add(Routes::default(), &services).prepare();
    for name in reflection::VERSIONS {
        let reflected = reflected.clone();
        routes =
            routes.with_handler(name, move |request| Box::pin(reflected.clone().oneshot(request)));
    }
    let routes = routes.behind(gate);
    ClientSide { routes, health, leader, admission, effective }
}
