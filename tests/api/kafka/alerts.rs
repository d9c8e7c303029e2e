//! The alerts for a cluster with TLS and permissions that is scraped without a token, as the chart's
//! PodMonitor does. This is here because one of its tenant's groups needs a client of Kafka.

use std::{collections::BTreeMap, fs};

use quorate::{client::Append, testing::Cluster};
use serde_json::json;
use tokio::process::Command;

use super::{
    access::{admin, new_user},
    wire::Batch,
};
use crate::{eventually, skip::installed, tls::metrics};

const ALERTS: &str = include_str!("../../../deploy/prometheus/alerts.yml");

/// The labels that a target of the PodMonitor has.
const TARGET: &str = r#"job="quorate",cluster="team/shop",instance="shop-0",namespace="team""#;

/// The series with names, and that of the runners of sagas. Each has a substitute without names.
const SUBSTITUTES: [(&str, &str); 8] = [
    ("quorate_group_lag", "quorate_groups_"),
    ("quorate_group_parked", "quorate_groups_parked"),
    ("quorate_group_missed_total", "quorate_groups_missed"),
    ("quorate_kafka_group_lag", "quorate_kafka_groups_lag_max"),
    ("quorate_namespace_usage", "quorate_namespaces_usage_max_ratio"),
    ("quorate_namespace_quota", "quorate_namespaces_usage_max_ratio"),
    ("quorate_namespace_rejects_events", "quorate_namespaces_rejecting_events"),
    ("quorate_saga_stuck", "quorate_problems{code=\"saga_stuck\"}"),
];

/// The values of a scrape, by their names with labels.
type Scrape = BTreeMap<String, f64>;

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_scrape_without_a_token_serves_every_alert_and_names_no_tenant() {
    let cluster = Cluster::builder(1).kafka().tls().auth().start().await;
    let before = scrape(&cluster).await;
    cause_problems(&cluster).await;
    let after = eventually("the totals to show the problems", async || {
        let after = scrape(&cluster).await;
        let is_complete = after["quorate_namespaces_rejecting_events"] == 1.0
            && after["quorate_groups_stalled_max_seconds"] > 0.0;
        is_complete.then_some(after)
    })
    .await;
    let totals = ["groups_lag_max", "groups_parked", "groups_missed", "kafka_groups_lag_max"];
    assert_eq!(totals.map(|name| after[&format!("quorate_{name}")]), [10_999., 1., 1., 10_998.]);

    for rule in ALERTS.split("- alert: ").skip(1) {
        let (alert, rule) = rule.split_once('\n').unwrap();
        let (expression, _) = rule.split_once("labels: {").unwrap();
        for (name, matchers) in selectors(expression) {
            match SUBSTITUTES.iter().find(|(named, _)| *named == name) {
                Some((_, other)) => assert!(expression.contains(other), "{alert} needs a token"),
                None => assert!(has(&after, name, &matchers), "{alert} lacks {name} {matchers:?}"),
            }
        }
    }
    if installed("promtool") {
        let groups = ["Lagging", "Stalled", "ParkedEvents", "MissedEvents"];
        let others = ["KafkaGroupLagging", "NamespaceNearQuota", "NamespaceRejectsEvents"];
        let groups = groups.map(|name| format!("Group{name}"));
        assert_fire(&before, &after, &[&groups[..], &others.map(str::to_owned)].concat()).await;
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

/// The metrics of an expression, each with the labels that it requires to be equal.
fn selectors(expression: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    let starts = expression.match_indices("quorate_").chain(expression.match_indices("process_"));
    starts.map(|(start, _)| {
        let rest = &expression[start..];
        let end = rest.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let (name, rest) = rest.split_at(end.unwrap_or(rest.len()));
        let labels = rest.strip_prefix('{').and_then(|rest| rest.split('}').next());
        let matchers = labels.into_iter().flat_map(|labels| labels.split(", "));
        (name, matchers.filter(|matcher| !matcher.contains(['~', '!'])).collect())
    })
}

fn has(scrape: &Scrape, name: &str, matchers: &[&str]) -> bool {
    scrape.keys().any(|series| {
        series.split('{').next() == Some(name)
            && matchers.iter().all(|matcher| series.contains(matcher))
    })
}

/// Replays one scrape and then an hour of another. Of the groups' and namespaces' alerts, exactly these fire.
async fn assert_fire(before: &Scrape, after: &Scrape, alerts: &[String]) {
    let inputs = after.iter().filter_map(|(series, value)| {
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let values = format!("{} {value}x65", before.get(series)?);
        let series = format!("{name}{{{TARGET},{labels}");
        ALERTS.contains(name).then(|| json!({ "series": series, "values": values }))
    });
    let fired =
        r#"max_over_time(ALERTS{alertstate="firing", alertname=~".*(Group|Namespace).*"}[2h])"#;
    let expected = alerts.iter().map(|name| {
        let labels = format!(r#"{{alertname="Quorate{name}", cluster="team/shop"}}"#);
        json!({ "labels": labels, "value": 1 })
    });
    let cases = json!({
        "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/prometheus/alerts.yml")],
        "evaluation_interval": "1m",
        "tests": [{ "interval": "1m", "input_series": Vec::from_iter(inputs), "promql_expr_test": [{
            "expr": format!("group by (alertname, cluster) ({fired})"),
            "eval_time": "65m",
            "exp_samples": Vec::from_iter(expected),
        }]}],
    });
    let file = tempfile::NamedTempFile::new().expect("it is created");
    fs::write(&file, cases.to_string()).expect("it is written");
    let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output().await;
    let output = output.expect("it runs");
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{out}{err}");
}
