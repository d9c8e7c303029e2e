//! Serves DNS over UDP and TCP from this node's own state, so it also answers without a quorum.
//!
//! A node that cannot serve answers SERVFAIL if it knows a leader, so that resolvers ask another node.
//! A query has no credential, so the node acts as the user `dns`.

use std::{
    cell::Cell,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use hickory_proto::rr::Name;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UdpSocket,
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_stream::StreamExt as _;

use super::{
    listing::{Listing, Listings},
    records::{self, Transport},
};
use crate::tasks::Tasks;
use quorate_api::Api;
use quorate_listener::Gate;
use quorate_net::{Connection, Incoming, ListenOptions};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    discovery::v1::ResolveRequest,
};
use quorate_replica::{Handle, awaits_repair};
use quorate_runtime::{boxed, tcp::TcpListener};
use quorate_state_machine::View;
use quorate_types::{Duration, Rng};

/// The user whose grants decide which services have names.
const USER: &str = "dns";
/// The most queries that are answered at once. Other datagrams wait in the socket's buffer.
const CONCURRENT_QUERIES_MAX: usize = 4;
/// The most queries that wait for a repair, in each task that serves UDP.
const WAITING_QUERIES_MAX: usize = 64;
/// How long a query waits for a repair. Resolvers give up after 5 seconds.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(4);
/// The most TCP connections; the oldest make way for new ones.
pub(crate) const CONNECTIONS_MAX: usize = 128;
/// The longest query, in bytes.
const QUERY_BYTES_MAX: usize = 1_232;
/// The time for a TCP client to send its next query and read the response.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after an error of a socket, such as a lack of file descriptors.
const ERROR_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How many ports are tried if the system chooses one: a free TCP port may be taken for UDP.
const BIND_ATTEMPTS: u32 = 16;

/// A port that is bound for UDP and TCP, and the domain to serve on it.
#[derive(Debug)]
pub(crate) struct DnsSockets {
    pub(crate) address: SocketAddr,
    domain: Name,
    /// Whether a node without a leader answers from its last state.
    allows_stale: bool,
    udp: UdpSocket,
    tcp: TcpListener,
}

struct Dns {
    domain: Name,
    allows_stale: bool,
    gate: Gate,
    udp: UdpSocket,
    node: Handle,
    api: Arc<Api>,
    permits: Arc<Semaphore>,
    listings: Arc<Listings>,
}

#[derive(Clone)]
struct Query {
    bytes: Arc<[u8]>,
    transport: Transport,
    from: Option<IpAddr>,
}

/// The result of one attempt to answer a query.
#[derive(Default)]
struct Attempt {
    response: Option<Vec<u8>>,
    /// The damage for which the response is SERVFAIL.
    damage: Option<Refusal>,
}

impl DnsSockets {
    pub(crate) async fn bind(
        wanted: SocketAddr,
        domain: &Name,
        allows_stale: bool,
    ) -> io::Result<Self> {
        let mut attempt = 1;
        loop {
            let tcp = TcpListener::bind(wanted).await?;
            let address = tcp.local_addr()?;
            match UdpSocket::bind(address).await {
                Err(_) if wanted.port() == 0 && attempt < BIND_ATTEMPTS => attempt += 1,
                udp => {
                    return Ok(Self {
                        address,
                        domain: domain.clone(),
                        allows_stale,
                        udp: udp?,
                        tcp,
                    });
                }
            }
        }
    }

    /// Answers queries until `tasks` ends.
    pub(crate) fn serve(
        self,
        options: ListenOptions,
        gate: Gate,
        node: Handle,
        api: Arc<Api>,
        tasks: &Tasks,
    ) {
        tracing::info!(address = %self.address, domain = %self.domain, "answering DNS queries");
        let permits = Arc::new(Semaphore::new(CONCURRENT_QUERIES_MAX));
        let Self { domain, allows_stale, udp, tcp, .. } = self;
        let listings = Arc::default();
        let dns = Arc::new(Dns { domain, allows_stale, gate, udp, node, api, permits, listings });
        for _ in 0..CONCURRENT_QUERIES_MAX {
            tasks.spawn("dns over udp", Arc::clone(&dns).serve_udp());
        }
        tasks.spawn("dns over tcp", dns.serve_tcp(quorate_net::incoming(tcp, options)));
    }
}

