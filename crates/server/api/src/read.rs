//! Reads of the replicated state that have one response. Any node can serve them.

mod intact;
pub(crate) mod large;
mod restored;
pub(crate) mod views;

use std::{any::Any, pin::pin, sync::Arc};

use bytes::Bytes;
use prost::Message as _;

use crate::{
    admission::Arrival,
    auth::principal::Principal,
    call::Call,
    forward::{self, AnyResponse, FORWARDED_BYTES_MAX, Forwardable, ReadSource},
    limits::overload::is_rejection,
    node::{Api, invalid},
    operation::{Class, Kind, Operation, Permission},
    peers::Pending,
};
use quorate_proto::{
    Unary,
    command::v1::{Reason, Refusal},
    discovery::v1 as discovery,
    kept::kept,
    lock::v1 as lock,
    refusal,
};
use quorate_replica::{Needs, awaits_repair};
use quorate_runtime::boxed;
use quorate_state_machine::{Requires, View};
use quorate_types::{Duration, NodeId};

/// A request that is answered from one view of the state.
pub trait Read: Unary<Response: 'static> + Listed + Requires + Default + 'static {
    /// Checks the request before the state is read.
    ///
    /// # Errors
    /// If the request is invalid in any state, or is refused as a list.
    fn check(&self, _call: &Call) -> Result<(), Refusal> {
        Ok(())
    }

    /// Whether the request reads so few rows that it needs no thread of its own.
    fn is_short(&self) -> bool {
        false
    }

    /// The revision of keys without which a state refuses the request; 0 if any state answers.
    fn required_revision(&self) -> u64 {
        0
    }

    /// Reads the response.
    ///
    /// # Errors
    /// The refusal in this state.
    fn run(&self, view: &View) -> Result<Self::Response, Refusal>;

    /// As [`Read::run`], if the request reads so few rows in this state that it needs no thread.
    fn run_short(&self, view: &View) -> Option<Result<Self::Response, Refusal>> {
        self.is_short().then(|| self.run(view))
    }

    /// The materialized views for which the read waits after `VIEW_BEHIND`, and their position.
    fn awaited_views(&self) -> (&[String], u64) {
        (&[], 0)
    }

    /// Adds what the serving node knows beside its state.
    fn complete(_response: &mut Self::Response, _api: &Api) {}
}

/// A request in the generated list of reads.
pub trait Listed {
    /// Whether the caller accepts this node's state without a check that it is current.
    fn is_stale(&self) -> bool;

    /// The same request without `stale`.
    #[must_use]
    fn to_linearizable(&self) -> Self;
}

/// A [`Read`] of any type. With it, the steps of a read are compiled once and not for each request.
trait AnyRead: Any + Forwardable + Requires {
    fn is_stale(&self) -> bool;
    fn to_linearizable(&self) -> Box<dyn Forwardable>;
    fn required_revision(&self) -> u64;
    fn run(&self, view: &View) -> Result<AnyResponse, Refusal>;
    fn run_short(&self, view: &View) -> Option<Result<AnyResponse, Refusal>>;
    fn awaited_views(&self) -> (&[String], u64);
    fn completed(&self, response: AnyResponse, api: &Api) -> AnyResponse;
    fn response_bytes(&self, response: &AnyResponse) -> usize;
}

impl<R: Read> AnyRead for R {
    fn is_stale(&self) -> bool {
        Listed::is_stale(self)
    }

    fn to_linearizable(&self) -> Box<dyn Forwardable> {
        Box::new(Listed::to_linearizable(self))
    }

    fn required_revision(&self) -> u64 {
        Read::required_revision(self)
    }

    fn run(&self, view: &View) -> Result<AnyResponse, Refusal> {
        Ok(Box::new(Read::run(self, view)?))
    }

    fn run_short(&self, view: &View) -> Option<Result<AnyResponse, Refusal>> {
        let result = Read::run_short(self, view)?;
        Some(result.map(|response| Box::new(response) as AnyResponse))
    }

    fn awaited_views(&self) -> (&[String], u64) {
        Read::awaited_views(self)
    }

    fn completed(&self, mut response: AnyResponse, api: &Api) -> AnyResponse {
        R::complete(response.downcast_mut().expect("this request has returned it"), api);
        response
    }

    fn response_bytes(&self, response: &AnyResponse) -> usize {
        response.downcast_ref::<R::Response>().expect("this request has returned it").encoded_len()
    }
}

/// A request without the field `stale` is always linearizable.
macro_rules! is_stale {
    ($request:expr) => {
        $request.stale
    };
    ($request:expr, linearizable) => {
        false
    };
}

