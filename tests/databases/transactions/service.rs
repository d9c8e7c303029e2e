//! Relays and resolvers as services: their metrics, alerts and units, and the page that describes them.

use std::{fs, process::Stdio};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    process::{Child, Command},
};

use crate::{
    relay::Pooler,
    rig::{Db, FOREIGN_ID, client, endpoint, eventually},
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate-db");
const ALERTS: &str = include_str!("../../../deploy/prometheus/db-alerts.yml");
const CASES: &str = include_str!("../../../deploy/prometheus/db-alerts.test.yml");
const PAGE: &str = include_str!("../../../docs/operations/relay.md");
const UNITS: [&str; 2] = [
    include_str!("../../../deploy/systemd/quorate-relay.service"),
    include_str!("../../../deploy/systemd/quorate-resolver.service"),
];

struct Service {
    address: String,
    _process: Child,
}

impl Service {
    async fn start(line: &str) -> Self {
        let mut command = Command::new(PROGRAM);
        command.args(line.split(' ')).env("QUORATE_ENDPOINTS", endpoint().await);
        command.env("QUORATE_DB_ADMIN_LISTEN", "127.0.0.1:0").env("QUORATE_TIMEOUT", "60s");
        let mut process =
            command.stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("starts");
        let mut first = String::new();
        let mut log = BufReader::new(process.stderr.as_mut().expect("it is a pipe"));
        log.read_line(&mut first).await.expect("it is text");
        let address = first.split_once("address=").expect(&first).1.trim().to_owned();
        Self { address, _process: process }
    }

    /// Waits for a response that has all these parts.
    async fn serves(&self, path: &str, parts: &[&str]) -> String {
        let mut response = String::new();
        eventually(&format!("{parts:?}"), async || {
            let mut socket = TcpStream::connect(&self.address).await.expect("it listens");
            socket
                .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
                .await
                .expect("sent");
            response.clear();
            socket.read_to_string(&mut response).await.expect("it responds");
            parts.iter().all(|part| response.contains(part))
        })
        .await;
        response
    }
}

/// The names of metrics in a text.
fn metrics(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|symbol: char| !symbol.is_ascii_alphanumeric() && symbol != '_');
    words.filter(|word| word.starts_with("quorate_") && *word != "quorate_outbox_relay")
}

#[tokio::test]
async fn behind_a_pooler_both_work_and_serve_each_series_of_the_alerts_and_of_the_page() {
    let (client, [db, _]) = (client().await, Db::both("served").await);
    let pooler = Pooler::start(&db, "transaction", 1).await;
    let resource = db.database().init(&client, false).await.unwrap();
    db.prepare(&resource, FOREIGN_ID, 1, 1).await;
    db.outbox().create().await.unwrap();
    // The second row blocks, because the relay has no stream for it.
    db.run("INSERT INTO quorate_outbox (stream, event_type) VALUES ('served', 'A'), (NULL, 'B')")
        .await;
    let target = format!("{} --database {}", db.name, pooler.url);
    let relay = Service::start(&format!("outbox relay {target}")).await;
    let resolver = Service::start(&format!("transactions resolve {target} --interval 50ms")).await;
    let one = |metric: &str| format!("{metric}{{database=\"{}\"}} 1\n", db.name);

    relay.serves("/readyz", &[" 503 ", "blocked"]).await;
    relay.serves("/livez", &[" 200 "]).await;
    relay.serves("/metrics", &[&one("quorate_outbox_blocked")]).await;
    db.run("UPDATE quorate_outbox SET stream = 'served'").await;
    relay.serves("/readyz", &[" 200 ", "relaying"]).await;
    resolver.serves("/readyz", &[" 200 ", "resolving"]).await;
    let served = relay.serves("/metrics", &[&one("_active"), "quorate_outbox_rows{"]).await
        + &resolver
            .serves("/metrics", &[&one("_unknown_branches"), &one("_in_doubt_branches")])
            .await;
    for metric in metrics(ALERTS).chain(metrics(PAGE)) {
        assert!(served.contains(&format!("\n{metric}{{")), "{metric} is not in {served}");
    }
    for metric in metrics(&served) {
        assert!(PAGE.contains(&format!("| `{metric}` |")), "the page lacks {metric}");
    }
}

#[test]
fn each_alert_has_a_runbook_entry_and_a_case_in_which_it_fires() {
    let rules = Vec::from_iter(ALERTS.split("- alert: ").filter_map(|rule| rule.split_once('\n')));
    assert_eq!(rules.len() - 1, PAGE.matches("\n### ").count());
    for (name, rule) in &rules[1..] {
        let severity = if rule.contains("severity: critical") { "critical" } else { "warning" };
        assert!(PAGE.contains(&format!("### {name}\n\n**Meaning** ({severity})")), "{name}");
        assert!(rule.contains(&format!("relay.md#{}\n", name.to_lowercase())), "{name}");
        assert!(CASES.contains(&format!("alertname=\"{name}\"")), "{name} fires in no case");
    }
}

#[tokio::test]
async fn systemd_accepts_the_units_and_not_a_planted_error() {
    let folder = tempfile::tempdir().unwrap();
    let verify = async |unit: &str| {
        let path = folder.path().join("quorate-db.service");
        fs::write(&path, unit.replace("/usr/bin/quorate-db", PROGRAM)).unwrap();
        let mut command = Command::new("systemd-analyze");
        let output = command.args(["verify", "--recursive-errors=no"]).arg(path).output().await;
        output.expect("the package systemd is installed")
    };
    for unit in UNITS {
        let output = verify(unit).await;
        assert!(output.status.success(), "{output:?}");
    }
    assert!(!verify(&UNITS[0].replace("UMask", "UMasks")).await.status.success());
}
