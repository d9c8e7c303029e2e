//! Tests of the health of instances: probes by the nodes, their limits, and the commands.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use quorate::{
    client::RegistrationState,
    pb::{
        cluster::v1::StatusRequest,
        discovery::v1::{Health, Instance, Probe, RegisterRequest, ResolveRequest},
    },
    testing::Cluster,
};
use quorate_harness::http::Request;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic_health::ServingStatus;

use crate::{PROGRAM, cli::Cli, eventually, settle, settled};

/// An HTTP server that answers `/ready` with a chosen status. It ends with the test's runtime.
struct Web {
    address: String,
    status: AtomicU16,
    requests: AtomicU64,
}

impl Web {
    async fn start() -> Arc<Self> {
        let (listener, address) = listen().await;
        let web = Arc::new(Self { address, status: 200.into(), requests: 0.into() });
        let shared = Arc::clone(&web);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while stream.read_line(&mut head).await.is_ok_and(|bytes| bytes > 2) {}
                let status =
                    if head.starts_with("GET /ready ") { web.status.load(SeqCst) } else { 404 };
                let _closed =
                    stream.write_all(format!("HTTP/1.1 {status} X\r\n\r\n").as_bytes()).await;
                web.requests.fetch_add(1, SeqCst);
            }
        });
        shared
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports");
    let address = listener.local_addr().expect("it is bound").to_string();
    (listener, address)
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

async fn register(cluster: &Cluster, service: &str, address: &str, probe: Probe) {
    let request = RegisterRequest {
        service: service.into(),
        address: address.into(),
        probe: Some(probe.every(Duration::from_millis(100))),
        ..Default::default()
    };
    cluster.client().discovery().register_instance(request).await.expect("it is valid");
}

/// Waits until all instances of a service have this result of their checks.
async fn until(cluster: &Cluster, service: &str, health: Health) -> Vec<Instance> {
    let discovery = cluster.client().discovery();
    eventually(&format!("{service} to be {health:?}"), async || {
        let request =
            ResolveRequest { service: service.into(), page_size: 7, ..Default::default() };
        let found = discovery.resolve_all(request).await.ok()?.instances;
        assert!(!found.is_empty());
        found.iter().all(|instance| instance.checked_health() == health).then_some(found)
    })
    .await
}

/// Waits until each running node probes some instances, and all together this many.
async fn until_shared(cluster: &Cluster, instances: usize) {
    eventually("the nodes to share the probes", async || {
        let mut sum = 0;
        for id in cluster.ids().into_iter().filter(|id| cluster.is_running(*id)) {
            let text =
                Request::new("GET /metrics").fetch(cluster.admin_address(id)).await.ok()?.body;
            let share = text
                .lines()
                .find_map(|line| line.strip_prefix("quorate_discovery_probed_instances "));
            sum += share?.parse::<usize>().ok().filter(|share| *share > 0)?;
        }
        (sum == instances).then_some(())
    })
    .await;
}

#[tokio::test]
async fn nodes_probe_instances_over_tcp_http_and_grpc() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let (tcp, address) = listen().await;
    register(&cluster, "tcp", &address, Probe::tcp()).await;
    until(&cluster, "tcp", Health::Passing).await;
    drop(tcp);
    until(&cluster, "tcp", Health::Critical).await;

    let web = Web::start().await;
    register(&cluster, "http", &web.address, Probe::http("/ready")).await;
    until(&cluster, "http", Health::Passing).await;
    for (status, health) in [(429, Health::Warning), (503, Health::Critical)] {
        web.status.store(status, SeqCst);
        let found = until(&cluster, "http", health).await;
        assert!(found[0].health_detail.contains(&status.to_string()), "{found:?}");
    }

    let (listener, address) = listen().await;
    let (reporter, service) = tonic_health::server::health_reporter();
    let server = tonic::transport::Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    register(&cluster, "grpc", &address, Probe::grpc("shop")).await;
    reporter.set_service_status("shop", ServingStatus::Serving).await;
    until(&cluster, "grpc", Health::Passing).await;
    reporter.set_service_status("shop", ServingStatus::NotServing).await;
    until(&cluster, "grpc", Health::Critical).await;
}

