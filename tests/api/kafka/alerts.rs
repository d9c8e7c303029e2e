//! The alerts for a cluster with TLS and permissions that is scraped without a token, as the chart's
//! PodMonitor does. This is here because one of its tenant's groups needs a client of Kafka.

use std::{collections::BTreeMap, fs, time::Duration};

use quorate::{client::Append, pb::lab::v1::NodeFault, testing::Cluster};
use serde_json::json;
use tokio::process::Command;

use super::{
    access::{admin, new_user},
    wire::Batch,
};
use crate::{eventually, skip::installed, tls::metrics};

/// The labels that a target of the PodMonitor has.
const TARGET: &str = r#"job="quorate",cluster="team/shop",instance="shop-0",namespace="team""#;

/// The problems that the test causes.
const CODES: [&str; 5] = [
    "group_lagging",
    "group_missed_events",
    "group_parked_events",
    "kafka_group_lagging",
    "namespace_near_quota",
];

/// The values of a scrape, by their names with labels.
type Scrape = BTreeMap<String, f64>;

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_scrape_without_a_token_serves_every_alert_and_names_no_tenant() {
    let cluster = Cluster::builder(1).kafka().tls().auth().lab().start().await;
    cause_problems(&cluster).await;
    // The node waits less long for a commit of Kafka's group once its records are five minutes old.
    let ahead = NodeFault { clock_offset_ms: 295_000, ..NodeFault::default() };
    cluster.client().lab().add_node_fault(ahead, Duration::from_secs(600)).await.expect("added");
    let after = eventually("the scrape to show the problems", async || {
        let after = scrape(&cluster).await;
        let is_complete = after["quorate_namespaces_rejecting_events"] == 1.0
            && CODES.iter().all(|code| is_listed(&after, code));
        is_complete.then_some(after)
    })
    .await;
    let totals = ["groups_lag_max", "groups_parked", "groups_missed", "kafka_groups_lag_max"];
    assert_eq!(totals.map(|name| after[&format!("quorate_{name}")]), [10_999., 1., 1., 10_998.]);
    if installed("promtool") {
        assert_fire(&after).await;
    }
}

/// Gives the tenant `secret` groups that lag, park and miss events, and then too small a quota.
async fn cause_problems(cluster: &Cluster) {
    admin(cluster, "namespace create secret").await;
    let mut kafka = new_user(cluster, "secret/web", "secret/writer").await;
    assert_eq!(kafka.create("t", 1, json!([])).await[1], 0);
    assert_eq!(kafka.produce("t", &Batch::plain(11_000)).await[0], 0);
    assert_eq!(kafka.commit(&json!(["g", -1, "", null]), "t", 2).await, 0);
    cluster.client().events().append(Append::to("secret/s").event("A", "1")).await.expect("stored");
    for command in [
        "events groups create secret/slow --stream secret/t --max-attempts 1",
        "events consume secret/slow --limit 1 -- false",
        "events groups create secret/late --stream secret/s",
        "events delete secret/s --all",
        "shards define secret/carts --service secret/cart --count 2",
        "namespace update secret --bytes 1KiB",
    ] {
        admin(cluster, command).await;
    }
}

async fn scrape(cluster: &Cluster) -> Scrape {
    let page = metrics(cluster.admin_address(1)).await;
    assert!(!page.contains("secret"), "{page}");
    let lines = page.lines().filter(|line| line.starts_with(['q', 'p']));
    let samples = lines.filter_map(|line| line.rsplit_once(' '));
    samples.filter_map(|(series, value)| Some((series.to_owned(), value.parse().ok()?))).collect()
}

fn is_listed(scrape: &Scrape, code: &str) -> bool {
    let label = format!("code={code:?}");
    scrape.iter().any(|(series, count)| series.contains(&label) && *count > 0.0)
}

/// Replays ten minutes of a scrape. Of the problems of groups and namespaces, exactly [`CODES`] fire.
async fn assert_fire(scrape: &Scrape) {
    let inputs = scrape.iter().filter_map(|(series, value)| {
        let labels = series.strip_prefix("quorate_problems{")?;
        let series = format!("quorate_problems{{{TARGET},{labels}");
        Some(json!({ "series": series, "values": format!("{value}x10") }))
    });
    let fired = r#"ALERTS{alertstate="firing", code=~".*(group|namespace).*"}"#;
    let expected = CODES.map(|code| {
        json!({ "labels": format!(r#"{{code="{code}", cluster="team/shop"}}"#), "value": 1 })
    });
    let cases = json!({
        "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/prometheus/alerts.yml")],
        "evaluation_interval": "1m",
        "tests": [{ "interval": "1m", "input_series": Vec::from_iter(inputs), "promql_expr_test": [{
            "expr": format!("group by (code, cluster) ({fired})"),
            "eval_time": "10m",
            "exp_samples": expected,
        }]}],
    });
    let file = tempfile::NamedTempFile::new().expect("it is created");
    fs::write(&file, cases.to_string()).expect("it is written");
    let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output().await;
    let output = output.expect("it runs");
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{out}{err}");
}
