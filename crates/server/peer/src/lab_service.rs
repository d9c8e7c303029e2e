//! `quorate.lab.v1.LabService`: injects faults into this node's links, disk and clock.
//!
//! Only served by a node that was started with `--lab`. This service only validates requests; the
//! transport and the node apply the faults and end them.

use std::sync::Arc;

use tonic::{Request, Response, Status};

use crate::{
    faults::{Flow, Kind, LEASE_MAX, Probability, RULES_MAX, Rule},
    lab::LinkLab,
};
use quorate_proto::{
    cluster::v1::{MessageCount, ObserveResponse},
    command::v1::Reason,
    lab::v1::{
        ActiveLinkFault, AddLinkFaultRequest, AddLinkFaultResponse, AddNodeFaultRequest,
        AddNodeFaultResponse, ClearLinkFaultsRequest, ClearLinkFaultsResponse,
        ClearNodeFaultsRequest, ClearNodeFaultsResponse, Direction, LinkFault, LinkFaultCount,
        ListLinkFaultsRequest, ListLinkFaultsResponse, MessageKind, lab_service_server::LabService,
    },
    refusal,
    status::from_refusal,
};
use quorate_replica::NodeFaults;
use quorate_types::{Duration, NodeId};

/// The minimum lease.
const LEASE_MIN: Duration = Duration::from_millis(1);

/// The maximum delay of a sync, and the maximum offset of a clock.
const SYNC_DELAY_MS_MAX: u64 = 60_000;
const CLOCK_OFFSET_MS_MAX: u64 = 86_400_000;

/// The service on one node.
#[derive(Clone, Debug)]
pub struct Lab {
    node: NodeId,
    links: Arc<LinkLab>,
    faults: Arc<NodeFaults>,
}

impl Lab {
    pub(crate) const fn new(node: NodeId, links: Arc<LinkLab>, faults: Arc<NodeFaults>) -> Self {
        Self { node, links, faults }
    }

    /// Adds the faults of links, and the messages that they have dropped, to an observation.
    pub(crate) fn report(&self, into: &mut ObserveResponse) {
        into.lab = true;
        into.link_faults = self.link_faults();
        into.messages.extend(self.links.counts().into_iter().map(|(path, counts)| {
            let (from, to) = path.ends(self.node);
            MessageCount {
                from_id: from.value(),
                to_id: to.value(),
                kind: path.kind.wire().into(),
                lost: true,
                count: counts.dropped + counts.cut,
            }
        }));
    }

    fn link_faults(&self) -> Vec<ActiveLinkFault> {
        let faults = self.links.rules().into_iter().map(|(fault_id, rule, remaining)| {
            let fault = Some(fault_of(&rule));
            let remaining = Some(proto(remaining));
            ActiveLinkFault { fault_id, fault, remaining }
        });
        faults.collect()
    }
}

#[tonic::async_trait]
impl LabService for Lab {
    async fn add_link_fault(
        &self,
        request: Request<AddLinkFaultRequest>,
    ) -> Result<Response<AddLinkFaultResponse>, Status> {
        let AddLinkFaultRequest { fault, lease } = request.into_inner();
        let rule = rule_of(&fault.unwrap_or_default()).map_err(invalid)?;
        if rule.peer == self.node {
            return Err(invalid("fault.peer_id must not be this node"));
        }
        let lease = lease_of(lease)?;
        tracing::info!(node = %self.node, ?rule, ?lease, "link fault");
        let fault_id = self.links.add(rule, lease).ok_or_else(|| too_many(RULES_MAX))?;
        Ok(Response::new(AddLinkFaultResponse { node_id: self.node.value(), fault_id }))
    }

    async fn list_link_faults(
        &self,
        _: Request<ListLinkFaultsRequest>,
    ) -> Result<Response<ListLinkFaultsResponse>, Status> {
        let counts = self.links.counts().into_iter().map(|(path, counts)| LinkFaultCount {
            peer_id: path.peer.value(),
            direction: direction_of(path.flow).into(),
            kind: path.kind.wire().into(),
            dropped: counts.dropped,
            delayed: counts.delayed,
            duplicated: counts.duplicated,
            reordered: counts.reordered,
            cut: counts.cut,
        });
        Ok(Response::new(ListLinkFaultsResponse {
            node_id: self.node.value(),
            faults: self.link_faults(),
            counts: counts.collect(),
        }))
    }

    async fn clear_link_faults(
        &self,
        request: Request<ClearLinkFaultsRequest>,
    ) -> Result<Response<ClearLinkFaultsResponse>, Status> {
        let cleared = self.links.clear(&request.into_inner().fault_ids);
        tracing::info!(node = %self.node, cleared, "link faults cleared");
        let cleared = u64::try_from(cleared).unwrap_or(u64::MAX);
        Ok(Response::new(ClearLinkFaultsResponse { node_id: self.node.value(), cleared }))
    }

