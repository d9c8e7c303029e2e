//! Assembles a node from its data directory, membership, transport and listeners.
//!
//! All checks run before the node participates in the cluster: addresses are bound and the data
//! directory is locked first.

use std::{collections::BTreeMap, sync::Arc};

use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::log_time::repair_log_time;
use crate::{
    Adapter, Addresses, Error, Server, ValidConfig, admin,
    auth::{self, Certificates},
    discovery::{DnsSockets, ProbeTargets, probe_share},
    health::NodeHealth,
    join::{self, advertised, join},
    listeners,
    queries::PersistentQueries,
    registration::{ETCD_URL_KEY, Registration},
    tasks::Tasks,
};
use quorate_api::{Api, ApiOptions, Drain, MonitorOptions};
use quorate_api::{joining::once_caught_up, sql::Pool};
use quorate_grpc::Frontend;
use quorate_listener::{Listener, ListenerOptions, Reporters, Spans};
use quorate_metrics::Metrics;
use quorate_net::{ConnectionLimits, ListenOptions};
use quorate_peer::{LinkLab, PeerOptions, PeerTransport};
use quorate_proto::{KAFKA_ADDRESS_KEY, auth::v1::Secret, discovery::v1::RegisterRequest};
use quorate_replica::{Directory, Handle, NodeOptions, Peer, Running, Tuning};
use quorate_runtime::{Dedicated, tcp::TcpListener};
use quorate_storage::DataDir;
use quorate_types::Duration;

/// The sockets, bound before anything else happens.
struct BoundSockets {
    client: TcpListener,
    peer: TcpListener,
    admin: TcpListener,
    adapters: Vec<(Adapter, TcpListener)>,
    dns: Option<DnsSockets>,
    addresses: Addresses,
}

/// A node that is open and does not serve clients yet.
struct OpenedNode {
    running: Running,
    transport: Arc<PeerTransport>,
    registration: Registration,
    spans: Spans,
    metrics: Metrics,
    certificates: Certificates,
    consensus: Dedicated,
    /// The secret of the token in `--admin-token-file`.
    first_secret: Option<Secret>,
}

impl OpenedNode {
    /// Creates the request layer, and lets it answer the reads that peers forward.
    fn start_api(&self, limits: &Limits) -> Arc<Api> {
        let handle = self.running.handle();
        let api = Api::new(
            handle.clone(),
            ApiOptions {
                limits: limits.calls,
                drain: Drain::default(),
                peers: self.transport.peers(handle),
                peer_reads: self.transport.peer_reads(handle),
                probes: Arc::new(limits.probe_targets.clone()),
                pool: limits.pool.clone(),
                activity: self.transport.activity(),
                requires_auth: self.first_secret.is_some(),
                passwords: limits.passwords,
            },
        );
        self.transport.serve_reads(&api);
        api
    }
}

/// The limits of the listeners for clients.
struct Limits {
    calls: quorate_api::Limits,
    connections: ConnectionLimits,
    probe_targets: ProbeTargets,
    http_hosts: quorate_http::AllowedHosts,
    pool: Pool,
    passwords: quorate_api::PasswordOptions,
    etcd_watches: quorate_etcd::WatchOptions,
    has_peer_tls: bool,
}

impl Limits {
    fn new(config: &ValidConfig, pool: Pool) -> Self {
        Self {
            calls: config.limits,
            connections: config.connections,
            probe_targets: config.discovery.probe_targets.clone(),
            http_hosts: config.http_hosts.clone(),
            pool,
            passwords: quorate_api::PasswordOptions {
                iterations: config.given.etcd_password_iterations,
                token_ttl: config.given.etcd_token_ttl,
            },
            has_peer_tls: config.peer_tls.is_some(),
            etcd_watches: quorate_etcd::WatchOptions {
                progress_interval: config.given.etcd_progress_interval,
                leaderless_timeout: config.given.etcd_leaderless_timeout,
            },
        }
    }
}

/// The parts of a node that its listeners for clients share.
struct Frontends<'a> {
    api: &'a Arc<Api>,
    health: &'a NodeHealth,
    reporters: &'a Arc<Reporters>,
    registration: &'a Registration,
    limits: &'a Limits,
    closing: &'a CancellationToken,
}