#[tokio::test]
async fn only_changes_of_health_enter_the_log() {
    let cluster = settle(Cluster::processes(PROGRAM, 1).await).await;
    let web = Web::start().await;
    register(&cluster, "web", &web.address, Probe::http("/ready")).await;
    let committed_after = async |probes| {
        let goal = web.requests.load(SeqCst) + probes;
        eventually("more probes", async || (web.requests.load(SeqCst) >= goal).then_some(())).await;
        let status = cluster.client().cluster().status(StatusRequest::default()).await;
        status.expect("it runs").nodes[0].commit_index
    };
    for (status, health) in [(200, Health::Passing), (500, Health::Critical)] {
        web.status.store(status, SeqCst);
        until(&cluster, "web", health).await;
        assert_eq!(committed_after(1).await, committed_after(5).await);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn nodes_share_the_probes_and_take_over_those_of_a_dead_node() {
    const INSTANCES: usize = 30;
    let mut cluster = settled().await;
    let web = Web::start().await;
    for _ in 0..INSTANCES {
        register(&cluster, "web", &web.address, Probe::http("/ready")).await;
    }
    until_shared(&cluster, INSTANCES).await;
    assert_eq!(until(&cluster, "web", Health::Passing).await.len(), INSTANCES);
    let follower = cluster.wait_for_leader().await % 3 + 1;
    cluster.kill(follower).await;
    web.status.store(500, SeqCst);
    until(&cluster, "web", Health::Critical).await;
    until_shared(&cluster, INSTANCES).await;
    cluster.restart(follower).await;
    until_shared(&cluster, INSTANCES).await;
}

#[tokio::test]
async fn probes_continue_after_a_restart_and_end_with_their_instance() {
    let mut cluster = Cluster::processes(PROGRAM, 1).await;
    let web = Web::start().await;
    for service in ["one", "two"] {
        register(&cluster, service, &web.address, Probe::http("/ready")).await;
    }
    cluster.stop(1).await;
    web.status.store(429, SeqCst);
    cluster.restart(1).await;
    let found = until(&cluster, "one", Health::Warning).await;
    Cli::of(&cluster).ok(&["service", "deregister", "one", &found[0].instance_id]).await;
    until_shared(&cluster, 1).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn an_instance_that_stays_critical_is_removed_also_by_a_new_leader() {
    let mut cluster = settled().await;
    let web = Web::start().await;
    let cli = Cli::of(&cluster);
    let register = format!("service register web --address {}", web.address);
    for more in [
        "healthy --probe http:/ready --probe-interval 100ms --health passing",
        "held --probe http:/missing --probe-interval 100ms --state maintenance",
        "probed --probe http:/missing --probe-interval 100ms",
        "reported --health critical",
    ] {
        let line = format!("{register} --deregister-critical-after 1s --as {more}");
        cli.ok(&words(&line)).await;
    }
    let leader = cluster.wait_for_leader().await;
    cluster.stop(leader).await;
    let discovery = cluster.client().discovery();
    let left = eventually("two removals", async || {
        let request = ResolveRequest { service: "web".into(), ..Default::default() };
        Some(discovery.resolve(request).await.ok()?.instances).filter(|left| left.len() <= 2)
    })
    .await;
    assert_eq!(
        Vec::from_iter(left.iter().map(|instance| instance.instance_id.as_str())),
        ["healthy", "held"]
    );

    let kept = discovery
        .register("kept", &web.address)
        .ttl(Duration::from_secs(3))
        .probe(Probe::http("/missing").every(Duration::from_millis(100)))
        .ready_timeout(Duration::ZERO)
        .deregister_critical_after(Duration::from_secs(1));
    let kept = kept.await.expect("it is valid");
    eventually("its handle to register it again", async || {
        matches!(kept.state(), RegistrationState::Registered { again: 1.. }).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_refuses_an_address_that_can_never_work() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    for address in ["10.0.0.1/24:80", "10.0.0.256:80", "me@db:80", "[db]:80"] {
        let request = RegisterRequest {
            service: "web".into(),
            address: address.into(),
            ..Default::default()
        };
        let error = cluster.client().discovery().register_instance(request).await.unwrap_err();
        assert!(error.message().contains(&format!("`{address}` is not HOST:PORT")), "{error}");
    }
}

#[tokio::test]
async fn a_probe_of_another_address_needs_the_operators_permission() {
    let web = Web::start().await;
    let register = "service register web --address 127.0.0.1:1 --probe";
    let other = format!("{register} http:/ready --probe-address {}", web.address);
    let strict = Cluster::processes(PROGRAM, 1).await;
    let cli = Cli::of(&strict);
    let refusal = cli.fails(&words(&other), 67).await;
    assert!(
        refusal.contains("`probe.address`") && refusal.contains("--probe-targets"),
        "{refusal}"
    );
    let refusal = cli.fails(&words(&format!("{register} http:/a\r\nb")), 67).await;
    assert!(refusal.contains("`probe.http_path`"), "{refusal}");
    assert!(!cli.ok(&["service", "list"]).await.contains("web"));

    let open =
        Cluster::builder(1).program(PROGRAM).settings("probe_targets = 'own-host'").start().await;
    Cli::of(&open).ok(&words(&other)).await;
    until(&open, "web", Health::Passing).await;
}

#[tokio::test]
async fn bad_flags_of_discovery_are_named() {
    let dir = tempfile::tempdir().expect("a directory");
    let node = ["node", "--id", "1", "--data-dir", dir.path().to_str().expect("text")];
    let register = ["service", "register", "web", "--address", "h:1"];
    for (command, flag, value) in [
        (node, "--probe-targets", "10.0.0.0/33"),
        (node, "--dns-domain", "a..b"),
        (node, "--dns-listen", "0.0.0.0:0"),
        (register, "--probe", "http://h/ready"),
        (register, "--health", "draining"),
    ] {
        let line = Cli::at("127.0.0.1:1").fails(&[&command[..], &[flag, value]].concat(), 2).await;
        assert!(line.contains(flag) && line.contains(value), "{line}");
    }
}

#[tokio::test]
async fn commands_set_the_health_and_resolve_by_it() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let cli = Cli::of(&cluster);
    let run = async |line: &str| cli.ok(&words(&format!("service {line}"))).await;
    for more in ["a --service-version 1.0", "b --meta k=v", "c --health critical"] {
        run(&format!("register web --address h:1 --as {more}")).await;
    }
    run("maintenance web a").await;
    run("report web b warning --detail slow").await;
    for (filter, expected) in [
        ("--health critical,maintenance", "ac"),
        ("--health warning", "b"),
        ("--service-version 1.*", "a"),
        ("--meta k=v", "b"),
    ] {
        let table = run(&format!("resolve web {filter}")).await;
        assert_eq!(table.lines().skip(1).map(|row| &row[..1]).collect::<String>(), expected);
    }
    assert!(run("resolve web").await.contains("slow"));

    run("deregister web a").await;
    let held = run("list --maintenance").await;
    assert!(held.lines().any(|row| row.starts_with("web") && row.contains(" no ")), "{held}");
    let again = cli.run(&words("service register web --address h:1 --as a")).await;
    assert!(again.stderr.starts_with("a is in maintenance until"), "{again:?}");
    assert!(run("drain web a").await.starts_with("a is in maintenance"));
    run("deregister web a").await;
    assert!(run("resume web a").await.contains("no longer in maintenance"));
    assert!(!run("list --maintenance").await.contains("web"));

    let bench = cli.json(&words("bench discovery --instances 3 --clients 2 --count 7")).await;
    assert!(bench["operations"] == 7 && bench["checks"]["missed"] == 0, "{bench}");
    assert!(!run("list").await.contains("bench"));
}
