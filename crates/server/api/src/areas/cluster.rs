//! The cluster: its status, its members, its leader and its time.

use std::sync::Arc;

use tokio::{task::JoinSet, time::Instant};

use crate::{call::Call, node::Api, peers::Peers, read::Read};
use quorate_proto::{
    cluster::v1::{
        ListMembersRequest, ListMembersResponse, MemberState, NodeStatus, ObserveRequest,
        ObserveResponse, RepairTimeRequest, RepairTimeResponse, ScrubRequest, ScrubResponse,
        StateHashRequest, StateHashResponse, StatusRequest, StatusResponse,
        TransferLeadershipRequest, TransferLeadershipResponse,
    },
    command::v1::{AdvanceTime, Reason, RecordCall, Refusal, command::Op, record_call},
    refusal,
};
use quorate_replica::{Needs, Peer, to_refusal};
use quorate_state_machine::{self as machine, ApplyFailure, Rights, View};
use quorate_types::{Duration, LogTime, NodeId, Revision};

/// The time limit for a node's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of repairs of log time per request. In an idle log, only the first repair
/// shows how far log time is ahead.
const REPAIRS_MAX: u32 = 3;

/// How long the leader may take to accept a jump of the clocks.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The node that serves a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Responder {
    /// The cluster's id; 0 before it is founded.
    pub cluster_id: u128,
    /// The node's id.
    pub node_id: u64,
    /// The node's current term.
    pub term: u64,
}

/// A hash of the keys and their history. Nodes with the same two revisions have the same hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysHash {
    /// The hash.
    pub hash: u128,
    /// The revision of these keys.
    pub revision: u64,
    /// The compact revision; 0 before the first compaction.
    pub compact_revision: u64,
}

impl Api {
    /// Identifies this node. Cheap enough for each response.
    #[must_use]
    pub fn responder(&self) -> Responder {
        let directory = self.node.directory();
        Responder {
            cluster_id: directory.cluster_id().map_or(0, |id| id.uuid().as_u128()),
            node_id: directory.node_id.value(),
            term: self.node.term().value(),
        }
    }

    /// The newest revision of keys that this node has applied.
    #[must_use]
    pub fn applied_revision(&self) -> u64 {
        self.node.feed().head().kv_revision.value()
    }

    /// The hash of this node's keys at a revision; 0 is the newest.
    ///
    /// # Errors
    /// `COMPACTED` or `FUTURE_REVISION`.
    pub async fn hash_keys(&self, revision: u64, call: &Call) -> Result<KeysHash, Refusal> {
        // Hashes are comparable only on current nodes, but a node without a leader must respond
        // too.
        let timeout = Instant::now() + STATUS_TIMEOUT;
        let _ = self.barrier(Some(call.deadline.map_or(timeout, |at| at.min(timeout)))).await;
        let hash =
            move |view: &View| view.hash_of_keys(Revision::new(revision)).map_err(to_refusal);
        let (hash, newest, oldest) = self.scan_for_hash(call, hash).await?;
        Ok(KeysHash { hash, revision: newest.value(), compact_revision: oldest.value() })
    }

    /// The status of this node, or of all. One that does not respond is listed with the reason.
    ///
    /// # Errors
    /// Never fails; the signature matches that of the other operations.
    pub async fn status(
        &self,
        request: StatusRequest,
        call: Call,
    ) -> Result<StatusResponse, Refusal> {
        let mut nodes =
            if request.local { vec![self.node.status()] } else { self.nodes(call.deadline).await };
        let rights = self.rights(&call)?;
        if rights.is_restricted() {
            nodes.iter_mut().for_each(hide_names);
        }
        Ok(self.status_of(nodes, rights))
    }

    /// The status of the cluster with these nodes, which must be fit for the caller to see.
    pub(crate) fn status_of(&self, nodes: Vec<NodeStatus>, rights: Arc<Rights>) -> StatusResponse {
        let node_id = self.node.directory().node_id.value();
        let local = nodes.iter().find(|node| node.node_id == node_id);
        let (leader_id, term) = local.map_or((0, 0), |local| (local.leader_id, local.term));
        let mut view = self.node.view();
        if rights.is_restricted() {
            view = view.for_viewer(rights);
        }
        // A node with damaged rows must still report its status.
        let mut namespaces = view.namespaces(&Default::default()).unwrap_or_default().namespaces;
        self.node.mark_full(&mut namespaces);
        let namespaces_rejecting_events =
            namespaces.iter().filter(|namespace| namespace.rejects_events).count() as u32;
        let cluster_id = self.node.directory().cluster_id();
        let cluster_id = cluster_id.map(|id| id.to_string()).unwrap_or_default();
        let archives = self.surveys.archives();
        StatusResponse {
            cluster_id,
            node_id,
            leader_id,
            term,
            nodes,
            namespaces_rejecting_events,
            archives,
        }
    }

