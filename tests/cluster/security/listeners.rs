//! Each listener of a node in each of its protocols, with the attacks on it and a visit by a user.
//!
//! A new listener, protocol or attack does not compile until each combination is written here.

use std::{io, net::Ipv4Addr, sync::Arc};

use quorate::server::Addresses;
use quorate_net::Token;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::rustls::ClientConfig;

use super::{
    http2::{DEFAULT_WINDOW, Http2, prefixed},
    socket::{Port, Socket},
};

pub(super) const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
pub(super) const ADS: &str =
    "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
pub(super) const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
pub(super) const EXCHANGE: &str = "/quorate.batch.v1.BatchService/Exchange";
const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";
const SYNC_FLAGS: &str = "/flagd.sync.v1.FlagSyncService/SyncFlags";

/// The size that an unfinished message announces. Every listener accepts it from a user.
const ANNOUNCED_BYTES: usize = 1_000_000;

/// A query for the addresses of the nodes, after its length.
const DNS_QUERY: &[u8] =
    b"\0\x29\0\x01\0\0\0\x01\0\0\0\0\0\0\x07quorate\x07service\x07quorate\0\0\x01\0\x01";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attack {
    /// Connections that never begin a request.
    IdleConnections,
    /// Requests that are begun, or wait for the next step, and never continue.
    IdleStreams,
    /// Requests without end, whose responses are never accepted.
    ClosedWindow,
    /// Messages that lack their last bytes.
    UnfinishedMessages,
    /// Heads of requests that arrive a byte at a time.
    SlowHeaders,
}

impl Attack {
    pub(super) const ALL: [Self; 5] = [
        Self::IdleConnections,
        Self::IdleStreams,
        Self::ClosedWindow,
        Self::UnfinishedMessages,
        Self::SlowHeaders,
    ];
}

/// How much one connection of an attack sends, if the server lets it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dose {
    /// The streams, or the requests that are sent without waiting for a response.
    pub(super) requests: usize,
    /// The bytes of all messages.
    pub(super) bytes: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    /// Attacks use `paths` in turn. A user's empty request to `visit` gets a response, if there is one.
    Http2 {
        paths: &'static [&'static str],
        visit: &'static str,
    },
    /// `page` needs no credential, and `upload` takes a body. A user gets 200 for `visit`.
    Http1 {
        page: &'static str,
        upload: &'static str,
        visit: &'static str,
    },
    Kafka,
    /// Over TCP. UDP has no connections.
    Dns,
}

#[derive(Clone)]
pub(super) struct Listener {
    pub(super) name: &'static str,
    pub(super) port: Port,
    pub(super) protocol: Protocol,
}

/// The listeners of a node that has all of them. With `tls`, those for clients use it.
pub(super) fn all(addresses: Addresses, tls: Option<&Arc<ClientConfig>>) -> Vec<Listener> {
    let Addresses { client, peer, admin, etcd, kafka, xds, flagd, http, dns } = addresses;
    let (client, peer, admin) = (Some(client), Some(peer), Some(admin));
    let h2 = |paths: &'static [&'static str], visit| Protocol::Http2 { paths, visit };
    let h1 = |page, upload, visit| Protocol::Http1 { page, upload, visit };
    let status = "/quorate.cluster.v1.ClusterService/Status";
    let of_peers = &[
        REFLECTION,
        "/quorate.raft.v1.RaftService/AppendEntries",
        "/quorate.raft.v1.RaftService/Forward",
        "/quorate.raft.v1.RaftService/RequestVote",
    ];
    let of_etcd = &[HEALTH_WATCH, "/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Watch/Watch"];
    let of_flagd = &[SYNC_FLAGS, "/flagd.sync.v1.FlagSyncService/GetMetadata", HEALTH_WATCH];
    let fetch_flags = "/flagd.sync.v1.FlagSyncService/FetchAllFlags";
    let rows = [
        ("client", client, tls, h2(&[REFLECTION, HEALTH_WATCH, HEALTH_CHECK], status)),
        ("client, batches", client, tls, h2(&[EXCHANGE], status)),
        ("peer", peer, tls, h2(of_peers, if tls.is_some() { "" } else { HEALTH_CHECK })),
        ("admin, HTTP/1.1", admin, None, h1("/readyz", "/livez", "GET /metrics")),
        ("admin, HTTP/2", admin, None, h2(&[HEALTH_CHECK], "")),
        ("etcd, HTTP/2", etcd, tls, h2(of_etcd, "/etcdserverpb.Maintenance/Status")),
        (
            "etcd, HTTP/1.1",
            etcd,
            tls,
            h1("/version", "/v3/auth/authenticate", "POST /v3/maintenance/status"),
        ),
        ("kafka", kafka, tls, Protocol::Kafka),
        ("xds", xds, tls, h2(&[ADS, HEALTH_WATCH], ADS)),
        ("flagd", flagd, tls, h2(of_flagd, fetch_flags)),
        ("http, HTTP/1.1", http, tls, h1("/readyz", "/events/a", "GET /config/a/b")),
        ("http, HTTP/2", http, tls, h2(&["/events/a", "/readyz", "/sql"], "/readyz")),
        ("dns", dns, None, Protocol::Dns),
    ];
    let listeners = rows.map(|(name, address, tls, protocol)| {
        let mut tls = tls.cloned();
        if let (Some(tls), Protocol::Http1 { .. } | Protocol::Kafka) = (&mut tls, protocol) {
            Arc::make_mut(tls).alpn_protocols.clear();
        }
        Listener { name, port: Port { address: address.expect(name), tls }, protocol }
    });
    listeners.into()
}

