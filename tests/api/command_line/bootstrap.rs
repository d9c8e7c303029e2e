//! `quorate service xds-bootstrap`. Real gRPC clients use its output in tests/conformance/xds.

use quorate::testing::Cluster;
use serde_json::{Value, json};

use crate::{cli::Cli, eventually};

const COMMAND: [&str; 2] = ["service", "xds-bootstrap"];

fn uris(file: &str) -> Vec<String> {
    let file: Value = serde_json::from_str(file).unwrap_or_default();
    let servers = file["xds_servers"].as_array().into_iter().flatten();
    servers.map(|server| server["server_uri"].as_str().expect("it is text").to_owned()).collect()
}

#[tokio::test]
async fn a_bootstrap_file_names_the_nodes_and_warns_if_a_client_cannot_fail_over() {
    let (cluster, plain) = tokio::join!(Cluster::builder(2).xds().start(), Cluster::start(1));
    assert!(Cli::of(&plain).fails(&COMMAND, 1).await.contains("no node serves xDS"));

    let cli = Cli::of(&cluster);
    let mut addresses = [1, 2].map(|id| cluster.xds_address(id).to_string());
    addresses.sort_unstable();
    let listed = eventually("both nodes to register", async || {
        Some(cli.run(&COMMAND).await).filter(|ended| uris(&ended.stdout) == addresses)
    })
    .await;
    assert!(listed.stderr.contains("cannot fail over"), "{listed:?}");
    let with = |flags: &'static str| Vec::from_iter(COMMAND.into_iter().chain(flags.split(' ')));
    assert_eq!(uris(&cli.ok(&with("--c-core")).await), [format!("ipv4:{}", addresses.join(","))]);

    let token = quorate_client::Token::generate();
    let flags = "--server all:1 --zone a --node-id n --client-token-file - \
                 --client-ca /ca --client-cert /cert --client-key /key";
    let ended = cli.run_with(&with(flags), &format!("{}\n", token.expose())).await;
    assert_eq!(ended.stderr, "");
    let files = json!({
        "ca_certificate_file": "/ca", "certificate_file": "/cert", "private_key_file": "/key",
    });
    let expected = json!({
        "xds_servers": [{
            "server_uri": "dns:///all:1",
            "channel_creds": [{ "type": "tls", "config": files }],
            "server_features": ["xds_v3"],
        }],
        "node": {
            "id": "n", "locality": { "zone": "a" }, "metadata": { "quorate.token": token.expose() },
        },
    });
    assert_eq!(serde_json::from_str::<Value>(&ended.stdout).unwrap(), expected);

    let file = cli.ok(&with("--server all:1 --client-ca /ca --client-jwt-file /jwt")).await;
    let file = serde_json::from_str::<Value>(&file).unwrap();
    let expected = json!([{ "type": "jwt_token_file", "config": { "jwt_token_file": "/jwt" } }]);
    assert_eq!(file["xds_servers"][0]["call_creds"], expected);
    assert_eq!(file["node"]["locality"], json!({}), "the client for Node.js needs one");
    assert!(cli.fails(&with("--client-jwt-file /jwt"), 2).await.contains("--client-ca"));

    for (flags, reason) in [
        ("--server all", "HOST:PORT"),
        ("--server http://all:1", "HOST:PORT"),
        ("--server all:1 --c-core", "IPv4"),
        ("--client-ca /ca --c-core", "without TLS"),
        ("--client-cert /cert --client-key /key", "--client-ca"),
    ] {
        let ended = cli.run(&with(flags)).await;
        assert!(ended.code == 2 && ended.stderr.contains(reason), "{flags}: {ended:?}");
    }
}
