//! Follows the leader's address, so that a front end can name it in every response without a lookup.

use std::sync::Arc;

use tokio::sync::watch;

use crate::node::Api;
use quorate_proto::{
    cluster::v1::{Alarm, MemberState, NodeStatus},
    command::v1::Refusal,
};
use quorate_replica::{Directory, Needs};
use quorate_types::NodeId;

impl Api {
    /// Whether this node knows a leader now.
    #[must_use]
    pub fn knows_leader(&self) -> bool {
        self.node.watch_status().borrow().leader_id != 0
    }

    /// This node's status, for metrics. Its texts may have names that not every caller may read.
    #[must_use]
    pub fn own_status(&self) -> NodeStatus {
        self.node.status()
    }

    /// Whether this node has a vote.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        let directory = self.node.directory();
        directory.roster().members().any(|member| {
            member.node_id == directory.node_id.value()
                && matches!(member.state(), MemberState::Voter | MemberState::Leaving)
        })
    }

    /// Whether this node has no alarm about lost rows, or about a state that differs from the others.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        let status = self.node.status();
        !status.alarms().any(|alarm| matches!(alarm, Alarm::StateDiffers | Alarm::DataLost))
    }

    /// The refusal if this node has had no leader for longer than an election should take.
    #[must_use]
    pub fn leader_outage(&self) -> Option<Refusal> {
        self.node.outages().current(Needs::Leader)
    }

    /// Reports the leader's client address, or `None` if it is unknown: at once, and whenever it may
    /// have changed. Ends with the node.
    pub fn follow_leader<F: Fn(Option<String>)>(
        &self,
        report: F,
    ) -> impl Future<Output = ()> + use<F> {
        follow(self.node.watch_status(), Arc::clone(self.node.directory()), report)
    }
}

async fn follow(
    mut status: watch::Receiver<NodeStatus>,
    directory: Arc<Directory>,
    report: impl Fn(Option<String>),
) {
    let mut addresses = directory.watch();
    loop {
        let leader = NodeId::new(status.borrow_and_update().leader_id);
        addresses.borrow_and_update();
        report(directory.client_address_of(leader));
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            changed = addresses.changed() => if changed.is_err() { return },
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use quorate_types::Incarnation;

    fn directory() -> Directory {
        let disk = Incarnation::new(Uuid::nil());
        let (own, peer) = ("h1:7401".to_owned(), "h1:7411".to_owned());
        Directory::new(NodeId::new(1), disk, own, peer, None, std::collections::BTreeMap::new())
    }

    fn moved(directory: &Directory, node: u64, address: &str) {
        let node = NodeId::new(node);
        directory.learn(node, |peer| address.clone_into(&mut peer.client_address));
    }

    /// Waits until this address is reported, or none.
    async fn reported(hint: &mut watch::Receiver<Option<String>>, address: Option<&str>) {
        let wait = async { drop(hint.wait_for(|known| known.as_deref() == address).await) };
        let limit = core::time::Duration::from_secs(10);
        tokio::time::timeout(limit, wait).await.expect("it comes about");
    }

    #[tokio::test]
    async fn the_hint_follows_the_leader_and_its_address() {
        let directory = Arc::new(directory());
        let (report, mut hint) = watch::channel(None);
        let (status, changes) = watch::channel(NodeStatus::default());
        let leads = |leader_id| {
            status.send_replace(NodeStatus { leader_id, ..NodeStatus::default() });
        };
        let following = tokio::spawn(follow(changes, Arc::clone(&directory), move |address| {
            drop(report.send_replace(address))
        }));
        reported(&mut hint, None).await;
        leads(1);
        reported(&mut hint, Some("h1:7401")).await;
        leads(2);
        reported(&mut hint, None).await;
        moved(&directory, 2, "h2:7402");
        reported(&mut hint, Some("h2:7402")).await;
        moved(&directory, 2, "h2:9");
        reported(&mut hint, Some("h2:9")).await;
        moved(&directory, 1, "h1:old");
        leads(1);
        reported(&mut hint, Some("h1:7401")).await;
        leads(0);
        reported(&mut hint, None).await;
        drop(status);
        following.await.expect("it ends with the node");
    }
}
