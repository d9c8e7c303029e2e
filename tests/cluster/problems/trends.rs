//! The rows in which a node finds a problem in its own metrics. The unit tests of the monitor have the
//! thresholds that take minutes or days.

use std::fs;

use quorate::pb::{cluster::v1::ProblemCode as Code, lab::v1::NodeFault};

use super::case::{Case, FAILS, LEASE, Mended, SUCCEEDS};

pub(super) async fn all_disks_are_slow() -> Mended {
    let mut case = Case::start(3).await;
    for id in 1..=3 {
        let fault = NodeFault { sync_delay_ms: 600, ..NodeFault::default() };
        case.client_at(id).lab().add_node_fault(fault, LEASE).await.expect("added");
    }
    let write = async |case: &Case| {
        case.client.kv().set("a", "1").await.expect("written");
    };
    for id in ["1", "2", "3"] {
        case.appears_while(Code::SlowDisk, id, FAILS, write).await;
    }
    for id in 1..=3 {
        case.client_at(id).lab().clear_node_faults(&[]).await.expect("cleared");
    }
    case.follow("node-3").await;
    case.goes().await
}

pub(super) async fn leaders_keep_freezing() -> Mended {
    let mut case = Case::start(3).await;
    for _ in 0..6 {
        // Each node must have seen the counts before this election.
        for id in 1..=3 {
            case.client_at(id).cluster().problems(Default::default()).await.expect("it runs");
        }
        let leader = case.cluster.wait_for_leader().await;
        case.cluster.pause(leader);
        case.cluster.wait_for_leader().await;
        case.cluster.resume(leader);
    }
    case.appears(Code::FrequentElections, "", FAILS).await;
    case.follow("election_timeout_max").await;
    for id in 1..=3 {
        case.cluster.stop(id).await;
        case.cluster.restart(id).await;
    }
    case.goes().await
}

pub(super) async fn scrubs_lack_a_quorum() -> Mended {
    let mut case = Case::start_with(3, |builder| builder.flags(["--scrub-interval", "2s"])).await;
    for id in [2, 3] {
        case.cluster.kill(id).await;
    }
    case.appears(Code::ScrubOverdue, "1", FAILS).await;
    for id in [2, 3] {
        case.cluster.restart(id).await;
    }
    case.repeat().await;
    case.goes().await
}

pub(super) async fn no_backup_is_saved() -> Mended {
    let mut case =
        Case::start_with(1, |builder| builder.lab().flags(["--backup-max-age", "2m"])).await;
    case.run("quorate backup save first.qrb").await;
    case.advance_clock(1, 180).await;
    case.appears(Code::BackupOverdue, "", FAILS).await;
    case.follow("saved").await;
    case.goes().await
}

pub(super) async fn a_node_keeps_crashing() -> Mended {
    let mut case = Case::start(1).await;
    for _ in 0..4 {
        case.cluster.kill(1).await;
        case.cluster.restart(1).await;
        case.cluster.wait_until_ready().await;
    }
    let summary = case.appears(Code::NodeRestarting, "1", FAILS).await;
    assert!(summary.contains("4 times"), "{summary}");
    // A graceful restart resets the count, and does not add to it.
    for _ in 0..4 {
        case.cluster.stop(1).await;
        case.cluster.restart(1).await;
        case.cluster.wait_until_ready().await;
    }
    case.goes().await
}

pub(super) async fn a_disk_has_needed_three_repairs() -> Mended {
    let mut case = Case::start(1).await;
    // Both files have a time on each line.
    let dir = case.cluster.data_dir(1);
    let start = fs::read_to_string(dir.join("starts")).expect("the node has written it");
    fs::write(dir.join("repairs"), start.repeat(3)).expect("it is writable");
    case.appears(Code::RepeatedRepairs, "1", FAILS).await;
    let dir = case.cluster.data_dir(1).display().to_string();
    case.follow(&dir).await;
    case.set("DATA_DIR", dir);
    case.follow("").await;
    case.goes().await
}

pub(super) async fn watches_exceed_the_limit() -> Mended {
    let mut case = Case::start(1).await;
    case.configure("streams_max = 2");
    case.cluster.restart(1).await;
    case.cluster.wait_until_ready().await;
    for _ in 0..3 {
        case.spawn("quorate kv watch a");
    }
    case.appears(Code::Overloaded, "1", SUCCEEDS).await;
    case.follow("streams_max").await;
    case.configure("streams_max = 100");
    case.cluster.restart(1).await;
    case.goes().await
}

pub(super) async fn an_issuer_is_unreachable() -> Mended {
    let mut case = Case::start_with(1, |builder| builder.auth()).await;
    case.run("quorate issuer create company --url http://127.0.0.1:1 --audience quorate || true")
        .await;
    case.appears(Code::IssuerFailing, "", SUCCEEDS).await;
    case.follow("company").await;
    case.run("quorate issuer delete company").await;
    case.goes().await
}
