//! The rows in which members die, are cut off, or stop at an entry.

use std::time::Duration;

use quorate::pb::{
    cluster::v1::{Archive, ArchiveGap, ProblemCode as Code, ReportArchiveRequest},
    lab::v1::{Direction, LinkFault, MessageKind},
};

use super::case::{Case, FAILS, LEASE, Mended, SUCCEEDS};
use crate::{PROGRAM, operations::upgrades::program_with};

/// Three nodes, their leader, and their followers in ascending order.
async fn three() -> (Case, u64, [u64; 2]) {
    let mut case = Case::start(3).await;
    let leader = case.cluster.wait_for_leader().await;
    let followers = Vec::from_iter((1..=3).filter(|id| *id != leader));
    (case, leader, [followers[0], followers[1]])
}

/// Loses the entries that are sent to a node, but not the heartbeats.
async fn drop_entries(case: &Case, id: u64) {
    for peer_id in (1..=3).filter(|peer| *peer != id) {
        let (direction, kinds) = (Direction::FromPeer.into(), vec![MessageKind::Append.into()]);
        let fault = LinkFault { peer_id, direction, kinds, drop: 1.0, ..Default::default() };
        case.cluster.break_link(id, fault, LEASE).await.expect("added");
    }
}

/// A write that need not succeed.
async fn write(case: &Case, key: &'static str) {
    let _unknown = case.client.with_timeout(Duration::from_millis(500)).kv().set(key, "1").await;
}

pub(super) async fn two_of_three_die() -> Mended {
    let (case, leader, [follower, _]) = three().await;
    let mut case = case.with_browser();
    for id in [leader, follower] {
        case.cluster.kill(id).await;
    }
    case.appears(Code::NoLeader, "", FAILS).await;
    for id in [leader, follower] {
        case.cluster.restart(id).await;
    }
    case.follow("leader").await;
    case.goes().await
}

pub(super) async fn no_follower_gets_entries() -> Mended {
    let (mut case, ..) = three().await;
    for id in 1..=3 {
        drop_entries(&case, id).await;
    }
    case.appears_while(Code::NoCommits, "", FAILS, async |case| write(case, "a").await).await;
    case.cluster.heal_links().await;
    case.goes().await
}

pub(super) async fn one_follower_gets_no_entries() -> Mended {
    let (mut case, _, [id, _]) = three().await;
    drop_entries(&case, id).await;
    let (object, cause) = (id.to_string(), async |case: &Case| write(case, "a").await);
    let summary = case.appears_while(Code::NodeNotReady, &object, FAILS, cause).await;
    assert!(summary.contains("does not catch up"), "{summary}");
    case.follow("applied entry").await;
    case.cluster.heal_links().await;
    case.goes().await
}

pub(super) async fn a_node_dies() -> Mended {
    let (mut case, leader, _) = three().await;
    case.cluster.kill(leader).await;
    case.appears(Code::NodeDown, &leader.to_string(), FAILS).await;
    case.follow(&case.cluster.endpoint(leader)).await;
    case.cluster.restart(leader).await;
    case.goes().await
}

pub(super) async fn two_voters_tolerate_nothing() -> Mended {
    let mut case = Case::start(2).await;
    case.appears(Code::QuorumAtRisk, "", SUCCEEDS).await;
    case.follow("voter").await;
    case.cluster.add().await;
    case.goes().await
}

pub(super) async fn the_followers_are_separated() -> Mended {
    let (mut case, _, [one, other]) = three().await;
    for (id, peer_id) in [(one, other), (other, one)] {
        for direction in [Direction::ToPeer, Direction::FromPeer].map(i32::from) {
            let fault = LinkFault { peer_id, direction, cut: true, ..Default::default() };
            case.cluster.break_link(id, fault, LEASE).await.expect("added");
        }
    }
    case.appears(Code::LinkFailing, &format!("{one}-{other}"), FAILS).await;
    case.follow(&case.cluster.peer_address(one).to_string()).await;
    case.cluster.heal_links().await;
    case.goes().await
}

pub(super) async fn an_entry_panics() -> Mended {
    let (_dir, faulty) = program_with("QUORATE_TEST_PANIC=put:fatal");
    let mut case = Case::start_with(1, |builder| builder.program(faulty)).await;
    case.appears_while(Code::ApplyFailed, "1", FAILS, async |case| write(case, "fatal").await)
        .await;
    case.follow("rescue.qrb").await;
    case.cluster.restart_as(1, PROGRAM, &[]).await;
    case.goes().await
}

pub(super) async fn an_erasure_waits_for_a_node() -> Mended {
    let (mut case, _, [id, _]) = three().await;
    case.run(r#"echo '{"type":"Moved","data":1}' | quorate events append ada"#).await;
    case.cluster.kill(id).await;
    case.run("quorate events delete ada --all; quorate events erase ada --no-wait").await;
    // The node that is down is a problem of the cluster.
    let summary = case.appears(Code::ErasureStuck, "1", FAILS).await;
    assert!(summary.contains(&format!("node {id}")), "{summary}");
    case.cluster.restart(id).await;
    case.follow("done").await;
    case.goes().await
}

pub(super) async fn an_archiver_stops() -> Mended {
    let mut case = Case::start(1).await;
    let report = async |case: &Case, last_index, gaps| {
        let archive =
            Some(Archive { name: "vault".to_owned(), last_index, gaps, ..Archive::default() });
        let request = ReportArchiveRequest { archive, ..Default::default() };
        case.client.cluster().report_archive(request).await.expect("it is valid");
    };
    case.run("quorate kv put a 1").await;
    report(&case, 1, Vec::new()).await;
    case.advance_clock(1, 120).await;
    let summary = case.appears(Code::ArchiveLagging, "vault", FAILS).await;
    assert!(summary.contains("the last 2m"), "{summary}");
    case.follow("vault").await;
    // The archiver returns with a new base.
    let resume = async |case: &Case| {
        let status = case.client.cluster().status(Default::default()).await.expect("it is up");
        report(case, status.nodes[0].applied_index, vec![ArchiveGap::default()]).await;
    };
    case.appears_while(Code::ArchiveGap, "vault", SUCCEEDS, resume).await;
    case.follow("vault").await;
    case.choose("forget").await;
    case.goes().await
}

pub(super) async fn an_upgrade_is_not_completed() -> Mended {
    let (_dir, next) = program_with("QUORATE_TEST_LEVEL=1");
    let (mut case, _, [id, _]) = three().await;
    case.cluster.restart_as(id, next, &[]).await;
    case.appears(Code::MixedVersions, "", SUCCEEDS).await;
    case.cluster.restart_as(id, PROGRAM, &[]).await;
    case.goes().await
}

pub(super) async fn a_successor_never_starts() -> Mended {
    let mut case = Case::start(1).await;
    case.run("quorate cluster replace 1 --peer-address 127.0.0.1:1").await;
    case.appears(Code::ReplacementUnfinished, "1", FAILS).await;
    case.follow("reserved").await;
    case.choose("remove").await;
    case.goes().await
}
