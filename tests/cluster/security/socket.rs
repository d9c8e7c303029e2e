//! Connections from a chosen loopback address, in plaintext or with TLS.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use socket2::{Domain, Type};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpSocket,
};
use tokio_rustls::{TlsConnector, rustls::ClientConfig};

pub(super) trait Io: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Io for T {}

pub(super) type Socket = Box<dyn Io>;

/// Where a connection leads.
#[derive(Clone)]
pub(super) struct Port {
    pub(super) address: SocketAddr,
    pub(super) tls: Option<Arc<ClientConfig>>,
}

impl Port {
    pub(super) async fn connect(&self, from: Ipv4Addr) -> io::Result<Socket> {
        self.connect_with(from, |_| Ok(())).await
    }

    /// A connection whose buffers are soon full if it reads nothing.
    pub(super) async fn connect_narrow(&self, from: Ipv4Addr) -> io::Result<Socket> {
        let narrow = |socket: &socket2::Socket| {
            // The sender's buffer grows with the size of a segment.
            socket.set_tcp_mss(536)?;
            socket.set_recv_buffer_size(1 << 10)
        };
        self.connect_with(from, narrow).await
    }

    async fn connect_with(
        &self,
        from: Ipv4Addr,
        configure: fn(&socket2::Socket) -> io::Result<()>,
    ) -> io::Result<Socket> {
        let socket = socket2::Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        socket.set_tcp_nodelay(true)?;
        // Closed connections must not use up the ports of other tests.
        socket.set_linger(Some(Duration::ZERO))?;
        configure(&socket)?;
        if from != Ipv4Addr::LOCALHOST {
            socket.bind(&SocketAddr::from((from, 0)).into())?;
        }
        let stream = TcpSocket::from_std_stream(socket.into()).connect(self.address).await?;
        let Some(config) = self.tls.clone() else { return Ok(Box::new(stream)) };
        Ok(Box::new(TlsConnector::from(config).connect(self.address.ip().into(), stream).await?))
    }
}
