//! An event-sourced bank on real processes, whose leader is killed.

mod application;

use std::time::Duration;

use quorate::testing::Cluster;
use tokio::time::timeout;

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/slow runs it"]
async fn no_money_appears_or_disappears_while_ten_leaders_are_killed() {
    let mut cluster = Cluster::processes(env!("CARGO_BIN_EXE_quorate"), 3).await;
    let bank = application::Bank::open(&cluster.client()).await.expect("the accounts are opened");
    let mut running = bank.start();
    let last = bank.survive(&mut cluster, 10).await.expect("all transfers are requested");
    let totals =
        timeout(WAIT_TIMEOUT, bank.settled(last)).await.expect("all transfers end in time");
    let totals = totals.expect("the view can be read");
    assert!(totals.completed > 0 && totals.failed > 0, "{totals:?}");
    bank.check().await.expect("all money is there");
    running.shutdown().await;
    bank.rebuild().await.expect("the view follows from the events");
    bank.audit("1", 1).await.expect("the history can be read");
}
