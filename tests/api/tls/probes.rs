//! Probes over TLS and with secret headers.

use std::{fs, sync::Arc};

use quorate::{
    pb::discovery::v1::{Health, ResolveRequest, WatchRequest},
    testing::Cluster,
};
use rcgen::{BasicConstraints, CertificateParams, IsCa};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    },
};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Status, service::interceptor::InterceptedService};

use super::pki::{self, Pair, Pki};
use crate::{PROGRAM, cli::Cli, eventually};

const SECRET: &str = "open-sesame";

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports");
    let address = listener.local_addr().expect("it is bound").to_string();
    (listener, address)
}

/// An HTTP server that requires the secret and its own `Host`. Like the other servers, it ends with
/// the test's runtime.
async fn http() -> String {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.is_ok_and(|bytes| bytes > 2) {}
            let is_good = head.contains(&format!("x-key: {SECRET}\r\n"))
                && head.contains("host: shop.example\r\n")
                && head.matches("host:").count() == 1;
            let response = format!("HTTP/1.1 {} X\r\n\r\n", if is_good { 200 } else { 401 });
            let _closed = stream.write_all(response.as_bytes()).await;
        }
    });
    address
}

/// A gRPC server that requires the secret.
async fn grpc() -> String {
    let (listener, address) = listen().await;
    let admit = |request: Request<()>| {
        let is_good = request.metadata().get("x-key").is_some_and(|key| key == SECRET);
        is_good.then_some(request).ok_or_else(|| Status::unauthenticated("no key"))
    };
    let (_, health) = tonic_health::server::health_reporter();
    let service = InterceptedService::new(health, admit);
    let server = tonic::transport::Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

/// Terminates TLS in front of a server.
async fn with_tls(pair: &Pair, server: &str) -> String {
    let cert = CertificateDer::from_pem_file(&pair.cert).expect("it was written");
    let key = PrivateKeyDer::from_pem_file(&pair.key).expect("it was written");
    #[allow(deprecated, reason = "rustls has only the provider ring here")]
    let config = ServerConfig::builder().with_no_client_auth().with_single_cert(vec![cert], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.expect("they match")));
    let ((listener, address), server) = (listen().await, server.to_owned());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (handshake, server) = (acceptor.accept(stream), server.clone());
            tokio::spawn(async move {
                let mut outer = handshake.await?;
                let mut inner = TcpStream::connect(server).await?;
                tokio::io::copy_bidirectional(&mut outer, &mut inner).await
            });
        }
    });
    address
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn probes_verify_certificates_and_send_headers_that_no_reader_sees() {
    let pki = Pki::new();
    let (ours, theirs) = (pki.authority("ours"), pki.authority("theirs"));
    let (plain, pair) = (http().await, ours.sign("good"));
    let good = with_tls(&pair, &plain).await;
    let expired = with_tls(&ours.sign_expired("old"), &plain).await;
    let foreign = with_tls(&theirs.sign("good"), &plain).await;
    let grpc = with_tls(&pair, &grpc().await).await;
    let file = pki.path().join("headers");
    fs::write(&file, format!("X-Key: {SECRET}\n\nHost: shop.example\n")).expect("written");
    let ca = format!("--probe-tls-ca {}", ours.ca());
    let headers = format!("--probe-header @{}", file.display());
    // As `openssl req -x509` does, these mark a server's certificate as that of a CA.
    let as_ca =
        |params: &mut CertificateParams| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let own = theirs.sign_with("own", as_ca);
    let old = theirs.sign_with("own-old", |params| {
        as_ca(params);
        pki::expired(params);
    });
    let (marked, marked_old) = (with_tls(&own, &plain).await, with_tls(&old, &plain).await);
    let given = |pair: &Pair| format!("tcp --probe-tls-ca {}", pair.cert());
    // The reason is empty for a probe that passes.
    let cases = [
        (&plain, format!("http {headers}"), ""),
        (&good, format!("https {ca} {headers}"), ""),
        (&good, format!("tcp {ca} --probe-tls-server-name localhost"), ""),
        (&grpc, format!("grpc {ca} {headers}"), ""),
        (&foreign, format!("https --probe-tls-skip-verify {headers}"), ""),
        (&good, format!("https {ca}"), "HTTP 401"),
        (&grpc, format!("grpc {ca}"), "Unauthenticated"),
        (&good, format!("tcp {ca} --probe-tls-server-name other"), "is for another name"),
        (&expired, format!("https {ca} {headers}"), "has expired"),
        (&foreign, format!("https {ca} {headers}"), "not signed by a trusted CA"),
        (&marked, given(&own), ""),
        (&good, given(&pair), ""),
        (&marked, format!("{} --probe-tls-server-name other", given(&own)), "is for another name"),
        (&marked_old, given(&old), "has expired"),
        (&marked, given(&old), "not valid for a server"),
    ];
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let (cli, discovery) = (Cli::of(&cluster), cluster.client().discovery());
    let register = |id: usize, address: &str, probe: &str| {
        let flags = "--probe-interval 100ms --probe-timeout 10s";
        format!("service register web --as {id:02} --address {address} {flags} --probe {probe}")
    };
    for (id, (address, probe, _)) in cases.iter().enumerate() {
        cli.ok(&Vec::from_iter(register(id, address, probe).split(' '))).await;
    }
    let found = eventually("the result of each probe", async || {
        let request = ResolveRequest { service: "web".into(), ..Default::default() };
        let found = discovery.resolve(request).await.ok()?.instances;
        let has_result = |health, detail: &str| health == Health::Passing || !detail.is_empty();
        found
            .iter()
            .all(|instance| has_result(instance.health(), &instance.health_detail))
            .then_some(found)
    })
    .await;
    assert_eq!(found.len(), cases.len());
    for (instance, (_, probe, reason)) in found.iter().zip(&cases) {
        let detail = &instance.health_detail;
        assert_eq!(instance.health() == Health::Passing, reason.is_empty(), "{probe}: {detail}");
        assert!(detail.contains(*reason), "{probe}: {detail}");
    }

    let mut watch = discovery.watch(WatchRequest { service: "web".into() });
    let watched = watch.next().await.expect("it starts");
    for shown in [format!("{found:?}"), format!("{watched:?}")] {
        assert!(shown.contains("X-Key") && !shown.contains(SECRET), "{shown}");
    }
    assert!(!cluster.log(1).contains(SECRET));
    let junk = pki.path().join("junk");
    fs::write(&junk, "no certificate").expect("written");
    for (flags, code, named) in [
        (format!("https --probe-tls-ca {}", junk.display()), 67, "`probe.tls_ca`"),
        (format!("http --probe-header Host:{SECRET}/"), 67, "`probe.headers`"),
        (format!("http --probe-header {SECRET}"), 2, "--probe-header"),
    ] {
        let line = cli.fails(&Vec::from_iter(register(0, &good, &flags).split(' ')), code).await;
        assert!(line.contains(named) && !line.contains(SECRET), "{line}");
    }
}
