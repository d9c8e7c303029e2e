//! A runner of sagas with a CA and a client certificate for one of its targets.

use std::{future::pending, sync::Arc};

use quorate::{
    saga::{Credentials, Definition, Queue, Runner, Sagas, State, Step},
    testing::Cluster,
};
use tokio::{io::AsyncWriteExt as _, net::TcpListener, time::timeout};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        RootCertStore, ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
        server::WebPkiClientVerifier,
    },
};

use super::pki::{Authority, Pki};
use crate::LIMIT;

/// Answers 200 to each client with a certificate of this CA, and returns its URL.
#[allow(deprecated, reason = "rustls has only the provider ring here")]
async fn participant(authority: &Authority) -> String {
    let pair = authority.sign("bank");
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::from_pem_file(authority.ca()));
    let verifier = WebPkiClientVerifier::builder(roots.into());
    let cert = CertificateDer::from_pem_file(&pair.cert).expect("it was written");
    let config = ServerConfig::builder()
        .with_client_cert_verifier(verifier.build().expect("it has a CA"))
        .with_single_cert(
            vec![cert],
            PrivateKeyDer::from_pem_file(&pair.key).expect("it was written"),
        );
    let acceptor = TlsAcceptor::from(Arc::new(config.expect("they match")));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let url = format!("https://{}", listener.local_addr().expect("it is bound"));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handshake = acceptor.accept(stream);
            tokio::spawn(async move {
                let mut stream = handshake.await?;
                tokio::io::AsyncReadExt::read_u8(&mut stream).await?;
                stream
                    .write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
                    .await?;
                tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
            });
        }
    });
    url
}

#[tokio::test]
async fn a_runner_presents_the_current_certificate_and_only_to_its_target() {
    let (cluster, pki) = (Cluster::start(1).await, Pki::new());
    let (ours, theirs) = (pki.authority("ours"), pki.authority("theirs"));
    let (url, own) = (participant(&ours).await, theirs.sign("runner"));
    let trust = Credentials::default().tls_ca(ours.ca());
    let runner = Runner::new(&cluster.client(), Queue::default())
        .allow_with(
            format!("{url}/own").parse().unwrap(),
            trust.clone().tls_certificate(&own.cert, &own.key),
        )
        .allow_with(url.parse().unwrap(), trust);
    tokio::spawn(runner.run(pending()));
    let sagas = Sagas::new(&cluster.client(), Queue::default());
    // A confirmation shows a failure at its first attempt, without a time limit.
    let confirm = async |id: &str, path: &str| {
        let step =
            Step::new("a", format!("{url}/own")).confirm(format!("{url}{path}")).timeout(LIMIT);
        sagas.start(id, &Definition::new([step]).attempts(1)).await.unwrap();
        timeout(LIMIT, sagas.wait(id)).await.unwrap().unwrap().state
    };
    let rotate = async {
        crate::eventually("a refused handshake", async || {
            sagas.describe("own").await.ok().filter(|saga| !saga.error.is_empty())
        })
        .await;
        ours.sign("runner").replace(&own);
    };
    assert_eq!(tokio::join!(confirm("own", "/own"), rotate).0, State::Completed);
    assert_eq!(confirm("other", "/other").await, State::Stuck);
}
