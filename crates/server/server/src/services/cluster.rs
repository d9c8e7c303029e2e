//! `quorate.cluster.v1.ClusterService`: status and administration of the cluster.

use std::sync::Arc;

use tokio::{task::JoinSet, time::Instant};
use tonic::{Request, Response, Status};

use crate::activity::Activity;
use crate::services::{
    backup::Saves,
    call::{Context, expect_result, view_here},
    gate::Call,
    lab::Lab,
    peer::PeerTransport,
};
use quorate_proto::{
    cluster::v1::{
        AddMemberRequest, AddMemberResponse, ListMembersRequest, ListMembersResponse, MemberState,
        NodeStatus, ObserveRequest, ObserveResponse, PromoteMemberRequest, PromoteMemberResponse,
        RemoveMemberRequest, RemoveMemberResponse, RepairTimeRequest, RepairTimeResponse,
        ReplaceMemberRequest, ReplaceMemberResponse, SaveSnapshotRequest, SaveSnapshotResponse,
        ScrubRequest, ScrubResponse, SetPriorityRequest, SetPriorityResponse, StateHashRequest,
        StateHashResponse, StatusRequest, StatusResponse, TransferLeadershipRequest,
        TransferLeadershipResponse, cluster_service_server::ClusterService,
    },
    command::v1::{AdvanceTime, Reason, Refusal, command::Op},
    refusal,
    status::from_refusal,
};
use quorate_replica::{Needs, Peer, ScrubPeers, from_store_error, streaming::Updates};
use quorate_state_machine as machine;
use quorate_types::{Duration, LogTime, NodeId, Revision};

/// The time limit for a node's status.
const PATIENCE: Duration = Duration::from_secs(1);

/// The maximum number of repairs of log time per request. In an idle log, only the first repair
/// shows how far log time is ahead.
const REPAIRS_MAX: u32 = 3;

/// Requests the status of other nodes.
pub(crate) trait Peers: Send + Sync + 'static {
    /// Returns the status of a node as reported by that node.
    ///
    /// # Errors
    /// Why there was no response before the deadline.
    fn node_status(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> impl Future<Output = Result<NodeStatus, String>> + Send;
}

impl Peers for PeerTransport {
    async fn node_status(&self, node: NodeId, deadline: Instant) -> Result<NodeStatus, String> {
        Self::node_status(self, node, deadline).await
    }
}

/// The service on one node.
#[derive(Debug)]
pub(crate) struct Cluster<P> {
    context: Context,
    peers: Arc<P>,
    saves: Saves,
    activity: Arc<Activity>,
    lab: Option<Lab>,
}

impl<P> Cluster<P> {
    pub(crate) fn new(
        context: Context,
        peers: Arc<P>,
        activity: Arc<Activity>,
        lab: Option<Lab>,
    ) -> Self {
        Self { context, peers, saves: Saves::default(), activity, lab }
    }
}

impl<P: Peers> Cluster<P> {
    /// The status of every node, ordered by id.
    async fn nodes(&self, deadline: Option<Instant>) -> Vec<NodeStatus> {
        let local = self.context.node.status();
        let directory = self.context.node.directory();
        let known = directory.peers();
        let others = known
            .iter()
            .filter(|(id, _)| id.value() != local.node_id && !directory.is_removed(**id))
            .map(|(id, peer)| (*id, peer.clone()));
        let mut nodes = ask(&self.peers, others, deadline).await;
        nodes.push(local);
        nodes.sort_by_key(|node| node.node_id);
        nodes
    }

    /// Refuses a change that stops a voter if the others could not continue without it. `successor`
    /// is the peer address in a request to replace the voter.
    async fn check_majority_without(
        &self,
        node_id: u64,
        successor: Option<&str>,
        call: &Call,
    ) -> Result<(), Status> {
        let view = self.context.view(false, call).await?;
        let roster = view.roster().map_err(|error| from_store_error(&error))?;
        let voters = roster.members().filter(|member| member.state() == MemberState::Voter);
        let (leaving, rest): (Vec<u64>, Vec<u64>) =
            voters.map(|member| member.node_id).partition(|id| *id == node_id);
        // The command itself refuses to remove the last voter.
        if leaving.is_empty() || rest.is_empty() {
            return Ok(());
        }
        if let Some(address) = successor {
            let old = roster.get(NodeId::new(node_id));
            let is_freed = address.is_empty() || old.is_some_and(|old| old.peer_address == address);
            // The command itself refuses to free the address of one of two voters.
            if !is_freed || rest.len() < 2 {
                return Ok(());
            }
        }
        // A replaced voter counts in quorums until its successor has caught up.
        let voters = rest.len() + usize::from(successor.is_some());
        let lacks_majority = |silent: &[u64]| (rest.len() - silent.len()) * 2 <= voters;
        // A node whose disk hangs still responds, so each must apply a new entry.
        self.context.change(Op::AdvanceTime(AdvanceTime {}), call).await?;
        let index = self
            .context
            .view(true, call)
            .await?
            .head()
            .map_err(|error| from_store_error(&error))?
            .index;
        let me = self.context.node.directory().node_id.value();
        let mut silent: Vec<u64> = rest.iter().copied().filter(|id| *id != me).collect();
        let until = Instant::now() + 2 * PATIENCE;
        while lacks_majority(&silent) && Instant::now() < until {
            tokio::time::sleep_until(Instant::now() + PATIENCE / 20).await;
            let others: Vec<_> =
                silent.iter().map(|id| (NodeId::new(*id), Peer::default())).collect();
            let answers = ask(&self.peers, others.into_iter(), call.deadline).await;
            let behind = answers
                .iter()
                .filter(|it| it.applied_index < index.value() || !it.problem.is_empty());
            silent = behind.map(|it| it.node_id).collect();
        }
        let Some(first) = silent.iter().min().filter(|_| lacks_majority(&silent)) else {
            return Ok(());
        };
        let message = format!(
            "without node {node_id}, only {} of {voters} voters would respond: start, replace or remove \
             node {first} first",
            rest.len() - silent.len(),
        );
        Err(from_refusal(refusal(Reason::MembershipConflict, message).with("node_id", node_id)))
    }
}