/// A message whose first field is a text of this length.
fn padded(length: usize) -> Vec<u8> {
    let mut message = vec![0x0a];
    prost::encoding::encode_varint(length as u64, &mut message);
    message.extend_from_slice("a".repeat(length).as_bytes());
    message
}

/// Whole requests of about this size in all. Reflection repeats each in its response.
pub(super) fn many_messages(bytes: usize) -> Vec<u8> {
    prefixed(&[&padded(2_000)[..], b"\x3a\0"].concat()).repeat(bytes.div_ceil(2_000))
}

/// The beginning of a message.
pub(super) fn unfinished_message(bytes: usize) -> Vec<u8> {
    let bytes = bytes.min(ANNOUNCED_BYTES - 100);
    let mut start = [&[0][..], &(ANNOUNCED_BYTES as u32).to_be_bytes(), b"\x0a"].concat();
    prost::encoding::encode_varint(ANNOUNCED_BYTES as u64 - 4, &mut start);
    [start, vec![b'a'; bytes]].concat()
}

pub(super) fn kafka_request(key: u8, version: u8, body: &[u8]) -> Vec<u8> {
    let size = (body.len() as u32 + 10).to_be_bytes();
    [&size[..], &[0, key, 0, version, 0, 0, 0, 1, 0xff, 0xff], body].concat()
}

/// Sends a request, and returns its response after the correlation id.
pub(super) async fn kafka_call(socket: &mut Socket, request: &[u8]) -> io::Result<Vec<u8>> {
    socket.write_all(request).await?;
    let mut response = vec![0; socket.read_u32().await? as usize];
    socket.read_exact(&mut response).await?;
    Ok(response.split_off(4))
}

fn sasl_handshake() -> Vec<u8> {
    kafka_request(17, 1, b"\0\x05PLAIN")
}

pub(super) async fn kafka_login(socket: &mut Socket, user: &str, token: &Token) -> io::Result<()> {
    kafka_call(socket, &sasl_handshake()).await?;
    let login = format!("\0{user}\0{}", token.expose());
    let body = [&(login.len() as u32).to_be_bytes()[..], login.as_bytes()].concat();
    let response = kafka_call(socket, &kafka_request(36, 0, &body)).await?;
    expect(response.starts_with(&[0, 0]), &response)
}

/// Sends a request of HTTP/1.1 that must get the status 200.
pub(super) async fn http_call(
    socket: &mut Socket,
    route: &str,
    token: Option<&Token>,
    body: &str,
) -> io::Result<()> {
    let bearer = token.map(|token| format!("Authorization: Bearer {}\r\n", token.expose()));
    let (bearer, length) = (bearer.unwrap_or_default(), body.len());
    let head = format!("{route} HTTP/1.1\r\nHost: localhost\r\n{bearer}Content-Length: {length}");
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
    let mut status = [0; 12];
    socket.read_exact(&mut status).await?;
    expect(status.ends_with(b"200"), &status)
}

fn expect(is_right: bool, response: &[u8]) -> io::Result<()> {
    let wrong = || io::Error::other(format!("the response is {}", response.escape_ascii()));
    is_right.then_some(()).ok_or_else(wrong)
}

/// What an attacking connection does.
pub(super) enum Script {
    /// Writes these bytes, and reads nothing.
    Bytes(Vec<u8>),
    /// Speaks HTTP/2. Each of `streams` sends `data`, or else every fourth sends one whole request.
    Streams { paths: &'static [&'static str], streams: usize, window: u32, data: Vec<u8> },
    /// Stops within the headers of HTTP/2.
    Headers,
}

