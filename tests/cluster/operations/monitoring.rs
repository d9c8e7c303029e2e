//! The files in `deploy/prometheus/`, the dashboard and the alert runbook, against `promtool` and a
//! real Prometheus that scrapes a real cluster.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    net::SocketAddr,
    path::Path,
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use quorate::{
    pb::{cluster::v1::ProblemCode, lock::v1::AcquireRequest},
    testing::Cluster,
};
use quorate_harness::http::Request;
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::{Child, Command},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use crate::{CALM, LIMIT, PROGRAM, eventually, proto, skip::installed};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/prometheus");
const CONFIG: &str = include_str!("../../../deploy/prometheus/prometheus.yml");
const ALERTS: &str = include_str!("../../../deploy/prometheus/alerts.yml");
const CASES: [&str; 2] = [
    include_str!("../../../deploy/prometheus/alerts.test.yml"),
    include_str!("../../../deploy/prometheus/days.test.yml"),
];
const RUNBOOK: &str = include_str!("../../../docs/operations/runbook.md");
const DASHBOARD: &str = include_str!("../../../docs/operations/grafana-dashboard.json");

/// The problems that depend on the speed of this machine.
const OF_SPEED: &str = "slow_disk|frequent_elections";

#[test]
fn the_runbook_has_one_entry_for_each_problem_and_each_other_alert_and_each_alert_has_a_case() {
    let mut links = BTreeSet::from_iter(ProblemCode::all().map(ProblemCode::runbook));
    for (name, rule) in ALERTS.split("- alert: ").skip(1).filter_map(|rule| rule.split_once('\n')) {
        let firing = format!("{{alertname=\"{name}\",");
        assert!(CASES.iter().any(|cases| cases.contains(&firing)), "{name} fires in no case");
        if !rule.contains("$labels.code") {
            assert!(rule.contains(&format!("runbook_url: {}\n", link(name))), "{name}");
            links.insert(link(name));
        }
    }
    for (heading, entry) in
        RUNBOOK.split("\n### ").skip(1).filter_map(|entry| entry.split_once('\n'))
    {
        assert!(links.remove(&link(heading)), "{heading} is neither a problem nor an alert");
        for part in ["**Meaning**", "**Impact.**", "**Action.**"] {
            assert!(entry.contains(part), "{heading} lacks {part}");
        }
    }
    assert!(links.is_empty(), "the runbook lacks {links:?}");
}

