//! Assembles the native services.

use std::sync::Arc;

use http::{Request, header::AUTHORIZATION};
use tonic::{Status, body::Body, service::Routes};
use tower::ServiceExt as _;

use crate::{
    batch::{Batches, Origin},
    early_headers::with_early_headers,
    methods::{self, METHODS},
    services::{Translator, reflection},
};
use quorate_api::Api;
use quorate_health::Health;
use quorate_listener::{
    Handler, NATIVE_PROTOS, Protocol, Reporters, Requests, ResponseFuture, Services,
};
use quorate_net::Caller;
use quorate_proto::{
    Unary as _,
    auth::v1::auth_service_server::AuthServiceServer,
    batch::v1::{ExchangeRequest, batch_service_server::BatchServiceServer},
    batching::REQUEST_BYTES_MAX,
    cluster::v1::cluster_service_server::ClusterServiceServer,
    config::v1::config_service_server::ConfigServiceServer,
    discovery::v1::discovery_service_server::DiscoveryServiceServer,
    election::v1::{CampaignRequest, election_service_server::ElectionServiceServer},
    event::v1::event_service_server::EventServiceServer,
    group::v1::group_service_server::GroupServiceServer,
    kv::v1::kv_service_server::KvServiceServer,
    lab::v1::lab_service_server::{self, LabService, LabServiceServer},
    lock::v1::{AcquireRequest, lock_service_server::LockServiceServer},
    session::v1::session_service_server::SessionServiceServer,
    shard::v1::shard_service_server::ShardServiceServer,
    sql::v1::sql_service_server::SqlServiceServer,
    status::from_refusal,
    transaction::v1::transaction_service_server::TransactionServiceServer,
};

/// Quorate's own protocol.
static NATIVE: Protocol = Protocol {
    listen_flag: "--listen",
    operations: METHODS,
    protos: &NATIVE_PROTOS,
    // The crate h2 never indexes `authorization`, so a JWT there is compressed again for each call.
    credential: |headers| headers.get(AUTHORIZATION).or_else(|| headers.get("token")),
    has_passwords: false,
    status: from_refusal,
    unknown: |_| Status::unimplemented(""),
};

/// The gRPC services of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Frontend {
    api: Arc<Api>,
    requests: Arc<Requests>,
}

impl Frontend {
    /// All services over a request layer, with health checks and reflection. `lab` injects faults;
    /// without it, there is no such service.
    #[must_use]
    pub fn new(
        api: Arc<Api>,
        reporters: Arc<Reporters>,
        health: Health,
        lab: Option<impl LabService>,
    ) -> Self {
        let mut names = Vec::from_iter(methods::services());
        let mut services = services(&api).with(health.grpc());
        if let Some(lab) = lab {
            services = services.with(LabServiceServer::new(lab));
            names.push(lab_service_server::SERVICE_NAME);
        }
        let reflected = reflection::add(Routes::default(), &names).prepare();
        for name in reflection::VERSIONS {
            let reflected = reflected.clone();
            services = services
                .with_handler(name, move |request| Box::pin(reflected.clone().oneshot(request)));
        }
        let requests = Requests::new(&NATIVE, &api, services, reporters);
        Self { api, requests }
    }

    /// Keeps the leader's address in the responses current. Ends with the node.
    pub fn follow_leader(&self) -> impl Future<Output = ()> + use<> {
        let hint = self.requests.leader.clone();
        self.api.follow_leader(move |address| hint.set(address))
    }
}

impl Handler for Frontend {
    fn has_http1(&self) -> bool {
        false
    }

    fn call(&self, connection: Caller, mut request: Request<Body>) -> ResponseFuture {
        if request.uri().path() == ExchangeRequest::METHOD.path {
            let origin = Origin::new(&self.requests, &connection, request.headers());
            request.extensions_mut().insert(origin);
        }
        let is_for_lock = [AcquireRequest::METHOD.path, CampaignRequest::METHOD.path]
            .contains(&request.uri().path());
        let call = self.requests.call(connection, request);
        if is_for_lock { with_early_headers(call) } else { call }
    }
}

fn services(api: &Arc<Api>) -> Services {
    macro_rules! server {
        ($server:ident) => {
            $server::new(Translator(Arc::clone(api)))
                .max_decoding_message_size(api.admission().message_bytes_max())
                .max_encoding_message_size(usize::MAX)
        };
    }
    let batches = BatchServiceServer::new(Batches(Arc::clone(api)));
    Services::default()
        .with(server!(KvServiceServer))
        .with(server!(LockServiceServer))
        .with(server!(ElectionServiceServer))
        .with(server!(SessionServiceServer))
        .with(server!(DiscoveryServiceServer))
        .with(server!(ShardServiceServer))
        .with(server!(EventServiceServer))
        .with(server!(GroupServiceServer))
        .with(server!(TransactionServiceServer))
        .with(server!(ConfigServiceServer))
        .with(server!(SqlServiceServer))
        .with(server!(ClusterServiceServer))
        .with(server!(AuthServiceServer))
        .with(batches.max_decoding_message_size(REQUEST_BYTES_MAX))
}
