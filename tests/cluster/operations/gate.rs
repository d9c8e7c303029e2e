//! The listeners for xDS and flags send their clients to other nodes by closing connections.

use std::{io::ErrorKind::ConnectionReset, net::SocketAddr};

use quorate::testing::Cluster;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{LIMIT, eventually};

/// The preface of HTTP/2, with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

const GOAWAY: u8 = 7;

/// The type of the next frame; `None` if the connection is closed.
async fn next_frame(connection: &mut TcpStream) -> Option<u8> {
    let mut head = [0; 9];
    timeout(LIMIT, connection.read_exact(&mut head)).await.expect("a frame or the end").ok()?;
    let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
    connection.read_exact(&mut payload).await.ok()?;
    Some(head[3])
}

/// A connection that a gRPC client would use: it has received the server's first frame.
async fn connect(address: SocketAddr) -> Option<TcpStream> {
    let mut connection = match TcpStream::connect(address).await {
        Err(error) if error.kind() == ConnectionReset => return None,
        connection => connection.expect("the port is open"),
    };
    connection.write_all(PREFACE).await.ok()?;
    next_frame(&mut connection).await.map(|_| connection)
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_without_a_quorum_closes_xds_and_flagd_connections_until_it_has_one() {
    let mut cluster = Cluster::builder(2).xds().flagd().http().start().await;
    let gated = [cluster.xds_address(1), cluster.flagd_address(1)];
    let mut open = Vec::new();
    for address in gated {
        open.push(connect(address).await.expect("a ready node serves"));
    }

    cluster.kill(2).await;
    for (mut connection, address) in open.into_iter().zip(gated) {
        while next_frame(&mut connection).await.expect("GOAWAY precedes the end") != GOAWAY {}
        assert!(connect(address).await.is_none(), "{address} accepts a client");
    }
    assert!(connect(cluster.http_address(1)).await.is_some(), "HTTP can report the reason");

    cluster.restart(2).await;
    for address in gated {
        eventually("the node to serve again", async || connect(address).await).await;
    }
}
