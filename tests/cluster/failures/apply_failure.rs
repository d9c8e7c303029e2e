//! An entry that cannot be applied, with real processes and a planted panic: the nodes stay up and
//! report it, and each way out of the runbook keeps all acknowledged writes.

use std::{fs, process::Stdio, time::Duration};

use quorate::{
    client::{Range, Reason},
    pb::{
        cluster::v1::{
            MemberState, NodeStatus, PromoteMemberRequest, SetPriorityRequest, StatusRequest,
        },
        kv::v1::{RangeRequest, WatchRequest},
        lock::v1::AcquireRequest,
    },
    testing::Cluster,
};
use quorate_state_machine::{FEATURE_LEVEL, TEST_LEVEL};
use serde_json::Value;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::{
    LIMIT, PROGRAM,
    disk::directories::wipe,
    eventually,
    failures::{catch_up::write_bulk, failover::same_state},
    operations::upgrades::program_with,
    page, proto,
};

/// The bug, and the key that triggers it. The panic's message quotes the key.
const PANIC: &str = "QUORATE_TEST_PANIC=put:plughxyzzy";
const KEY: &str = "plughxyzzy";

/// The command line, as an administrator if the cluster has one.
fn quorate(cluster: &Cluster, arguments: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(arguments.split(' ')).env_clear().stdin(Stdio::null()).kill_on_drop(true);
    command.env("QUORATE_ENDPOINTS", cluster.endpoints().join(","));
    if cluster.token_file().exists() {
        command.env("QUORATE_TOKEN_FILE", cluster.token_file());
    }
    command
}

