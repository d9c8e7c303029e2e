//! Shared code of the handlers: proposing commands and reading the state.

use std::sync::Arc;

use prost::Message;
use tokio::{join, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::services::{
    gate::Call,
    joining,
    peer_reads::{self, PeerReads, ReadSource},
    reads::Reads,
};
use quorate_metrics::Subject;
use quorate_proto::{
    command::v1::{Reason, Refusal, command, outcome},
    refusal,
    status::from_refusal,
};
use quorate_replica::{Directory, Handle, Needs, from_store_error, streaming::Terms};
use quorate_state_machine as machine;
use quorate_state_machine::{Decision, Keyspace, View, store::StoreError};
use quorate_types::{Duration, NodeId, Revision, SessionId};

/// The node that a service answers for.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) node: Handle,
    pub(crate) drain: CancellationToken,
    /// Where to send reads that this node cannot serve.
    pub(crate) peer_reads: Option<Arc<dyn PeerReads>>,
    /// Runs reads that may take long.
    pub(crate) reads: Reads,
}

impl Context {
    /// Validates and proposes a command, and waits for its outcome.
    pub(crate) async fn change(
        &self,
        op: command::Op,
        call: &Call,
    ) -> Result<outcome::Result, Status> {
        machine::validate(&op).map_err(from_refusal)?;
        joining::admit(&self.node).map_err(|refusal| self.refused(refusal))?;
        about(machine::properties(&op).subject);
        let outcome =
            self.node.propose(op, call.deadline).await.map_err(|refusal| self.refused(refusal))?;
        match outcome.result {
            Some(outcome::Result::Refusal(refusal)) => Err(from_refusal(refusal)),
            Some(result) => Ok(result),
            None => Err(Status::internal("the state machine returned no result")),
        }
    }

    /// A view of the state: the local one, or one that includes everything acknowledged before the
    /// call.
    pub(crate) async fn view(&self, stale: bool, call: &Call) -> Result<View, Status> {
        if !stale {
            self.barrier(call.deadline).await?;
        }
        Ok(self.node.view())
    }

    /// The source of a unary read's response: this node's state, or the response of another node
    /// if this one cannot confirm in time that its state is current.
    pub(crate) async fn find<A: Message + Default>(
        &self,
        request: &impl Message,
        stale: bool,
        call: &Call,
    ) -> Result<ReadSource<A>, Status> {
        match (&self.peer_reads, call.method) {
            (Some(peer_reads), Some(method)) if method.any_node && !stale => {
                // It keeps waiting if this node's state has stalled, because another node answers.
                let here = async {
                    self.catch_up(call.deadline, Needs::Leader).await.map(|()| self.node.view())
                };
                peer_reads::find(&**peer_reads, method, request, call, here).await
            }
            _ => self.view(stale, call).await.map(ReadSource::Here),
        }
    }

    /// Renews the session of the object that `find` looks up in the state as of some moment after
    /// the call began. If the local state already has the session, it is renewed immediately,
    /// because catching up may take longer than the TTL.
    pub(crate) async fn renew(
        &self,
        call: &Call,
        find: impl Fn(&View) -> Result<Option<SessionId>, StoreError>,
    ) -> Result<Renewed, Status> {
        let find = |view: &View| find(view).map_err(|error| from_store_error(&error));
        let known = find(&self.node.view())?.filter(|session| !session.is_zero());
        let early = async {
            match known {
                Some(session) => Some(self.node.renew(session, call.deadline).await),
                None => None,
            }
        };
        let (view, early) = join!(self.view(false, call), early);
        let Some(session) = find(&view?)? else { return Ok(Renewed::Gone) };
        if session.is_zero() {
            return Ok(Renewed::WithoutSession);
        }
        let renewed = match early.filter(|_| known == Some(session)) {
            Some(renewed) => renewed,
            None => self.node.renew(session, call.deadline).await,
        };
        match renewed {
            Ok(ttl) => Ok(Renewed::For(ttl)),
            Err(refusal) if refusal.reason() == Reason::SessionNotFound => Ok(Renewed::Gone),
            Err(refusal) => Err(self.refused(refusal)),
        }
    }

    /// Waits until this node's state includes everything acknowledged before the call.
    pub(crate) async fn barrier(&self, deadline: Option<Instant>) -> Result<(), Status> {
        self.catch_up(deadline, Needs::CurrentState).await
    }

