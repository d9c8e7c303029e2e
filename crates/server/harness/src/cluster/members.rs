//! Changes the members of a cluster for tests.

use tokio::time::{Instant, interval, timeout};

use super::{Cluster, LIMIT, LOOK_INTERVAL, Member, State, stop};
use crate::{addresses::elsewhere, node::process::NodeSpec};
use quorate_addresses::Addresses;
use quorate_client::ClusterAdmin;
use quorate_proto::cluster::v1::{
    AddMemberRequest, ListMembersRequest, MemberState, RemoveMemberRequest, ReplaceMemberRequest,
};

impl Cluster {
    /// Starts a new node, waits until it votes and is ready, and returns its id.
    ///
    /// # Panics
    /// If the cluster refuses, or a step takes more than 30 seconds; so do the other changes.
    pub async fn add(&mut self) -> u64 {
        self.add_as(MemberState::Voter).await
    }

    /// Like [`Cluster::add`], for a node without a vote.
    pub async fn add_learner(&mut self) -> u64 {
        self.add_as(MemberState::Learner).await
    }

    /// Removes a member, and waits until its node has ended. Its data directory stays.
    ///
    /// # Panics
    /// As [`Cluster::add`], and if its process does not exit by itself with code 0.
    pub async fn remove(&mut self, id: u64) {
        let request = RemoveMemberRequest { node_id: id, ..Default::default() };
        self.admin().remove_member(request).await.expect("the member can be removed");
        self.forget(id).await;
    }

    /// Kills a node, and starts its successor at the same addresses with an empty disk. Returns the
    /// successor's id once it has taken over and is ready.
    ///
    /// # Panics
    /// As [`Cluster::add`].
    pub async fn replace(&mut self, id: u64) -> u64 {
        self.kill(id).await;
        let request = ReplaceMemberRequest { node_id: id, ..Default::default() };
        let answer = self.admin().replace_member(request).await.expect("it can be replaced");
        let new = answer.member.unwrap_or_default().node_id;
        self.join(new, self.member(id).spec.clone()).await;
        self.forget(id).await;
        self.wait_until_ready().await;
        new
    }

    async fn add_as(&mut self, state: MemberState) -> u64 {
        let taken: Vec<_> = self.nodes.values().map(|member| member.spec.addresses).collect();
        let last = self.nodes.values().next_back().expect("a cluster has a node").spec.clone();
        let Addresses { client, peer, admin, .. } = last.addresses;
        let [client, peer, admin] = [client, peer, admin].map(|near| elsewhere(near, &taken));
        let adapters =
            last.addresses.adapters().map(|(adapter, near)| (adapter, elsewhere(near, &taken)));
        let addresses = Addresses::new(client, peer, admin).with(adapters);
        let learner = state == MemberState::Learner;
        let request =
            AddMemberRequest { peer_address: peer.to_string(), learner, ..Default::default() };
        let answer = self.admin().add_member(request).await.expect("a member can be added");
        let id = answer.member.unwrap_or_default().node_id;
        self.join(id, NodeSpec { addresses, ..last }).await;
        self.wait_for_state(id, state).await;
        self.wait_until_ready().await;
        id
    }

    async fn join(&mut self, id: u64, like: NodeSpec) {
        let join = self.nodes.values().map(|node| node.spec.addresses.peer.to_string()).collect();
        let dir = self.dir.join(format!("node-{id}"));
        let spec = NodeSpec { id, dir, join, members: Vec::new(), ..like };
        self.nodes.insert(id, Member { spec, state: State::Down });
        timeout(LIMIT, self.restart(id)).await.expect("the node joins in time");
    }

    async fn forget(&mut self, id: u64) {
        let state = self.nodes.remove(&id).map_or(State::Down, |member| member.state);
        self.wait_for_state(id, MemberState::Removed).await;
        match state {
            State::Process { mut process, paused: false } => {
                let how = timeout(LIMIT, process.wait()).await;
                assert!(
                    matches!(how, Ok(Ok(status)) if status.success()),
                    "removed node {id}: {how:?}"
                );
            }
            state => stop(id, state).await,
        }
    }

    async fn wait_for_state(&mut self, id: u64, state: MemberState) {
        let admin = self.admin();
        let what = format!("node {id} to be {state:?}");
        let give_up = Instant::now() + LIMIT;
        let mut ticks = interval(LOOK_INTERVAL);
        loop {
            ticks.tick().await;
            let list =
                admin.members(ListMembersRequest::default()).await.expect("a quorum answers");
            let member = list.members.iter().find(|member| member.node_id == id);
            if member.map_or(MemberState::Removed, |member| member.state()) == state {
                return;
            }
            self.check_processes(&what).await;
            assert!(Instant::now() < give_up, "waited {LIMIT:?} for {what}: {list:#?}");
        }
    }

    fn admin(&self) -> ClusterAdmin {
        self.client().with_timeout(LIMIT).cluster()
    }
}