/// The exit code and all the output.
async fn ended(command: &mut Command) -> (Option<i32>, String) {
    let output = timeout(LIMIT, command.output()).await.expect("it ends").expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

async fn status(cluster: &Cluster, id: u64) -> Option<NodeStatus> {
    cluster.client_at(id).cluster().status(StatusRequest { local: true }).await.ok()?.nodes.pop()
}

/// Waits until a node has stopped at an entry.
async fn stopped(cluster: &Cluster, id: u64) -> NodeStatus {
    let has_stopped = |node: &NodeStatus| node.problem.starts_with("cannot apply entry");
    eventually("the node to stop", async || status(cluster, id).await.filter(has_stopped)).await
}

/// `quorate bench put --verify`.
struct Bench(Child);

impl Bench {
    async fn start(cluster: &Cluster) -> Self {
        let arguments = "bench put --verify --clients 4 --duration 10m -o json --timeout 30s";
        let bench =
            quorate(cluster, arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        Self::progress(cluster).await;
        Self(bench.expect("it starts"))
    }

    /// Waits for a hundred more writes.
    async fn progress(cluster: &Cluster) {
        let kv = cluster.client().kv();
        let revision = async || Some(kv.range(Range::prefix("none")).await.ok()?.revision);
        let from = eventually("a revision", &revision).await;
        eventually("writes", async || revision().await.filter(|revision| *revision > from + 100))
            .await;
    }

    async fn finds_all_writes(self, cluster: &Cluster) {
        Self::progress(cluster).await;
        let pid = self.0.id().expect("it runs").to_string();
        assert_eq!(ended(Command::new("sh").args(["-c", "kill -INT $0", &pid])).await.0, Some(0));
        let output =
            timeout(LIMIT, self.0.wait_with_output()).await.expect("it ends").expect("it ran");
        assert!(output.status.success(), "{output:?}");
        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let checks = &report["checks"];
        assert!(checks["acknowledged"].as_u64() > Some(100) && checks["missing"] == 0, "{report}");
    }
}

/// Sends the fatal put, and checks what all nodes then report and serve. Returns its index.
async fn stop_all(cluster: &Cluster, user: &str) -> u64 {
    cluster.client().kv().set("before", "1").await.expect("written");
    let put = cluster.client().with_timeout(Duration::from_secs(3)).kv().set(KEY, "1").await;
    assert!(put.expect_err("no node can apply it").outcome_unknown());
    let index = stopped(cluster, 1).await.applied_index + 1;
    let work = format!("the command Put of user {user:?}");
    for id in cluster.ids() {
        assert_eq!(stopped(cluster, id).await.applied_index + 1, index);
        let is_logged = |log: &String| log.contains(&format!("index={index} work={work}"));
        let log = eventually("the log", async || Some(cluster.log(id)).filter(is_logged)).await;
        // Each slow request is logged with the beginning of its key.
        assert!(
            log.lines().all(|line| !line.contains(KEY) || line.contains("slow request")),
            "{log}"
        );
        let (code, reason) = page(cluster.admin_address(id), "/readyz").expect("it is up");
        assert!(
            code == 503 && reason.contains(&format!("entry {index}: the command Put panicked"))
        );

        let kv = cluster.client_at(id).with_timeout(Duration::from_secs(3)).kv();
        // The client retries until its deadline, which may end an attempt before the refusal arrives.
        let refusals = async || {
            let (write, read) = tokio::join!(kv.set("after", "1"), kv.get("before"));
            let both = [write.expect_err("it is refused"), read.expect_err("it may be stale")];
            Some(both).filter(|both| {
                both.iter().all(|error| error.reason() != Some(Reason::DeadlineExceeded))
            })
        };
        for refused in eventually("both refusals", refusals).await {
            assert_eq!(
                (refused.reason(), refused.outcome_unknown()),
                (Some(Reason::NoQuorum), false)
            );
            assert!(
                refused.message().contains(&format!("cannot apply entry {index}")),
                "{refused}"
            );
        }
        for (key, count) in [("before", 1), (KEY, 0)] {
            let stale = RangeRequest { key: key.into(), stale: true, ..Default::default() };
            assert_eq!(kv.range(stale).await.expect("it serves stale reads").kvs.len(), count);
        }
    }
    for arguments in ["status", "status -o json"] {
        let (code, text) = ended(&mut quorate(cluster, arguments)).await;
        let names = |id| {
            text.contains(&format!("node {id} cannot apply entry {index}: {work} panicked at "))
        };
        assert!(code == Some(1) && (1..=3).all(names) && !text.contains(KEY), "{text}");
    }
    index
}

fn has_metric(cluster: &Cluster, id: u64, work: &str, index: u64) -> bool {
    let (_, metrics) = page(cluster.admin_address(id), "/metrics").expect("it is up");
    metrics.contains(&format!("\nquorate_apply_failed_index{{work={work:?}}} {index}\n"))
}

fn acquire(wait: Duration) -> AcquireRequest {
    let (ttl, wait) = (Some(proto(10 * LIMIT)), Some(proto(wait)));
    AcquireRequest { name: "db".to_owned(), ttl, wait, ..Default::default() }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn all_nodes_stop_at_one_entry_and_a_corrected_program_continues_there() {
    let (_dir, faulty) = program_with(PANIC);
    let mut cluster = Cluster::processes(&faulty, 3).await;
    let bench = Bench::start(&cluster).await;
    let index = stop_all(&cluster, "anonymous").await;
    assert!(has_metric(&cluster, 1, "the command Put of user anonymous", index));
    let client = cluster.client().with_timeout(Duration::from_secs(1));
    let watch = client.kv().watch(WatchRequest { key: KEY.into(), ..Default::default() }).await;
    assert_eq!(watch.err().and_then(|error| error.reason()), Some(Reason::NoQuorum));

    // A node that meets the entry again stays up too, whether it was drained or killed.
    cluster.stop(1).await;
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
    for id in cluster.ids() {
        assert_eq!(stopped(&cluster, id).await.applied_index + 1, index);
    }

    // One corrected member is enough, because the others still vote and store entries.
    cluster.restart_as(2, PROGRAM, &[]).await;
    Bench::progress(&cluster).await;
    for id in [1, 3] {
        cluster.restart_as(id, PROGRAM, &[]).await;
    }
    cluster.wait_until_ready().await;
    bench.finds_all_writes(&cluster).await;
    let put = cluster.client().kv().get(KEY).await.expect("read").expect("it was not skipped");
    assert!(put.version == 1 && has_metric(&cluster, 1, "", 0));
    same_state(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_stale_backup_of_a_stopped_node_needs_its_grant_and_has_all_acknowledged_writes() {
    let (dir, faulty) = program_with(PANIC);
    let mut cluster = Cluster::builder(3).program(&faulty).auth().start().await;
    assert_eq!(ended(&mut quorate(&cluster, "user create bob")).await.0, Some(0));
    let token = quorate(&cluster, "token create bob").output().await.expect("it runs").stdout;
    let (bobs, file) = (dir.path().join("token"), dir.path().join("rescue.qrb"));
    fs::write(&bobs, token).expect("it can be written");
    let bench = Bench::start(&cluster).await;
    let index = stop_all(&cluster, "admin").await;

    // Only an administrator learns the user's name, and gets the data.
    assert!(has_metric(&cluster, 1, "the command Put", index));
    let (_, text) = ended(quorate(&cluster, "status").env("QUORATE_TOKEN_FILE", &bobs)).await;
    assert!(text.contains("the command Put panicked") && !text.contains("of user"), "{text}");
    let mut save = quorate(&cluster, "backup save --stale");
    let (code, text) = ended(save.arg(&file).env("QUORATE_TOKEN_FILE", &bobs)).await;
    assert!(code != Some(0) && text.contains("lacks the grant") && !file.exists(), "{text}");
    let (code, text) = ended(quorate(&cluster, "backup save --stale").arg(&file)).await;
    assert!(code == Some(0) && text.contains(&format!("index {},", index - 1)), "{text}");
    assert!(text.contains(&format!("the backup lacks the entries from {index} on")), "{text}");

    cluster.stop_all().await;
    for id in cluster.ids() {
        wipe(cluster.data_dir(id));
        cluster.restart_as(id, &faulty, &["--restore", file.to_str().expect("text")]).await;
    }
    cluster.wait_until_ready().await;
    bench.finds_all_writes(&cluster).await;
    assert_eq!(cluster.client().kv().get(KEY).await.expect("read"), None);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_leader_that_stops_in_a_timer_hands_over_and_is_replaced() {
    let (_dir, faulty) = program_with("QUORATE_TEST_PANIC=timer:lock-wait");
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.restart_as(1, &faulty, &[]).await;
    let client = cluster.client().with_timeout(LIMIT);
    let preferred = SetPriorityRequest { node_id: 1, priority: 1, ..Default::default() };
    client.cluster().set_priority(preferred).await.expect("it is set");
    let bench = Bench::start(&cluster).await;
    let leader = async || Some(status(&cluster, 1).await?.leader_id);
    eventually("node 1 to lead", async || leader().await.filter(|id| *id == 1)).await;

    let (locks, at_leader) =
        (client.locks(), cluster.client_at(1).with_timeout(Duration::from_secs(3)));
    locks.acquire(acquire(Duration::ZERO)).await.expect("granted");
    let late = at_leader.locks().acquire(acquire(Duration::from_millis(50))).await;
    assert!(late.expect_err("the call ends with its node").outcome_unknown());
    let problem = stopped(&cluster, 1).await.problem;
    assert!(problem.contains(": the timer lock-wait panicked at "), "{problem}");
    eventually("another node to lead", async || leader().await.filter(|id| *id > 1)).await;
    Bench::progress(&cluster).await;

    // It still stores entries: without it, the leader alone would be no majority.
    let follower = 5 - leader().await.expect("it is up");
    cluster.kill(follower).await;
    Bench::progress(&cluster).await;
    cluster.restart(follower).await;

    assert_eq!(cluster.replace(1).await, 4);
    bench.finds_all_writes(&cluster).await;
    same_state(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_that_has_stopped_continues_after_a_snapshot_that_covers_the_entry() {
    let (_dir, faulty) = program_with(PANIC);
    let settings = "retained_log_bytes = 1048576\n";
    let mut cluster = Cluster::builder(3).program(PROGRAM).settings(settings).start().await;
    cluster.restart_as(1, &faulty, &[]).await;
    cluster.wait_until_ready().await;
    let client = cluster.client_at(2).with_timeout(LIMIT);
    client.kv().set(KEY, "1").await.expect("the others apply it");
    let index = stopped(&cluster, 1).await.applied_index + 1;
    // It stores the commit index with the next entry, and so meets the panic again at its start.
    client.kv().set("next", "1").await.expect("written");
    let is_stored = |node: &NodeStatus| node.commit_index > index;
    eventually("the next entry", async || status(&cluster, 1).await.filter(is_stored)).await;
    cluster.kill(1).await;
    let last = status(&cluster, 2).await.expect("it is up").last_index;
    eventually("the logs to be cut", async || {
        write_bulk(&client, 4).await;
        let first =
            status(&cluster, 2).await?.first_index.min(status(&cluster, 3).await?.first_index);
        (first > last + 1).then_some(())
    })
    .await;
    cluster.restart_as(1, &faulty, &[]).await;
    cluster.wait_until_ready().await;
    cluster.client_at(1).with_timeout(LIMIT).kv().set("again", "1").await.expect("it serves");
    assert_eq!(cluster.log(1).matches("cannot apply an entry").count(), 2);
    same_state(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_learner_that_cannot_apply_the_log_gets_no_vote_until_it_is_corrected() {
    let (_dir, faulty) = program_with(PANIC);
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    let id = cluster.add_learner().await;
    cluster.restart_as(id, &faulty, &[]).await;
    let client = cluster.client_at(1).with_timeout(LIMIT);
    client.kv().set(KEY, "1").await.expect("the voter applies it");
    stopped(&cluster, id).await;
    let bench = Bench::start(&cluster).await;
    let promotion = PromoteMemberRequest { node_id: id, ..Default::default() };
    client.cluster().promote_member(promotion).await.expect("it is recorded");
    let state = async || {
        let members = client.cluster().members(Default::default()).await.ok()?.members;
        members.iter().find(|member| member.node_id == id).map(|member| member.state())
    };
    for _ in 0..5 {
        Bench::progress(&cluster).await;
        assert_eq!(state().await, Some(MemberState::CatchingUp));
    }
    cluster.restart_as(id, PROGRAM, &[]).await;
    eventually("the vote", async || state().await.filter(|state| *state == MemberState::Voter))
        .await;
    bench.finds_all_writes(&cluster).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_level_does_not_rise_while_a_member_cannot_apply() {
    let (_faulty_dir, faulty) = program_with(&format!("QUORATE_TEST_LEVEL=1 {PANIC}"));
    let (_next_dir, next) = program_with("QUORATE_TEST_LEVEL=1");
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    cluster.restart_as(1, &faulty, &[]).await;
    cluster.wait_until_ready().await;
    cluster.client_at(2).with_timeout(LIMIT).kv().set(KEY, "1").await.expect("the others apply it");
    stopped(&cluster, 1).await;
    for id in [2, 3] {
        cluster.restart_as(id, &next, &[]).await;
    }
    let (bench, level) = (Bench::start(&cluster).await, |status: NodeStatus| status.feature_level);
    for _ in 0..5 {
        Bench::progress(&cluster).await;
        assert_eq!(status(&cluster, 2).await.map(level), Some(FEATURE_LEVEL));
    }
    cluster.restart_as(1, &next, &[]).await;
    eventually("the raise", async || {
        status(&cluster, 2).await.map(level).filter(|level| *level == TEST_LEVEL)
    })
    .await;
    bench.finds_all_writes(&cluster).await;
}
