//! One connection, as its calls and its pool see it: who is at the other end, what it holds, and
//! whether it must end.

use std::{
    net::IpAddr,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{
            AtomicBool, AtomicU8, AtomicU32, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    task::Waker,
};

use tokio::sync::{Notify, OwnedSemaphorePermit};

use crate::shares::Tenant;
use quorate_types::lock;

/// The resource of a budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Work that runs now and ends by itself, such as a write or a read on a thread.
    Work,
    /// Calls that stay open: streams, and calls that wait.
    Open,
    /// The same, in the reserve for renewals and health checks.
    Reserved,
    /// Calls in batches that may wait, until they are answered.
    Batched,
    /// Bytes of the requests of reads and writes, until they are answered.
    Requests,
    /// Bytes of unsent responses, and of the messages that streams have received.
    Bytes,
    /// Bytes that streams have read ahead of their readers.
    Queued,
    /// Bytes of requests that wait unread, and of responses to changes for which `Bytes` is used up.
    Unread,
    /// The same as `Bytes`, for connections that have not authenticated.
    UnauthenticatedBytes,
    /// Bytes of the fixed state of connections and calls, which their number bounds.
    State,
    /// Connections of clients, except those in the budget of unauthenticated callers.
    Connections,
    /// SQL statements that are running.
    Statements,
}

#[cfg(test)]
impl Resource {
    pub(crate) const ALL: [Self; RESOURCES] = [
        Self::Work,
        Self::Open,
        Self::Reserved,
        Self::Batched,
        Self::Requests,
        Self::Bytes,
        Self::Queued,
        Self::Unread,
        Self::UnauthenticatedBytes,
        Self::State,
        Self::Connections,
        Self::Statements,
    ];
}

/// The number of resources.
const RESOURCES: usize = Resource::Statements as usize + 1;

/// How often a byte in a buffer counts against a budget. A growing buffer doubles its capacity, and
/// the allocator keeps its smaller predecessors for a while.
pub(crate) const BUFFER_WEIGHT: usize = 3;

/// The budgets of connections that have not authenticated, in the order in which they give up
/// their sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Unknown,
    /// It has asked for the node's health.
    Probe,
    /// It is served without a credential.
    Guest,
}

/// The value that follows those of [`Class`].
const AUTHENTICATED: u8 = Class::Guest as u8 + 1;

/// The most bytes up to which a connection that has not authenticated can take memory for requests. A
/// guest also needs it to read its responses.
const UNKNOWN_BYTES_MAX: usize = 256 << 10;
const GUEST_BYTES_MAX: usize = 4 << 20;

/// The most state of all calls that an unknown caller may ever make on a connection to the peer port.
const PEER_CALL_BYTES_MAX: usize = 1 << 20;

/// How far the end of a connection has come.
#[derive(Clone, Copy)]
enum Phase {
    /// Its server was asked to end it.
    Expired = 1,
    /// Its reads and writes fail.
    Closed = 2,
}

/// Identifies a connection. Clones are the same connection.
#[derive(Clone, Debug, Default)]
pub struct Caller(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Whether the connection is in plaintext and comes from another machine.
    is_exposed: bool,
    has_tls: bool,
    from: Option<IpAddr>,
    identities: OnceLock<Arc<[String]>>,
    /// The hash of the last login token that it has sent, and until when it may send that again.
    login: Mutex<Option<([u8; 32], u64)>>,
    usage: [Usage; RESOURCES],
    /// A [`Class`] or [`AUTHENTICATED`]. It only grows.
    class: AtomicU8,
    /// Whether the pool keeps unauthenticated connections in budgets. Otherwise `class` is ignored.
    is_restricted: AtomicBool,
    /// Whether it has a permit of the node's budget of connections.
    is_counted: AtomicBool,
    is_blocked: AtomicBool,
    has_failed_signature: AtomicBool,
    call_bytes: AtomicUsize,
    call_count: AtomicUsize,
    /// Whether it has left its budget for a single call.
    is_for_one_call: AtomicBool,
    /// The bits of the [`Tenant`] of the latest call.
    tenant: AtomicU32,
    /// What the connection keeps until its socket closes.
    kept: Mutex<Option<Box<dyn core::fmt::Debug + Send>>>,
    /// 0 while the connection is open, and then a [`Phase`]. It only grows.
    phase: AtomicU8,
    phase_changed: Notify,
    /// The task that reads and writes the connection.
    task: Mutex<Option<Waker>>,
}

