//! A TLS connector for tonic's channels.
//!
//! Plaintext connections use tonic's own connector. Each new connection uses the certificate that
//! was loaded last.

use std::{
    fmt, io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use http::Uri;
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Instant, timeout},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tower::{BoxError, Service};

use crate::{Fault, Tls, fault::DialError};
use quorate_types::Duration;

/// How long to wait for the other side's first bytes, in addition to the duration of the
/// handshake. That took at least one round trip, as do this side's Finished message and the
/// response to it.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_millis(150);

/// The maximum number of bytes that are read in advance.
const HEAD_BYTES_MAX: usize = 512;

/// Connects with TLS. Created per channel; cheap to clone.
#[derive(Clone)]
pub struct Dial {
    tcp: HttpConnector,
    certificates: Certificates,
    /// The name that the certificate must be valid for, if it is not the host in the address.
    name: Option<ServerName<'static>>,
}

#[derive(Clone)]
enum Certificates {
    Fixed(Arc<ClientConfig>),
    Reloaded(Arc<Tls>),
}

impl Dial {
    /// Connects with the result of [`client_config`](crate::client_config).
    #[must_use]
    pub fn fixed(config: Arc<ClientConfig>) -> Self {
        Self::new(Certificates::Fixed(config))
    }

    /// Connects to a peer, with the certificates of the peer listener.
    #[must_use]
    pub fn peer(tls: Arc<Tls>) -> Self {
        Self::new(Certificates::Reloaded(tls))
    }

    /// Requires a certificate that is valid for this host, whatever the address.
    ///
    /// # Errors
    /// If that is not a host name.
    pub fn called(self, uri: &Uri) -> Result<Self, BoxError> {
        Ok(Self { name: Some(host_name(uri)?), ..self })
    }

    fn new(certificates: Certificates) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        Self { tcp, certificates, name: None }
    }
}

impl fmt::Debug for Dial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dial").finish_non_exhaustive()
    }
}

impl Service<Uri> for Dial {
    type Response = TokioIo<Dialled>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let name = self.name.clone().map_or_else(|| host_name(&uri), Ok);
        let (config, name) = match &self.certificates {
            Certificates::Fixed(config) => (Arc::clone(config), name),
            Certificates::Reloaded(tls) => (tls.client(), tls.name().cloned().map_or(name, Ok)),
        };
        let connecting = self.tcp.call(uri);
        Box::pin(async move {
            let name = name?;
            let tcp = connecting.await?.into_inner();
            let began = Instant::now();
            let handshake = TlsConnector::from(config).connect(name, tcp).await;
            let accepted = match handshake {
                Ok(stream) => {
                    Dialled::once_accepted(stream, FIRST_BYTES_TIMEOUT + began.elapsed()).await
                }
                Err(error) => Err(error),
            };
            match accepted {
                Ok(dialled) => Ok(TokioIo::new(dialled)),
                Err(error) => {
                    let fault = Fault::of_handshake(&error, false);
                    Err(DialError { fault, detail: error.to_string() }.into())
                }
            }
        })
    }
}

/// A connection after the server's first bytes have arrived, if it sends any unasked.
///
/// In TLS 1.3, the client's handshake is complete before the server has checked the client's
/// certificate. In HTTP/2, a node sends the first bytes. By waiting for them, a client detects a
/// refusal before it sends any request.
#[derive(Debug)]
pub struct Dialled {
    stream: TlsStream<TcpStream>,
    head: Vec<u8>,
}

impl Dialled {
    async fn once_accepted(mut stream: TlsStream<TcpStream>, limit: Duration) -> io::Result<Self> {
        let mut head = vec![0; HEAD_BYTES_MAX];
        let read = match timeout(limit, stream.read(&mut head)).await {
            Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => read?,
            // The server may be one that waits for the client.
            Err(_) => 0,
        };
        head.truncate(read);
        Ok(Self { stream, head })
    }
}

impl AsyncRead for Dialled {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.head.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let taken = self.head.len().min(buffer.remaining());
        buffer.put_slice(&self.head[..taken]);
        self.head.drain(..taken);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Dialled {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The host in the address as certificates name it: an IP address or a DNS name.
fn host_name(uri: &Uri) -> Result<ServerName<'static>, BoxError> {
    let host = uri.host().unwrap_or_default();
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    ServerName::try_from(bare.to_owned()).map_err(|_| format!("{host:?} is not a host name").into())
}
