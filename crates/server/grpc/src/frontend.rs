//! Assembles the native services, and lends the way of their calls to other protocols.

use std::sync::Arc;

use http::Request;
use tokio::task::JoinHandle;
use tonic::{body::Body, service::Routes};
use tower::ServiceExt as _;

use crate::{
    listener::{Handler, Listener},
    methods,
    protocol::{NATIVE, Protocol},
    requests::{Reporters, Requests},
    router::{Answer, Services},
    services::{Translator, reflection},
    slow::SlowLog,
    spans::Spans,
};
use quorate_api::Api;
use quorate_health::Health;
use quorate_net::Caller;
use quorate_proto::{
    auth::v1::auth_service_server::AuthServiceServer,
    cluster::v1::cluster_service_server::ClusterServiceServer,
    config::v1::config_service_server::ConfigServiceServer,
    discovery::v1::discovery_service_server::DiscoveryServiceServer,
    election::v1::election_service_server::ElectionServiceServer,
    event::v1::event_service_server::EventServiceServer,
    group::v1::group_service_server::GroupServiceServer,
    kv::v1::kv_service_server::KvServiceServer,
    lab::v1::lab_service_server::{self, LabService, LabServiceServer},
    lock::v1::lock_service_server::LockServiceServer,
    session::v1::session_service_server::SessionServiceServer,
    shard::v1::shard_service_server::ShardServiceServer,
    sql::v1::sql_service_server::SqlServiceServer,
    transaction::v1::transaction_service_server::TransactionServiceServer,
};
use quorate_types::Duration;

/// What the front end serves beside the request layer, and how it reports requests.
#[derive(Debug)]
pub struct Options<L> {
    /// Answers `grpc.health.v1`.
    pub health: Health,
    /// Injects faults; without it, there is no such service.
    pub lab: Option<L>,
    /// Requests that take at least this long are logged; zero disables it.
    pub slow_request: Duration,
    /// Exports requests as spans.
    pub spans: Spans,
}

/// The gRPC services of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Frontend {
    api: Arc<Api>,
    requests: Arc<Requests>,
}

impl Frontend {
    /// All services over a request layer, with health checks and reflection.
    #[must_use]
    pub fn new(api: Arc<Api>, options: Options<impl LabService>) -> Self {
        let mut names = Vec::from_iter(methods::services());
        let mut services = services(&api).with(options.health.grpc());
        if let Some(lab) = options.lab {
            services = services.with(LabServiceServer::new(lab));
            names.push(lab_service_server::SERVICE_NAME);
        }
        let reflected = reflection::add(Routes::default(), &names).prepare();
        for name in reflection::VERSIONS {
            let reflected = reflected.clone();
            services = services
                .with_handler(name, move |request| Box::pin(reflected.clone().oneshot(request)));
        }
        let reporters = Reporters {
            metrics: api.metrics().clone(),
            slow: SlowLog::new(options.slow_request),
            spans: options.spans,
            activity: Arc::clone(api.activity()),
        };
        let requests = requests(&api, &NATIVE, services, Arc::new(reporters));
        Self { api, requests }
    }

    /// The way of another protocol's calls. They share the limits, the metrics, the log of slow
    /// requests and the spans with the native ones.
    #[must_use]
    pub fn requests_of(&self, protocol: &'static Protocol, services: Services) -> Arc<Requests> {
        requests(&self.api, protocol, services, Arc::clone(&self.requests.reporters))
    }

    /// Keeps the leader's address in the responses current. Ends with the node.
    pub fn follow_leader(&self) -> impl Future<Output = ()> + use<> {
        let hint = self.requests.leader.clone();
        self.api.follow_leader(move |address| hint.set(address))
    }

    /// Changes the duration from which requests are logged.
    pub fn set_slow_request(&self, slow: Duration) {
        self.requests.reporters.slow.set_threshold(slow);
    }

    /// Serves clients until `stop`, then until the last connection has closed.
    pub fn serve(&self, listener: Listener) -> JoinHandle<()> {
        listener.serve(Arc::new(self.clone()), self.api.admission().clone())
    }
}

impl Handler for Frontend {
    fn has_http1(&self) -> bool {
        false
    }

    fn call(&self, connection: Caller, request: Request<Body>) -> Answer {
        self.requests.call(connection, request)
    }
}

fn requests(
    api: &Arc<Api>,
    protocol: &'static Protocol,
    services: Services,
    reporters: Arc<Reporters>,
) -> Arc<Requests> {
    let admission = api.admission().clone();
    Arc::new(Requests::new(protocol, admission, Some(Arc::clone(api)), services, reporters))
}

fn services(api: &Arc<Api>) -> Services {
    macro_rules! server {
        ($server:ident) => {
            $server::new(Translator(Arc::clone(api)))
                .max_decoding_message_size(api.admission().message_bytes_max())
                .max_encoding_message_size(usize::MAX)
        };
    }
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
}
