//! Sessions: open, keep alive, close, list.

use crate::{
    Client, Error,
    call::{Limit, withdraw::Withdraw},
};
use quorate_proto::{
    command::v1::Reason,
    refusal,
    session::v1::{
        CloseSessionRequest, CloseSessionResponse, DescribeRequest, DescribeResponse,
        KeepAliveRequest, KeepAliveResponse, ListRequest, ListResponse, OpenSessionRequest,
        OpenSessionResponse,
    },
    status::from_refusal,
};
use quorate_types::SessionId;

/// The sessions of a cluster.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::Put;
///
/// let session = client.sessions().start().owner("a worker").await?;
/// client.kv().put(Put::new("here", "").session(session.id())).await?;
/// let lock = client.locks().lock("jobs").session(session.id()).await?;
///
/// // Everything bound to the session ends with it.
/// session.close().await?;
/// assert!(client.kv().get("here").await?.is_none());
/// lock.lost().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Sessions {
    pub(super) client: Client,
}

impl Client {
    /// Sessions.
    #[must_use]
    pub fn sessions(&self) -> Sessions {
        Sessions { client: self.clone() }
    }
}

impl Sessions {
    /// Opens a session, or with `lease_id` a lease. Keys are bound to a lease by that id; it is
    /// renewed by the `session_id` of the response.
    ///
    /// If dropped, the request is [withdrawn](crate#dropping-a-future).
    ///
    /// # Errors
    /// ALREADY_EXISTS if a lease has the id; DEADLINE_EXCEEDED with an unknown outcome;
    /// UNAVAILABLE if nothing was proposed.
    pub async fn open(&self, request: OpenSessionRequest) -> Result<OpenSessionResponse, Error> {
        self.client.change_or_withdraw(Limit::Within(self.client.timeout), request).await
    }

    /// Renews a session once. Count the response's `ttl` from before the call.
    ///
    /// Not cancel-safe: if dropped, the renewal may or may not take effect; renewing again is
    /// harmless.
    ///
    /// # Errors
    /// NOT_FOUND if the session does not exist.
    pub async fn keep_alive(&self, session: SessionId) -> Result<KeepAliveResponse, Error> {
        let request = KeepAliveRequest { session_id: session.value(), ..Default::default() };
        let limit = Limit::Within(self.client.timeout());
        // A stream with one renewal looks like a unary call.
        let response: KeepAliveResponse =
            self.client.call_method(KeepAliveRequest::METHOD, limit, &request).await?;
        if response.expired {
            let message = format!("session {session} has expired or was closed; open a new one");
            let gone = refusal(Reason::SessionNotFound, message).with("session_id", session);
            return Err(from_refusal(gone).into());
        }
        Ok(response)
    }

    /// Closes a session and releases everything bound to it.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// NOT_FOUND if the session does not exist.
    pub async fn close(&self, request: CloseSessionRequest) -> Result<CloseSessionResponse, Error> {
        self.client.call(request).await
    }

    /// Returns one page of the open sessions, with the number of objects that are bound to each.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node could respond.
    pub async fn list(&self, request: ListRequest) -> Result<ListResponse, Error> {
        self.client.call(request).await
    }

    /// Returns one session or lease and what is bound to it, and on request its remaining time.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if the session does not exist; otherwise as [`Sessions::list`].
    pub async fn describe(&self, request: DescribeRequest) -> Result<DescribeResponse, Error> {
        self.client.call(request).await
    }
}

impl Withdraw for OpenSessionRequest {
    fn subject(&self) -> Option<String> {
        (self.lease_id != 0).then(|| format!("lease {}", self.lease_id))
    }

    async fn withdraw(self, client: &Client) -> Result<(), Error> {
        let opened = client.repeat(&self).await?;
        let request = CloseSessionRequest { session_id: opened.session_id, ..Default::default() };
        client.sessions().close(request).await.map(drop)
    }
}
