//! Opens the connections of an attack, as fast as the node reads them, and keeps them open.

use std::{io, net::Ipv4Addr, time::Duration};

use futures_util::FutureExt as _;
use quorate_net::Token;
use tokio::{io::AsyncWriteExt as _, time::timeout};

use super::{
    http2::{DEFAULT_WINDOW, Http2},
    listeners::Script,
    socket::{Port, Socket},
};

/// How long a connection waits for a node that has stopped reading it, plus a second for each
/// megabyte. It stays open afterwards.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a script on a new connection. `None` if the node has closed that.
pub(super) async fn attack(
    port: &Port,
    from: Ipv4Addr,
    script: &Script,
    token: Option<&Token>,
) -> Option<Socket> {
    match script {
        Script::Bytes(bytes) => {
            let mut socket = connected(port.connect_narrow(from).await)?;
            timeout(STALL_TIMEOUT, socket.write_all(bytes)).await.unwrap_or(Ok(())).ok()?;
            Some(socket)
        }
        Script::Streams { paths, streams, window, data } => {
            let mut client = Http2::new(connected(port.connect(from).await)?, *window);
            let run = async {
                let open = |(number, path): (usize, &&str)| match data.is_empty() && number % 4 == 3
                {
                    true => client.request(path, token, &()),
                    false => client.open(path, token),
                };
                let ids = Vec::from_iter(paths.iter().cycle().take(*streams).enumerate().map(open));
                client.ping().await?;
                if data.is_empty() { Ok(()) } else { client.upload(&ids, data).await }
            };
            let limit = STALL_TIMEOUT + Duration::from_secs((streams * data.len()) as u64 >> 20);
            timeout(limit, run).await.unwrap_or(Ok(())).ok()?;
            Some(client.into_socket())
        }
        Script::Headers => {
            let mut client = Http2::new(connected(port.connect(from).await)?, DEFAULT_WINDOW);
            client.open_unfinished();
            client.flush().await.ok()?;
            Some(client.into_socket())
        }
    }
}

/// The node may close a connection at once. Any other failure would make the attack a sham.
fn connected(socket: io::Result<Socket>) -> Option<Socket> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    match socket {
        Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => None,
        socket => Some(socket.expect("an attacker connects")),
    }
}

/// Sends one more byte on each connection, so that none is silent.
pub(super) fn trickle(sockets: &mut [Socket]) {
    for socket in sockets {
        let _closed_or_full = socket.write_all(b"a").now_or_never();
    }
}
