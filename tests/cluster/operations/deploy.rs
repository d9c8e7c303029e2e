//! The files in `deploy/` against the real program and the validators of Kubernetes and systemd.

use std::{fs, net::SocketAddr, path::Path};

use quorate::{
    health::{
        Check as _, Outcome, Verdict,
        checks::{Grpc, Target},
    },
    server::Addresses,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::{net::UnixDatagram, process::Command, time::timeout};

use crate::{LIMIT, PROGRAM, eventually, page, skip::installed};

const MANIFEST: &str = include_str!("../../../deploy/kubernetes/quorate.yaml");
const CERTIFICATES: &str = include_str!("../../../deploy/kubernetes/certificates.sh");
const UNIT: &str = include_str!("../../../deploy/systemd/quorate.service");

/// Writes a file into `dir`, runs a command there, and returns its output.
async fn run(dir: &Path, (name, text): (&str, &str), command: &str) -> Result<String, String> {
    fs::write(dir.join(name), text).expect("it can be written");
    let output =
        Command::new("sh").args(["-c", command]).current_dir(dir).kill_on_drop(true).output();
    let output = timeout(4 * LIMIT, output).await.expect("it ends").expect("it starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[tokio::test]
async fn the_manifest_matches_the_kubernetes_schemas_and_planted_errors_do_not() {
    if !installed("kubernetes-validate") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let validate = async |text: &str, version: &str| {
        let command = format!("kubernetes-validate --strict -k {version} q.yaml");
        run(dir.path(), ("q.yaml", text), &command).await
    };
    for version in ["1.31", "1.37"] {
        // An unknown kind is only a warning, so the successes are counted.
        let output = validate(MANIFEST, version).await.unwrap();
        assert_eq!(
            output.matches(" passed ").count(),
            MANIFEST.split("\n---\n").count(),
            "{output}"
        );
    }
    let broken = MANIFEST
        .replace("timeoutSeconds", "timeoutSecs")
        .replace("Addresses: true", "Addresses: sure")
        .replace("policy/v1", "policy/v1beta1");
    let output = validate(&broken, "1.31").await.unwrap_err();
    assert!(output.contains("timeoutSecs") && output.contains("sure"), "{output}");
    assert_eq!(output.matches(" passed ").count(), 1, "{output}");
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

/// The arguments of the first pod in the namespace `shop`, with its volumes in `dir`.
fn arguments(set: &Value, dir: &Path) -> Vec<String> {
    let container = &set["template"]["spec"]["containers"][0];
    let mut args = Vec::from_iter(list(&container["args"]).iter().map(|arg| text(arg).to_owned()));
    let mut replace = |from: &str, to: &str| {
        args.iter_mut().for_each(|arg| *arg = arg.replace(from, to));
    };
    // A variable may refer only to earlier ones.
    for variable in list(&container["env"]).iter().rev() {
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.namespace") => "shop",
            Some("metadata.labels['apps.kubernetes.io/pod-index']") => {
                &set["ordinals"]["start"].to_string()
            }
            _ => text(&variable["value"]),
        };
        replace(&format!("$({})", text(&variable["name"])), value);
    }
    for mount in list(&container["volumeMounts"]) {
        let volume = dir.join(if mount["name"] == "tls" { "quorate-tls/node" } else { "." });
        replace(text(&mount["mountPath"]), &volume.to_string_lossy());
    }
    for port in list(&container["ports"]) {
        replace(&format!("[::]:{}", port["containerPort"]), "[::]:0");
    }
    args
}

#[tokio::test]
async fn a_pod_of_the_manifest_passes_its_probes_and_serves_tls_under_its_names() {
    if !installed("openssl") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    run(dir, ("certificates.sh", CERTIFICATES), "sh certificates.sh shop").await.unwrap();
    let object: Value = serde_saphyr::from_str(MANIFEST.split("\n---\n").next().unwrap()).unwrap();
    let (name, set) = (text(&object["metadata"]["name"]), &object["spec"]);
    let host = |id| format!("{name}-{id}.{}.shop.svc", text(&set["serviceName"]));
    let ids = 1..=set["replicas"].as_u64().unwrap();
    let members = Vec::from_iter(ids.map(|id| format!("{id}={}:7411", host(id))));

    let mut args = arguments(set, dir);
    assert!(args.contains(&format!("--advertise={}:7401", host(1))), "{args:?}");
    assert!(args.iter().any(|arg| arg.starts_with("--admin-token-file=")), "{args:?}");
    // The names of the other pods do not resolve here, so this one is the only member.
    let all = format!("--initial-cluster={}", members.join(","));
    *args.iter_mut().find(|arg| **arg == all).unwrap() =
        format!("--initial-cluster={}", members[0]);
    let _node = Command::new(PROGRAM)
        .args(args)
        .arg("--log-level=error")
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let bound = eventually("the start", async || Addresses::read(&dir.join("data")).ok()).await;
    let local = |bound: SocketAddr| SocketAddr::from(([127, 0, 0, 1], bound.port()));
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let get = &set["template"]["spec"]["containers"][0][probe]["httpGet"];
        assert_eq!(get["port"], "admin");
        let passes =
            async || page(local(bound.admin), text(&get["path"])).filter(|answer| answer.0 == 200);
        eventually(probe, passes).await;
    }

    let call = async |host: &str, address, ca: &str, own: &str| {
        let pem = |name: &str| fs::read(dir.join(format!("quorate-tls/{name}.pem"))).unwrap();
        let (cert, key) = (pem(own), pem(&format!("{own}-key")));
        let tls = quorate_net::client_config(&pem(ca), Some((&cert, &key))).unwrap();
        let target = Target::new(&format!("{host}:1")).unwrap().resolved(local(address));
        Grpc::new(target.tls(tls), "").run_within(LIMIT).await
    };
    let client = async |host: &str, own| call(host, bound.client, "client/server-ca", own).await;
    let peer = async |own| call(&host(3), bound.peer, "node/peer-ca", own).await;
    assert_eq!(client(&host(1), "client/client").await, Outcome::passing());
    assert_eq!(client("quorate.shop.svc", "client/client").await, Outcome::passing());
    assert_eq!(peer("node/peer").await, Outcome::passing());
    assert_eq!(client("quorate.other.svc", "client/client").await.verdict, Verdict::Failing);
    assert_eq!(client(&host(1), "node/peer").await.verdict, Verdict::Failing);
    assert_eq!(peer("client/client").await.verdict, Verdict::Failing);
}

#[tokio::test]
async fn systemd_accepts_the_unit_and_not_a_planted_error() {
    if !installed("systemd-analyze") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let verify = async |unit: &str| {
        let command = "systemd-analyze verify --recursive-errors=no ./quorate.service";
        run(dir.path(), ("quorate.service", unit), command).await
    };
    let unit = UNIT.replace("/usr/bin/quorate", PROGRAM);
    verify(&unit).await.unwrap();
    let output = verify(&unit.replace("WatchdogSec", "WatchdogSecs")).await.unwrap_err();
    assert!(output.contains("WatchdogSecs"), "{output}");
}

#[tokio::test]
async fn a_node_without_a_quorum_notifies_systemd_of_its_start_liveness_and_stop() {
    let dir = tempfile::tempdir().unwrap();
    let (path, data) = (dir.path().join("notify"), dir.path().join("data"));
    let socket = UnixDatagram::bind(&path).unwrap();
    let node = Command::new(PROGRAM)
        .args(["node", "--id=1", "--bootstrap", "--log-level=error"])
        .arg("--initial-cluster=1=127.0.0.1:1,2=127.0.0.1:2,3=127.0.0.1:3")
        .args(
            ["--listen", "--peer-listen", "--admin-listen"]
                .map(|flag| format!("{flag}=127.0.0.1:0")),
        )
        .env("QUORATE_DATA_DIR", &data)
        .env("NOTIFY_SOCKET", path)
        .env("WATCHDOG_USEC", "1000000")
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let next = async || {
        let mut message = Vec::with_capacity(64);
        timeout(LIMIT, socket.recv_buf(&mut message)).await.expect("it arrives").unwrap();
        String::from_utf8(message).unwrap()
    };
    for message in ["READY=1\n", "WATCHDOG=1\n", "WATCHDOG=1\n"] {
        assert_eq!(next().await, message);
    }
    let admin = Addresses::read(&data).unwrap().admin;
    eventually("startup", async || page(admin, "/startupz").filter(|answer| answer.0 == 200)).await;
    assert_eq!(page(admin, "/readyz").unwrap().0, 503);
    let (code, body) = page(admin, "/livez").unwrap();
    assert!(code == 200 && body.contains("event_loop") && !body.contains("leader"), "{body}");

    kill_process(Pid::from_raw(node.id().unwrap().cast_signed()).unwrap(), Signal::TERM).unwrap();
    eventually("the stop", async || (next().await == "STOPPING=1\n").then_some(())).await;
}