#[tonic::async_trait]
impl<P: Peers + ScrubPeers> ClusterService for Cluster<P> {
    async fn status(
        &self,
        mut request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let call = Call::of(&mut request);
        let local = self.context.node.status();
        let (node_id, leader_id, term) = (local.node_id, local.leader_id, local.term);
        let nodes =
            if request.into_inner().local { vec![local] } else { self.nodes(call.deadline).await };
        let cluster_id = self.context.node.directory().cluster_id();
        let cluster_id = cluster_id.map(|id| id.to_string()).unwrap_or_default();
        Ok(Response::new(StatusResponse { cluster_id, node_id, leader_id, term, nodes }))
    }

    async fn observe(
        &self,
        _: Request<ObserveRequest>,
    ) -> Result<Response<ObserveResponse>, Status> {
        let mut seen = self.context.node.observe().await;
        self.activity.report(&mut seen);
        if let Some(lab) = &self.lab {
            lab.report(&mut seen);
        }
        Ok(Response::new(seen))
    }

    async fn state_hash(
        &self,
        request: Request<StateHashRequest>,
    ) -> Result<Response<StateHashResponse>, Status> {
        let revision = Revision::new(request.into_inner().revision);
        let hash = self.context.reads.run_hash(self.context.node.view(), move |view| {
            view.state_hash(revision)
                .map_err(|error| from_store_error(&error))?
                .map_err(from_refusal)
        });
        let node_id = self.context.node.directory().node_id.value();
        Ok(Response::new(StateHashResponse { node_id, ..hash.await? }))
    }

    async fn list_members(
        &self,
        mut request: Request<ListMembersRequest>,
    ) -> Result<Response<ListMembersResponse>, Status> {
        let call = Call::of(&mut request);
        let view = view_here!(self.context, request.get_ref(), &call);
        let roster = view.roster().map_err(|error| from_store_error(&error))?;
        let mut members: Vec<_> = roster.members().cloned().collect();
        // While the old voters are needed too, a new one does not make up for the loss of one.
        let membership = roster.membership();
        for member in members.iter_mut().filter(|member| member.state() == MemberState::Voter) {
            if membership.is_joint() && !membership.outgoing.contains(&NodeId::new(member.node_id))
            {
                member.set_state(MemberState::CatchingUp);
            }
        }
        let leader_id = self.context.node.status().leader_id;
        Ok(Response::new(ListMembersResponse { members, leader_id }))
    }

