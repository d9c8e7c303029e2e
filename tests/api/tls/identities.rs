//! Certificates and tokens as credentials on one port, and on the admin port with TLS.

use std::{fs, net::SocketAddr};

use quorate::server::{Config, Server};
use quorate_harness::http::Request;
use quorate_net::{Token, client_config};
use rcgen::SanType;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{SecureCli, pki::Pki};
use crate::{cli::Cli, eventually};

async fn get(admin: SocketAddr, ca: &str, path: &str, header: &str) -> String {
    let mut config =
        (*client_config(&fs::read(ca).expect("it was written"), None).expect("it is a CA")).clone();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let tcp = TcpStream::connect(admin).await.expect("it listens");
    let connector = TlsConnector::from(std::sync::Arc::new(config));
    let stream = connector.connect(admin.ip().into(), tcp).await.expect("it has TLS");
    let route = format!("GET {path}");
    let request = Request { headers: header, ..Request::new(&route) };
    request.fetch_over(stream).await.expect("the node answers").to_string()
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn certificates_tokens_and_a_recovered_token_identify_users_on_one_port() {
    let (pki, first) = (Pki::new(), Token::generate());
    let (authority, path) =
        (pki.authority("ca"), |name| pki.path().join(name).display().to_string());
    let (node, ca) = (authority.sign("node"), authority.ca());
    let (first_file, second_file, data) = (path("first"), path("second"), path("data"));
    fs::write(&first_file, first.expose()).unwrap();
    let loopback = || "127.0.0.1:0".to_owned();
    let config = Config {
        id: 1,
        data_dir: data.clone().into(),
        listen: loopback(),
        peer_listen: loopback(),
        admin_listen: loopback(),
        bootstrap: true,
        initial_cluster: "1=127.0.0.1:1".to_owned(),
        tls_cert: node.cert,
        tls_key: node.key,
        tls_client_ca: ca.clone().into(),
        tls_client_cert_optional: true,
        admin_tls: true,
        admin_token_file: first_file.clone().into(),
        ..Config::default()
    };
    let server = Server::start(config.validate().unwrap()).await.unwrap();
    let (admin, cli) = (server.addresses().admin, Cli::at(server.addresses().client.to_string()));
    let is_ready = async || get(admin, &ca, "/readyz", "").await.starts_with("HTTP/1.1 200");
    eventually("readiness", async || is_ready().await.then_some(())).await;

    let bare = SecureCli { cli, flags: vec!["--tls-ca".to_owned(), ca.clone()] };
    bare.ok(&["--token-file", &first_file, "namespace", "create", "shop"]).await;
    let uri = "spiffe://example.org/web";
    let user = ["user", "create", "web", "--role", "shop/writer", "--uri", uri];
    bare.ok(&[&["--token-file", &first_file], &user[..]].concat()).await;
    let web = bare.clone().showing(&authority.sign_with("client", |params| {
        params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    }));
    web.ok(&["kv", "put", "shop/a", "1"]).await;
    assert!(web.fails(&["kv", "put", "bank/a", "1"], 71).await.contains("\"web\""));
    bare.fails(&["kv", "get", "shop/a"], 80).await;
    let common_name = bare.clone().showing(&authority.sign("web"));
    common_name.fails(&["kv", "get", "shop/a"], 80).await;
    let as_admin = async |words: &[&str]| {
        bare.ok(&[&["--token-file", &first_file], words].concat()).await;
    };
    as_admin(&["auth", "common-names", "on"]).await;
    common_name.ok(&["kv", "get", "shop/a"]).await;
    as_admin(&["auth", "common-names", "off"]).await;
    common_name.fails(&["kv", "get", "shop/a"], 80).await;
    as_admin(&["user", "update", "web", "--common-name", "web"]).await;
    common_name.ok(&["kv", "get", "shop/a"]).await;

    let recovered = bare.cli.run(&["auth", "recover", "--data-dir", &data]).await;
    assert_eq!(recovered.code, 0, "{recovered:?}");
    fs::write(&second_file, &recovered.stdout).unwrap();
    web.ok(&["--token-file", &second_file, "kv", "put", "bank/a", "1"]).await;
    let header = format!("authorization: Bearer {}\r\n", recovered.stdout.trim());
    let keys = "quorate_namespace_usage{namespace=\"shop\",resource=\"keys\"} 1\n";
    assert!(get(admin, &ca, "/metrics", &header).await.contains(keys));
}