macro_rules! to_linearizable {
    ($request:expr) => {{
        let mut request = Clone::clone($request);
        request.stale = false;
        request
    }};
    ($request:expr, linearizable) => {
        Clone::clone($request)
    };
}

macro_rules! reads {
    ($($request:ty $(: $always:tt)?,)*) => {
        $(impl Listed for $request {
            fn is_stale(&self) -> bool {
                is_stale!(self $(, $always)?)
            }

            fn to_linearizable(&self) -> Self {
                to_linearizable!(self $(, $always)?)
            }
        })*

        impl Api {
            async fn read_named(&self, name: &str, request: Bytes, call: Call) -> Result<Bytes, Refusal> {
                $(if name == <$request>::METHOD.path {
                    return boxed(self.read_encoded::<$request>(request, call)).await;
                })*
                boxed(self.renew_named(name, request, call)).await
            }
        }
    };
}

include!("../generated/reads.rs");

/// Any read that another node forwards.
static FORWARDED: Operation =
    Operation::new("forwarded read", Kind::Read, Class::Keys, Permission::OfRequest);

impl Api {
    /// Serves a read. Unless it is stale, the response includes everything that was acknowledged
    /// before the call. If this node cannot confirm that in time, or its rows are damaged, another node
    /// serves the read.
    ///
    /// # Errors
    /// The refusal of the request, `NO_QUORUM`, or `DEADLINE_EXCEEDED`.
    pub async fn read<R: Read>(&self, request: R, call: Call) -> Result<R::Response, Refusal> {
        request.check(&call)?;
        let response = self.read_within_memory(Arc::new(request), &call).await?;
        Ok(*response.downcast().expect("a request gets a response of its own type"))
    }

    /// Reads again if there is no memory for the response. So a read that waits holds none.
    async fn read_within_memory(
        &self,
        request: Arc<dyn AnyRead>,
        call: &Call,
    ) -> Result<AnyResponse, Refusal> {
        let mut memory = None;
        loop {
            let response = self.read_any(&request, call).await?;
            let bytes = request.response_bytes(&response);
            if memory.is_some() || !call.lacks_memory_for(bytes) {
                return Ok(response);
            }
            drop(response);
            memory = Some(boxed(call.wait_for_memory(bytes)).await?);
        }
    }

    async fn read_any(
        &self,
        request: &Arc<dyn AnyRead>,
        call: &Call,
    ) -> Result<AnyResponse, Refusal> {
        if call.origins.is_some() && self.may_be_lost(&**request, call) {
            boxed(self.check_numbers(&kept(&**request), &**request, call)).await?;
        }
        if !request.is_stale() {
            // The local read keeps waiting if this node's state has stalled, because another node
            // responds.
            let local = pin!(self.catch_up(call.deadline, Needs::Leader));
            let source = forward::find(&*self.peer_reads, &**request, call, local).await;
            if let ReadSource::Peer(response) =
                source.map_err(|why| self.refused_by_peer(call, why))?
            {
                return Ok(response);
            }
        } else {
            self.try_to_reach(request.required_revision()).await;
        }
        let view = self.authorized_view(self.node.view(), call, &**request);
        let result = match view.as_ref().ok().and_then(|view| request.run_short(view)) {
            Some(result) => {
                drop(view);
                result.map(|response| request.completed(response, self))
            }
            None => boxed(self.read_on_thread(view, request, call)).await,
        };
        match result {
            Ok(response) => Ok(response),
            Err(refusal) => boxed(self.read_again(request, refusal, call)).await,
        }
    }

    /// Serves a read that has met damage or a materialized view that is behind. Returns other refusals.
    async fn read_again(
        &self,
        request: &Arc<dyn AnyRead>,
        mut refusal: Refusal,
        call: &Call,
    ) -> Result<AnyResponse, Refusal> {
        loop {
            let reason = refusal.reason();
            let result = if awaits_repair(&refusal) {
                self.read_damaged(request, refusal, call).await
            } else if reason == Reason::ViewBehind {
                let (names, min_position) = request.awaited_views();
                let view = self.await_views(names, min_position, &**request, call).await?;
                match request.run_short(&view) {
                    Some(result) => result.map(|response| request.completed(response, self)),
                    None => self.read_on_thread(Ok(view), request, call).await,
                }
            } else {
                return Err(refusal);
            };
            // Damage and a lagging view can follow each other. The same reason twice is final.
            match result {
                Err(next) if next.reason() != reason => refusal = next,
                result => return result,
            }
        }
    }

    async fn read_on_thread(
        &self,
        view: Result<View, Refusal>,
        request: &Arc<dyn AnyRead>,
        call: &Call,
    ) -> Result<AnyResponse, Refusal> {
        let shared = Arc::clone(request);
        let response = self.reads.run(call.tenant, view?, move |view| shared.run(view)).await?;
        Ok(request.completed(response, self))
    }

