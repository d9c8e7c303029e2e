//! The memory that a node holds for its connections, and the budget that each of them uses.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use crate::{Budget, Caller, Full, Resource, Share, Tenant};

/// The maximum of a budget that only counts. Pools bound what is in it.
const UNLIMITED: usize = usize::MAX / 2;

/// The memory of an open call with small headers: its tasks, and its state in h2 and tonic.
const CALL_BYTES: usize = 16 << 10;

/// The same for reflection, which prepares several large responses before the first is read.
const REFLECTION_CALL_BYTES: usize = 320 << 10;

/// The start of the paths of gRPC's reflection.
pub const REFLECTION_SERVICE: &str = "/grpc.reflection.";

/// The fixed state of an open call with this path, in bytes.
#[must_use]
pub fn call_bytes(path: &str) -> usize {
    if path.starts_with(REFLECTION_SERVICE) { REFLECTION_CALL_BYTES } else { CALL_BYTES }
}

/// The budgets for the memory of connections. All listeners of a node share them.
#[derive(Debug)]
pub struct ConnectionMemory {
    pub(crate) bytes: Arc<Budget>,
    /// Separate from `bytes`, because a read keeps its request while it waits for those. And a request
    /// that waits for the log must not make its connection look stalled.
    requests: Arc<Budget>,
    /// Separate from `bytes`, because a message also needs those when it leaves its queue.
    pub(crate) queued: Arc<Budget>,
    pub(crate) guests_queued: Arc<Budget>,
    /// The beginnings of the requests that wait for `requests`, or for their handlers.
    unread: Arc<Budget>,
    unauthenticated: Arc<Budget>,
    state: Arc<Budget>,
    batched: Arc<Budget>,
    /// The pool for clients sets its maximum.
    pub(crate) connections: Arc<Budget>,
    is_enforced: AtomicBool,
}

impl ConnectionMemory {
    /// Budgets with this many bytes for the messages of authenticated callers.
    #[must_use]
    pub fn new(buffer_bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes: Budget::new(Resource::Bytes, buffer_bytes_max),
            queued: Budget::new(Resource::Queued, buffer_bytes_max),
            guests_queued: Budget::new(Resource::Queued, buffer_bytes_max / 32),
            requests: Budget::new(Resource::Requests, buffer_bytes_max / 2),
            unread: Budget::new(Resource::Unread, buffer_bytes_max),
            unauthenticated: Budget::new(Resource::UnauthenticatedBytes, UNLIMITED),
            state: Budget::new(Resource::State, UNLIMITED),
            batched: Budget::new(Resource::Batched, UNLIMITED),
            connections: Budget::new(Resource::Connections, UNLIMITED),
            is_enforced: AtomicBool::new(false),
        })
    }

    /// Budgets that only count.
    #[must_use]
    pub fn unlimited() -> Arc<Self> {
        Self::new(UNLIMITED)
    }

    /// Sets whether clients need a credential. Open connections follow within a second.
    pub fn set_enforced(&self, is_enforced: bool) {
        self.is_enforced.store(is_enforced, Relaxed);
    }

    /// Whether clients need a credential.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        self.is_enforced.load(Relaxed)
    }

    /// Counts a client's connection, unless it must authenticate first. Until this succeeds, the
    /// connection stays in the budget of unauthenticated callers.
    ///
    /// # Errors
    /// If the node has too many connections.
    pub fn admit(&self, caller: &Caller) -> Result<(), Full> {
        if self.is_enforced() {
            caller.set_restricted(true);
            return Ok(());
        }
        let counted = if caller.is_counted() {
            Ok(())
        } else {
            self.connections.of(None).take(1).map(|permit| caller.count_with(permit))
        };
        caller.set_restricted(counted.is_err());
        counted
    }

    /// Counts a client's connection against the share of the tenant whose credential it has shown first,
    /// and [authenticates](Caller::authenticate) it.
    ///
    /// # Errors
    /// If the node has too many, or the tenant while clients need a credential. The connection stays
    /// among the unauthenticated ones.
    pub fn authenticate(&self, caller: &Caller, tenant: Tenant) -> Result<(), Full> {
        let share = self.connections.of(None);
        let permit = if caller.is_counted() { share.count(1) } else { share.take(1)? };
        // It counts in any mode, because it stays open when permissions are enforced later.
        let assigned = permit.assign(tenant);
        if self.is_enforced() {
            assigned?;
            caller.set_tenant(tenant);
        }
        caller.count_with(permit);
        caller.authenticate();
        Ok(())
    }

    /// The budget for the messages of a connection, as it is classified now.
    #[must_use]
    pub fn bytes(&self, caller: Option<&Caller>) -> Share {
        let is_budgeted = caller.is_some_and(Caller::is_budgeted);
        Budget::of(if is_budgeted { &self.unauthenticated } else { &self.bytes }, caller)
    }

    /// The budget for bytes that a connection's streams read ahead of their readers.
    #[must_use]
    pub fn queued(&self, caller: Option<&Caller>) -> Share {
        let is_budgeted = caller.is_some_and(Caller::is_budgeted);
        Budget::of(if is_budgeted { &self.guests_queued } else { &self.queued }, caller)
    }

    /// The budget for the whole requests of reads and writes. `None` for a connection that has not
    /// authenticated, whose requests count as [bytes](Self::bytes) while they arrive.
    #[must_use]
    pub fn requests(&self, caller: Option<&Caller>) -> Option<Share> {
        (!caller.is_some_and(Caller::is_budgeted)).then(|| self.requests.of(caller))
    }

    /// The budget for the bytes of a connection's requests that wait unread.
    #[must_use]
    pub fn unread(&self, caller: Option<&Caller>) -> Share {
        let is_budgeted = caller.is_some_and(Caller::is_budgeted);
        Budget::of(if is_budgeted { &self.unauthenticated } else { &self.unread }, caller)
    }

    /// The count of the fixed state of a connection and of its calls.
    #[must_use]
    pub fn state(&self, caller: &Caller) -> Share {
        self.state.of(Some(caller))
    }

    /// The count of the calls in a connection's batches that may wait.
    #[must_use]
    pub fn batched(&self, caller: &Caller) -> Share {
        self.batched.of(Some(caller))
    }

    /// The bytes of all messages in buffers.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        [&self.bytes, &self.requests, &self.unread, &self.unauthenticated]
            .map(|budget| budget.taken())
            .iter()
            .sum()
    }

    /// The bytes of the fixed state of all connections and calls.
    #[must_use]
    pub fn state_bytes(&self) -> usize {
        self.state.taken()
    }
}