    async fn add_node_fault(
        &self,
        request: Request<AddNodeFaultRequest>,
    ) -> Result<Response<AddNodeFaultResponse>, Status> {
        let AddNodeFaultRequest { fault, lease } = request.into_inner();
        let fault = fault.unwrap_or_default();
        if fault.sync_delay_ms > SYNC_DELAY_MS_MAX {
            return Err(invalid("fault.sync_delay_ms must not be longer than 60 s"));
        }
        if fault.clock_offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX {
            return Err(invalid("fault.clock_offset_ms must not be more than a day"));
        }
        if fault.sync_delay_ms == 0 && fault.clock_offset_ms == 0 {
            return Err(invalid("the fault has no effect; set sync_delay_ms or clock_offset_ms"));
        }
        let lease = lease_of(lease)?;
        tracing::info!(node = %self.node, ?fault, ?lease, "node fault");
        let fault_id = self.faults.add(fault, lease).ok_or_else(|| too_many(NodeFaults::MAX))?;
        Ok(Response::new(AddNodeFaultResponse { node_id: self.node.value(), fault_id }))
    }

    async fn clear_node_faults(
        &self,
        request: Request<ClearNodeFaultsRequest>,
    ) -> Result<Response<ClearNodeFaultsResponse>, Status> {
        let cleared = self.faults.clear(&request.into_inner().fault_ids) as u64;
        tracing::info!(node = %self.node, cleared, "node faults cleared");
        Ok(Response::new(ClearNodeFaultsResponse { node_id: self.node.value(), cleared }))
    }
}

fn lease_of(lease: Option<prost_types::Duration>) -> Result<Duration, Status> {
    let lease = span("lease", lease).map_err(invalid)?;
    if !(LEASE_MIN..=LEASE_MAX).contains(&lease) {
        return Err(invalid("lease must be between 1ms and 10min"));
    }
    Ok(lease)
}

fn invalid(message: impl Into<String>) -> Status {
    from_refusal(refusal(Reason::InvalidArgument, message))
}

fn too_many(max: usize) -> Status {
    let message = format!("the node already has {max} faults; clear some of them first");
    from_refusal(refusal(Reason::Overloaded, message))
}

fn rule_of(fault: &LinkFault) -> Result<Rule, String> {
    let share = |field: &str, value| {
        Probability::of(value).ok_or_else(|| format!("fault.{field} must be between 0 and 1"))
    };
    if fault.peer_id == 0 {
        return Err("fault.peer_id is required".to_owned());
    }
    let flow = match fault.direction() {
        Direction::ToPeer => Flow::To,
        Direction::FromPeer => Flow::From,
        Direction::Unspecified => return Err("fault.direction is required".to_owned()),
    };
    let kinds = fault.kinds.iter().map(|kind| {
        let kind = MessageKind::try_from(*kind).ok().and_then(kind_of);
        kind.ok_or_else(|| "fault.kinds contains an unknown kind".to_owned())
    });
    let rule = Rule {
        peer: NodeId::new(fault.peer_id),
        flow,
        kinds: kinds.collect::<Result<_, _>>()?,
        drop: share("drop", fault.drop)?,
        delay: span("fault.delay", fault.delay)?,
        jitter: span("fault.jitter", fault.jitter)?,
        duplicate: share("duplicate", fault.duplicate)?,
        reorder: share("reorder", fault.reorder)?,
        cut: fault.cut,
        seed: fault.seed,
    };
    rule.check().map_err(|reason| format!("fault: {reason}"))?;
    Ok(rule)
}

fn fault_of(rule: &Rule) -> LinkFault {
    LinkFault {
        peer_id: rule.peer.value(),
        direction: direction_of(rule.flow).into(),
        kinds: rule.kinds.iter().map(|kind| kind.wire().into()).collect(),
        drop: rule.drop.value(),
        delay: Some(proto(rule.delay)),
        jitter: Some(proto(rule.jitter)),
        duplicate: rule.duplicate.value(),
        reorder: rule.reorder.value(),
        cut: rule.cut,
        seed: rule.seed,
    }
}

fn span(field: &str, span: Option<prost_types::Duration>) -> Result<Duration, String> {
    Duration::try_from(span.unwrap_or_default())
        .map_err(|_| format!("{field} must not be negative"))
}

fn proto(span: Duration) -> prost_types::Duration {
    prost_types::Duration::try_from(span).expect("bounded by minutes")
}

const fn direction_of(flow: Flow) -> Direction {
    match flow {
        Flow::To => Direction::ToPeer,
        Flow::From => Direction::FromPeer,
    }
}