impl Dns {
    async fn serve_udp(self: Arc<Self>) {
        let mut waiting = JoinSet::new();
        loop {
            let mut query = Vec::with_capacity(QUERY_BYTES_MAX);
            let Ok((_, from)) = self.udp.recv_buf_from(&mut query).await else {
                sleep(ERROR_RETRY_DELAY).await;
                continue;
            };
            let query =
                Query { bytes: query.into(), transport: Transport::Udp, from: Some(from.ip()) };
            let first = self.try_answer(&query).await;
            while waiting.try_join_next().is_some() {}
            let response = if first.damage.is_some() && waiting.len() < WAITING_QUERIES_MAX {
                let dns = Arc::clone(&self);
                waiting.spawn(boxed(async move {
                    if let Some(response) = dns.answer_after_repair(&query, first).await {
                        let _client_retries = dns.udp.send_to(&response, from).await;
                    }
                }));
                None
            } else {
                first.response
            };
            if let Some(response) = response {
                let _client_retries = self.udp.send_to(&response, from).await;
            }
        }
    }

    async fn serve_tcp(self: Arc<Self>, mut incoming: Incoming) {
        let mut connections = JoinSet::new();
        while let Some(Ok(stream)) = incoming.next().await {
            while connections.try_join_next().is_some() {}
            connections.spawn(boxed(Arc::clone(&self).serve_connection(stream)));
        }
    }

    async fn serve_connection(self: Arc<Self>, mut stream: Connection) {
        let caller = stream.caller().clone();
        loop {
            let exchange = timeout(EXCHANGE_TIMEOUT, self.exchange(&mut stream, caller.address()));
            // A query may wait for its turn, and then does not notice the end of its socket.
            let is_answered = tokio::select! {
                biased;
                () = caller.closed() => false,
                answered = exchange => answered == Ok(Some(())),
            };
            if !is_answered {
                return;
            }
        }
    }

    /// Answers one query; each message follows its length (RFC 1035 §4.2.2). `None` closes the
    /// connection.
    async fn exchange(&self, stream: &mut Connection, from: Option<IpAddr>) -> Option<()> {
        let length = usize::from(stream.read_u16().await.ok()?);
        if length > QUERY_BYTES_MAX {
            return None;
        }
        let mut query = vec![0; length];
        stream.read_exact(&mut query).await.ok()?;
        let query = Query { bytes: query.into(), transport: Transport::Tcp, from };
        let response = self.answer_after_repair(&query, self.try_answer(&query).await).await?;
        let length = u16::try_from(response.len()).ok()?.to_be_bytes();
        stream.write_all(&[&length, response.as_slice()].concat()).await.ok()
    }

    /// Whether resolvers should ask another node. Without another leader, there may be no better one.
    fn should_servfail(&self) -> bool {
        let follows = || self.node.leader().is_some_and(|id| id != self.node.directory().node_id);
        !self.gate.is_open() && (!self.allows_stale || follows())
    }

    /// The response, after the repair of any damage that an attempt has met.
    async fn answer_after_repair(&self, query: &Query, mut last: Attempt) -> Option<Vec<u8>> {
        let deadline = Some(Instant::now() + REPAIR_TIMEOUT);
        while let Some(damage) = last.damage
            && self.node.await_repair(damage, deadline).await.is_ok()
        {
            last = self.try_answer(query).await;
        }
        last.response
    }

    async fn try_answer(&self, query: &Query) -> Attempt {
        let Query { bytes, transport, from } = query.clone();
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        self.node.metrics().record_dns_query();
        let view = self.node.view();
        let domain = self.domain.clone();
        let should_servfail = self.should_servfail();
        let listings = Arc::clone(&self.listings);
        let api = Arc::clone(&self.api);
        let respond = move || {
            let _permit = permit;
            let open = |name: &str| authorized_listing(&api, &listings, &view, name, from);
            let damage = Cell::new(None);
            let services = |prefix: &str, name: &str| {
                if should_servfail {
                    return None;
                }
                match Listings::find_ignoring_case(&view, prefix, name, open) {
                    Ok(found) => Some(found),
                    // Any error becomes SERVFAIL. The caller may wait for the repair of damage.
                    Err(refusal) => {
                        damage.set(Some(refusal).filter(awaits_repair));
                        None
                    }
                }
            };
            let mut rng = Rng::new(quorate_runtime::seed());
            let response = records::respond(&services, &domain, &bytes, transport, &mut rng);
            Attempt { response, damage: damage.take() }
        };
        quorate_runtime::blocking(respond).await.unwrap_or_default()
    }
}

/// The instances of a service. A forbidden service gets exactly the listing of a missing one.
fn authorized_listing(
    api: &Api,
    listings: &Listings,
    view: &View,
    service: &str,
    from: Option<IpAddr>,
) -> Result<Arc<Listing>, Refusal> {
    let request = ResolveRequest { service: service.into(), ..ResolveRequest::default() };
    let Err(refusal) = api.check_user(USER, &request, "dns", from) else {
        return listings.get(view, service);
    };
    match refusal.reason() {
        Reason::PermissionDenied | Reason::Unauthenticated => {
            Ok(Arc::new(Listing { instances: Vec::new(), is_complete: true }))
        }
        _ => Err(refusal),
    }
}
