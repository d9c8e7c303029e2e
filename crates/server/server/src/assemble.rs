//! Assembles a node from its data directory, membership, transport and listeners.
//!
//! All checks run before the node participates in the cluster: addresses are bound and the data
//! directory is locked first.

use std::{collections::BTreeMap, sync::Arc};

use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::log_time::repair_log_time;
use crate::{
    Adapter, Addresses, Error, ValidConfig, admin, auth,
    discovery::{DnsSockets, ProbeTargets, probe_share},
    health::NodeHealth,
    join::{self, advertised, join},
    listeners,
    queries::PersistentQueries,
    registration::{ETCD_URL_KEY, Registration},
    settings::secure::dialled_hosts,
};
use quorate_api::{Api, ApiOptions, Drain};
use quorate_api::{joining::once_caught_up, sql::Pool};
use quorate_grpc::Frontend;
use quorate_listener::{Listener, ListenerOptions, Reporters, Spans};
use quorate_metrics::Metrics;
use quorate_net::ConnectionLimits;
use quorate_net::{ListenOptions, Tls};
use quorate_peer::{LinkLab, PeerOptions, PeerTransport};
use quorate_proto::{KAFKA_ADDRESS_KEY, auth::v1::Secret, discovery::v1::RegisterRequest};
use quorate_replica::{Directory, Handle, NodeOptions, Peer, Running, Tuning};
use quorate_resilience::layers::scope;
use quorate_runtime::{Dedicated, tcp::TcpListener};
use quorate_storage::DataDir;
use quorate_types::Duration;

/// A running node. Dropping it without [`Server::stop`] ends it like a crash.
#[derive(Debug)]
pub struct Server {
    pub(super) addresses: Addresses,
    pub(super) running: Running,
    pub(super) transport: Arc<PeerTransport>,
    pub(super) health: NodeHealth,
    pub(super) spans: Spans,
    pub(super) registration: Registration,
    pub(super) queries: Arc<PersistentQueries>,
    pub(super) api: Arc<Api>,
    pub(super) reporters: Arc<Reporters>,
    /// Closed first: the node then no longer reports itself as healthy or renews its registration.
    pub(super) leaving: scope::Scope,
    /// Cancelled next: the listeners for clients then accept no more connections.
    pub(super) closing: CancellationToken,
    /// Closed last, parent of `leaving`: the admin pages and the node's background tasks. The peer
    /// listener ends with it. Cancelled if one of its tasks fails.
    pub(super) tasks: scope::Scope,
    /// The listeners for clients. Each ends when its last connection has closed.
    pub(super) clients: Vec<AbortOnDropHandle<()>>,
    pub(super) peers: AbortOnDropHandle<()>,
    metrics: Metrics,
    certificates: Certificates,
    /// Runs the driver and the connections to peers, and no task of a client (decision 32).
    _consensus: Dedicated,
}

/// The certificates of the listeners; plaintext if `None`.
#[derive(Clone, Debug)]
pub(crate) struct Certificates {
    client: Option<Arc<Tls>>,
    pub(crate) peer: Option<Arc<Tls>>,
    pub(crate) admin: Option<Arc<Tls>>,
}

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

impl Server {
    /// One attempt to start. Sets `own` to the node's addresses for clients and for peers.
    pub(crate) async fn assemble(
        mut config: ValidConfig,
        metrics: &Metrics,
        own: &mut (String, String),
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
        *own = advertised(&config, bound.addresses);
        config.initial_cluster.retain(|id, address| *id == config.id || *address != own.1);
        let spans = Spans::open(&config.given.otlp_endpoint, config.id)
            .map_err(|reason| Error::Start(format!("--otlp-endpoint: {reason}")))?;
        let addresses = bound.addresses;
        let pool = Pool::start(config.sql, metrics.clone()).map_err(|reason| Error::Io {
            what: "cannot start the threads for SQL".to_owned(),
            why: reason,
        })?;
        let lab = config.given.lab.then(Arc::<LinkLab>::default);
        if lab.is_some() {
            tracing::warn!(
                node = %config.id,
                "clients can inject link faults into this node (--lab)"
            );
        }
        let options = PeerOptions {
            incoming_dir: data.incoming_path(),
            snapshot_rate: config.given.snapshot_rate,
            metrics: metrics.clone(),
            tls: certificates.peer.clone(),
            lab,
            data: data.downgrade(),
        };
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
        let limits = Limits {
            calls: config.limits,
            connections: config.connections,
            probe_targets: config.discovery.probe_targets,
            http_hosts: config.http_hosts,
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
        };
        let server = Self::serve(bound, node, limits, config.given.slow_request);
        server.leaving.spawn(
            "scrub",
            handle
                .clone()
                .scrub_periodically(Arc::clone(&server.transport), config.given.scrub_interval),
        );
        let keys = Arc::clone(&server.api).refresh_keys(Arc::new(config.key_fetcher));
        server.leaving.spawn("keys of issuers", keys);
        server.tasks.spawn("survey", Arc::clone(&server.api).survey_members());
        server.leaving.spawn("recovery", auth::serve_recoveries(handle, config.given.data_dir));
        Ok(server)
    }

