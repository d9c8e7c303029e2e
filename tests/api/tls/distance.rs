//! Tests of distant clients: a real node with TLS behind a link with a round trip of 300 ms.

use std::{collections::VecDeque, time::Duration};

use quorate::{
    client::{Client, Tls},
    testing::Cluster,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep_until},
};

use super::SecureCli;
use crate::{LIMIT, cli::Cli};

/// The latency in one direction, also for the response to a new connection.
const DELAY: Duration = Duration::from_millis(150);

/// Forwards bytes, each after the same delay.
async fn delay(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    let mut flying: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut is_open = true;
    let mut buffer = vec![0; 64 << 10];
    while is_open || !flying.is_empty() {
        let due = flying.front().map(|(due, _)| *due);
        tokio::select! {
            read = from.read(&mut buffer), if is_open => {
                let read = read.unwrap_or(0);
                is_open = read > 0;
                flying.push_back((Instant::now() + DELAY, buffer[..read].to_vec()));
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                let (_, bytes) = flying.pop_front().expect("it is due");
                let passed = if bytes.is_empty() { to.shutdown().await } else { to.write_all(&bytes).await };
                if passed.is_err() {
                    return;
                }
            }
        }
    }
}

/// An address on which a node appears distant; it is localhost, for which the node has a
/// certificate.
async fn far_from(node: String) -> String {
    let (host, _) = node.rsplit_once(':').expect("host:port");
    let listener = TcpListener::bind((host, 0)).await.expect("loopback has ports");
    let address = listener.local_addr().expect("it is bound").to_string();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let node = node.clone();
            tokio::spawn(async move {
                // The kernel has already accepted the connection, so its round trip is simulated
                // here.
                sleep_until(Instant::now() + 2 * DELAY).await;
                let Ok(far) = TcpStream::connect(node).await else { return };
                let ((near_read, near_write), (far_read, far_write)) =
                    (near.into_split(), far.into_split());
                tokio::join!(delay(near_read, far_write), delay(far_read, near_write));
            });
        }
    });
    address
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn clients_with_tls_connect_over_a_round_trip_of_300_ms() {
    let cluster = Cluster::builder(1).program(crate::PROGRAM).tls().start().await;
    let far = far_from(cluster.endpoint(1)).await;
    let ca = std::fs::read(cluster.ca_file()).expect("it was made");
    // Only the time limit of a call differs from the defaults, so that it also passes on a busy
    // machine.
    let client = Client::builder().endpoints([far.clone()]).tls(Tls::trusting(ca)).timeout(LIMIT);
    let client = client.discover(false).build().expect("well formed");
    client.kv().set("a", "1").await.expect("it is written from far away");

    let ca = cluster.ca_file().display().to_string();
    let cli = SecureCli { cli: Cli::at(far), flags: vec!["--tls-ca".to_owned(), ca] };
    assert_eq!(cli.ok(&["--timeout", "30s", "kv", "get", "a"]).await.trim_end(), "1");
}

#[tokio::test]
async fn a_connection_that_is_slow_is_not_taken_for_a_missing_cluster() {
    let mute = TcpListener::bind("127.0.0.1:0").await.expect("loopback has ports");
    let address = mute.local_addr().expect("it is bound").to_string();
    let ended = Cli::at(address.clone()).run(&["--timeout", "300ms", "kv", "get", "a"]).await;
    assert_eq!(ended.code, 64 + 14, "{ended:?}");
    assert!(ended.stderr.contains(&address) && ended.stderr.contains("--timeout"), "{ended:?}");
    assert!(!ended.stderr.contains("quorate up"), "{ended:?}");
}
