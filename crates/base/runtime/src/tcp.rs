//! TCP for listeners and channels.
//!
//! A release build has tokio's sockets and tonic's connector here. The build of the unit tests uses
//! the same, or the sockets of a simulated network while a simulation runs.

use std::io;

use http::uri::Authority;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Error};

#[cfg(feature = "simulated")]
pub use crate::simulated::{TcpListener, TcpStream};
#[cfg(not(feature = "simulated"))]
pub use tokio::net::{TcpListener, TcpStream};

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