impl Frontends<'_> {
    /// Starts a listener for each adapter and one for the native protocol, and returns their tasks.
    fn serve(
        self,
        grpc: Frontend,
        native: TcpListener,
        adapters: Vec<(Adapter, TcpListener)>,
        client_options: &ListenOptions,
    ) -> Vec<AbortOnDropHandle<()>> {
        let Self { api, health, reporters, registration, limits, closing } = self;
        let listener = |incoming, has_sticky_clients| {
            let stop = closing.clone();
            let gate = health.gate();
            let admission = api.admission().clone();
            let limits = limits.connections;
            let options = ListenerOptions { limits, stop, gate, has_sticky_clients, admission };
            Listener::new(incoming, options)
        };
        let native = quorate_net::incoming(native, client_options.clone());
        let mut clients = Vec::new();
        for (adapter, socket) in adapters {
            let info = adapter.info();
            let options = ListenOptions { listener: info.name, ..client_options.clone() };
            let listener =
                listener(quorate_net::incoming(socket, options), info.has_sticky_clients);
            let api = Arc::clone(api);
            let health = health.registry.clone();
            let reporters = Arc::clone(reporters);
            clients.push(match adapter {
                Adapter::Etcd => {
                    let watches = limits.etcd_watches;
                    let has_peer_tls = limits.has_peer_tls;
                    let options = quorate_etcd::Options { health, watches, has_peer_tls };
                    listener.serve(quorate_etcd::Frontend::new(api, reporters, options))
                }
                Adapter::Kafka => {
                    let address = registration.metadata(KAFKA_ADDRESS_KEY);
                    quorate_kafka::Frontend::new(api, address).serve(listener)
                }
                Adapter::Xds => listener.serve(quorate_xds::Frontend::new(api, reporters, health)),
                Adapter::Flagd => {
                    listener.serve(quorate_flagd::Frontend::new(api, reporters, health))
                }
                Adapter::Http => {
                    let hosts = limits.http_hosts.clone();
                    listener.serve(quorate_http::Frontend::new(api, reporters, health, hosts))
                }
            });
        }
        clients.push(listener(native, false).serve(grpc));
        clients.into_iter().map(AbortOnDropHandle::new).collect()
    }
}

impl Server {
    /// One attempt to start.
    pub(crate) async fn assemble(
        mut config: ValidConfig,
        metrics: &Metrics,
    ) -> Result<Self, Error> {
        let metrics = metrics.clone();
        let certificates = Certificates::read(&config)?;
        let first_secret = auth::read_first_token(&config.given.admin_token_file)?;
        // Lock the directory before binding ports: if a node is started twice, that error is more
        // specific.
        let data = join::open(&mut config, certificates.peer.as_ref()).await?;
        let consensus = Dedicated::start("consensus").map_err(|reason| Error::Io {
            what: "cannot start the thread for consensus".to_owned(),
            why: reason,
        })?;
        let bound = bind(&config, &consensus).await?;
        if data.identity().node_id.is_zero() {
            join(&config, &data, bound.addresses, certificates.peer.as_ref()).await?;
        }
        config.id = data.identity().node_id;
        // The list may have a predecessor at this node's address.
        let (_, own_address) = advertised(&config, bound.addresses);
        config.initial_cluster.retain(|id, address| *id == config.id || *address != own_address);
        let spans = Spans::open(&config.given.otlp_endpoint, config.id)
            .map_err(|reason| Error::Start(format!("--otlp-endpoint: {reason}")))?;
        let addresses = bound.addresses;
        let pool = Pool::start(config.sql, metrics.clone()).map_err(|reason| Error::Io {
            what: "cannot start the threads for SQL".to_owned(),
            why: reason,
        })?;
        let options = peer_options(&config, &data, &metrics, &certificates);
        let settings = config.clone();
        let driver = consensus.handle().clone();
        // Recovery reads the whole log, which may take long.
        let opened =
            quorate_runtime::blocking(move || open(&settings, data, addresses, options, driver));
        let (running, transport) =
            opened.await.map_err(|error| Error::Start(error.to_string()))??;
        let handle = running.handle().clone();
        handle.directory().certificates.get_or_init(|| certificates.all().collect());
        consensus.within(|| transport.start(&handle));
        announce(&config, addresses, &certificates);
        let registration = registration(&handle, addresses, &config);
        let node = OpenedNode {
            running,
            transport,
            registration,
            spans,
            metrics,
            certificates,
            consensus,
            first_secret,
        };
        let limits = Limits::new(&config, pool);
        let server = Self::serve(bound, node, limits, config.given.slow_request);
        server.leaving.spawn(
            "scrub",
            handle
                .clone()
                .scrub_periodically(Arc::clone(&server.transport), config.given.scrub_interval),
        );
        let keys = Arc::clone(&server.api).refresh_keys(Arc::new(config.key_fetcher));
        server.leaving.spawn("keys of issuers", keys);
        let monitor = MonitorOptions {
            scrub_interval: config.given.scrub_interval,
            backup_max_age: config.given.backup_max_age,
        };
        server.tasks.spawn("survey", Arc::clone(&server.api).survey_members(monitor));
        server.leaving.spawn("recovery", auth::serve_recoveries(handle, config.given.data_dir));
        Ok(server)
    }