    fn serve(
        bound: BoundSockets,
        node: OpenedNode,
        limits: Limits,
        slow_request: Duration,
    ) -> Self {
        let OpenedNode {
            running,
            transport,
            registration,
            spans,
            metrics,
            certificates,
            consensus,
            first_secret,
        } = node;
        let handle = running.handle().clone();
        let tasks = scope::Scope::new();
        let closing = CancellationToken::new();
        let leaving = tasks.child();

        let lab = transport.lab(&handle);
        if lab.is_some() {
            tasks.spawn("log time", repair_log_time(handle.clone()));
        }
        let api = Api::new(
            handle.clone(),
            ApiOptions {
                limits: limits.calls,
                drain: Drain::default(),
                peers: transport.peers(&handle),
                peer_reads: transport.peer_reads(&handle),
                probes: Arc::new(limits.probe_targets.clone()),
                pool: limits.pool.clone(),
                activity: transport.activity(),
                requires_auth: first_secret.is_some(),
                passwords: limits.passwords,
            },
        );
        transport.serve_reads(&api);
        let health =
            NodeHealth::new(handle.clone(), certificates.client.clone(), first_secret.is_some());
        let reporters = Reporters::new(&api, slow_request, spans.clone());
        let grpc =
            Frontend::new(Arc::clone(&api), Arc::clone(&reporters), health.registry.clone(), lab);
        tasks.spawn("mode of permissions", api.follow_mode());
        let tls = [&certificates.client, &certificates.peer, &certificates.admin];
        let [client_options, peer_options, admin_options, dns_options] =
            listeners::options(&limits.connections, &api, tls);
        let listener = |incoming, has_sticky_clients| {
            let stop = closing.clone();
            let gate = health.gate();
            let admission = api.admission().clone();
            let limits = limits.connections;
            let options = ListenerOptions { limits, stop, gate, has_sticky_clients, admission };
            Listener::new(incoming, options)
        };
        let native = quorate_net::incoming(bound.client, client_options.clone());
        let mut clients = Vec::new();
        for (adapter, socket) in bound.adapters {
            let info = adapter.info();
            let options = ListenOptions { listener: info.name, ..client_options.clone() };
            let listener =
                listener(quorate_net::incoming(socket, options), info.has_sticky_clients);
            let api = Arc::clone(&api);
            let health = health.registry.clone();
            let reporters = Arc::clone(&reporters);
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
        clients.push(listener(native, false).serve(grpc.clone()));
        let peer_routes = listeners::peer_routes(&transport);
        let peers = consensus.within(|| {
            let stop = tasks.handle().token();
            quorate_peer::serve(bound.peer, peer_routes, limits.connections, peer_options, stop)
        });

        tasks.spawn("leader hint", grpc.follow_leader());
        let followed = health.clone();
        leaving.spawn_with("health", move |task| followed.follow(task));
        leaving
            .spawn("registration", once_caught_up(&handle, registration.clone().keep_registered()));
        leaving.spawn("etcd's URL", once_caught_up(&handle, registration.clone().keep_etcd_url()));
        let share = probe_share(handle.clone(), registration.instance_id(), limits.probe_targets);
        leaving.spawn("probes", share);
        let queries = PersistentQueries::new(handle.clone(), limits.pool, Arc::clone(&api));
        leaving.spawn("queries", once_caught_up(&handle, Arc::clone(&queries).run()));
        leaving.spawn("scan for problems", once_caught_up(&handle, api.scan_for_problems()));
        let has_peer_tls = certificates.peer.is_some();
        let guard = auth::secure(health.clone(), first_secret, bound.addresses, has_peer_tls);
        leaving.spawn("permissions", once_caught_up(&handle, guard));
        if let Some(dns) = bound.dns {
            dns.serve(dns_options, health.gate(), handle.clone(), Arc::clone(&api), &tasks);
        }
        let pages = admin::serve(bound.admin, admin_options, health.clone(), Arc::clone(&api));
        tasks.spawn("admin pages", pages);
        for tls in certificates.all() {
            tasks.spawn("certificates", tls.follow(Arc::new(metrics.clone())));
        }
        Self {
            addresses: bound.addresses,
            running,
            transport,
            health,
            spans,
            registration,
            queries,
            api,
            reporters,
            leaving,
            closing,
            tasks,
            clients: clients.into_iter().map(AbortOnDropHandle::new).collect(),
            peers: AbortOnDropHandle::new(peers),
            metrics,
            certificates,
            _consensus: consensus,
        }
    }

    /// The addresses that the node listens on.
    #[must_use]
    pub const fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The interface to the node.
    #[must_use]
    pub const fn handle(&self) -> &Handle {
        self.running.handle()
    }

    /// Reloads the certificates. Invalid ones are logged, and the previous ones stay in use; open
    /// connections are not affected.
    pub fn reload(&self) {
        for tls in self.certificates.all() {
            tls.reload(&self.metrics);
        }
    }

    /// Waits until the node fails: its disk failed, its cluster rejects it, or one of its tasks
    /// failed. Pending forever otherwise.
    pub async fn failed(&mut self) -> Error {
        let tasks = self.tasks.handle();
        tokio::select! {
            error = self.running.failed() => Error::Node(error),
            words = self.transport.refused() => Error::Refused(words),
            () = tasks.cancelled() => {
                let reason = tasks.reason().expect("it is cancelled for one");
                Error::Task(reason.to_string())
            }
        }
    }
}

impl Certificates {
    pub(crate) fn read(config: &ValidConfig) -> Result<Self, Error> {
        let mut hosts = dialled_hosts(config.advertise.as_deref(), config.listen);
        for adapter in &config.adapters {
            hosts.extend(dialled_hosts(adapter.address(0).as_deref(), adapter.listen));
        }
        hosts.sort_unstable();
        hosts.dedup();
        let is_optional = config.given.tls_client_cert_optional;
        let load = if is_optional { Tls::for_any_clients } else { Tls::for_clients };
        let client = config.tls.clone().map(|files| load(files, hosts)).transpose()?;
        let admin = config.tls.clone().filter(|_| config.given.admin_tls);
        let admin = admin.map(Tls::for_scrapers).transpose()?;
        let hosts = dialled_hosts(config.peer_advertise.as_deref(), config.peer_listen);
        let peer = config.peer_tls.clone().map(|tls| Tls::for_peers(tls.files, hosts, tls.name));
        let peer = peer.transpose()?;
        if let (Some(client), Some(peer)) = (&client, &peer) {
            Tls::keep_apart(peer, client)?;
        }
        Ok(Self { client, peer, admin })
    }

    fn all(&self) -> impl Iterator<Item = Arc<Tls>> {
        [self.client.clone(), self.peer.clone(), self.admin.clone()].into_iter().flatten()
    }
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
    // A successor founds no cluster, also not from a backup in the settings of its predecessor.
    let is_successor = !DataDir::former_ids(data.path()).is_empty();
    let metrics = options.metrics.clone();
    let transport = PeerTransport::new(Arc::clone(&directory), options);
    let running = quorate_replica::start(NodeOptions {
        joined: joined.is_some() || is_successor,
        directory,
        data,
        listed: config.initial_cluster.keys().copied().collect(),
        restore: config.restore.clone().filter(|_| !is_successor),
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
            waiters_max: config.limits.waits_max,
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
