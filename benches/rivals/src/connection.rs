//! One connection to one member of either system, and the operations that both have.
//!
//! Plain generated stubs over the same transport with the same settings; no retries, no request
//! ids unless asked for.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use tonic::{
    Request, Status,
    metadata::AsciiMetadataValue,
    transport::{Channel, Endpoint},
};

use crate::{
    error::Error,
    options::System,
    pb::{
        etcdserverpb::{
            LeaseGrantRequest, LeaseRevokeRequest, PutRequest as EPut, RangeRequest as ERange,
            kv_client::KvClient, lease_client::LeaseClient,
        },
        kv::{PutRequest as QPut, RangeRequest as QRange, kv_service_client::KvServiceClient},
        lock::{AcquireRequest, ReleaseRequest, lock_service_client::LockServiceClient},
        session::{
            CloseSessionRequest, OpenSessionRequest, session_service_client::SessionServiceClient,
        },
        v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient},
    },
};

/// The TTL of a lease or session: longer than a cell, so it needs no renewal.
const LEASE_SECONDS: i64 = 600;

/// A connection. Cheap to clone; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    system: System,
    channel: Channel,
    request_ids: bool,
    /// The header with the credential.
    header: &'static str,
    /// Its values, which Quorate's puts and reads use in turn.
    callers: Arc<[AsciiMetadataValue]>,
}

/// A lock that is held.
#[derive(Debug)]
pub(crate) enum Held {
    /// By its name and fencing token.
    Quorate(String, u64),
    /// By its key.
    Etcd(Bytes),
}

impl Connection {
    pub(crate) async fn open(system: System, address: SocketAddr) -> Result<Self, Error> {
        Ok(Self {
            system,
            channel: channel(address).await?,
            request_ids: false,
            header: "authorization",
            callers: Arc::default(),
        })
    }

    pub(crate) const fn with_request_ids(mut self, request_ids: bool) -> Self {
        self.request_ids = request_ids;
        self
    }

    pub(crate) fn set_callers(&mut self, header: &'static str, callers: Arc<[AsciiMetadataValue]>) {
        (self.header, self.callers) = (header, callers);
    }

    pub(crate) async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Status> {
        let channel = self.channel.clone();
        match self.system {
            System::Quorate => {
                let request_id = self.request_id();
                let request = QPut { key, value, request_id, ..QPut::default() };
                KvServiceClient::new(channel).put(self.of_next_caller(request)).await.map(drop)
            }
            System::Etcd => {
                KvClient::new(channel).put(EPut { key, value, ..EPut::default() }).await.map(drop)
            }
        }
    }

    /// Reads a key, linearizable. Returns whether it is there.
    pub(crate) async fn get(&self, key: Bytes) -> Result<bool, Status> {
        let channel = self.channel.clone();
        match self.system {
            System::Quorate => {
                let request = QRange { key, ..QRange::default() };
                let answer =
                    KvServiceClient::new(channel).range(self.of_next_caller(request)).await?;
                Ok(!answer.into_inner().kvs.is_empty())
            }
            System::Etcd => {
                let request = ERange { key, ..ERange::default() };
                Ok(!KvClient::new(channel).range(request).await?.into_inner().kvs.is_empty())
            }
        }
    }

    /// Opens a session, or has a lease granted.
    pub(crate) async fn open_session(&self) -> Result<u64, Status> {
        let channel = self.channel.clone();
        match self.system {
            System::Quorate => {
                let ttl = Some(prost_types::Duration { seconds: LEASE_SECONDS, nanos: 0 });
                let request = OpenSessionRequest { ttl, ..OpenSessionRequest::default() };
                let answer = SessionServiceClient::new(channel).open_session(request).await?;
                Ok(answer.into_inner().session_id)
            }
            System::Etcd => {
                let request = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
                let answer = LeaseClient::new(channel).lease_grant(request).await?;
                Ok(answer.into_inner().id.cast_unsigned())
            }
        }
    }

    pub(crate) async fn close_session(&self, session_id: u64) -> Result<(), Status> {
        let channel = self.channel.clone();
        match self.system {
            System::Quorate => {
                let request = CloseSessionRequest { session_id, ..CloseSessionRequest::default() };
                SessionServiceClient::new(channel).close_session(request).await.map(drop)
            }
            System::Etcd => {
                let request = LeaseRevokeRequest { id: session_id.cast_signed() };
                LeaseClient::new(channel).lease_revoke(request).await.map(drop)
            }
        }
    }

    /// Waits for a lock and holds it.
    pub(crate) async fn acquire(&self, name: &str, session_id: u64) -> Result<Held, Status> {
        let channel = self.channel.clone();
        match self.system {
            System::Quorate => {
                let request = AcquireRequest {
                    name: name.to_owned(),
                    session_id,
                    request_id: self.request_id(),
                    ..AcquireRequest::default()
                };
                let grant = LockServiceClient::new(channel).acquire(request).await?.into_inner();
                Ok(Held::Quorate(grant.name, grant.fencing_token))
            }
            System::Etcd => {
                let name = Bytes::copy_from_slice(name.as_bytes());
                let request = LockRequest { name, lease: session_id.cast_signed() };
                Ok(Held::Etcd(LockClient::new(channel).lock(request).await?.into_inner().key))
            }
        }
    }

    pub(crate) async fn release(&self, held: Held) -> Result<(), Status> {
        let channel = self.channel.clone();
        match held {
            Held::Quorate(name, fencing_token) => {
                let request = ReleaseRequest { name, fencing_token, request_id: self.request_id() };
                LockServiceClient::new(channel).release(request).await.map(drop)
            }
            Held::Etcd(key) => {
                LockClient::new(channel).unlock(UnlockRequest { key }).await.map(drop)
            }
        }
    }

    fn of_next_caller<T>(&self, message: T) -> Request<T> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let mut request = Request::new(message);
        if !self.callers.is_empty() {
            let at = NEXT.fetch_add(1, Ordering::Relaxed) % self.callers.len();
            request.metadata_mut().insert(self.header, self.callers[at].clone());
        }
        request
    }

    /// A fresh UUID in text where changes carry one, else nothing.
    fn request_id(&self) -> String {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        if !self.request_ids {
            return String::new();
        }
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        format!("{:08x}-0000-4000-8000-{number:012x}", std::process::id())
    }
}

/// What every client here speaks through, the echo's included.
pub(crate) async fn channel(address: SocketAddr) -> Result<Channel, Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true).connect().await?)
}
