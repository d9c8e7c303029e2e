//! A node reloads its settings file, and reports each value with its source.

use std::fs;

use quorate::{
    client::{Client, Reason},
    pb::{
        config::v1::{WatchRequest, config_service_client::ConfigServiceClient},
        discovery::v1::ResolveRequest,
    },
    server::Addresses,
};
use rustix::process::{Pid, Signal, kill_process};

use crate::{LIMIT, cli::Cli, eventually, tls::metrics};

const BASE: &str = "[node]\ndata_dir = 'data'\nbootstrap = true\ninitial_cluster = '1=127.0.0.1:1'
listen = '127.0.0.1:0'\npeer_listen = '127.0.0.1:0'\nadmin_listen = '127.0.0.1:0'\n";

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_applies_its_changed_file_and_names_what_needs_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let write = |settings: &str| fs::write(at("node.conf"), format!("{BASE}{settings}")).unwrap();
    let log = || fs::read_to_string(at("log")).unwrap();
    let logged =
        async |text: &str| eventually(text, async || log().contains(text).then_some(())).await;
    write("log_level = 'error'");
    let mut command =
        Cli::at("127.0.0.1:1").command(&["node", "--config", "node.conf", "--id", "1"]);
    command.current_dir(&dir).env("QUORATE_ZONE", "a").stderr(fs::File::create(at("log")).unwrap());
    let mut node = command.spawn().unwrap();
    let addresses = eventually("the start", async || Addresses::read(&at("data")).ok()).await;
    let address = addresses.client.to_string();
    let client =
        Client::builder().endpoints([&address]).timeout(LIMIT).discover(false).build().unwrap();
    client.kv().set("a", "1").await.unwrap();

    write("zone = 'b'\nweight = 7\nslow_request = '1ns'\nstreams_max = 1\ncalls_max = 99");
    logged("setting needs a restart setting=\"calls_max\"").await;
    eventually("the new weight", async || {
        let request = ResolveRequest { service: "quorate".into(), ..Default::default() };
        let own = client.discovery().resolve(request).await.ok()?.instances.pop()?;
        (own.weight == 7 && own.zone == "a").then_some(())
    })
    .await;
    client.kv().set("a", "2").await.unwrap();
    logged("slow request").await;
    let mut stub = ConfigServiceClient::connect(format!("http://{address}")).await.unwrap();
    let all = WatchRequest { name: String::new(), prefix: true };
    let _open = stub.watch(all.clone()).await.unwrap();
    assert_eq!(stub.watch(all).await.unwrap_err().code(), tonic::Code::ResourceExhausted);

    write("admin_token_file = 'gone'");
    logged("gone is missing").await;

    // An invalid file changes nothing, not even its valid settings.
    write("weight = 8\nheartbeat_interval = '1ms'");
    kill_process(Pid::from_raw(node.id().unwrap().cast_signed()).unwrap(), Signal::HUP).unwrap();
    logged("settings not reloaded").await;
    let cli = Cli::at(address);
    let shown = eventually("the reason", async || {
        Some(cli.run(&["cluster", "settings"]).await)
            .filter(|shown| shown.stderr.contains("--heartbeat-interval"))
    })
    .await;
    for row in [
        "id 1 flag restart",
        "zone a variable QUORATE_ZONE reload",
        &format!("weight 7 file {} reload", at("node.conf").canonicalize().unwrap().display()),
        "heartbeat_interval 50ms default restart",
        "calls_max 4096 default restart (pending: 99)",
    ] {
        assert!(
            shown.stdout.lines().any(|line| line.split_whitespace().eq(row.split(' '))),
            "{row}: {}",
            shown.stdout
        );
    }
    let status = cli.run(&["status"]).await;
    assert!(status.stdout.contains("leader, settings invalid"), "{}", status.stdout);
    assert!(status.stderr.contains("would not start again"), "{}", status.stderr);
    let page = metrics(addresses.admin).await;
    assert!(
        page.contains("\nquorate_settings_rejected 1\n")
            && page.contains("\nquorate_settings_pending 1\n")
    );

    write("min_free_disk = '1000000TiB'");
    eventually("the new minimum", async || {
        client.kv().set("a", "3").await.err()?.reason().filter(|why| *why == Reason::NoSpace)
    })
    .await;
    let effective = client.configs().effective().await.unwrap();
    assert_eq!(effective.error, "");
    assert!(effective.settings.iter().all(|setting| setting.pending_value.is_none()));
    node.kill().await.unwrap();
}

#[tokio::test]
async fn a_node_does_not_start_with_a_bad_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "[node]\nweight = 'heavy'").unwrap();
    let error =
        Cli::at("127.0.0.1:1").fails(&["node", "--config", file.path().to_str().unwrap()], 2).await;
    assert!(error.contains("node.weight: invalid type"), "{error}");
}