    /// Reports what the web page shows of this node, and starts the sampling of requests and
    /// messages.
    ///
    /// # Errors
    /// Never fails; the signature matches that of the other operations.
    pub async fn observe(
        &self,
        _request: ObserveRequest,
        call: Call,
    ) -> Result<ObserveResponse, Refusal> {
        let mut seen = self.node.observe().await;
        self.activity.report(&mut seen);
        self.peers.report_faults(&mut seen);
        if self.rights(&call)?.is_restricted() {
            seen.status.iter_mut().for_each(hide_names);
            seen.requests.clear();
            for entry in &mut seen.log {
                // The name of a command begins with a capital, and its subject follows.
                if entry.text.starts_with(char::is_uppercase) {
                    entry.text.truncate(entry.text.find(' ').unwrap_or(entry.text.len()));
                }
            }
        }
        Ok(seen)
    }

    /// The hash of this node's state at a revision.
    ///
    /// # Errors
    /// `COMPACTED` or `FUTURE_REVISION`.
    pub async fn state_hash(
        &self,
        request: StateHashRequest,
        call: Call,
    ) -> Result<StateHashResponse, Refusal> {
        quorate_metrics::note(|trace| trace.waited = true);
        self.try_to_reach(request.revision).await;
        let revision = Revision::new(request.revision);
        let hash = move |view: &View| view.state_hash(revision).map_err(to_refusal);
        let response = self.scan_for_hash(&call, hash).await?;
        let node_id = self.node.directory().node_id.value();
        Ok(StateHashResponse { node_id, ..response })
    }

    /// Compares the states of all members.
    ///
    /// # Errors
    /// `NO_QUORUM`, or why the scrub could not finish.
    pub async fn scrub(
        &self,
        _request: ScrubRequest,
        call: Call,
    ) -> Result<ScrubResponse, Refusal> {
        quorate_metrics::note(|trace| trace.waited = true);
        self.barrier(call.deadline).await?;
        // The empty read authorizes the call on the current state.
        self.scan_as(&call, &call.operation.permission, |_| Ok(())).await?;
        let report = self.node.outages().guard(Needs::CurrentState, self.peers.scrub()).await;
        report.flatten().map_err(|refusal| self.refused(refusal))
    }

    /// Transfers leadership, and waits until this node knows the new leader.
    ///
    /// # Errors
    /// `NOT_A_VOTER`, `TRANSFER_ABORTED` or `NO_QUORUM`.
    pub async fn transfer_leadership(
        &self,
        request: TransferLeadershipRequest,
        call: Call,
    ) -> Result<TransferLeadershipResponse, Refusal> {
        self.record(record_call::Call::TransferLeadership(request), &call).await?;
        let target = NodeId::new(request.target_id);
        let target = (!target.is_zero()).then_some(target);
        let transferred = self.node.transfer(target, call.deadline).await;
        let (leader, term) = transferred.map_err(|refusal| match target {
            Some(target) if refusal.reason() == Reason::NotAVoter => not_a_voter(target),
            _ => self.refused(refusal),
        })?;
        let leader_id = leader.value();
        let term = term.value();
        Ok(TransferLeadershipResponse { leader_id, term })
    }

    /// Sets the time of day back to the clocks of the members, after log time ran ahead; or accepts a jump of the clocks.
    ///
    /// # Errors
    /// `CLOCKS_DIFFER`, or as [`Api::execute`].
    pub async fn repair_time(
        &self,
        request: RepairTimeRequest,
        call: Call,
    ) -> Result<RepairTimeResponse, Refusal> {
        let mut lead = Duration::ZERO;
        // The last entry of an idle log is old; this one has the current log time.
        self.propose(Op::AdvanceTime(AdvanceTime {}), &call).await?;
        if request.accept_jump {
            let accepted_jump = self.accept_clock_jump(request, &call).await?;
            return Ok(RepairTimeResponse { lead: None, accepted_jump });
        }
        for _ in 0..REPAIRS_MAX {
            let view = self.view(false, &call).await?;
            let head = view.head().map_err(to_refusal)?;
            let clock = self.clocks(call.deadline).await;
            let Some(repair) = machine::repair(&head, clock)? else { break };
            lead += Duration::from_millis(repair.offset_ms.saturating_sub(repair.expected_ms));
            self.propose(Op::SetTimeOffset(repair), &call).await?;
        }
        let lead = prost_types::Duration::try_from(lead).ok();
        Ok(RepairTimeResponse { lead, accepted_jump: None })
    }