    /// Starts the listeners and the background tasks.
    fn serve(
        bound: BoundSockets,
        node: OpenedNode,
        limits: Limits,
        slow_request: Duration,
    ) -> Self {
        let handle = node.running.handle().clone();
        let tasks = Tasks::new();
        let closing = CancellationToken::new();
        let leaving = tasks.child();

        let lab = node.transport.lab(&handle);
        if lab.is_some() {
            tasks.spawn("log time", repair_log_time(handle.clone()));
        }
        let api = node.start_api(&limits);
        let certificates = node.certificates;
        let requires_auth = node.first_secret.is_some();
        let health = NodeHealth::new(handle.clone(), certificates.client.clone(), requires_auth);
        let reporters = Reporters::new(&api, slow_request, node.spans.clone());
        let grpc =
            Frontend::new(Arc::clone(&api), Arc::clone(&reporters), health.registry.clone(), lab);
        tasks.spawn("mode of permissions", api.follow_mode());
        let tls = [&certificates.client, &certificates.peer, &certificates.admin];
        let [client_options, peer_options, admin_options, dns_options] =
            listeners::options(&limits.connections, &api, tls);
        let frontends = Frontends {
            api: &api,
            health: &health,
            reporters: &reporters,
            registration: &node.registration,
            limits: &limits,
            closing: &closing,
        };
        let clients = frontends.serve(grpc.clone(), bound.client, bound.adapters, &client_options);
        let peer_routes = listeners::peer_routes(&node.transport);
        let peers = node.consensus.within(|| {
            let stop = tasks.token();
            quorate_peer::serve(bound.peer, peer_routes, limits.connections, peer_options, stop)
        });

        tasks.spawn("leader hint", grpc.follow_leader());
        spawn_discovery(&leaving, &handle, &health, &node.registration, limits.probe_targets);
        let queries = PersistentQueries::new(handle.clone(), limits.pool, Arc::clone(&api));
        leaving.spawn("queries", once_caught_up(&handle, Arc::clone(&queries).run()));
        leaving.spawn("scan for problems", once_caught_up(&handle, api.scan_for_problems()));
        let has_peer_tls = certificates.peer.is_some();
        let guard = auth::secure(health.clone(), node.first_secret, bound.addresses, has_peer_tls);
        leaving.spawn("permissions", once_caught_up(&handle, guard));
        if let Some(dns) = bound.dns {
            dns.serve(dns_options, health.gate(), handle.clone(), Arc::clone(&api), &tasks);
        }
        let pages = admin::serve(bound.admin, admin_options, health.clone(), Arc::clone(&api));
        tasks.spawn("admin pages", pages);
        for tls in certificates.all() {
            tasks.spawn("certificates", tls.follow(Arc::new(node.metrics.clone())));
        }
        Self {
            addresses: bound.addresses,
            running: node.running,
            transport: node.transport,
            health,
            spans: node.spans,
            registration: node.registration,
            queries,
            api,
            reporters,
            leaving,
            closing,
            tasks,
            clients,
            peers: AbortOnDropHandle::new(peers),
            metrics: node.metrics,
            certificates,
            _consensus: node.consensus,
        }
    }
}

