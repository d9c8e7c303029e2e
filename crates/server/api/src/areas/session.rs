//! Sessions: their renewals and descriptions.

use std::sync::Arc;

use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::{Stream, StreamExt as _};

use crate::{
    admission::deadline::DEADLINE_DEFAULT,
    call::Call,
    node::{Api, invalid},
    read::Read,
};
use quorate_net::{Budget, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
    session::v1::{
        DescribeRequest, DescribeResponse, KeepAliveRequest, KeepAliveResponse, ListRequest,
        ListResponse, RenewalError,
    },
    status::{code, reason_name},
};
use quorate_replica::{
    streaming::{Queue, Updates, updates},
    to_refusal,
};
use quorate_state_machine::View;
use quorate_types::{Duration, SessionId};

/// The maximum number of concurrent renewals per stream.
const RENEWALS_MAX: usize = 64;

/// The size of the largest renewal, in bytes: more than the longest valid names need.
const RENEWAL_BYTES_MAX: usize = 1 << 10;

impl Api {
    /// Renews what `requests` name, and responds in their order. An error among the
    /// requests ends the stream.
    pub fn keep_alive(
        self: &Arc<Self>,
        requests: impl Stream<Item = Result<KeepAliveRequest, Refusal>> + Send + Unpin + 'static,
        call: Call,
    ) -> Updates<KeepAliveResponse> {
        self.renew_each(requests.map(|request| request.and_then(checked)), call, renew)
    }

    /// Like [`Api::keep_alive`], for any kind of request; `renew` handles each.
    pub(crate) fn renew_each<Q, R, F>(
        self: &Arc<Self>,
        requests: impl Stream<Item = Result<Q, Refusal>> + Send + Unpin + 'static,
        call: Call,
        renew: fn(Arc<Self>, Arc<Call>, Q) -> F,
    ) -> Updates<R>
    where
        Q: Send + 'static,
        R: Send + 'static,
        F: Future<Output = Result<R, Refusal>> + Send + 'static,
    {
        let scope = self.guarded_scope(call.clone());
        let renewals = Arc::clone(&call.budgets.overload.reserve);
        let tenant = call.tenant;
        let api = Arc::clone(self);
        let call = Arc::new(call);
        let renew = move |request| renew(Arc::clone(&api), Arc::clone(&call), request);
        updates(scope, move |queue| keep_alive(requests, renew, renewals, tenant, queue))
    }

    /// Describes a session or a lease, with its remaining time if that is requested.
    ///
    /// # Errors
    /// As [`Api::read`].
    pub async fn describe_session(
        &self,
        request: DescribeRequest,
        call: Call,
    ) -> Result<DescribeResponse, Refusal> {
        let with_time_left = request.with_time_left;
        let deadline = call.deadline;
        let mut response = self.read(request, call).await?;
        if with_time_left && let Some(session) = &response.session {
            let left = self.node.time_left(SessionId::new(session.session_id), deadline).await;
            response.time_left = left.map_err(|refusal| self.refused(refusal))?.try_into().ok();
        }
        Ok(response)
    }

    /// The remaining time in the leader's response about a session; `None` if the session has
    /// ended.
    pub(crate) fn unless_ended(
        &self,
        response: Result<Duration, Refusal>,
    ) -> Result<Option<Duration>, Refusal> {
        match response {
            Ok(time) => Ok(Some(time)),
            Err(refusal) if refusal.reason() == Reason::SessionNotFound => Ok(None),
            Err(refusal) => Err(self.refused(refusal)),
        }
    }
}

impl Read for ListRequest {
    fn run(&self, view: &View) -> Result<ListResponse, Refusal> {
        view.session_list(self).map_err(to_refusal)
    }
}

impl Read for DescribeRequest {
    fn check(&self, _call: &Call) -> Result<(), Refusal> {
        if self.session_id != 0 && self.lease_id != 0 {
            return Err(invalid("set only one of `session_id` and `lease_id`"));
        }
        if self.stale && self.with_time_left {
            return Err(invalid("`with_time_left` asks the leader, so it cannot be `stale`"));
        }
        Ok(())
    }

    fn run(&self, view: &View) -> Result<DescribeResponse, Refusal> {
        let description = match self.lease_id {
            0 => view.session_description(SessionId::new(self.session_id)),
            lease_id => view.lease_description(lease_id),
        };
        description.map_err(to_refusal)
    }
}

type PendingRenewal<R> = oneshot::Receiver<Result<R, Refusal>>;