/// What a connection has of one resource.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    pub(crate) amount: AtomicUsize,
    /// The sum of all parts that were released. It wraps around.
    pub(crate) released: AtomicUsize,
    /// Notified when a part is released.
    pub(crate) returned: Notify,
    /// Orders the connection's callers of [`Share::acquire`](crate::Share::acquire).
    pub(crate) line: tokio::sync::Mutex<()>,
}

impl Caller {
    /// A connection in plaintext from this address.
    #[must_use]
    pub fn in_plaintext(from: IpAddr) -> Self {
        let is_exposed = !from.to_canonical().is_loopback();
        Self(Arc::new(Shared { is_exposed, from: Some(from), ..Shared::default() }))
    }

    /// A connection with TLS from this address.
    pub(crate) fn with_tls(from: IpAddr) -> Self {
        Self(Arc::new(Shared { has_tls: true, from: Some(from), ..Shared::default() }))
    }

    /// Records the names of the verified client certificate.
    pub(crate) fn set_identities(&self, identities: Arc<[String]>) {
        self.0.identities.get_or_init(|| identities);
    }

    /// The address that the connection comes from.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.0.from
    }

    /// Whether the connection has TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.0.has_tls
    }

    /// Whether the connection may carry a token: it has TLS, or comes from loopback.
    #[must_use]
    pub fn is_confidential(&self) -> bool {
        !self.0.is_exposed
    }

    /// The names of the verified client certificate: its URIs, then its DNS names in lower case, then
    /// its common name after `CN=`. `None` without a certificate.
    #[must_use]
    pub fn identities(&self) -> Option<&Arc<[String]>> {
        self.0.identities.get()
    }

    /// Whether the connection may use the login token with this hash now: before its expiry, or within
    /// `idle_ms` of its last use on this connection. The times are in milliseconds.
    #[must_use]
    pub fn uses_login(&self, hash: [u8; 32], expires_ms: u64, now_ms: u64, idle_ms: u64) -> bool {
        let mut last = lock(&self.0.login);
        let is_in_use = last.is_some_and(|(known, until_ms)| known == hash && now_ms < until_ms);
        let is_valid = is_in_use || now_ms < expires_ms;
        if is_valid {
            *last = Some((hash, now_ms.saturating_add(idle_ms)));
        }
        is_valid
    }

    /// Records that the connection has shown a valid credential. It leaves the budget of
    /// unauthenticated callers.
    pub fn authenticate(&self) {
        if self.0.is_for_one_call.swap(false, SeqCst) {
            self.keep(None);
        }
        self.raise(AUTHENTICATED);
    }

    /// Takes a connection to the peer port out of its budget, if this is its first call. Until it
    /// [authenticates](Caller::authenticate), it keeps the permit, and a further call closes it.
    pub fn admit_for_one_call(&self, permit: OwnedSemaphorePermit) {
        let has_more_calls = || self.0.call_count.load(SeqCst) > 1;
        if !self.is_budgeted() || has_more_calls() {
            return;
        }
        self.keep(Some(Box::new(permit)));
        self.0.is_for_one_call.store(true, SeqCst);
        self.raise(AUTHENTICATED);
        // A second call may have been counted before the flag was set.
        if has_more_calls() {
            self.close();
        }
    }

    /// Records that the signature of a JWT was checked for the connection, and identified no user.
    pub fn note_failed_signature(&self) {
        self.0.has_failed_signature.store(true, Relaxed);
    }

    /// Whether that has [happened](Caller::note_failed_signature).
    #[must_use]
    pub fn has_failed_signature(&self) -> bool {
        self.0.has_failed_signature.load(Relaxed)
    }

    /// The tenant of the connection's latest call. Its buffers count against that tenant's share.
    #[must_use]
    pub fn tenant(&self) -> Tenant {
        Tenant::from_bits(self.0.tenant.load(Relaxed))
    }

    /// Records the tenant of a call.
    pub fn set_tenant(&self, tenant: Tenant) {
        if self.tenant() != tenant {
            self.0.tenant.store(tenant.to_bits(), Relaxed);
        }
    }

    /// Keeps a permit, in place of an earlier one, until the connection's socket closes.
    pub(crate) fn keep(&self, permit: Option<Box<dyn core::fmt::Debug + Send>>) {
        *lock(&self.0.kept) = permit;
    }

    /// Keeps a permit of the node's budget of connections, in place of an earlier one.
    pub(crate) fn count_with(&self, permit: impl core::fmt::Debug + Send + 'static) {
        self.keep(Some(Box::new(permit)));
        self.0.is_counted.store(true, Relaxed);
    }

    /// Whether the connection counts against the node's limit of connections.
    pub(crate) fn is_counted(&self) -> bool {
        self.0.is_counted.load(Relaxed)
    }

    /// Records that the connection is served without a credential. It has no time limit then.
    pub fn admit_as_guest(&self) {
        self.raise(Class::Guest as u8);
    }

    /// Records that the connection has asked for the node's health.
    pub fn admit_as_probe(&self) {
        self.raise(Class::Probe as u8);
    }

    fn raise(&self, class: u8) {
        if self.0.class.fetch_max(class, Relaxed) < class {
            self.wake();
        }
    }

    /// Whether the connection has ever shown a valid credential.
    #[must_use]
    pub fn is_authenticated(&self) -> bool {
        self.0.class.load(Relaxed) == AUTHENTICATED
    }

    /// Whether the connection counts against a budget of unauthenticated callers, and against no
    /// limit of the tenants.
    #[must_use]
    pub fn is_budgeted(&self) -> bool {
        self.class().is_some()
    }

    pub(crate) fn class(&self) -> Option<Class> {
        let classes = [Class::Unknown, Class::Probe, Class::Guest];
        let class = classes.get(usize::from(self.0.class.load(Relaxed)))?;
        self.0.is_restricted.load(Relaxed).then_some(*class)
    }

    pub(crate) fn set_restricted(&self, is_restricted: bool) {
        self.0.is_restricted.store(is_restricted, Relaxed);
    }

    /// Counts the state of a call on a listener for peers, whose server reports no memory. That
    /// closes a connection that has made many calls and has not authenticated.
    pub fn count_call(&self, bytes: usize) {
        self.0.call_count.fetch_add(1, SeqCst);
        if self.0.is_for_one_call.load(SeqCst) {
            self.close();
        }
        if !self.is_budgeted() {
            return;
        }
        if self.0.call_bytes.fetch_add(bytes, Relaxed) >= PEER_CALL_BYTES_MAX {
            self.close();
        }
        self.wake();
    }

    /// The limit for the requests of a connection in a budget.
    pub(crate) fn request_bytes_max(&self) -> Option<usize> {
        Some(if self.class()? == Class::Guest { GUEST_BYTES_MAX } else { UNKNOWN_BYTES_MAX })
    }

    pub(crate) fn call_bytes(&self) -> usize {
        self.0.call_bytes.load(Relaxed)
    }

    /// Whether the socket has refused the last write, because the other side reads too slowly.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.0.is_blocked.load(Relaxed)
    }

    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        self.0.is_blocked.store(is_blocked, Relaxed);
    }

    /// Makes all further reads and writes of the connection fail.
    pub fn close(&self) {
        self.enter(Phase::Closed);
    }

    /// Asks the connection's server to end it in the way of its protocol.
    pub(crate) fn expire(&self) {
        self.enter(Phase::Expired);
    }

    fn enter(&self, phase: Phase) {
        self.0.phase.fetch_max(phase as u8, SeqCst);
        self.0.phase_changed.notify_waiters();
        self.wake();
    }

    /// Whether the connection was [closed](Caller::close).
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.phase.load(SeqCst) == Phase::Closed as u8
    }

    /// Waits until the connection is [closed](Caller::close).
    pub async fn closed(&self) {
        self.reaches(Phase::Closed).await;
    }

    /// Waits until the connection has not authenticated in time, or is closed.
    pub async fn expired(&self) {
        self.reaches(Phase::Expired).await;
    }

    async fn reaches(&self, phase: Phase) {
        loop {
            let changed = self.0.phase_changed.notified();
            if self.0.phase.load(SeqCst) >= phase as u8 {
                return;
            }
            changed.await;
        }
    }

    pub(crate) fn set_task(&self, task: Option<Waker>) {
        *lock(&self.0.task) = task;
    }

    /// Wakes the connection's task, which then reports to its pool.
    pub fn wake(&self) {
        lock(&self.0.task).iter().for_each(Waker::wake_by_ref);
    }

    pub(crate) fn usage(&self, resource: Resource) -> &Usage {
        &self.0.usage[resource as usize]
    }

    pub(crate) fn amount(&self, resource: Resource) -> usize {
        self.usage(resource).amount.load(Relaxed)
    }

    /// The bytes of its requests that wait unread.
    #[must_use]
    pub fn unread_bytes(&self) -> usize {
        self.amount(Resource::Unread)
    }

    /// The bytes that count against the connection's budget.
    pub(crate) fn budgeted_bytes(&self) -> usize {
        self.amount(Resource::State) + BUFFER_WEIGHT * self.amount(Resource::UnauthenticatedBytes)
    }
}