impl Protocol {
    pub(super) fn script(self, attack: Attack, Dose { requests, bytes }: Dose) -> Script {
        use Attack::{ClosedWindow, IdleConnections, IdleStreams, SlowHeaders, UnfinishedMessages};
        let open = |paths, streams, window, data| Script::Streams { paths, streams, window, data };
        let post = |path| format!("POST {path} HTTP/1.1\r\nHost: localhost\r\n");
        let uploads = requests.min(16);
        Script::Bytes(match (self, attack) {
            (Self::Http2 { paths, .. }, IdleConnections) => {
                return open(paths, 0, DEFAULT_WINDOW, Vec::new());
            }
            (Self::Http2 { paths, .. }, IdleStreams) => {
                return open(paths, requests, DEFAULT_WINDOW, Vec::new());
            }
            (Self::Http2 { paths, .. }, ClosedWindow) => {
                return open(paths, uploads, 0, many_messages(bytes / uploads));
            }
            (Self::Http2 { paths, .. }, UnfinishedMessages) => {
                return open(paths, uploads, DEFAULT_WINDOW, unfinished_message(bytes / uploads));
            }
            (Self::Http2 { .. }, SlowHeaders) => return Script::Headers,

            (Self::Http1 { .. } | Self::Kafka | Self::Dns, IdleConnections) => Vec::new(),
            (Self::Http1 { upload, .. }, IdleStreams) => {
                (post(upload) + "Transfer-Encoding: chunked\r\n\r\n").into()
            }
            (Self::Http1 { page, .. }, ClosedWindow) => {
                format!("GET {page} HTTP/1.1\r\nHost: localhost\r\n\r\n").repeat(requests).into()
            }
            (Self::Http1 { upload, .. }, UnfinishedMessages) => {
                let (head, name) = (post(upload), "a".repeat(bytes.min(ANNOUNCED_BYTES - 100)));
                format!("{head}Content-Length: {ANNOUNCED_BYTES}\r\n\r\n{{\"name\":\"{name}").into()
            }
            (Self::Http1 { upload, .. }, SlowHeaders) => {
                (post(upload) + "Padding: " + &"a".repeat(15 << 10)).into()
            }

            (Self::Kafka, IdleStreams) => sasl_handshake(),
            (Self::Kafka, ClosedWindow) => kafka_request(18, 0, &[]).repeat(requests),
            (Self::Kafka, UnfinishedMessages) => {
                // A stranger's request has at most 32 KiB. The largest dose tries more.
                let size = if bytes > ANNOUNCED_BYTES { ANNOUNCED_BYTES } else { 32_000 };
                kafka_request(18, 0, &vec![0; size])[..size - 100].to_vec()
            }
            (Self::Kafka, SlowHeaders) => vec![0, 0],

            (Self::Dns, IdleStreams) => DNS_QUERY.to_vec(),
            (Self::Dns, ClosedWindow) => DNS_QUERY.repeat(requests),
            (Self::Dns, UnfinishedMessages) => [&1_232_u16.to_be_bytes()[..], &[0; 1_100]].concat(),
            (Self::Dns, SlowHeaders) => vec![0],
        })
    }
}

impl Listener {
    /// Connects once, and makes a call as the user `admin`, as far as the listener knows users.
    pub(super) async fn visit(&self, from: Ipv4Addr, token: &Token) -> io::Result<()> {
        let mut socket = match self.protocol {
            Protocol::Http2 { visit: "", .. } => return Ok(()),
            _ => self.port.connect(from).await?,
        };
        match self.protocol {
            Protocol::Http2 { visit: ADS, .. } => {
                let mut client = Http2::new(socket, DEFAULT_WINDOW);
                let wanted = "type.googleapis.com/envoy.config.listener.v3.Listener";
                let request =
                    [&b"\x1a\x07quorate\x22"[..], &[wanted.len() as u8], wanted.as_bytes()];
                let id = client.open(ADS, Some(token));
                client.upload(&[id], &prefixed(&request.concat())).await?;
                client.receive(id, wanted.as_bytes()).await
            }
            Protocol::Http2 { visit, .. } => {
                Http2::new(socket, DEFAULT_WINDOW).call(visit, Some(token), &()).await
            }
            Protocol::Http1 { visit, .. } => {
                let body = if visit.starts_with("POST") { "{}" } else { "" };
                http_call(&mut socket, visit, Some(token), body).await
            }
            Protocol::Kafka => kafka_login(&mut socket, "admin", token).await,
            Protocol::Dns => {
                socket.write_all(DNS_QUERY).await?;
                socket.read_u16().await.map(drop)
            }
        }
    }
}
