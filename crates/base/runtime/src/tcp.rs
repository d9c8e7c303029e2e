//! TCP for listeners and channels.
//!
//! A release build has tokio's sockets and tonic's connector here. The build of the unit tests uses
//! the same, or the sockets of a simulated network while a simulation runs.

use std::{io, net::SocketAddr};

use http::uri::Authority;
use hyper_util::rt::TokioIo;
use socket2::{SockRef, TcpKeepalive};
use tonic::transport::{Channel, Endpoint, Error};

use quorate_types::Duration;

#[cfg(feature = "simulated")]
pub use crate::simulated::{TcpListener, TcpStream};
#[cfg(not(feature = "simulated"))]
pub use tokio::net::{TcpListener, TcpStream};

/// Makes the system probe a connection that was idle for `idle`, and repeat an unanswered probe
/// after `interval`. The system closes it after several of those.
///
/// # Errors
/// If the socket is closed.
pub fn keep_alive(tcp: &TcpStream, idle: Duration, interval: Duration) -> io::Result<()> {
    #[cfg(feature = "simulated")]
    let TcpStream::Real(tcp) = tcp else { return Ok(()) };
    let probes = TcpKeepalive::new().with_time(idle).with_interval(interval);
    SockRef::from(tcp).set_tcp_keepalive(&probes)
}

/// Makes the closing of a socket reset its connection, and discard unsent data.
///
/// # Errors
/// If the socket is closed.
pub fn reset_on_close(tcp: &TcpStream) -> io::Result<()> {
    #[cfg(feature = "simulated")]
    let TcpStream::Real(tcp) = tcp else { return Ok(()) };
    SockRef::from(tcp).set_linger(Some(Duration::ZERO))
}

/// Sets how many connections the system queues for a listener, as far as it allows.
///
/// # Errors
/// If the socket is closed.
pub fn set_backlog(listener: &TcpListener, connections: u16) -> io::Result<()> {
    #[cfg(feature = "simulated")]
    let TcpListener::Real(listener) = listener else { return Ok(()) };
    SockRef::from(listener).listen(connections.into())
}

/// Connects without TLS.
///
/// # Errors
/// If there is no connection within the endpoint's limit.
pub async fn connect(endpoint: &Endpoint) -> Result<Channel, Error> {
    #[cfg(feature = "simulated")]
    if crate::simulated::is_on() {
        return endpoint.connect_with_connector(crate::simulated::connector()).await;
    }
    endpoint.connect().await
}

/// The addresses of a `host:port`. A name is looked up on a blocking thread, which nothing cancels.
///
/// # Errors
/// If the host is not found.
pub async fn lookup(address: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "simulated")]
    if crate::simulated::is_on() {
        let (host, port) = address.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
        let port = port.parse().map_err(io::Error::other)?;
        return Ok(vec![SocketAddr::new(turmoil::lookup(host), port)]);
    }
    Ok(tokio::net::lookup_host(address).await?.collect())
}

/// Opens a connection to `host:port`, to the first of the host's addresses that accepts it.
///
/// # Errors
/// If the host is not found or none of its addresses accepts the connection.
pub async fn dial(authority: &Authority) -> io::Result<TokioIo<TcpStream>> {
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    let port = authority.port_u16().ok_or(io::ErrorKind::InvalidInput)?;
    let tcp = TcpStream::connect((host, port)).await?;
    tcp.set_nodelay(true)?;
    Ok(TokioIo::new(tcp))
}
