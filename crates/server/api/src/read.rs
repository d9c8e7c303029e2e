//! Reads of the replicated state that have one response. Any node can serve them.

use bytes::Bytes;
use prost::Message as _;

use crate::{
    admission::Arrival,
    auth::principal::Principal,
    call::Call,
    forward::{self, FORWARDED_BYTES_MAX, ReadSource},
    limits::overload::is_rejection,
    node::{Api, invalid},
    operation::{Class, Kind, Operation, Permission},
};
use quorate_proto::{Unary, command::v1::Refusal};
use quorate_replica::Needs;
use quorate_state_machine::{Requires, View};
use quorate_types::{Duration, NodeId};

/// A request that is answered from one view of the state.
pub trait Read: Unary<Response: 'static> + Listed + Requires + Default + 'static {
    /// Checks the request before the state is read.
    ///
    /// # Errors
    /// If the request is invalid in any state, or is shed.
    fn check(&self, _call: &Call) -> Result<(), Refusal> {
        Ok(())
    }

    /// Whether the request reads so few rows that it needs no thread of its own.
    fn is_short(&self) -> bool {
        false
    }

    /// Reads the response.
    ///
    /// # Errors
    /// The refusal in this state.
    fn run(&self, view: &View) -> Result<Self::Response, Refusal>;

    /// Adds what the serving node knows beside its state.
    fn complete(_response: &mut Self::Response, _api: &Api) {}
}

/// A request in the generated list of reads.
pub trait Listed {
    /// Whether the caller accepts this node's state without a check that it is current.
    fn is_stale(&self) -> bool;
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

macro_rules! reads {
    ($($request:ty $(: $always:tt)?,)*) => {
        $(impl Listed for $request {
            fn is_stale(&self) -> bool {
                is_stale!(self $(, $always)?)
            }
        })*

        impl Api {
            async fn read_named(&self, name: &str, request: Bytes, call: Call) -> Result<Bytes, Refusal> {
                $(if name == <$request>::METHOD.path {
                    return Box::pin(self.read_encoded::<$request>(request, call)).await;
                })*
                Err(invalid(format!("{name:.200?} is not a read that can be forwarded")))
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
    /// before the call. If this node cannot confirm that in time, another node serves the read.
    ///
    /// # Errors
    /// The refusal of the request, `NO_QUORUM`, or `DEADLINE_EXCEEDED`.
    pub async fn read<R: Read>(&self, request: R, call: Call) -> Result<R::Response, Refusal> {
        request.check(&call)?;
        if !request.is_stale() {
            // The local read keeps waiting if this node's state has stalled, because another node
            // responds.
            let local = self.catch_up(call.deadline, Needs::Leader);
            let source = forward::find(&*self.peer_reads, &request, &call, local).await;
            // The node that denies a forwarded read does not know the client's address.
            let source = source.map_err(|refusal| {
                let user = call.rights.as_ref().map_or("", |rights| rights.user());
                self.auth.refused(user, call.label(), refusal)
            })?;
            if let ReadSource::Peer(response) = source {
                return Ok(response);
            }
        }
        let view = self.authorized_view(self.node.view(), &call, &request)?;
        let mut response = if request.is_short() {
            request.run(&view)?
        } else {
            self.reads.run(call.tenant, view, move |view| request.run(view)).await?
        };
        R::complete(&mut response, self);
        Ok(response)
    }

    /// Admits and serves a read that another node has forwarded for its client, through
    /// [`PeerReads`](crate::PeerReads).
    ///
    /// # Errors
    /// As [`Api::read`]; `NOT_LEADER` if this node would have to forward it too.
    pub async fn read_for(
        &self,
        (from, client): (NodeId, Principal),
        name: &str,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Refusal> {
        if request.len() > FORWARDED_BYTES_MAX {
            return Err(invalid(format!(
                "a forwarded read has at most {FORWARDED_BYTES_MAX} bytes"
            )));
        }
        let (admitted, ticket) = self.admission().admit(Arrival {
            operation: &FORWARDED,
            principal: Principal::Forwarded(from, client.into()),
            connection: None,
            timeout: Some(timeout),
        })?;
        let call = self.authenticate(admitted).await?;
        ticket.run(Box::pin(self.read_named(name, request, call)), is_rejection).await?
    }

    async fn read_encoded<R: Read>(&self, request: Bytes, call: Call) -> Result<Bytes, Refusal> {
        let request = R::decode(request).map_err(|error| invalid(error.to_string()))?;
        Ok(self.read(request, call).await?.encode_to_vec().into())
    }
}
