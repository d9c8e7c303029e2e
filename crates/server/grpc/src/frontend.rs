//! Assembles the services, and serves them on a listener.
//!
//! The flow-control windows are large and fixed, not adaptive: h2 closes a connection with many
//! small unread frames, and its limit for them is a share of the connection's window.

use std::{convert::Infallible, pin::pin, sync::Arc};

use hyper::{body::Incoming, server::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{body::Body, service::Routes, transport::server::Connected as _};
use tower::ServiceExt as _;

use crate::{
    methods,
    requests::{Reporters, Requests},
    router::{Answer, Services},
    services::{Translator, reflection},
    slow::SlowLog,
    spans::Spans,
};
use quorate_api::Api;
use quorate_health::Health;
use quorate_net::{Caller, Connection, ConnectionLimits, ListenOptions};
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
    sql::v1::sql_service_server::SqlServiceServer,
};
use quorate_runtime::tcp::TcpListener;
use quorate_types::Duration;

const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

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
        let requests =
            Requests::new(api.admission().clone(), Some(Arc::clone(&api)), services, reporters);
        let requests = Arc::new(requests);
        Self { api, requests }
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
    ///
    /// It uses hyper without tonic's server, whose layers repeat what ours do, at a cost for each call.
    pub fn serve(
        &self,
        listener: TcpListener,
        limits: ConnectionLimits,
        options: ListenOptions,
        stop: CancellationToken,
    ) -> JoinHandle<()> {
        let mut server = http2::Builder::new(TokioExecutor::new());
        server
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_concurrent_streams(limits.streams_per_connection_max)
            .max_header_list_size(limits.header_bytes_max)
            .keep_alive_interval(limits.keepalive_interval)
            .keep_alive_timeout(limits.keepalive_timeout);
        let (mut incoming, connections) =
            (quorate_net::incoming(listener, options), TaskTracker::new());
        let requests = Arc::clone(&self.requests);
        let admission = self.api.admission().clone();
        tokio::spawn(async move {
            while let Some(Some(Ok(connection))) = stop.run_until_cancelled(incoming.next()).await {
                let requests = Arc::clone(&requests);
                let stalled = admission.stalled(&connection.connect_info());
                let served = serve_connection(&server, connection, requests, stop.clone());
                connections.spawn(async move {
                    tokio::select! {
                        biased;
                        () = served => {}
                        () = stalled => {
                            tracing::warn!("closing a connection that keeps memory and reads nothing");
                        }
                    }
                });
            }
            // This closes the socket, so that new clients try another node.
            drop(incoming);
            connections.close();
            connections.wait().await;
        })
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
    Services::default()
        .with(server!(KvServiceServer))
        .with(server!(LockServiceServer))
        .with(server!(ElectionServiceServer))
        .with(server!(SessionServiceServer))
        .with(server!(DiscoveryServiceServer))
        .with(server!(EventServiceServer))
        .with(server!(GroupServiceServer))
        .with(server!(ConfigServiceServer))
        .with(server!(SqlServiceServer))
        .with(server!(ClusterServiceServer))
        .with(server!(AuthServiceServer))
}

fn serve_connection(
    server: &http2::Builder<TokioExecutor>,
    connection: Connection,
    requests: Arc<Requests>,
    stop: CancellationToken,
) -> impl Future<Output = ()> + Send + use<> {
    let service = OfCaller(connection.connect_info(), requests);
    let served =
        server.serve_connection(TokioIo::new(connection.gathering().ignoring_authority()), service);
    async move {
        let mut served = pin!(served);
        let mut ended = stop.run_until_cancelled(served.as_mut()).await;
        if ended.is_none() {
            served.as_mut().graceful_shutdown();
            ended = Some(served.await);
        }
        if let Some(Err(error)) = ended {
            tracing::debug!(%error, "a client's connection broke");
        }
    }
}

/// The service of one connection.
struct OfCaller(Caller, Arc<Requests>);

impl hyper::service::Service<http::Request<Incoming>> for OfCaller {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn call(&self, request: http::Request<Incoming>) -> Self::Future {
        self.1.call(self.0.clone(), request.map(Body::new))
    }
}
