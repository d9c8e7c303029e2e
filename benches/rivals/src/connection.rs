//! A connection to any system, and the operations that are compared.
//!
//! Quorate is called through its Rust client and JetStream through `async-nats`. The others, and
//! Quorate if no retry may happen or the credential changes, get plain generated stubs.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use async_nats::{
    HeaderMap,
    jetstream::{self, consumer},
};
use bytes::Bytes;
use tokio_stream::StreamExt as _;
use tonic::{
    Request,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};
use uuid::Uuid;

use crate::{
    error::Error,
    pb::{
        etcdserverpb::{
            LeaseGrantRequest, PutRequest as EPut, RangeRequest as ERange, kv_client::KvClient,
            lease_client::LeaseClient,
        },
        event,
        kv::{PutRequest as QPut, RangeRequest as QRange, kv_service_client::KvServiceClient},
        lock::{AcquireRequest, ReleaseRequest},
        session::OpenSessionRequest,
        umadb::{self, dcb_client::DcbClient},
        v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient},
    },
};
use quorate_client::Client;

/// The TTL of a lease or session: longer than a measurement, so it needs no renewal.
const LEASE_SECONDS: i64 = 3_600;

/// The name of JetStream's stream, and the prefix of Quorate's.
pub(crate) const STREAM: &str = "events";

/// A connection. Cheap to clone; clones share it.
#[derive(Clone, Debug)]
pub(crate) enum Connection {
    /// Quorate's client, which chooses the node itself.
    Client(Arc<Client>),
    /// Quorate's stubs, only for puts and reads.
    Stubs(Channel, Option<Callers>),
    Etcd(Channel),
    JetStream(Arc<(async_nats::Client, jetstream::Context)>),
    UmaDb(Channel),
}

/// The credentials that calls use in turn.
#[derive(Clone, Debug)]
pub(crate) struct Callers {
    pub(crate) header: &'static str,
    pub(crate) values: Arc<[AsciiMetadataValue]>,
}

impl Connection {
    pub(crate) async fn jet_stream(address: SocketAddr) -> Result<Self, Error> {
        let client = async_nats::connect(address.to_string()).await?;
        Ok(Self::JetStream(Arc::new((client.clone(), jetstream::new(client)))))
    }

    pub(crate) async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Error> {
        match self {
            Self::Client(client) => {
                client.kv().put(QPut { key, value, ..QPut::default() }).await?;
            }
            Self::Stubs(channel, callers) => {
                let request = of_next(callers.as_ref(), QPut { key, value, ..QPut::default() });
                KvServiceClient::new(channel.clone()).put(request).await?;
            }
            Self::Etcd(channel) => {
                KvClient::new(channel.clone()).put(EPut { key, value, ..EPut::default() }).await?;
            }
            _ => return Err(unsupported("puts")),
        }
        Ok(())
    }

    /// Reads a key, linearizable. Returns whether it is there.
    pub(crate) async fn get(&self, key: Bytes) -> Result<bool, Error> {
        match self {
            Self::Client(client) => Ok(client.kv().get(key).await?.is_some()),
            Self::Stubs(channel, callers) => {
                let request = of_next(callers.as_ref(), QRange { key, ..QRange::default() });
                let answer = KvServiceClient::new(channel.clone()).range(request).await?;
                Ok(!answer.into_inner().kvs.is_empty())
            }
            Self::Etcd(channel) => {
                let request = ERange { key, ..ERange::default() };
                let answer = KvClient::new(channel.clone()).range(request).await?;
                Ok(!answer.into_inner().kvs.is_empty())
            }
            _ => Err(unsupported("reads of keys")),
        }
    }

    /// Opens a session, or has a lease granted.
    pub(crate) async fn open_session(&self) -> Result<u64, Error> {
        match self {
            Self::Client(client) => {
                let ttl = Some(prost_types::Duration { seconds: LEASE_SECONDS, nanos: 0 });
                let request = OpenSessionRequest { ttl, ..OpenSessionRequest::default() };
                Ok(client.sessions().open(request).await?.session_id)
            }
            Self::Etcd(channel) => {
                let request = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
                let answer = LeaseClient::new(channel.clone()).lease_grant(request).await?;
                Ok(answer.into_inner().id.cast_unsigned())
            }
            _ => Err(unsupported("sessions")),
        }
    }