    /// Returns the size of the jump once log time follows the clocks again.
    async fn accept_clock_jump(
        &self,
        request: RepairTimeRequest,
        call: &Call,
    ) -> Result<Option<prost_types::Duration>, Refusal> {
        let Some(jump) = self.nodes(call.deadline).await.iter().find_map(|node| node.clock_jump)
        else {
            return Ok(None);
        };
        self.record(record_call::Call::AcceptClockJump(request), call).await?;
        let until = Instant::now() + ACCEPT_TIMEOUT;
        while Instant::now() < until {
            tokio::time::sleep(STATUS_TIMEOUT / 10).await;
            if self.node.accept_clock_jump().is_none() {
                return Ok(Some(jump));
            }
        }
        Err(refusal(
            Reason::OutcomeUnknown,
            "the leader has not confirmed it: see `quorate status`",
        ))
    }

    /// Authorizes an administrative call through the log and audits it, if the cluster has users.
    pub(crate) async fn record(
        &self,
        recorded: record_call::Call,
        call: &Call,
    ) -> Result<(), Refusal> {
        if self.rights(call)?.head().version == 0 {
            return Ok(());
        }
        self.propose(Op::RecordCall(RecordCall { call: Some(recorded) }), call).await.map(drop)
    }

    /// Asks all nodes for their wall clocks. That of a node that does not respond is zero.
    async fn clocks(&self, deadline: Option<Instant>) -> impl Fn(NodeId) -> LogTime + use<> {
        let nodes = self.nodes(deadline).await;
        move |id: NodeId| {
            let node = nodes.iter().find(|node| node.node_id == id.value());
            node.and_then(|node| node.clock).map_or(LogTime::ZERO, LogTime::from_timestamp)
        }
    }

    /// The status of every node, ordered by id.
    pub(crate) async fn nodes(&self, deadline: Option<Instant>) -> Vec<NodeStatus> {
        let local = self.node.status();
        let directory = self.node.directory();
        let known = directory.peers();
        let others = known
            .iter()
            .filter(|(id, _)| id.value() != local.node_id && !directory.is_removed(**id))
            .map(|(id, peer)| (*id, peer.clone()));
        let mut nodes = request_statuses(&self.peers, others, deadline).await;
        nodes.push(local);
        nodes.sort_by_key(|node| node.node_id);
        nodes
    }

    /// Refuses a change that stops a voter if the others could not continue without it. `successor`
    /// is the peer address in a request to replace the voter.
    pub(crate) async fn check_majority_without(
        &self,
        node_id: u64,
        successor: Option<&str>,
        call: &Call,
    ) -> Result<(), Refusal> {
        self.barrier(call.deadline).await?;
        let roster = self.node.read(call.deadline, |view| view.roster()).await?;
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
        let lacks_majority = |unresponsive: &[u64]| (rest.len() - unresponsive.len()) * 2 <= voters;
        // A node whose disk hangs still responds, so each must apply a new entry.
        self.propose(Op::AdvanceTime(AdvanceTime {}), call).await?;
        let index = self.view(true, call).await?.head().map_err(to_refusal)?.index;
        let own_id = self.node.directory().node_id.value();
        let mut unresponsive: Vec<u64> = rest.iter().copied().filter(|id| *id != own_id).collect();
        let until = Instant::now() + 2 * STATUS_TIMEOUT;
        while lacks_majority(&unresponsive) && Instant::now() < until {
            tokio::time::sleep(STATUS_TIMEOUT / 20).await;
            let others: Vec<_> =
                unresponsive.iter().map(|id| (NodeId::new(*id), Peer::default())).collect();
            let statuses = request_statuses(&self.peers, others.into_iter(), call.deadline).await;
            let behind = statuses.iter().filter(|answer| {
                answer.applied_index < index.value() || !answer.problem.is_empty()
            });
            unresponsive = behind.map(|answer| answer.node_id).collect();
        }
        if !lacks_majority(&unresponsive) {
            return Ok(());
        }
        let Some(first) = unresponsive.iter().min() else { return Ok(()) };
        let message = format!(
            "without node {node_id}, only {} of {voters} voters would respond: start, replace or remove \
             node {first} first",
            rest.len() - unresponsive.len(),
        );
        Err(refusal(Reason::MembershipConflict, message).with("node_id", node_id))
    }
}