/// Starts the tasks that report the node's health, keep it registered, and probe other instances.
fn spawn_discovery(
    leaving: &Tasks,
    handle: &Handle,
    health: &NodeHealth,
    registration: &Registration,
    probe_targets: ProbeTargets,
) {
    let followed = health.clone();
    leaving.spawn("health", followed.follow());
    leaving.spawn("registration", once_caught_up(handle, registration.clone().keep_registered()));
    leaving.spawn("etcd's URL", once_caught_up(handle, registration.clone().keep_etcd_url()));
    let share = probe_share(handle.clone(), registration.instance_id(), probe_targets);
    leaving.spawn("probes", share);
}

async fn bind(config: &ValidConfig, consensus: &Dedicated) -> Result<BoundSockets, Error> {
    let (client, client_address) = listeners::bind(config.listen).await?;
    let peer = consensus.handle().spawn(listeners::bind(config.peer_listen)).await;
    let (peer, peer_address) = peer.map_err(|error| Error::Start(error.to_string()))??;
    let (admin, admin_address) = listeners::bind(config.admin_listen).await?;
    let mut addresses = Addresses::new(client_address, peer_address, admin_address);
    let mut adapters = Vec::new();
    for settings in &config.adapters {
        let (socket, address) = listeners::bind(settings.listen).await?;
        addresses = addresses.with([(settings.adapter, address)]);
        adapters.push((settings.adapter, socket));
    }
    let dns = match config.discovery.dns_listen {
        Some(address) => {
            let domain = &config.discovery.dns_domain;
            let bound = DnsSockets::bind(address, domain, !config.given.dns_no_stale).await;
            Some(bound.map_err(|reason| Error::Listen { address, why: reason })?)
        }
        None => None,
    };
    addresses.dns = dns.as_ref().map(|dns| dns.address);
    Ok(BoundSockets { client, peer, admin, adapters, dns, addresses })
}

fn peer_options(
    config: &ValidConfig,
    data: &DataDir,
    metrics: &Metrics,
    certificates: &Certificates,
) -> PeerOptions {
    let lab = config.given.lab.then(Arc::<LinkLab>::default);
    if lab.is_some() {
        tracing::warn!(
            node = %config.id,
            "clients can inject link faults into this node (--lab)"
        );
    }
    PeerOptions {
        snapshot_rate: config.given.snapshot_rate,
        metrics: metrics.clone(),
        tls: certificates.peer.clone(),
        lab,
        data: data.downgrade(),
    }
}

/// Writes the addresses to the data directory and to the log.
fn announce(config: &ValidConfig, addresses: Addresses, certificates: &Certificates) {
    // The node does not need the file, and must start on a full disk.
    if let Err(error) = addresses.write(&config.given.data_dir) {
        let dir = config.given.data_dir.display();
        tracing::warn!(%dir, %error, "cannot write the file with the addresses");
    }
    tracing::info!(
        node = %config.id, client = %addresses.client, peer = %addresses.peer,
        admin = %addresses.admin, tls = certificates.client.is_some(),
        peer_tls = certificates.peer.is_some(),
        etcd = addresses.etcd.map(tracing::field::display),
        kafka = addresses.kafka.map(tracing::field::display),
        xds = addresses.xds.map(tracing::field::display),
        flagd = addresses.flagd.map(tracing::field::display),
        http = addresses.http.map(tracing::field::display), "serving"
    );
}

/// Starts the node with its data directory. Blocks.
fn open(
    config: &ValidConfig,
    data: DataDir,
    addresses: Addresses,
    options: PeerOptions,
    consensus: tokio::runtime::Handle,
) -> Result<(Running, Arc<PeerTransport>), Error> {
    let directory = Arc::new(directory(config, &data, addresses));
    let joined = data.joined()?;
    for (node, address) in joined.iter().flatten() {
        directory.hint(*node, address);
    }
    let metrics = options.metrics.clone();
    let transport = PeerTransport::new(Arc::clone(&directory), options);
    let running = quorate_replica::start(NodeOptions {
        joined: joined.is_some(),
        directory,
        data,
        listed: config.initial_cluster.keys().copied().collect(),
        restore: config.restore.clone(),
        transport: Arc::clone(&transport) as _,
        consensus,
        tuning: Tuning {
            heartbeat_interval: config.given.heartbeat_interval,
            election_timeout_min: config.given.election_timeout_min,
            election_timeout_max: config.given.election_timeout_max,
            retained_log_bytes: config.given.retained_log_bytes,
            min_free_disk: config.given.min_free_disk,
            clock_jump_delay: config.given.clock_jump_delay,
            index_memory: config.given.index_memory,
            rights_cache_bytes: config.limits.cache_bytes_max,
            feature_level_max: config.given.feature_level_max,
            restore_lock_wait: config.restore_lock_wait,
            restore_revision_min: config.given.restore_revision_min,
            calls_max: config.limits.replica_calls_max(),
            waiters_max: config.limits.streams_max,
            ..Tuning::default()
        },
        metrics,
    })?;
    Ok((running, transport))
}