    /// Serves a read that has met damage: by another node, or here after the repair if that is sooner.
    async fn read_damaged(
        &self,
        request: &Arc<dyn AnyRead>,
        refusal: Refusal,
        call: &Call,
    ) -> Result<AnyResponse, Refusal> {
        if matches!(call.principal, Principal::Forwarded(..)) {
            // The sender has other nodes to ask, so it does not wait.
            return Err(self.node.start_repair(refusal));
        }
        let local = async {
            self.node.await_repair(refusal, call.deadline).await?;
            let view = || self.authorized_view(self.node.view(), call, &**request);
            let attempt = || self.read_on_thread(view(), request, call);
            self.node.retry_after_repair(call.deadline, attempt).await
        };
        // The state of another node may be older than what this one has shown to the caller.
        let forwarded = request.to_linearizable();
        tokio::select! {
            biased;
            response = local => response,
            response = forward::ask_peers(&*self.peer_reads, &*forwarded, call) => {
                response.map_err(|refusal| self.refused_by_peer(call, refusal))
            }
        }
    }

    /// Reports a denial here, because the node that has decided it does not know the client's address.
    fn refused_by_peer(&self, call: &Call, refusal: Refusal) -> Refusal {
        let user = call.rights.as_ref().map_or("", |rights| rights.user());
        self.auth.refused(user, call.label(), refusal)
    }

    /// Admits and serves a read that another node has forwarded for its client, through
    /// [`PeerReads`](crate::PeerReads).
    ///
    /// # Errors
    /// As [`Api::read`]; `NOT_LEADER` if this node would have to forward it too, or its state differs.
    pub fn read_for<'a>(
        &'a self,
        from: NodeId,
        client: Principal,
        name: &'a str,
        request: Bytes,
        timeout: Duration,
    ) -> Pending<'a, Result<Bytes, Refusal>> {
        // Boxed here, so that all reads are compiled in this crate, and not again in each front end.
        boxed(self.serve_forwarded(from, client, name, request, timeout))
    }

    async fn serve_forwarded(
        &self,
        from: NodeId,
        client: Principal,
        name: &str,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Refusal> {
        if request.len() > FORWARDED_BYTES_MAX {
            return Err(invalid(format!(
                "a forwarded read has at most {FORWARDED_BYTES_MAX} bytes"
            )));
        }
        if self.node.state_difference().is_some() {
            return Err(refusal(
                Reason::NotLeader,
                "the state of the fallback node differs from the others",
            ));
        }
        let (admitted, ticket) = self.admission().admit(Arrival {
            operation: &FORWARDED,
            principal: Principal::Forwarded(from, client.into()),
            connection: None,
            timeout: Some(timeout),
        })?;
        let call = self.authenticate(admitted).await?;
        ticket.run(boxed(self.read_named(name, request, call)), is_rejection).await?
    }

    async fn read_encoded<R: Read>(&self, request: Bytes, call: Call) -> Result<Bytes, Refusal> {
        Ok(self.read(decoded::<R>(request)?, call).await?.encode_to_vec().into())
    }

    async fn renew_named(&self, name: &str, request: Bytes, call: Call) -> Result<Bytes, Refusal> {
        if name == lock::RenewRequest::METHOD.path {
            Ok(self.renew_lock(decoded(request)?, call).await?.encode_to_vec().into())
        } else if name == discovery::RenewRequest::METHOD.path {
            Ok(self.renew_instance(decoded(request)?, call).await?.encode_to_vec().into())
        } else {
            Err(invalid(format!("{name:.200?} is not a read that can be forwarded")))
        }
    }

    /// The result of `local`, or that of another node if it is sooner. Both may serve the request.
    pub(crate) async fn here_or_at_peer<R: Unary<Response: 'static>>(
        &self,
        request: &R,
        call: &Call,
        local: impl Future<Output = Result<R::Response, Refusal>>,
    ) -> Result<R::Response, Refusal> {
        let mut result = None;
        let local = async {
            result = Some(local.await);
            Ok(())
        };
        let source = forward::find(&*self.peer_reads, request, call, local).await;
        match source.map_err(|why| self.refused_by_peer(call, why))? {
            ReadSource::Local => result.expect("this node has served it"),
            ReadSource::Peer(response) => {
                Ok(*response.downcast().expect("a request gets a response of its own type"))
            }
        }
    }
}

fn decoded<R: prost::Message + Default>(request: Bytes) -> Result<R, Refusal> {
    R::decode(request).map_err(|error| invalid(error.to_string()))
}
