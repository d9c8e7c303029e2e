//! The messages and snapshots of repairs.

use bytes::Bytes;

use super::{
    snapshots::{snapshot_end, source},
    *,
};
use quorate_proto::raft::v1::{RepairRequest, repair_request::Condition};
use quorate_replica::SnapshotSource;

#[tokio::test]
async fn only_members_of_this_cluster_with_their_own_disks_take_part_in_repairs() {
    let (one, mut two) = pair().await;
    let own = one.transport.shared.directory.identity(TWO);
    let mut stranger = client(connect(&two.address.to_string(), None).await.unwrap());
    for identity in [
        None,
        Some(Identity { cluster_id: cluster_id(2).to_string(), ..own.clone() }),
        Some(Identity { incarnation: disk(9).to_string(), ..own }),
    ] {
        let refused = stranger.repair(RepairRequest { identity, ..Default::default() }).await;
        assert_eq!(refused.unwrap_err().code(), Code::FailedPrecondition);
    }
    let condition = Some(Condition { applied_index: 7, ..Condition::default() });
    one.transport
        .send_repair(TWO, RepairRequest { condition: condition.clone(), ..Default::default() });
    let first = two.wait("message of a repair", |event| match event {
        Event::Repair(from, message) => Some((from, message.condition)),
        _ => None,
    });
    assert_eq!(first.await, (ONE, condition));
}

#[tokio::test]
async fn the_snapshot_of_a_repair_names_no_leader_and_is_taken_only_on_request() {
    let (mut one, two) = pair().await;
    let index = LogIndex::new(50);
    for is_wanted in [false, true] {
        *two.recorder.wants_snapshot.lock().unwrap() = is_wanted;
        let source = SnapshotSource { is_repair: true, ..source(50, [Bytes::from("rows")]) };
        one.transport.send_snapshot(TWO, source);
        assert_eq!(snapshot_end(&mut one).await, is_wanted.then_some(index));
    }
    let offers = two.recorder.snapshots.lock().unwrap();
    assert_eq!(Vec::from_iter(offers.iter().map(|(offer, _)| offer.from)), [NodeId::ZERO]);
}
