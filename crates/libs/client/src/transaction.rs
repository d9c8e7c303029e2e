//! Atomic writes of keys and events, and the calls of two-phase commit.
//!
//! The crate `quorate-transaction` builds transactions over databases on these calls. Commit, Abort,
//! Finish, Report and RegisterResource have no request id: repeating them is harmless.

use crate::{Client, Error};
use quorate_proto::{
    event::v1::AppendRequest,
    kv::v1::TxnRequest,
    transaction::v1::{
        AbortRequest, AbortResponse, CommitRequest, CommitResponse, DeleteResourceRequest,
        DeleteResourceResponse, DescribeRequest, DescribeResponse, FinishRequest, FinishResponse,
        ListRequest, ListResourcesRequest, ListResourcesResponse, ListResponse,
        RegisterResourceRequest, RegisterResourceResponse, ReportRequest, ReportResponse,
        ResolveRequest, ResolveResponse, WriteRequest, WriteResponse,
    },
};

/// Keys and events for [`Transactions::write`].
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Write(WriteRequest);

impl Write {
    /// Without keys and events; it needs at least one of them.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the conditions and the operations on keys: a [`Txn`](crate::Txn) without `otherwise`.
    pub fn keys(mut self, keys: impl Into<TxnRequest>) -> Self {
        self.0.keys = Some(Box::new(keys.into()));
        self
    }

    /// Sets the events: an [`Append`](crate::Append).
    pub fn events(mut self, events: impl Into<AppendRequest>) -> Self {
        self.0.events = Some(Box::new(events.into()));
        self
    }
}

impl From<Write> for WriteRequest {
    fn from(write: Write) -> Self {
        write.0
    }
}

/// The transactions of a cluster.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::{Append, Condition, Put, Txn, Write};
///
/// let place = Write::new()
///     .keys(Txn::new().when(Condition::missing("orders/7")).then(Put::new("orders/7", "open")))
///     .events(Append::to("orders").event("Placed", r#"{"id":7}"#));
/// assert!(client.transactions().write(place.clone()).await?.succeeded);
/// assert!(!client.transactions().write(place).await?.succeeded, "the key exists now");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Transactions {
    client: Client,
}

impl Client {
    /// Atomic writes of keys and events, and decisions of two-phase commits.
    #[must_use]
    pub fn transactions(&self) -> Transactions {
        Transactions { client: self.clone() }
    }
}

impl Transactions {
    /// Writes keys and appends events: both or neither. If a condition on keys is false, the
    /// response's `succeeded` is false.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// Those of [`Kv::txn`](crate::Kv::txn) and [`Events::append`](crate::Events::append);
    /// ALREADY_EXISTS if the id of an event exists.
    pub async fn write(&self, request: impl Into<WriteRequest>) -> Result<WriteResponse, Error> {
        self.client.call::<WriteRequest>(request.into()).await
    }

    /// Commits a transaction unless it is decided, and returns its state.
    ///
    /// Not cancel-safe: if dropped, the transaction may or may not commit.
    ///
    /// # Errors
    /// No error is a decision, because a delayed attempt can still succeed. Call
    /// [`Transactions::abort`] then, and follow its response.
    pub async fn commit(&self, request: CommitRequest) -> Result<CommitResponse, Error> {
        self.client.call(request).await
    }

    /// Aborts a transaction unless it is decided, and returns its state: COMMITTED if it is too late.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect; repeating it is harmless.
    ///
    /// # Errors
    /// NOT_FOUND if it belongs to another user; DEADLINE_EXCEEDED with an unknown outcome;
    /// UNAVAILABLE if nothing was proposed.
    pub async fn abort(&self, request: AbortRequest) -> Result<AbortResponse, Error> {
        self.client.call(request).await
    }

    /// Returns what to do with prepared branches. Without branches, it only checks the resource.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if the resource is not registered; FAILED_PRECONDITION if it is registered with
    /// another id; otherwise as [`Transactions::list`].
    pub async fn resolve(&self, request: ResolveRequest) -> Result<ResolveResponse, Error> {
        self.client.call(request).await
    }

    /// Records that branches of committed transactions are no longer prepared. After a retry, the
    /// response may count too few.
    ///
    /// Not cancel-safe, like [`Transactions::abort`].
    ///
    /// # Errors
    /// As [`Transactions::resolve`]; DEADLINE_EXCEEDED with an unknown outcome.
    pub async fn finish(&self, request: FinishRequest) -> Result<FinishResponse, Error> {
        self.client.call(request).await
    }

    /// Records a resolver's scan, and the branches that it had to leave prepared.
    ///
    /// Not cancel-safe, like [`Transactions::abort`].
    ///
    /// # Errors
    /// As [`Transactions::finish`].
    pub async fn report(&self, request: ReportRequest) -> Result<ReportResponse, Error> {
        self.client.call(request).await
    }

    /// Lists one page of the branches in doubt.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn list(&self, request: ListRequest) -> Result<ListResponse, Error> {
        self.client.call(request).await
    }

    /// Describes a transaction.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if the caller may see nothing of it; otherwise as [`Transactions::list`].
    pub async fn describe(&self, request: DescribeRequest) -> Result<DescribeResponse, Error> {
        self.client.call(request).await
    }

    /// Binds a resource's name to the id in its database. After a retry, `created` may be false.
    ///
    /// Not cancel-safe, like [`Transactions::abort`].
    ///
    /// # Errors
    /// FAILED_PRECONDITION if the name is bound to another id; DEADLINE_EXCEEDED with an unknown
    /// outcome; UNAVAILABLE if nothing was proposed.
    pub async fn register_resource(
        &self,
        request: RegisterResourceRequest,
    ) -> Result<RegisterResourceResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes the registration of a resource. With `force`, call it until `remaining_count` is 0.
    ///
    /// Not cancel-safe, like [`Transactions::write`].
    ///
    /// # Errors
    /// NOT_FOUND if there is none; FAILED_PRECONDITION if it has unfinished branches, unless `force`
    /// is set; DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE if nothing was proposed.
    pub async fn delete_resource(
        &self,
        request: DeleteResourceRequest,
    ) -> Result<DeleteResourceResponse, Error> {
        self.client.call(request).await
    }

    /// Lists one page of the resources.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Transactions::list`].
    pub async fn list_resources(
        &self,
        request: ListResourcesRequest,
    ) -> Result<ListResourcesResponse, Error> {
        self.client.call(request).await
    }
}