impl Read for ListMembersRequest {
    fn is_short(&self) -> bool {
        true
    }

    fn run(&self, view: &View) -> Result<ListMembersResponse, Refusal> {
        let roster = view.roster().map_err(to_refusal)?;
        let mut members: Vec<_> = roster.members().cloned().collect();
        // While the old voters are needed too, a new one does not compensate for the loss of one.
        let membership = roster.membership();
        for member in members.iter_mut().filter(|member| member.state() == MemberState::Voter) {
            if membership.is_joint() && !membership.outgoing.contains(&NodeId::new(member.node_id))
            {
                member.set_state(MemberState::CatchingUp);
            }
        }
        Ok(ListMembersResponse { members, leader_id: 0 })
    }

    fn complete(response: &mut ListMembersResponse, api: &Api) {
        response.leader_id = api.node.status().leader_id;
    }
}

/// Removes what may quote a key or a setting, or name a user, from the status of a node.
pub(crate) fn hide_names(status: &mut NodeStatus) {
    status.settings_problem.clear();
    status.problem = ApplyFailure::without_user(&status.problem);
    // Only the part after the colon may name keys (`RepairStatus::text`).
    status.repair.truncate(status.repair.find(": ").unwrap_or(usize::MAX));
    if !status.state_difference.is_empty() {
        const HIDDEN: &str = "the state differs or is damaged; an administrator sees where";
        status.problem = status.problem.replace(&status.state_difference, HIDDEN);
        HIDDEN.clone_into(&mut status.state_difference);
    }
}

fn not_a_voter(target: NodeId) -> Refusal {
    let message =
        format!("node {target} is not a voter of this cluster; `quorate status` lists the voters");
    refusal(Reason::NotAVoter, message)
}

/// Requests the status of all nodes concurrently; a node that does not respond is listed with the
/// reason.
async fn request_statuses(
    peers: &Arc<dyn Peers>,
    nodes: impl Iterator<Item = (NodeId, Peer)>,
    deadline: Option<Instant>,
) -> Vec<NodeStatus> {
    let timeout = Instant::now() + STATUS_TIMEOUT;
    let deadline = deadline.map_or(timeout, |deadline| deadline.min(timeout));
    let mut requests = JoinSet::new();
    for (id, peer) in nodes {
        let peers = Arc::clone(peers);
        requests.spawn(async move {
            let response = tokio::time::timeout_at(deadline, peers.status(id, deadline));
            match response.await {
                Ok(Ok(status)) => NodeStatus { reachable: true, ..status },
                Ok(Err(error)) => unreachable_status(id, peer, error),
                Err(_) => unreachable_status(id, peer, "no response in time".to_owned()),
            }
        });
    }
    requests.join_all().await
}

fn unreachable_status(id: NodeId, peer: Peer, error: String) -> NodeStatus {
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
    #[derive(Debug)]
    struct Three;

    impl Peers for Three {
        fn scrub(&self) -> crate::Pending<'_, Result<ScrubResponse, Refusal>> {
            unreachable!("no test scrubs")
        }

        fn report_faults(&self, _: &mut ObserveResponse) {}

        fn status(
            &self,
            node: NodeId,
            _: Instant,
        ) -> crate::Pending<'_, Result<NodeStatus, String>> {
            Box::pin(async move {
                match node.value() {
                    2 => Ok(NodeStatus { node_id: 2, term: 7, ..Default::default() }),
                    3 => Err("connection refused".to_owned()),
                    _ => core::future::pending().await,
                }
            })
        }
    }

    #[tokio::test]
    async fn a_node_that_does_not_answer_is_listed_with_the_reason() {
        let nodes = [2, 3, 4].map(|id| {
            let peer = Peer { peer_address: format!("h{id}:1"), ..Default::default() };
            (NodeId::new(id), peer)
        });
        let deadline = Some(Instant::now() + Duration::from_millis(50));
        let mut statuses =
            request_statuses(&(Arc::new(Three) as _), nodes.into_iter(), deadline).await;
        statuses.sort_by_key(|node| node.node_id);
        assert!(statuses[0].reachable && statuses[0].term == 7 && statuses[0].error.is_empty());
        assert!(!statuses[1].reachable && statuses[1].error == "connection refused");
        assert_eq!(statuses[1].peer_address, "h3:1");
        assert!(!statuses[2].reachable && statuses[2].error.contains("in time"));
    }
}
