//! Tests of snapshots that the quorum waits for: they have no rate limit, and come first.

use super::{
    snapshots::{counter, snapshot_end, source},
    *,
};
use quorate_replica::SnapshotSource;

/// A snapshot whose bytes are the number of its term.
fn snapshot(term: u8) -> SnapshotSource {
    let chunks = vec![Bytes::from(vec![term; 256 << 10]); 8];
    SnapshotSource { term: Term::new(term.into()), ..source(50, chunks) }
}

/// Three nodes that would need days for a snapshot at their rate. The first has sent the third one
/// chunk.
async fn throttled() -> [Node; 3] {
    let listeners = [listener(), listener(), listener()];
    let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let mut ids = (1..).map(NodeId::new);
    let mut nodes = listeners.map(|listener| {
        Node::start_with(directory(ids.next().unwrap(), 1, &addresses), listener, 1, None)
    });
    let receiver = nodes[2].id;
    nodes[0].connected(receiver).await;
    nodes[1].connected(receiver).await;
    nodes[0].transport.send_snapshot(receiver, snapshot(7));
    until("a chunk", || counter(&nodes[2], "received_chunks") > 0).await;
    nodes
}

#[tokio::test]
async fn a_running_transfer_is_no_longer_throttled_once_the_quorum_waits_for_it() {
    let [mut one, _two, three] = throttled().await;
    assert_eq!(counter(&three, "received_chunks"), 1);
    one.transport.set_awaited([three.id].into());
    assert_eq!(snapshot_end(&mut one).await, Some(LogIndex::new(50)));
}

#[tokio::test]
async fn the_awaited_snapshot_of_a_new_leader_replaces_that_of_its_predecessor() {
    let [mut one, mut two, three] = throttled().await;
    two.transport.set_awaited([three.id].into());
    two.transport.send_snapshot(three.id, snapshot(8));
    assert_eq!(snapshot_end(&mut two).await, Some(LogIndex::new(50)));
    assert_eq!(snapshot_end(&mut one).await, None);
    let (_, content) = three.recorder.snapshots.lock().unwrap().pop().expect("one snapshot");
    assert!(content == vec![8; 8 * (256 << 10)], "it is the new leader's state");
}