    async fn add_member(
        &self,
        mut request: Request<AddMemberRequest>,
    ) -> Result<Response<AddMemberResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::AddMember(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, AddMember)
    }

    async fn remove_member(
        &self,
        mut request: Request<RemoveMemberRequest>,
    ) -> Result<Response<RemoveMemberResponse>, Status> {
        let call = Call::of(&mut request);
        self.check_majority_without(request.get_ref().node_id, None, &call).await?;
        let op = Op::RemoveMember(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, RemoveMember)
    }

    async fn replace_member(
        &self,
        mut request: Request<ReplaceMemberRequest>,
    ) -> Result<Response<ReplaceMemberResponse>, Status> {
        let call = Call::of(&mut request);
        let ReplaceMemberRequest { node_id, peer_address, .. } = request.get_ref();
        self.check_majority_without(*node_id, Some(peer_address), &call).await?;
        let op = Op::ReplaceMember(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, ReplaceMember)
    }

    async fn promote_member(
        &self,
        mut request: Request<PromoteMemberRequest>,
    ) -> Result<Response<PromoteMemberResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::PromoteMember(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, PromoteMember)
    }

    async fn set_priority(
        &self,
        mut request: Request<SetPriorityRequest>,
    ) -> Result<Response<SetPriorityResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::SetPriority(request.into_inner());
        expect_result!(self.context.change(op, &call).await?, SetPriority)
    }

    async fn scrub(&self, _: Request<ScrubRequest>) -> Result<Response<ScrubResponse>, Status> {
        let node = &self.context.node;
        let scrub = Box::pin(node.scrub(&self.peers));
        let report = node.outages().guard(Needs::CurrentState, scrub).await.flatten();
        report.map(Response::new).map_err(|refusal| self.context.refused(refusal))
    }

    type SaveSnapshotStream = Updates<SaveSnapshotResponse>;

    async fn save_snapshot(
        &self,
        mut request: Request<SaveSnapshotRequest>,
    ) -> Result<Response<Self::SaveSnapshotStream>, Status> {
        let call = Call::of(&mut request);
        self.saves.save(&self.context, request.get_ref(), call).await.map(Response::new)
    }

    async fn transfer_leadership(
        &self,
        mut request: Request<TransferLeadershipRequest>,
    ) -> Result<Response<TransferLeadershipResponse>, Status> {
        let call = Call::of(&mut request);
        let target = NodeId::new(request.into_inner().target_id);
        let target = (!target.is_zero()).then_some(target);
        let transferred = self.context.node.transfer(target, call.deadline).await;
        let (leader, term) = transferred.map_err(|refusal| match target {
            Some(target) if refusal.reason() == Reason::NotAVoter => {
                from_refusal(not_a_voter(target))
            }
            _ => self.context.refused(refusal),
        })?;
        let (leader_id, term) = (leader.value(), term.value());
        Ok(Response::new(TransferLeadershipResponse { leader_id, term }))
    }

    async fn repair_time(
        &self,
        mut request: Request<RepairTimeRequest>,
    ) -> Result<Response<RepairTimeResponse>, Status> {
        let call = Call::of(&mut request);
        let mut lead = Duration::ZERO;
        // The last entry of an idle log is old; this one has the current log time.
        self.context.change(Op::AdvanceTime(AdvanceTime {}), &call).await?;
        for _ in 0..REPAIRS_MAX {
            let view = self.context.view(false, &call).await?;
            let head = view.head().map_err(|error| from_store_error(&error))?;
            let nodes = self.nodes(call.deadline).await;
            let clock = |id: NodeId| {
                let node = nodes.iter().find(|node| node.node_id == id.value());
                let clock = node.and_then(|node| node.clock);
                clock.map_or(LogTime::ZERO, LogTime::from_timestamp)
            };
            let Some(repair) = machine::repair(&head, clock).map_err(from_refusal)? else { break };
            lead += Duration::from_millis(repair.offset_ms.saturating_sub(repair.expected_ms));
            self.context.change(Op::SetTimeOffset(repair), &call).await?;
        }
        let lead = prost_types::Duration::try_from(lead).ok();
        Ok(Response::new(RepairTimeResponse { lead }))
    }
}

fn not_a_voter(target: NodeId) -> Refusal {
    let sentence =
        format!("node {target} is not a voter of this cluster; `quorate status` lists the voters");
    refusal(Reason::NotAVoter, sentence)
}

/// Requests the status of all nodes concurrently; a node that does not respond is listed with the
/// reason.
async fn ask<P: Peers>(
    peers: &Arc<P>,
    nodes: impl Iterator<Item = (NodeId, Peer)>,
    deadline: Option<Instant>,
) -> Vec<NodeStatus> {
    let patience = Instant::now() + PATIENCE;
    let deadline = deadline.map_or(patience, |deadline| deadline.min(patience));
    let mut asked = JoinSet::new();
    for (id, peer) in nodes {
        let peers = Arc::clone(peers);
        asked.spawn(async move {
            let answer = tokio::time::timeout_at(deadline, peers.node_status(id, deadline));
            match answer.await {
                Ok(Ok(status)) => NodeStatus { reachable: true, ..status },
                Ok(Err(error)) => silent(id, peer, error),
                Err(_) => silent(id, peer, "no response in time".to_owned()),
            }
        });
    }
    asked.join_all().await
}

fn silent(id: NodeId, peer: Peer, error: String) -> NodeStatus {
    NodeStatus {
        node_id: id.value(),
        client_address: peer.client_address,
        peer_address: peer.peer_address,
        error,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 2 responds, node 3 refuses, node 4 hangs.
    struct Three;

    impl Peers for Three {
        async fn node_status(&self, node: NodeId, _: Instant) -> Result<NodeStatus, String> {
            match node.value() {
                2 => Ok(NodeStatus { node_id: 2, term: 7, ..Default::default() }),
                3 => Err("connection refused".to_owned()),
                _ => core::future::pending().await,
            }
        }
    }

    #[tokio::test]
    async fn a_node_that_does_not_answer_is_listed_with_the_reason() {
        let nodes = [2, 3, 4].map(|id| {
            let peer = Peer { peer_address: format!("h{id}:1"), ..Default::default() };
            (NodeId::new(id), peer)
        });
        let deadline = Some(Instant::now() + Duration::from_millis(50));
        let mut answers = ask(&Arc::new(Three), nodes.into_iter(), deadline).await;
        answers.sort_by_key(|node| node.node_id);
        assert!(answers[0].reachable && answers[0].term == 7 && answers[0].error.is_empty());
        assert!(!answers[1].reachable && answers[1].error == "connection refused");
        assert_eq!(answers[1].peer_address, "h3:1");
        assert!(!answers[2].reachable && answers[2].error.contains("in time"));
    }
}
