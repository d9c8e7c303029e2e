//! Serves DNS over UDP and TCP from this node's own state, so it also answers without a quorum.
//!
//! A query has no credential, so the node acts as the user `dns`.

use std::{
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
    time::{Instant, sleep_until, timeout},
};
use tokio_stream::StreamExt as _;

use super::{
    listing::{Listing, Listings},
    records::{self, Transport},
};
use quorate_api::Api;
use quorate_net::{Connection, Incoming, ListenOptions};
use quorate_proto::{command::v1::Reason, discovery::v1::ResolveRequest};
use quorate_replica::Handle;
use quorate_resilience::layers::scope::Scope;
use quorate_runtime::tcp::TcpListener;
use quorate_types::{Duration, Rng};

/// The user whose grants decide which services have names.
const USER: &str = "dns";
/// The most queries that are answered at once. Other datagrams wait in the socket's buffer.
const CONCURRENT_QUERIES_MAX: usize = 4;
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
    udp: UdpSocket,
    tcp: TcpListener,
}

struct Dns {
    domain: Name,
    udp: UdpSocket,
    node: Handle,
    api: Arc<Api>,
    permits: Arc<Semaphore>,
    listings: Arc<Listings>,
}

impl DnsSockets {
    pub(crate) async fn bind(wanted: SocketAddr, domain: &Name) -> io::Result<Self> {
        let mut attempt = 1;
        loop {
            let tcp = TcpListener::bind(wanted).await?;
            let address = tcp.local_addr()?;
            match UdpSocket::bind(address).await {
                Err(_) if wanted.port() == 0 && attempt < BIND_ATTEMPTS => attempt += 1,
                udp => return Ok(Self { address, domain: domain.clone(), udp: udp?, tcp }),
            }
        }
    }

    /// Answers queries until `tasks` ends.
    pub(crate) fn serve(self, options: ListenOptions, node: Handle, api: Arc<Api>, tasks: &Scope) {
        tracing::info!(address = %self.address, domain = %self.domain, "answering DNS queries");
        let permits = Arc::new(Semaphore::new(CONCURRENT_QUERIES_MAX));
        let Self { domain, udp, tcp, .. } = self;
        let dns = Arc::new(Dns { domain, udp, node, api, permits, listings: Arc::default() });
        for _ in 0..CONCURRENT_QUERIES_MAX {
            tasks.spawn("dns over udp", Arc::clone(&dns).serve_udp());
        }
        tasks.spawn("dns over tcp", dns.serve_tcp(quorate_net::incoming(tcp, options)));
    }
}

impl Dns {
    async fn serve_udp(self: Arc<Self>) -> ! {
        loop {
            let mut query = Vec::with_capacity(QUERY_BYTES_MAX);
            let Ok((_, from)) = self.udp.recv_buf_from(&mut query).await else {
                sleep_until(Instant::now() + ERROR_RETRY_DELAY).await;
                continue;
            };
            if let Some(response) = self.answer(query, Transport::Udp, Some(from.ip())).await {
                let _client_retries = self.udp.send_to(&response, from).await;
            }
        }
    }

    async fn serve_tcp(self: Arc<Self>, mut incoming: Incoming) {
        let mut connections = JoinSet::new();
        while let Some(Ok(mut stream)) = incoming.next().await {
            while connections.try_join_next().is_some() {}
            let dns = Arc::clone(&self);
            connections.spawn(async move {
                let caller = stream.caller().clone();
                let exchanges = async {
                    while let Ok(Some(())) =
                        timeout(EXCHANGE_TIMEOUT, dns.exchange(&mut stream, caller.address())).await
                    {
                    }
                };
                // A query may wait for its turn, and then does not use its socket.
                tokio::select! {
                    biased;
                    () = caller.closed() => {}
                    () = exchanges => {}
                }
            });
        }
    }

    /// Answers one query; each message follows its length (RFC 1035 §4.2.2). `None` closes the
    /// connection.
    async fn exchange(&self, stream: &mut Connection, from: Option<IpAddr>) -> Option<()> {
        let length = usize::from(stream.read_u16().await.ok()?);
        let mut query = (length <= QUERY_BYTES_MAX).then(|| vec![0; length])?;
        stream.read_exact(&mut query).await.ok()?;
        let response = self.answer(query, Transport::Tcp, from).await?;
        let length = u16::try_from(response.len()).ok()?.to_be_bytes();
        stream.write_all(&[&length, response.as_slice()].concat()).await.ok()
    }

    async fn answer(
        &self,
        query: Vec<u8>,
        transport: Transport,
        from: Option<IpAddr>,
    ) -> Option<Vec<u8>> {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        self.node.metrics().record_dns_query();
        let view = self.node.view();
        let domain = self.domain.clone();
        let (listings, api) = (Arc::clone(&self.listings), Arc::clone(&self.api));
        let respond = move || {
            let _permit = permit;
            let open = |name: &str| {
                let request = ResolveRequest { service: name.into(), ..ResolveRequest::default() };
                match api
                    .check_user(USER, &request, ("dns", from))
                    .map_err(|refusal| refusal.reason())
                {
                    Ok(_) => listings.get(&view, name),
                    // A forbidden service gets exactly the response of a missing one.
                    Err(Reason::PermissionDenied | Reason::Unauthenticated) => {
                        Some(Arc::new(Listing { instances: Vec::new(), is_complete: true }))
                    }
                    Err(_) => None,
                }
            };
            let services = |prefix: &str, name: &str| {
                Listings::find_ignoring_case(&view, (prefix, name), open)
            };
            records::respond(
                &services,
                &domain,
                &query,
                transport,
                &mut Rng::new(quorate_runtime::seed()),
            )
        };
        quorate_runtime::blocking(respond).await.ok()?
    }
}
