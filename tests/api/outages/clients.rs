//! A client for each listener, which leaves a node only when that protocol's usual clients do.
//!
//! All follow one fact, the current version, in the form that their protocol can read. A new listener
//! does not compile until it has a client here.

use std::{cell::Cell, error::Error, net::SocketAddr, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate::{
    client::{Append, Client},
    pb::{
        config::v1::{Format, PublishRequest},
        discovery::v1::RegisterRequest,
        kv::v1::{WatchRequest, kv_service_client::KvServiceClient},
    },
    server::Addresses,
};
use quorate_etcd_proto::etcdserverpb::{self as etcd, watch_client::WatchClient};
use quorate_flagd::pb::{SyncFlagsRequest, flag_sync_service_client::FlagSyncServiceClient};
use quorate_harness::http::Request;
use quorate_xds::pb::{
    DiscoveryRequest, aggregated_discovery_service_client::AggregatedDiscoveryServiceClient,
};
use tokio::{
    net::UdpSocket,
    time::{interval, timeout},
};
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{LIMIT, kafka::sticky::Broker};

/// The name of the key, the stream and the service that have the version.
pub(super) const NAME: &str = "web";

/// A version is written as this text and one digit, so that it is also an IP address.
const PREFIX: &str = "10.0.0.";

/// A query for the service's addresses.
const DNS_QUERY: &[u8] = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x07quorate\0\0\x01\0\x01";

/// The time limit of a ping, and of a request to a node that may be frozen.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

type Failure = Box<dyn Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Native,
    /// A load balancer that reads `/readyz`. A ready node counts as having every version.
    Admin,
    Etcd {
        requires_leader: bool,
    },
    Kafka,
    Xds,
    Flagd,
    Http,
    Dns,
}

/// The listeners of a node that has all of them.
pub(super) fn listeners(addresses: Addresses) -> [(Protocol, SocketAddr); 9] {
    // The port for peers has no clients.
    let Addresses { client, peer: _, admin, etcd, kafka, xds, flagd, http, dns } = addresses;
    [
        (Protocol::Native, Some(client)),
        (Protocol::Admin, Some(admin)),
        (Protocol::Etcd { requires_leader: false }, etcd),
        (Protocol::Etcd { requires_leader: true }, etcd),
        (Protocol::Kafka, kafka),
        (Protocol::Xds, xds),
        (Protocol::Flagd, flagd),
        (Protocol::Http, http),
        (Protocol::Dns, dns),
    ]
    .map(|(protocol, address)| (protocol, address.expect("each listener is on")))
}

/// Writes a version in every form.
pub(super) async fn publish(client: &Client, version: u8) -> Result<(), quorate::client::Error> {
    let text = format!("{PREFIX}{version}");
    client.kv().set(NAME, text.clone()).await?;
    client.events().append(Append::to(NAME).event("Published", format!("{text:?}"))).await?;
    let flag = format!("{{state: ENABLED, variants: {{a: {text:?}}}, defaultVariant: a}}");
    for (name, yaml) in [
        ("flags/default", format!("flags: {{version: {flag}}}")),
        ("spring/application.yml", format!("version: {text:?}")),
    ] {
        client.configs().publish(PublishRequest::new(name, Format::Yaml, yaml)).await?;
    }
    let (service, instance_id, address) = (NAME.into(), "only".into(), format!("{text}:1"));
    let instance = RegisterRequest { service, instance_id, address, ..Default::default() };
    client.discovery().register_instance(instance).await.map(drop)
}

/// The newest version in a response.
pub(super) fn version_in(bytes: &[u8]) -> Option<u8> {
    let windows = bytes.windows(PREFIX.len() + 1);
    windows.filter_map(|text| Some(text.strip_prefix(PREFIX.as_bytes())?[0] - b'0')).max()
}

/// Connects with the keepalives that the guides name. A node that is cut off answers them.
pub(super) async fn connect(address: SocketAddr) -> Result<Channel, Failure> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    let endpoint = endpoint.http2_keep_alive_interval(SHORT_TIMEOUT).keep_alive_while_idle(true);
    Ok(endpoint.keep_alive_timeout(SHORT_TIMEOUT).connect().await?)
}

/// The version that a node's DNS returns, or else the response code.
pub(super) async fn resolve(address: SocketAddr) -> Result<u8, u8> {
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port is free");
    socket.send_to(DNS_QUERY, address).await.expect("loopback takes it");
    let mut response = Vec::with_capacity(512);
    socket.recv_buf(&mut response).await.expect("it is not connected");
    match response[3] & 0xf {
        0 => Ok(response[response.len() - 1]),
        code => Err(code),
    }
}

