//! Tests of what archivers get from a cluster: the log, its retention, their lag, and erasures.

use super::*;
use quorate_client::{Append, LogFollower, Reason};
use quorate_proto::{
    cluster::v1::{Archive, ListProblemsRequest, ProblemCode, ReportArchiveRequest},
    event::v1::{DescribeErasureRequest, EraseStreamRequest, Erasure, ErasureState},
};

const DAY: prost_types::Duration = prost_types::Duration { seconds: 86_400, nanos: 0 };

async fn report(client: &Client, first_index: u64, last_index: u64) {
    let (name, retention) = ("a".to_owned(), Some(DAY));
    let archive = Some(Archive { name, first_index, last_index, retention, ..Archive::default() });
    let request = ReportArchiveRequest { archive, ..Default::default() };
    client.cluster().report_archive(request).await.expect("it is valid");
}

/// Reads up to the commit index, and checks that nothing is missing after `last`.
async fn catch_up(log: &mut LogFollower, mut last: u64) -> u64 {
    loop {
        let response = soon("entries", log.next()).await.expect("the log has them");
        for entry in &response.entries {
            last += 1;
            assert_eq!(entry.index, last);
        }
        if response.entries.is_empty() && last >= response.commit_index {
            return last;
        }
    }
}

async fn write_mib(client: &Client, count: u32) {
    for _ in 0..count {
        client.kv().set("k", vec![7; 1 << 20]).await.expect("there is a quorum");
    }
    pause(Duration::from_secs(2)).await;
}

async fn erase(client: &Client) -> Erasure {
    client.events().append(Append::to("ada").event("Moved", "{}")).await.expect("appended");
    let request = EraseStreamRequest { stream: "ada".to_owned(), ..Default::default() };
    let mut erasure = client.events().erase_stream(request).await.unwrap().erasure.unwrap();
    while erasure.state() != ErasureState::Done {
        pause(Duration::from_millis(200)).await;
        erasure = describe(client, erasure.erasure_id).await;
    }
    erasure
}

async fn describe(client: &Client, erasure_id: u64) -> Erasure {
    let request = DescribeErasureRequest { erasure_id, stale: false };
    client.events().describe_erasure(request).await.unwrap().erasure.unwrap()
}

async fn has_gap(client: &Client) -> bool {
    let list = client.cluster().problems(ListProblemsRequest {}).await.expect("a node answers");
    list.problems.iter().any(|problem| problem.code() == ProblemCode::ArchiveGap)
}

#[test]
fn members_keep_the_log_for_an_absent_archive_across_a_restart_and_only_within_the_limit() {
    let settings = |config: &mut Config| config.retained_log_bytes = 20 << 20;
    simulate(Setup { settings: &settings, ..Setup::new(64, 1) }, async |world: World| {
        let client = world.client();
        world.leader(&[]).await;
        let archived = catch_up(&mut client.cluster().follow_log("", 0), 0).await;
        report(&client, 1, archived).await;
        write_mib(&client, 14).await;
        world.crash(1).await;
        world.restart(1).await;
        world.leader(&[]).await;
        write_mib(&client, 2).await;
        catch_up(&mut client.cluster().follow_log("", archived), archived).await;
        assert!(!has_gap(&client).await);

        write_mib(&client, 14).await;
        let error = client.cluster().follow_log("", archived).next().await.expect_err("a gap");
        assert_eq!(error.reason(), Some(Reason::LogTruncated));
        assert!(has_gap(&client).await);
    });
}

#[test]
fn an_erasure_gives_a_running_archiver_no_gap_and_ends_without_a_stopped_one() {
    simulate(Setup::new(65, 3), async |world: World| {
        let client = world.client();
        world.leader(&[]).await;
        let mut last = catch_up(&mut client.cluster().follow_log("", 0), 0).await;
        report(&client, 1, last).await;
        // It keeps no stream open, so only the members' logs have what it lacks.
        let archiver = async {
            loop {
                pause(Duration::from_secs(2)).await;
                last = catch_up(&mut client.cluster().follow_log("", last), last).await;
                report(&client, 1, last).await;
            }
        };
        let erasure = tokio::select! {
            biased;
            erasure = async {
                let erasure = soon("the erasure", erase(&client)).await;
                pause(Duration::from_secs(7)).await;
                let applied = world.status(1).await.unwrap().applied_index;
                pause(Duration::from_secs(7)).await;
                assert_eq!(world.status(1).await.unwrap().applied_index, applied, "it is idle");
                erasure
            } => erasure,
            () = archiver => unreachable!("it never ends"),
        };
        assert_eq!(client.cluster().archives().await.unwrap()[0].lag, Some(Default::default()));
        let until = erasure.archives[0].until.expect("it has a retention");
        assert_eq!(until.seconds, erasure.end_time.unwrap().seconds + DAY.seconds);
        report(&client, erasure.end_index, last).await;
        assert_eq!(describe(&client, erasure.erasure_id).await.archives, []);

        // The lag counts from the first missing entry, and not from the archive's last one.
        pause(Duration::from_secs(6)).await;
        client.kv().set("k", "1").await.unwrap();
        pause(Duration::from_secs(1)).await;
        assert_eq!(client.cluster().archives().await.unwrap()[0].lag.unwrap().seconds, 1);
        soon("the erasure", erase(&client)).await;
        assert!(has_gap(&client).await);
    });
}