const fn kind_of(kind: MessageKind) -> Option<Kind> {
    Some(match kind {
        MessageKind::Unspecified => return None,
        MessageKind::Control => Kind::Control,
        MessageKind::Vote => Kind::Vote,
        MessageKind::VoteAnswer => Kind::VoteReply,
        MessageKind::Heartbeat => Kind::Heartbeat,
        MessageKind::HeartbeatAnswer => Kind::HeartbeatReply,
        MessageKind::Append => Kind::Append,
        MessageKind::AppendAnswer => Kind::AppendReply,
        MessageKind::Transfer => Kind::Transfer,
        MessageKind::Forward => Kind::Forward,
        MessageKind::ForwardAnswer => Kind::ForwardReply,
        MessageKind::Snapshot => Kind::Snapshot,
        MessageKind::SnapshotAnswer => Kind::SnapshotReply,
    })
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use quorate_proto::lab::v1::NodeFault;

    fn lab() -> Lab {
        Lab::new(NodeId::new(1), Arc::default(), Arc::default())
    }

    fn fault() -> LinkFault {
        LinkFault {
            peer_id: 2,
            direction: Direction::ToPeer.into(),
            drop: 0.25,
            delay: Some(proto(Duration::from_millis(10))),
            jitter: Some(proto(Duration::from_millis(5))),
            kinds: vec![MessageKind::Append.into(), MessageKind::SnapshotAnswer.into()],
            seed: 9,
            ..Default::default()
        }
    }

    async fn add(
        lab: &Lab,
        fault: LinkFault,
        lease_ms: i32,
    ) -> Result<AddLinkFaultResponse, Status> {
        let lease = prost_types::Duration { seconds: 0, nanos: lease_ms * 1_000_000 };
        let request = AddLinkFaultRequest { fault: Some(fault), lease: Some(lease) };
        Ok(lab.add_link_fault(Request::new(request)).await?.into_inner())
    }

    async fn list(lab: &Lab) -> ListLinkFaultsResponse {
        let listed = lab.list_link_faults(Request::new(ListLinkFaultsRequest {})).await;
        listed.expect("it lists").into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn a_fault_is_listed_as_it_was_asked_for_until_it_is_cleared() {
        let lab = lab();
        let added = add(&lab, fault(), 900).await.expect("it fits");
        assert_eq!((added.node_id, added.fault_id), (1, 1));
        let listed = list(&lab).await;
        assert_eq!((listed.node_id, listed.faults.len()), (1, 1));
        assert_eq!(listed.faults[0].fault, Some(fault()));
        let cleared = lab.clear_link_faults(Request::new(ClearLinkFaultsRequest::default())).await;
        assert_eq!(cleared.expect("cleared").into_inner().cleared, 1);
        assert!(list(&lab).await.faults.is_empty());
    }

    #[tokio::test]
    async fn what_does_not_fit_is_named() {
        let lab = lab();
        let cases: [(LinkFault, i32, &str); 8] = [
            (LinkFault { peer_id: 0, ..fault() }, 1, "peer_id"),
            (LinkFault { peer_id: 1, ..fault() }, 1, "peer_id"),
            (LinkFault { direction: 0, ..fault() }, 1, "direction"),
            (LinkFault { kinds: vec![99], ..fault() }, 1, "kinds"),
            (LinkFault { drop: 1.5, ..fault() }, 1, "drop"),
            (LinkFault { cut: true, ..fault() }, 1, "cut"),
            (fault(), 0, "lease"),
            (fault(), -1, "lease"),
        ];
        for (fault, lease, named) in cases {
            let refused = add(&lab, fault, lease).await.expect_err(named);
            assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");
            assert!(refused.message().contains(named), "{refused:?}");
        }
        assert!(list(&lab).await.faults.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn faults_of_disk_and_clock_are_bounded_and_end_with_their_leases() {
        let lab = lab();
        let add = async |sync_delay_ms, clock_offset_ms, seconds| {
            let fault = Some(NodeFault { sync_delay_ms, clock_offset_ms, tag: 0 });
            let lease = Some(proto(Duration::from_secs(seconds)));
            let added = lab.add_node_fault(Request::new(AddNodeFaultRequest { fault, lease }));
            added.await.map_or_else(|status| status.code(), |_| Code::Ok)
        };
        for (delay, offset, lease) in [(0, 0, 1), (60_001, 0, 1), (0, i64::MIN, 1), (1, 0, 601)] {
            assert_eq!(add(delay, offset, lease).await, Code::InvalidArgument);
        }
        for seconds in 1..=64 {
            assert_eq!(add(1, -1, seconds).await, Code::Ok);
        }
        assert_eq!(add(1, 0, 1).await, Code::ResourceExhausted);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(lab.faults.clear(&[1, 64]), 1);
        assert_eq!(lab.faults.active().len(), 3);
    }

    #[test]
    fn every_kind_has_a_name_on_the_wire() {
        for number in 1..=12 {
            let wire = MessageKind::try_from(number).expect("known");
            assert_eq!(kind_of(wire).map(Kind::wire), Some(wire));
        }
        assert_eq!(kind_of(MessageKind::Unspecified), None);
    }
}