/// The node's own identity and its initial peers.
fn directory(config: &ValidConfig, data: &DataDir, addresses: Addresses) -> Directory {
    let identity = data.identity();
    let (client_address, peer_address) = advertised(config, addresses);
    let mut peers: BTreeMap<_, _> = config
        .initial_cluster
        .iter()
        .map(|(id, address)| (*id, Peer { peer_address: address.clone(), ..Peer::default() }))
        .collect();
    let own = Peer {
        peer_address: peer_address.clone(),
        client_address: client_address.clone(),
        incarnation: Some(identity.incarnation),
    };
    peers.insert(config.id, own);
    let directory = Directory::new(
        config.id,
        identity.incarnation,
        client_address,
        peer_address,
        identity.cluster_id,
        peers,
    );
    directory.remember(data.disks());
    directory
}

fn registration(handle: &Handle, addresses: Addresses, config: &ValidConfig) -> Registration {
    let directory = handle.directory();
    directory.listeners.get_or_init(|| listeners::published(config, addresses));
    let metadata = [
        ("peer_address", directory.peer_address.clone()),
        ("admin_address", addresses.admin.to_string()),
        ("version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    let scheme = if config.tls.is_some() { "https" } else { "http" };
    let adapters = config.adapters.iter().zip(addresses.adapters());
    let published = adapters.filter_map(|(settings, (adapter, bound))| {
        let address = settings.address(bound.port())?;
        match adapter {
            Adapter::Etcd => Some((ETCD_URL_KEY, format!("{scheme}://{address}"))),
            Adapter::Kafka => Some((KAFKA_ADDRESS_KEY, address)),
            Adapter::Xds => Some(("xds_address", address)),
            Adapter::Flagd | Adapter::Http => None,
        }
    });
    let metadata = metadata.into_iter().chain(published);
    let metadata = metadata.map(|(key, value)| (key.to_owned(), value)).collect();
    let zone = config.given.zone.clone();
    let weight = config.given.weight;
    let address = directory.client_address.clone();
    let instance =
        RegisterRequest { address, zone, weight, metadata, ..RegisterRequest::default() };
    Registration::new(handle.clone(), instance)
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;
    use tonic::transport::Endpoint;
    use tonic_health::pb::{
        HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
    };

    use super::*;
    use crate::Config;

    const LIMIT: Duration = Duration::from_secs(30);

    async fn health(server: &Server) -> ServingStatus {
        let address = format!("http://{}", server.addresses().client);
        let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
        HealthClient::new(channel)
            .check(HealthCheckRequest::default())
            .await
            .unwrap()
            .into_inner()
            .status()
    }

    #[tokio::test]
    async fn a_task_that_fails_ends_the_node_and_takes_its_health_back() {
        let dir = tempfile::tempdir().unwrap();
        let loopback = || "127.0.0.1:0".to_owned();
        let config = Config {
            id: 1,
            data_dir: dir.path().to_owned(),
            listen: loopback(),
            peer_listen: loopback(),
            admin_listen: loopback(),
            bootstrap: true,
            initial_cluster: "1=127.0.0.1:1".to_owned(),
            ..Config::default()
        };
        let mut server = Server::start(config.validate().unwrap()).await.unwrap();
        let serving = async {
            while health(&server).await != ServingStatus::Serving {
                tokio::task::yield_now().await;
            }
        };
        timeout(LIMIT, serving).await.expect("it leads itself");

        server.leaving.spawn("broken", async { panic!("on purpose") });
        let error = timeout(LIMIT, server.failed()).await.expect("it is reported");
        assert_eq!(error.to_string(), "task broken failed; see the log for the cause");
        let gone = async {
            while health(&server).await == ServingStatus::Serving {
                tokio::task::yield_now().await;
            }
        };
        timeout(LIMIT, gone).await.expect("no calls are sent here any more");
    }
}