/// The link to the runbook's entry with this heading.
fn link(heading: &str) -> String {
    format!("docs/operations/runbook.md#{}", heading.to_lowercase())
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn promtool_accepts_the_configuration_and_each_alert_fires_only_in_its_cases() {
    if installed("promtool") {
        let script = "promtool check config prometheus.yml; promtool test rules *.test.yml";
        succeed(Command::new("sh").args(["-ec", script]).current_dir(FOLDER)).await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn prometheus_fills_the_dashboard_and_alerts_only_once_the_cluster_is_down() {
    if !installed("prometheus") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::builder(3).program(PROGRAM).kafka().tls().auth().settings(CALM).start().await;
    let (_runner, runner_address) = saga_runner(&cluster, dir.path()).await;
    let prometheus = Prometheus::start(&cluster, &runner_address, dir.path()).await;

    let client = cluster.client();
    client.kv().set("a", "1").await.expect("written");
    let (ttl, wait) = (Some(proto(10 * LIMIT)), Some(proto(Duration::ZERO)));
    let request = AcquireRequest { name: "held".to_owned(), ttl, wait, ..Default::default() };
    client.locks().acquire(request.clone()).await.expect("granted");
    client.locks().acquire(request).await.expect_err("a failed request for the dashboard");
    create_kafka_group(&cluster).await;
    run_the_runbook(&cluster, dir.path()).await;

    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    for target in items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"])) {
        let query = text(&target["expr"])
            .replace("$job", "quorate")
            .replace("$cluster", "main")
            .replace("$instance", ".*")
            .replace("$__rate_interval", "1m");
        eventually(&format!("data from {query}"), async || {
            if prometheus.values(&query).iter().any(|value| value.is_finite()) {
                return Some(());
            }
            // Rates and quantiles need traffic between two scrapes.
            client.kv().set("a", "1").await.expect("written");
            client.kv().get("a").await.expect("read");
            None
        })
        .await;
    }
    let version = format!("quorate_build_info{{version=\"{}\"}}", env!("CARGO_PKG_VERSION"));
    for (query, expected) in [
        (version.as_str(), 1.0),
        ("quorate_cluster_members{state=\"voter\"}", 3.0),
        ("quorate_kv_keys", 1.0),
        ("quorate_locks_held", 1.0),
        // One for each node's registration, and one for the lock.
        ("quorate_sessions_open", 4.0),
        ("quorate_state_bytes >= bool 0", 1.0),
        ("abs(time() - process_start_time_seconds) < bool 3600", 1.0),
        ("quorate_health_probe_ok{probe=\"readiness\"}", 1.0),
    ] {
        let what = format!("{query} to be {expected} on each node");
        eventually(&what, async || (prometheus.values(query) == [expected; 3]).then_some(())).await;
    }

    let groups = prometheus.get("rules").expect("the rules");
    let rules = Vec::from_iter(items(&groups["groups"]).flat_map(|group| items(&group["rules"])));
    assert_eq!(
        rules.len(),
        ALERTS.matches("- alert: ").count() + ALERTS.matches("- record: ").count()
    );
    for rule in rules {
        let (name, query) = (text(&rule["name"]), text(&rule["query"]));
        for selector in selectors(query) {
            let exists = async || (!prometheus.values(selector).is_empty()).then_some(());
            eventually(&format!("{selector} of {name}"), exists).await;
        }
        let problems =
            format!("({query}) unless on (code) quorate_problems{{code=~\"{OF_SPEED}\"}}");
        assert!(
            rule["type"] == "recording" || prometheus.values(&problems).is_empty(),
            "{name} is pending"
        );
    }

    for id in cluster.ids() {
        cluster.kill(id).await;
    }
    eventually("QuorateClusterDown, and no other alert", async || {
        // The last node may have listed the loss of the others, which ends before it fires.
        let all = prometheus.values("ALERTS{alertname!=\"QuorateClusterProblem\"}");
        let down = prometheus.values("ALERTS{alertname=\"QuorateClusterDown\"}");
        (all.len() == 1 && down.len() == 1).then_some(())
    })
    .await;
}

/// Joins the Kafka group `g` at each node, until one coordinates it.
async fn create_kafka_group(cluster: &Cluster) {
    let ca = fs::read(cluster.ca_file()).expect("it was written");
    let mut config = (*quorate_net::client_config(&ca, None).expect("it is a CA")).clone();
    config.alpn_protocols.clear();
    let connector = TlsConnector::from(Arc::new(config));
    let token = fs::read_to_string(cluster.token_file()).expect("it was written");
    let login = format!("\0admin\0{}", token.trim());
    let login = [&(login.len() as u32).to_be_bytes()[..], login.as_bytes()].concat();
    let join = b"\0\x01g\0\0\xea\x60\0\0\0\x08consumer\0\0\0\x01\0\x05range\0\0\0\0";
    let mut nodes = cluster.ids().into_iter().cycle();
    eventually("a Kafka group", async || {
        let address = cluster.kafka_address(nodes.next()?);
        let tcp = TcpStream::connect(address).await.ok()?;
        let mut tls = connector.connect(address.ip().into(), tcp).await.ok()?;
        // SaslHandshake, SaslAuthenticate and JoinGroup; each response begins with its error.
        for (key, version, body) in [(17, 1, &b"\0\x05PLAIN"[..]), (36, 0, &login), (11, 0, join)] {
            let frame = [&[0, key, 0, version, 0, 0, 0, 0, 0, 0][..], body].concat();
            tls.write_all(&[&(frame.len() as u32).to_be_bytes()[..], &frame].concat())
                .await
                .ok()?;
            tls.flush().await.ok()?;
            let mut response = vec![0; tls.read_u32().await.ok()? as usize];
            tls.read_exact(&mut response).await.ok()?;
            (response[4..6] == [0, 0]).then_some(())?;
        }
        Some(())
    })
    .await;
}

/// Starts a runner of sagas, and returns the address of its metrics.
async fn saga_runner(cluster: &Cluster, dir: &Path) -> (Child, String) {
    let process = Command::new(PROGRAM)
        .args(["saga", "run", "--allow", "http://127.0.0.1:1", "--metrics-listen", "127.0.0.1:0"])
        .env_clear()
        .env("QUORATE_ENDPOINTS", cluster.endpoints().join(","))
        .env("QUORATE_TLS_CA", cluster.ca_file())
        .env("QUORATE_TOKEN_FILE", cluster.token_file())
        .env("QUORATE_TIMEOUT", "30s")
        .stdin(Stdio::null())
        .stderr(File::create(dir.join("runner")).expect("the test can run"))
        .kill_on_drop(true)
        .spawn()
        .expect("the test can run");
    let address = eventually("the runner to print its address", async || {
        let log = fs::read_to_string(dir.join("runner")).ok()?;
        Some(log.split_once("metrics at http://")?.1.split_once('/')?.0.to_owned())
    })
    .await;
    (process, address)
}

/// Whether the entry with this heading belongs to a problem.
fn is_problem(heading: &str) -> bool {
    ProblemCode::all().any(|code| code.runbook() == link(heading))
}

/// Runs each command of the runbook once, as printed. The entries of problems
/// have their own test, which causes each.
async fn run_the_runbook(cluster: &Cluster, dir: &Path) {
    let mut script = vec![
        "quorate events groups create billing --stream orders",
        "quorate namespace create shop",
        "quorate backup save for-the-dashboard.qrb",
    ];
    let entries = RUNBOOK.split("\n### ").filter_map(|entry| entry.split_once('\n'));
    let entries = entries.filter(|(heading, _)| !is_problem(heading));
    let blocks = entries.flat_map(|(_, entry)| entry.split("```sh\n").skip(1));
    for command in blocks.filter_map(|block| block.split("```").next()) {
        if !script.contains(&command) {
            script.push(command);
        }
    }
    let bin = Path::new(PROGRAM).parent().expect("the test can run").display();
    let mut shell = Command::new("sh");
    shell
        .args(["-exc", &script.join("\n")])
        .env_clear()
        .env("PATH", format!("{bin}:{}", env::var("PATH").expect("the test can run")))
        .env("QUORATE_ENDPOINTS", cluster.endpoints().join(","))
        .env("QUORATE_TLS_CA", cluster.ca_file())
        .env("QUORATE_TOKEN_FILE", cluster.token_file())
        .env("QUORATE_TIMEOUT", "30s")
        .current_dir(dir);
    succeed(&mut shell).await;
}

async fn succeed(command: &mut Command) {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(4 * LIMIT, output).await.expect("it ends").expect("it starts");
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{out}{err}");
}

/// The metrics and recorded series in a query, with their labels.
fn selectors(query: &str) -> impl Iterator<Item = &str> {
    let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || "_:".contains(letter);
    query.match_indices("quorate_").map(move |(inside, _)| {
        let rest = &query[query[..inside].trim_end_matches(is_in_name).len()..];
        let labels = rest.trim_start_matches(is_in_name);
        if labels.starts_with('{') {
            &rest[..=rest.find('}').expect("the test can run")]
        } else {
            &rest[..rest.len() - labels.len()]
        }
    })
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

/// A Prometheus with the shipped configuration, but other targets, a token and shorter intervals.
struct Prometheus {
    address: SocketAddr,
    _process: Child,
}

impl Prometheus {
    async fn start(cluster: &Cluster, runner_address: &str, dir: &Path) -> Self {
        // The timeout of a scrape is at most its interval.
        let mut config = CONFIG
            .replace("15s", "1s")
            .replace("# - { job_name: sagas", "- { job_name: sagas")
            .replace("127.0.0.1:7493", runner_address)
            .replace("# authorization:", "authorization:")
            .replace("#   credentials_file: /etc/prometheus/", "  credentials_file: ");
        fs::copy(cluster.token_file(), dir.join("quorate.token")).expect("the test can run");
        for id in cluster.ids() {
            let address = format!("\"{}\"", cluster.admin_address(id));
            config = config.replace(&format!("\"127.0.0.1:742{id}\""), &address);
        }
        fs::write(dir.join("prometheus.yml"), config).expect("the test can run");
        fs::write(dir.join("alerts.yml"), ALERTS).expect("the test can run");
        let process = Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg("--web.listen-address=127.0.0.1:0")
            .current_dir(dir)
            .stdin(Stdio::null())
            .stderr(File::create(dir.join("log")).expect("the test can run"))
            .kill_on_drop(true)
            .spawn()
            .expect("the test can run");
        let address = eventually("Prometheus to log its address", async || {
            let log = fs::read_to_string(dir.join("log")).ok()?;
            let (line, _) = log.split_once("\"Listening on\"")?.1.split_once('\n')?;
            line.split_whitespace().find_map(|word| word.strip_prefix("address="))?.parse().ok()
        })
        .await;
        let prometheus = Self { address, _process: process };
        eventually("Prometheus to be ready", async || prometheus.get("rules")).await;
        prometheus
    }

    /// The data of a call of the HTTP API; `None` until Prometheus is ready.
    fn get(&self, call: &str) -> Option<Value> {
        let route = format!("GET /api/v1/{call}");
        let request = Request { version: "HTTP/1.0", ..Request::new(&route) };
        let response = request.fetch_blocking(self.address).ok()?;
        let mut body: Value = serde_json::from_str(&response.body).ok()?;
        assert_eq!(body["status"], "success", "{body}");
        Some(body["data"].take())
    }

    /// The current value of each series of a query.
    fn values(&self, query: &str) -> Vec<f64> {
        let escaped = Vec::from_iter(query.bytes().map(|byte| format!("%{byte:02X}"))).concat();
        let data = self.get(&format!("query?query={escaped}")).expect("Prometheus answers");
        items(&data["result"])
            .map(|series| text(&series["value"][1]).parse().expect("the test can run"))
            .collect()
    }
}
