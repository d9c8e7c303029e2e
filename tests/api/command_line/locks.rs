//! Shared locks, semaphores, lock delays and broken locks, from the command line.

use std::time::Duration;

use quorate::{client::Reason, testing::Cluster};

use crate::{PROGRAM, cli::Cli, eventually, settled};

/// Waits until `lock describe` shows a text.
pub(crate) async fn described(cli: &Cli, lock: &str, text: &str) -> String {
    eventually(text, async || {
        Some(cli.ok_at_last(&["lock", "describe", lock]).await).filter(|table| table.contains(text))
    })
    .await
}

async fn acquire(cli: &Cli, flags: &[&str]) -> String {
    let grant = cli.json(&[&["lock", "acquire", "db"], flags].concat()).await;
    grant["fencingToken"].as_str().expect("a grant has a token").to_owned()
}

#[tokio::test]
async fn a_writer_waits_for_the_permits_and_later_requests_wait_for_the_writer() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let cli = Cli::of(&cluster);
    let permit = ["--permits", "3", "--ttl", "1h"];
    let tokens = [acquire(&cli, &permit).await, acquire(&cli, &permit).await];
    let mut watch = cli.start(&["lock", "watch", "db"]);
    for token in &tokens {
        assert!(watch.line().await.expect("a holder").ends_with(token));
    }
    let refused = cli.fails(&["lock", "acquire", "db", "--permits", "2"], 73).await;
    assert!(refused.contains("`permits` 3"), "{refused}");
    let writer = cli.start(&["lock", "acquire", "db", "--", "true"]);
    let table = described(&cli, "db", "waiter 1").await;
    assert_eq!(table.matches("semaphore(3)").count(), 2, "{table}");
    cli.fails(&["lock", "acquire", "db", "--permits", "3", "--wait", "0s"], 73).await;
    for token in &tokens {
        cli.ok(&["lock", "renew", "db", "--fencing-token", token]).await;
        cli.ok(&["lock", "release", "db", "--fencing-token", token]).await;
        let line = watch.line().await.expect("a change");
        assert!(line.contains("LEFT") && line.ends_with(token), "{line}");
    }
    assert_eq!(writer.end().await.0, 0);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_broken_lock_fences_its_holder_and_every_node_logs_it() {
    let cluster = settled().await;
    let cli = Cli::of(&cluster);
    let token = acquire(&cli, &["--shared", "--ttl", "1h", "--lock-delay", "60s"]).await;
    let append = ["events", "append", "s", "--require-lock", "db", "--fencing-token", &token];
    let event = r#"{"type":"T"}"#;
    assert_eq!(cli.run_with(&append, event).await.code, 0);
    cli.ok(&["lock", "break", "db", "--reason", "ticket 4711"]).await;
    cli.fails_with(&append, event, 73).await;
    cli.fails(&["lock", "renew", "db", "--fencing-token", &token], 73).await;
    let refused = cli.fails(&["lock", "acquire", "db", "--wait", "0s"], 73).await;
    assert!(refused.contains("lock delay"), "{refused}");
    for id in cluster.ids() {
        let is_break = |line: &str| line.contains("lock broken") && line.contains("ticket 4711");
        eventually("the log", async || cluster.log(id).lines().any(is_break).then_some(())).await;
    }
}

#[tokio::test]
async fn a_lock_delay_ends_in_an_idle_cluster() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let cli = Cli::of(&cluster);
    acquire(&cli, &["--ttl", "1s", "--lock-delay", "500ms"]).await;
    acquire(&cli, &[]).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_killed_command_and_a_dropped_guard_get_their_lock_delay() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let cli = Cli::of(&cluster);
    cli.run(&[
        "lock",
        "acquire",
        "a",
        "--ttl",
        "3s",
        "--lock-delay",
        "60s",
        "--",
        "sh",
        "-c",
        "kill -9 $$",
    ])
    .await;
    let locks = cluster.client().locks();
    let permit = locks.lock("b").permits(2).ttl(Duration::from_secs(3));
    drop(permit.clone().lock_delay(Duration::from_secs(60)).await.expect("it is free"));
    described(&cli, "a", "lock delay").await;
    described(&cli, "b", "lock delay").await;
    let _other = permit.clone().ttl(Duration::from_secs(600)).await.expect("one permit is left");
    assert!(permit.try_acquire().await.expect("it is answered").is_none());
    let reader = locks.lock("b").shared().try_acquire().await.expect_err("it is a semaphore");
    assert_eq!(reader.reason(), Some(Reason::PermitsDiffer));
    cli.ok(&["lock", "break", "a", "--skip-delay", "--reason", "it is dead"]).await;
    cli.ok(&["lock", "acquire", "a", "--wait", "0s"]).await;
}

#[tokio::test]
async fn a_command_that_succeeds_after_its_lock_was_broken_reports_the_loss() {
    let cluster = crate::settled().await;
    let script = format!("{} lock break c --reason test >/dev/null", crate::PROGRAM);
    let arguments = ["lock", "acquire", "c", "--", "sh", "-c", &script];
    assert!(Cli::of(&cluster).fails(&arguments, 74).await.contains("was lost"));
}