    /// The same, but the wait for the state ends only with the outages that `needs` names.
    async fn catch_up(&self, deadline: Option<Instant>, needs: Needs) -> Result<(), Status> {
        let index =
            self.node.read_index(deadline).await.map_err(|refusal| self.refused(refusal))?;
        // The usual case does without the subscription to outages.
        if self.node.feed().head().index >= index {
            return Ok(());
        }
        let applied = self.node.outages().guard(needs, self.node.wait_applied(index, deadline));
        applied.await.flatten().map_err(|refusal| self.refused(refusal))
    }

    /// Converts a refusal by the node to a status, and adds the leader's address if it names the
    /// leader.
    pub(crate) fn refused(&self, refusal: Refusal) -> Status {
        refused(self.node.directory(), refusal)
    }

    /// The conditions on which the server ends a stream of this call.
    pub(crate) fn terms(&self, call: Call) -> Terms {
        Terms {
            drain: self.drain.clone(),
            outages: self.node.outages(),
            needs: call.method.map_or(Needs::CurrentState, |method| method.needs),
            deadline: call.deadline,
            memory: call.queued_bytes(),
            permit: call.permit,
            metrics: self.node.metrics().clone(),
        }
    }
}

/// The result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewed {
    /// The session is valid for this long, counted from before the call.
    For(Duration),
    /// The object is not bound to a session and needs no renewal.
    WithoutSession,
    /// The object or its session no longer exists.
    Gone,
}

/// Records the subject of the request for the log of slow requests.
pub(crate) fn about(name: &[u8]) {
    quorate_metrics::note(|trace| trace.subject = Subject::new(name));
}

/// Adds the address of the leader that a refusal names, if it is known.
fn refused(directory: &Directory, mut refusal: Refusal) -> Status {
    let leader = refusal.metadata.get("leader_id").and_then(|id| id.parse().ok());
    let leader = leader.map(NodeId::new);
    if let Some(address) = leader.and_then(|leader| directory.client_address_of(leader)) {
        refusal = refusal.with("leader_address", address);
    }
    from_refusal(refusal)
}

/// Extracts the result variant that belongs to a command.
macro_rules! expect_result {
    ($result:expr, $variant:ident) => {
        match $result {
            quorate_proto::command::v1::outcome::Result::$variant(response) => {
                Ok(tonic::Response::new(response))
            }
            _ => {
                Err(tonic::Status::internal("the state machine returned a result of another kind"))
            }
        }
    };
}
pub(crate) use expect_result;

/// The state to answer a unary read from; returns early with another node's response if there is
/// one.
macro_rules! view_here {
    ($context:expr, $request:expr, $call:expr) => {
        match $context.find($request, $request.stale, $call).await? {
            $crate::services::peer_reads::ReadSource::Here(view) => view,
            $crate::services::peer_reads::ReadSource::Peer(answer) => {
                return Ok(tonic::Response::new(answer));
            }
        }
    };
}
pub(crate) use view_here;

/// The response of a read, or the status of its refusal or error.
pub(crate) fn answer<T>(read: Decision<T>) -> Result<T, Status> {
    read.map_err(|error| from_store_error(&error))?.map_err(from_refusal)
}

/// The newest revision of a part of the keyspace.
pub(crate) fn revision(view: &View, keyspace: Keyspace) -> Result<Revision, Status> {
    Ok(view.head().map_err(|error| from_store_error(&error))?.revision_of(keyspace))
}

/// The status for an invalid request.
pub(crate) fn invalid(sentence: impl Into<String>) -> Status {
    from_refusal(refusal(Reason::InvalidArgument, sentence))
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use quorate_proto::status::to_refusal;
    use quorate_types::Incarnation;

    #[test]
    fn a_refusal_that_names_the_leader_gets_its_address() {
        let incarnation = Incarnation::new(Uuid::nil());
        let directory = Directory::new(
            NodeId::new(1),
            incarnation,
            String::new(),
            String::new(),
            None,
            Default::default(),
        );
        directory.learn(NodeId::new(2), |peer| peer.client_address = "h2:7001".to_owned());
        let address = |leader: u64| {
            let refusal = refusal(Reason::NotLeader, "elsewhere").with("leader_id", leader);
            let status = refused(&directory, refusal);
            to_refusal(&status).unwrap().metadata.get("leader_address").cloned()
        };
        assert_eq!(address(2).as_deref(), Some("h2:7001"));
        assert_eq!(address(3), None);
    }
}
