//! A node sizes its budgets from its limit of memory, and none of them changes what it applies.

use quorate::{pb::command::v1::Reason, testing::Cluster};

use crate::{PROGRAM, eventually, failures::failover::same_state, page};

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_member_with_a_small_limit_refuses_its_own_clients_and_applies_what_others_accept() {
    let mut cluster =
        Cluster::builder(3).program(PROGRAM).settings("memory_limit = '17GiB'").start().await;
    let large = cluster.wait_for_leader().await;
    let small = large % 3 + 1;
    let flags = ["--memory-limit=512MiB", "--index-memory=1MiB", "--sql-memory=1GiB"];
    cluster.restart_as(small, PROGRAM, &flags).await;
    cluster.wait_until_ready().await;

    let log = cluster.log(small);
    assert!(log.contains("memory_limit=512MiB index_memory=1MiB buffer_memory=80MiB"), "{log}");
    assert!(log.contains("may be killed settings=\"sql_memory\""), "{log}");
    let (at_large, at_small) = (cluster.client_at(large), cluster.client_at(small));
    let settings = at_small.configs().effective().await.expect("it answers").settings;
    let streams = settings.iter().find(|setting| setting.name == "streams_max").expect("it exists");
    assert_eq!((&*streams.value, &*streams.source), ("4681", "memory_limit"));
    let (_, metrics) = page(cluster.admin_address(small), "/metrics").expect("it answers");
    assert!(metrics.contains("\nquorate_memory_limit_bytes 536870912\n"));
    assert!(metrics.contains("_memory_budget_bytes{setting=\"buffer_memory\"} 83886080\n"));

    let puts = at_large.kv().put_stream();
    for number in 0..2_000 {
        puts.send(format!("{number:05}{:4000}", ""), "v").await.expect("it is queued");
    }
    puts.finish().await.expect("the large member accepts them");
    let refused = async || at_small.kv().set(uuid::Uuid::new_v4().to_string(), "v").await.err();
    assert_eq!(eventually("the limit", refused).await.reason(), Some(Reason::NoSpace));
    at_large.kv().set("largest", vec![7; 1 << 20]).await.expect("it accepts new keys");
    same_state(&cluster).await;
}