/// Responds in the order of the requests, while several renewals are in flight. A session that
/// does not exist gets a normal response; an error that ends the stream concerns all its sessions.
async fn keep_alive<Q, R, F>(
    mut requests: impl Stream<Item = Result<Q, Refusal>> + Unpin,
    renew: impl Fn(Q) -> F,
    renewals: Arc<Budget>,
    tenant: Tenant,
    queue: Queue<R>,
) -> Result<(), Refusal>
where
    R: Send + 'static,
    F: Future<Output = Result<R, Refusal>> + Send + 'static,
{
    let (in_flight, mut pending) = mpsc::channel::<PendingRenewal<R>>(RENEWALS_MAX);
    let read_requests = async move {
        while let Some(request) = requests.next().await {
            let Ok(permit) = in_flight.reserve().await else { break };
            let (response, receiver) = oneshot::channel();
            let renewal = renew(request?);
            let of_node = renewals.acquire(tenant).await;
            tokio::spawn(async move {
                let _stream_ended = response.send(renewal.await);
                drop(of_node);
            });
            permit.send(receiver);
        }
        drop(in_flight);
        Ok(())
    };
    let send_responses = async move {
        while let Some(response) = pending.recv().await {
            let response = response.await.unwrap_or_else(|_| {
                Err(refusal(Reason::Internal, "the result of a renewal was lost"))
            });
            if queue.send(response?).await.is_err() {
                break;
            }
        }
        Ok(())
    };
    // The first error ends both futures.
    tokio::try_join!(read_requests, send_responses).map(|_| ())
}

fn checked(request: KeepAliveRequest) -> Result<KeepAliveRequest, Refusal> {
    let named = [request.session_id != 0, request.lock.is_some(), request.instance.is_some()];
    if named.into_iter().filter(|is_set| *is_set).count() > 1 {
        return Err(invalid("set only one of `session_id`, `lock` and `instance`"));
    }
    if request.encoded_len() > RENEWAL_BYTES_MAX {
        return Err(invalid("the renewal has a name that is too long for a lock or an instance"));
    }
    Ok(request)
}

async fn renew(
    api: Arc<Api>,
    call: Arc<Call>,
    request: KeepAliveRequest,
) -> Result<KeepAliveResponse, Refusal> {
    let deadline = Some(tokio::time::Instant::now() + DEADLINE_DEFAULT);
    let call = Call { deadline, ..Call::clone(&call) };
    let session_id = request.session_id;
    let renewed = if let Some(lock) = request.lock {
        api.renew_lock(lock, call).await.map(|renewed| renewed.ttl)
    } else if let Some(instance) = request.instance {
        api.renew_instance(instance, call).await.map(|renewed| renewed.ttl)
    } else {
        renew_session(&api, &request, &call).await.map(|ttl| ttl.try_into().ok())
    };
    match renewed {
        Ok(ttl) => Ok(KeepAliveResponse { session_id, ttl, ..Default::default() }),
        Err(refusal) if concerns_one_renewal(refusal.reason()) => {
            let error = RenewalError {
                code: code(refusal.reason()).into(),
                reason: reason_name(refusal.reason()).to_owned(),
                message: refusal.message,
            };
            Ok(KeepAliveResponse { session_id, ttl: None, expired: true, error: Some(error) })
        }
        Err(refusal) => Err(refusal),
    }
}

/// Whether the other renewals of a stream may succeed after this refusal.
const fn concerns_one_renewal(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::SessionNotFound
            | Reason::WrongFencingToken
            | Reason::InstanceNotFound
            | Reason::InstanceReplaced
            | Reason::PermissionDenied
            | Reason::InvalidArgument
    )
}

async fn renew_session(
    api: &Api,
    request: &KeepAliveRequest,
    call: &Call,
) -> Result<Duration, Refusal> {
    let session = SessionId::new(request.session_id);
    let gone = || {
        let message = format!("session {session} has expired or was closed; open a new one");
        refusal(Reason::SessionNotFound, message)
    };
    let may_use = |view: &View| -> Result<_, Refusal> {
        let view = api.authorized_view(view.clone(), call, request)?;
        let may = view.may_renew(session).map_err(to_refusal)?;
        // The leader knows sessions that this node does not yet, but not their users.
        Ok(may.or(view.viewer().is_some_and(|rights| !rights.is_restricted()).then_some(true)))
    };
    let mut may = api.node.read(call.deadline, may_use).await?;
    if may.is_none() {
        api.barrier(call.deadline).await?;
        may = api.node.read(call.deadline, may_use).await?;
    }
    if may != Some(true) {
        return Err(gone());
    }
    api.unless_ended(api.node.renew(session, call.deadline).await)?.ok_or_else(gone)
}
