//! Withholds clients and work from a node that has joined, until it has caught up.

use std::sync::Arc;

use quorate_proto::{
    cluster::v1::{Member, MemberState},
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_replica::{Directory, Handle};

/// Whether this node has joined and still lacks much of the state.
pub fn is_catching_up(directory: &Directory) -> bool {
    let me = directory.node_id;
    match directory.roster().get(me).map(Member::state) {
        Some(MemberState::Voter | MemberState::Leaving) => false,
        // The node's registration follows its join in the log.
        Some(MemberState::Learner) => !directory.is_registered(),
        Some(_) => true,
        // The state does not name this node yet. Only a founder has nothing to catch up on then.
        None => !directory.is_removed(me) && !directory.identity(me).voters.contains(&me.value()),
    }
}

/// Refers a write to the leader while this node catches up, because it could respond only
/// afterwards.
pub(crate) fn admit(node: &Handle) -> Result<(), Refusal> {
    if !is_catching_up(node.directory()) {
        return Ok(());
    }
    let refused =
        refusal(Reason::NotLeader, "this node has joined and is catching up; use another node");
    Err(match node.leader() {
        Some(leader) => refused.with("leader_id", leader),
        None => refused,
    })
}

/// Runs `work` once the node has caught up.
pub fn once_caught_up<F: Future>(node: &Handle, work: F) -> impl Future<Output = ()> + use<F> {
    let directory = Arc::clone(node.directory());
    async move {
        // The directory owns the sender, so the channel stays open.
        let _ = directory.watch().wait_for(|()| !is_catching_up(&directory)).await;
        work.await;
    }
}
