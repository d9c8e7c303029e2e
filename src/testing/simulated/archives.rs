//! Tests of what archivers get from a cluster: the log, its retention, their lag, and erasures.

use super::*;
use quorate_client::{Append, LogFollower, Reason};
use quorate_proto::{
    cluster::v1::{Archive, ListProblemsRequest, LogEntry, ProblemCode, ReportArchiveRequest},
    event::v1::{DescribeErasureRequest, EraseStreamRequest, Erasure, ErasureState},
};

/// How often the simulated archiver reads the log and reports.
const ARCHIVER_INTERVAL: Duration = Duration::from_secs(2);

/// A time in which the archiver reports three times.
const THREE_REPORTS: Duration = Duration::from_secs(7);

/// Longer than the 30 seconds for which a member keeps purged entries in memory.
const PURGED_ENTRIES_EXPIRY: Duration = Duration::from_secs(35);

const DAY: prost_types::Duration = prost_types::Duration { seconds: 86_400, nanos: 0 };

async fn report(client: &Client, first_index: u64, last_index: u64) {
    let name = "a".to_owned();
    let retention = Some(DAY);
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

/// Reads until there are so many entries.
async fn read_until(log: &mut LogFollower, entries: &mut Vec<LogEntry>, count: usize) {
    while entries.len() < count {
        entries.extend(log.next().await.expect("it resumes").entries);
    }
}

/// Writes `count` MiB, and gives the members time to truncate their logs.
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
fn a_follower_sends_the_same_entries_as_the_leader_also_across_a_change_of_leader() {
    simulate(Setup::new(66, 3), async |world: World| {
        let leader = world.leader(&[]).await;
        let follower = leader % 3 + 1;
        let near = world.client_of([follower]);
        let far = world.client_of([leader, follower]);
        let mut readers = [&near, &far].map(|from| (from.cluster().follow_log("", 0), Vec::new()));
        // The second reader begins at the leader, because it reaches no other node.
        world.cut("client", &name(follower));
        let (log, entries) = &mut readers[1];
        soon("the leader's entries", read_until(log, entries, 1)).await;
        world.mend("client", &name(follower));
        let (log, entries) = &mut readers[0];
        soon("the follower's entries", read_until(log, entries, 1)).await;

        world.isolate(leader);
        let deposed = world.client_of([leader]).with_timeout(Duration::from_secs(1));
        assert!(deposed.kv().set("never", "committed").await.is_err());
        world.leader(&[leader]).await;
        near.kv().set("k", "1").await.expect("there is a quorum");
        let last = world.status(follower).await.expect("it runs").applied_index;
        for (log, entries) in &mut readers {
            soon("all entries", read_until(log, entries, last as usize)).await;
            entries.truncate(last as usize);
            assert!(entries.iter().map(|entry| entry.index).eq(1..=last));
        }
        assert_eq!(readers[0].1, readers[1].1);
    });
}

#[test]
fn a_reader_that_never_reads_blocks_no_write_and_holds_no_log() {
    let settings = |config: &mut Config| config.retained_log_bytes = 20 << 20;
    simulate(Setup { settings: &settings, ..Setup::new(67, 1) }, async |world: World| {
        world.leader(&[]).await;
        let mut stalled = world.client().cluster().follow_log("", 0);
        let last = catch_up(&mut stalled, 0).await;
        let client = world.client();
        write_mib(&client, 30).await;
        let error = client.cluster().follow_log("", last).next().await.expect_err("a gap");
        assert_eq!(error.reason(), Some(Reason::LogTruncated));
    });
}

/// Runs `work` beside an archiver, which panics at a gap. Also returns the last archived index.
async fn while_archiving<T>(client: &Client, work: impl Future<Output = T>) -> (T, u64) {
    let mut last = catch_up(&mut client.cluster().follow_log("", 0), 0).await;
    report(client, 1, last).await;
    // The archiver keeps no stream open, so only the members' logs have what it lacks.
    let archiver = async {
        loop {
            pause(ARCHIVER_INTERVAL).await;
            last = catch_up(&mut client.cluster().follow_log("", last), last).await;
            report(client, 1, last).await;
        }
    };
    let result = tokio::select! {
        biased;
        result = work => result,
        () = archiver => unreachable!("it never ends"),
    };
    (result, last)
}

/// Erases a stream, and gives a running archiver time to read and report the erasure's entries.
async fn erase_and_settle(client: &Client) -> Erasure {
    let erasure = soon("the erasure", erase(client)).await;
    pause(THREE_REPORTS).await;
    erasure
}

#[test]
fn an_erasure_gives_a_running_archiver_no_gap() {
    simulate(Setup::new(65, 3), async |world: World| {
        let client = world.client();
        world.leader(&[]).await;
        while_archiving(&client, erase_and_settle(&client)).await;
        assert_eq!(client.cluster().archives().await.unwrap()[0].lag, Some(Default::default()));
    });
}

#[test]
fn the_reports_of_an_archiver_add_no_entries_to_an_idle_cluster() {
    simulate(Setup::new(65, 3), async |world: World| {
        let client = world.client();
        world.leader(&[]).await;
        while_archiving(&client, async {
            erase_and_settle(&client).await;
            let applied = world.status(1).await.unwrap().applied_index;
            pause(THREE_REPORTS).await;
            assert_eq!(world.status(1).await.unwrap().applied_index, applied);
        })
        .await;
    });
}

#[test]
fn an_erasure_lists_an_archive_until_that_has_deleted_the_data() {
    simulate(Setup::new(65, 3), async |world: World| {
        let client = world.client();
        world.leader(&[]).await;
        let (erasure, last) = while_archiving(&client, erase_and_settle(&client)).await;
        let until = erasure.archives[0].until.expect("it has a retention");
        assert_eq!(until.seconds, erasure.end_time.unwrap().seconds + DAY.seconds);
        report(&client, erasure.end_index, last).await;
        assert_eq!(describe(&client, erasure.erasure_id).await.archives, []);
    });
}

#[test]
fn the_lag_of_an_archive_counts_from_its_first_missing_entry() {
    simulate(Setup::new(65, 3), async |world: World| {
        let client = world.client();
        world.leader(&[]).await;
        while_archiving(&client, erase_and_settle(&client)).await;
        // The idle time before the write is no lag; the second after it is.
        pause(Duration::from_secs(6)).await;
        client.kv().set("k", "1").await.unwrap();
        pause(Duration::from_secs(1)).await;
        assert_eq!(client.cluster().archives().await.unwrap()[0].lag.unwrap().seconds, 1);
    });
}

#[test]
fn a_stopped_archiver_can_read_the_entries_that_an_erasure_has_purged_until_they_expire() {
    simulate(Setup::new(65, 3), async |world: World| {
        let client = world.client();
        world.leader(&[]).await;
        let (_, last) = while_archiving(&client, erase_and_settle(&client)).await;
        // The archiver has stopped, and misses its reports.
        pause(THREE_REPORTS).await;
        soon("the erasure", erase(&client)).await;
        assert!(!has_gap(&client).await, "the purged entries are still in memory");
        catch_up(&mut client.cluster().follow_log("", last), last).await;

        pause(PURGED_ENTRIES_EXPIRY).await;
        let error = client.cluster().follow_log("", last).next().await.expect_err("they expire");
        assert_eq!(error.reason(), Some(Reason::LogTruncated));
        assert!(has_gap(&client).await);
    });
}

#[test]
fn an_erasure_waits_neither_for_an_archiver_that_has_just_stopped_nor_for_its_base() {
    simulate(Setup::new(66, 1), async |world: World| {
        let client = world.client();
        world.leader(&[]).await;
        // The base must not fit into the buffers of its stream, even though it is compressed.
        let mut rng = Rng::new(66);
        for key in 0..24 {
            let noise = Vec::from_iter((0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()));
            client.kv().set(format!("k{key}"), noise).await.expect("there is a quorum");
        }
        let began = Instant::now();
        soon("the erasure", erase(&client)).await;
        let limit = began.elapsed() + Duration::from_secs(2);

        let reader = world.client();
        let mut base = reader.cluster().save_base().await.expect("it begins");
        base.next().await.expect("it has a header");
        report(&client, 1, world.status(1).await.unwrap().applied_index).await;
        timeout(limit, erase(&client)).await.expect("it is as fast as without an archive");
        let error = loop {
            match base.next().await {
                Ok(part) => assert!(part.is_some(), "the base is complete"),
                Err(error) => break error,
            }
        };
        assert_eq!(error.reason(), Some(Reason::Overloaded));

        let mut backup = reader.cluster().save_snapshot(Default::default()).await.unwrap();
        backup.next().await.expect("it has a header");
        assert!(timeout(limit, erase(&client)).await.is_err(), "it waits for a backup");
        while backup.next().await.expect("no erasure ends a backup").is_some() {}
    });
}