    /// Waits for a lock, and releases it.
    pub(crate) async fn acquire_and_release(&self, name: &str, session: u64) -> Result<(), Error> {
        match self {
            Self::Client(client) => {
                let (locks, name) = (client.locks(), name.to_owned());
                let request = AcquireRequest { name, session_id: session, ..Default::default() };
                let grant = locks.acquire(request).await?;
                let (name, fencing_token) = (grant.name, grant.fencing_token);
                locks.release(ReleaseRequest { name, fencing_token, ..Default::default() }).await?;
            }
            Self::Etcd(channel) => {
                let mut locks = LockClient::new(channel.clone());
                let name = Bytes::copy_from_slice(name.as_bytes());
                let grant = locks.lock(LockRequest { name, lease: session.cast_signed() }).await?;
                locks.unlock(UnlockRequest { key: grant.into_inner().key }).await?;
            }
            _ => return Err(unsupported("locks")),
        }
        Ok(())
    }

    /// Appends `count` events atomically to the writer's stream, and waits until they are durable.
    pub(crate) async fn append(
        &self,
        writer: usize,
        count: usize,
        data: Bytes,
    ) -> Result<(), Error> {
        match self {
            Self::Client(client) => {
                let (r#type, data) = ("Made".to_owned(), Some(data));
                let events = vec![event::Event { r#type, data, ..Default::default() }; count];
                let stream = format!("{STREAM}-{writer}");
                let request = event::AppendRequest { stream, events, ..Default::default() };
                client.events().append(request).await?;
            }
            Self::UmaDb(channel) => {
                let event = umadb::Event { event_type: "Made".into(), data, ..Default::default() };
                let request = umadb::AppendRequest { events: vec![event; count] };
                DcbClient::new(channel.clone()).append(request).await?;
            }
            Self::JetStream(nats) if count == 1 => {
                // The id lets a writer repeat the event safely, as Quorate's request id does.
                let mut headers = HeaderMap::new();
                headers.insert("Nats-Msg-Id", Uuid::now_v7().to_string());
                nats.1
                    .publish_with_headers(format!("{STREAM}.{writer}"), headers, data)
                    .await?
                    .await?;
            }
            Self::JetStream(nats) => {
                publish_batch(&nats.0, format!("{STREAM}.{writer}"), count, data).await?;
            }
            _ => return Err(unsupported("appends")),
        }
        Ok(())
    }

    /// Reads the first `limit` events.
    pub(crate) async fn read_events(&self, limit: usize) -> Result<(), Error> {
        let mut read = 0;
        match self {
            Self::Client(client) => {
                let request = event::ReadRequest { limit: limit as u64, ..Default::default() };
                let mut responses = client.events().read(request);
                while let Some(response) = responses.next().await? {
                    read += response.events.len();
                }
            }
            Self::UmaDb(channel) => {
                let limit = Some(u32::try_from(limit)?);
                let request = umadb::ReadRequest { start: None, limit, batch_size: Some(1_000) };
                let mut client =
                    DcbClient::new(channel.clone()).max_decoding_message_size(64 << 20);
                let mut responses = client.read(request).await?.into_inner();
                while let Some(response) = responses.message().await? {
                    read += response.events.len();
                }
            }
            Self::JetStream(nats) => {
                let config = consumer::pull::OrderedConfig::default();
                let consumer = nats.1.get_stream(STREAM).await?.create_consumer(config).await?;
                let mut messages = consumer.messages().await?;
                while read < limit {
                    messages.next().await.ok_or("the stream ended")??;
                    read += 1;
                }
            }
            _ => return Err(unsupported("reads of events")),
        }
        if read == limit { Ok(()) } else { Err(format!("only {read} events exist").into()) }
    }
}

/// An atomic batch of JetStream: a message for each event, and the last one commits.
async fn publish_batch(
    client: &async_nats::Client,
    subject: String,
    count: usize,
    data: Bytes,
) -> Result<(), Error> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let batch = NEXT.fetch_add(1, Ordering::Relaxed).to_string();
    let headers = |number: usize| {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Batch-Id", batch.as_str());
        headers.insert("Nats-Batch-Sequence", number.to_string().as_str());
        headers
    };
    for number in 1..count {
        client.publish_with_headers(subject.clone(), headers(number), data.clone()).await?;
    }
    let mut last = headers(count);
    last.insert("Nats-Batch-Commit", "1");
    let answer = client.request_with_headers(subject, last, data).await?.payload;
    if answer.windows(7).any(|part| part == b"\"error\"") {
        return Err(String::from_utf8_lossy(&answer).into());
    }
    Ok(())
}

fn of_next<T>(callers: Option<&Callers>, message: T) -> Request<T> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let mut request = Request::new(message);
    if let Some(Callers { header, values }) = callers {
        let at = NEXT.fetch_add(1, Ordering::Relaxed) % values.len();
        request.metadata_mut().insert(*header, values[at].clone());
    }
    request
}

fn unsupported(operations: &str) -> Error {
    format!("this API has no {operations}; choose other workloads with --only").into()
}

/// What all stubs here speak through, the echo's included.
pub(crate) async fn channel(address: SocketAddr) -> Result<Channel, Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true).connect().await?)
}