/// One client.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) protocol: Protocol,
    /// It stays at the first until it has a version.
    pub(super) addresses: Vec<SocketAddr>,
    /// The time limit of a request.
    pub(super) timeout: Duration,
    /// The last version, and the position of the address that returned it.
    pub(super) seen: Cell<Option<(u8, usize)>>,
}

impl Follower {
    pub(super) async fn run(&self) {
        let (mut position, mut ticks) = (0, interval(POLL_INTERVAL));
        loop {
            ticks.tick().await;
            let address = self.addresses[position];
            let report = |version: Option<u8>| {
                self.seen.set(version.map(|version| (version, position)).or(self.seen.get()));
            };
            let _ended = Box::pin(self.follow(address, &report)).await;
            if self.seen.get().is_some() && !self.stays_at(address).await {
                position = (position + 1) % self.addresses.len();
            }
            ticks.reset();
        }
    }

    /// gRPC's default policy repeats a failed stream at the same address if it gets a connection.
    async fn stays_at(&self, address: SocketAddr) -> bool {
        if !matches!(self.protocol, Protocol::Xds | Protocol::Flagd) {
            return false;
        }
        let Ok(channel) = connect(address).await else { return false };
        HealthClient::new(channel).check(HealthCheckRequest::default()).await.is_ok()
    }

    /// Reports each version that a node returns, until the client would give up its call.
    async fn follow(&self, at: SocketAddr, report: &dyn Fn(Option<u8>)) -> Result<(), Failure> {
        let mut ticks = interval(POLL_INTERVAL);
        let mut messages = match self.protocol {
            Protocol::Native => {
                let watch =
                    WatchRequest { key: NAME.into(), start_revision: 1, ..Default::default() };
                let stream = KvServiceClient::new(connect(at).await?).watch(watch).await?;
                stream.into_inner().map(encoded).boxed()
            }
            Protocol::Etcd { requires_leader } => {
                let mut request = tonic::Request::new(stays_open(etcd_watch()));
                if requires_leader {
                    request.metadata_mut().insert("hasleader", "true".parse()?);
                }
                let stream = WatchClient::new(connect(at).await?).watch(request).await?;
                stream.into_inner().map(encoded).boxed()
            }
            Protocol::Xds => {
                let mut client = AggregatedDiscoveryServiceClient::new(connect(at).await?);
                let stream = client.stream_aggregated_resources(stays_open(assignment())).await?;
                stream.into_inner().map(encoded).boxed()
            }
            Protocol::Flagd => {
                let mut client = FlagSyncServiceClient::new(connect(at).await?);
                let stream = client.sync_flags(SyncFlagsRequest::default()).await?;
                stream.into_inner().map(encoded).boxed()
            }
            // After an error code, Kafka's clients ask the same broker for metadata.
            Protocol::Kafka => {
                let mut broker = Broker::at(at).await;
                while let Some(record) = timeout(self.timeout, broker.last_record(NAME)).await? {
                    report(version_in(record.as_bytes()));
                    ticks.tick().await;
                }
                return Ok(());
            }
            Protocol::Admin | Protocol::Http | Protocol::Dns => loop {
                report(Some(timeout(self.timeout, self.poll(at)).await??));
                ticks.tick().await;
            },
        };
        while let Some(Some(message)) = messages.next().await {
            report(version_in(&message));
        }
        Ok(())
    }

    async fn poll(&self, address: SocketAddr) -> Result<u8, Failure> {
        if self.protocol == Protocol::Dns {
            return Ok(resolve(address).await.map_err(|code| code.to_string())?);
        }
        let is_probe = self.protocol == Protocol::Admin;
        let route = if is_probe { "GET /readyz" } else { "GET /config/shop/default" };
        let response = Request::new(route).fetch(address).await?;
        let version = if is_probe { Some(u8::MAX) } else { version_in(response.body.as_bytes()) };
        Ok(version.filter(|_| response.status == 200).ok_or(response.head)?)
    }
}

/// No time limit, as far as a test can tell.
pub(super) const NO_TIMEOUT: Duration = LIMIT.saturating_mul(10);

fn encoded<M: prost::Message>(message: Result<M, tonic::Status>) -> Option<Vec<u8>> {
    message.ok().map(|message| message.encode_to_vec())
}

fn stays_open<T>(request: T) -> impl stream::Stream<Item = T> {
    stream::iter([request]).chain(stream::pending())
}

fn etcd_watch() -> etcd::WatchRequest {
    let watch =
        etcd::WatchCreateRequest { key: NAME.into(), start_revision: 1, ..Default::default() };
    let request_union = Some(etcd::watch_request::RequestUnion::CreateRequest(watch));
    etcd::WatchRequest { request_union }
}

fn assignment() -> DiscoveryRequest {
    let type_url = quorate_xds::Kind::Assignment.type_url().into();
    DiscoveryRequest { type_url, resource_names: vec![format!("{NAME}@*")], ..Default::default() }
}
