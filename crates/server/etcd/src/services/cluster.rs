//! `etcdserverpb.Cluster`: the list of members. Only the `quorate` command changes them.

use tonic::{Request, Response, Status};

use crate::{
    status::status,
    translator::{Translator, parts},
};
use quorate_etcd_proto::etcdserverpb::{self as pb, cluster_server::Cluster};
use quorate_proto::{
    NODE_SERVICE,
    cluster::v1::{ListMembersRequest, Member, MemberState},
    discovery::v1::{Instance, ResolveRequest},
};

#[tonic::async_trait]
impl Cluster for Translator {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let (call, request) = parts(request);
        let stale = !request.linearizable;
        let list = ListMembersRequest { stale };
        let list = self.api.read(list, call.clone()).await.map_err(status)?;
        // etcdctl's checks with `--cluster` succeed for an empty list.
        if list.members.is_empty() {
            return Err(Status::unavailable("the cluster is not founded yet: start all its nodes"));
        }
        let nodes = ResolveRequest { service: NODE_SERVICE.into(), stale, ..Default::default() };
        let nodes = self.api.read(nodes, call).await.map_err(status)?;
        let members = list.members.iter().filter(|listed| listed.state() != MemberState::Removed);
        let scheme = if self.has_peer_tls { "https" } else { "http" };
        let members = members.map(|listed| member(listed, &nodes.instances, scheme)).collect();
        Ok(Response::new(pb::MemberListResponse { header: self.header(0), members }))
    }
}

/// Whether a member has no vote.
pub(super) fn is_learner(member: &Member) -> bool {
    !matches!(member.state(), MemberState::Voter | MemberState::Leaving)
}

/// `nodes` are the instances of the nodes that run. A node stores a new URL only after its start.
fn member(member: &Member, nodes: &[Instance], peer_scheme: &str) -> pb::Member {
    let name = format!("node-{}", member.node_id);
    let node = nodes.iter().find(|node| node.instance_id == name);
    let stored = Some(&member.etcd_url).filter(|url| !url.is_empty());
    let url = node.map_or(stored, |node| node.metadata.get("etcd_url"));
    let peer = Some(&member.peer_address).filter(|address| !address.is_empty());
    pb::Member {
        id: member.node_id,
        // In etcd, a member without a name has never started.
        name: if member.incarnation.is_empty() { String::new() } else { name },
        peer_ur_ls: peer.map(|address| format!("{peer_scheme}://{address}")).into_iter().collect(),
        client_ur_ls: url.cloned().into_iter().collect(),
        is_learner: is_learner(member),
    }
}
