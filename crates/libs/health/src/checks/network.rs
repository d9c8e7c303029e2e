//! Checks over TCP, HTTP and gRPC, which are safe to run against untrusted servers.
//!
//! A run opens one connection, reads at most 64 KiB from it, and starts no task, so dropping the
//! run closes the connection. It follows no redirect and uses no proxy, and its outcome contains
//! no text from the response.

use std::net::SocketAddr;
#[cfg(feature = "tls")]
use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};
use http::{
    HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header,
    uri::{Authority, PathAndQuery},
};
use hyper_util::rt::TokioIo;
use prost::Message as _;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite},
    net::TcpStream,
};
#[cfg(feature = "tls")]
use tokio_rustls::{
    TlsConnector,
    rustls::{self, AlertDescription, CertificateError, ClientConfig, pki_types::ServerName},
};
use tonic::{Code, codegen::StdError};

use crate::{
    Check, Error, Outcome,
    pb::{HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus},
};

/// The maximum number of bytes that a run reads, including a TLS handshake.
const READ_BYTES_MAX: u32 = 64 << 10;

/// The maximum number of headers in an HTTP response.
const HEADERS_MAX: usize = 4_096;

const USER_AGENT: &str = "quorate-health";

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The server that a check connects to.
#[derive(Clone, Debug)]
pub struct Target {
    authority: Authority,
    resolved: Option<SocketAddr>,
    /// Marked as sensitive, so that `Debug` hides them.
    headers: HeaderMap,
    #[cfg(feature = "tls")]
    tls: Option<Arc<ClientConfig>>,
    #[cfg(feature = "tls")]
    server_name: Option<ServerName<'static>>,
}

impl Target {
    /// The server at `host:port`. Each run resolves the host again.
    ///
    /// # Errors
    /// If the address has another form.
    pub fn new(address: &str) -> Result<Self, Error> {
        let authority = address
            .parse::<Authority>()
            .ok()
            .filter(|parsed| {
                parsed.port().is_some() && !parsed.host().is_empty() && !address.contains('@')
            })
            .ok_or_else(|| Error::new("address", format!("{address:?} is not HOST:PORT")))?;
        Ok(Self {
            authority,
            resolved: None,
            headers: HeaderMap::new(),
            #[cfg(feature = "tls")]
            tls: None,
            #[cfg(feature = "tls")]
            server_name: None,
        })
    }

    /// Connects only to this address. Requests and TLS still name the host.
    #[must_use]
    pub const fn resolved(mut self, address: SocketAddr) -> Self {
        self.resolved = Some(address);
        self
    }

    /// Connects with TLS. The check chooses the ALPN protocol.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(mut self, config: Arc<ClientConfig>) -> Self {
        self.tls = Some(config);
        self
    }

    /// The name for SNI and for the check of the certificate. Default: the host.
    ///
    /// # Errors
    /// If it is neither a DNS name nor an IP address.
    #[cfg(feature = "tls")]
    pub fn server_name(mut self, name: &str) -> Result<Self, Error> {
        let parsed = ServerName::try_from(name.to_owned()).map_err(|_| {
            Error::new("server_name", format!("{name:?} is not a DNS name or an IP address"))
        })?;
        self.server_name = Some(parsed);
        Ok(self)
    }

    /// Sets a header of HTTP and gRPC requests. `Host` replaces the authority of the request, but
    /// neither the address nor the name for TLS.
    ///
    /// # Errors
    /// If the name or the value is malformed. The error does not quote the value.
    pub fn header(mut self, name: &str, value: &str) -> Result<Self, Error> {
        let name = HeaderName::try_from(name)
            .map_err(|_| Error::new("header", "a name is not an HTTP token"))?;
        let text = value.trim();
        let malformed = || Error::new("header", format!("the value of {name} is malformed"));
        if name == header::HOST && (text.parse::<Authority>().is_err() || text.contains('@')) {
            return Err(malformed());
        }
        let mut value = HeaderValue::try_from(text).map_err(|_| malformed())?;
        value.set_sensitive(true);
        self.headers.insert(name, value);
        Ok(self)
    }

    async fn dial(&self) -> Result<TcpStream, StdError> {
        let port = self.authority.port_u16().expect("a target has a port");
        let addresses: Vec<SocketAddr> = match self.resolved {
            Some(address) => vec![address],
            None => {
                let found = super::lookup::addresses(self.authority.host()).await?;
                found.into_iter().map(|ip| (ip, port).into()).collect()
            }
        };
        let tcp = TcpStream::connect(addresses.as_slice()).await?;
        tcp.set_nodelay(true)?;
        Ok(tcp)
    }

    /// Returns the connection and its URI scheme.
    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "ALPN is part of TLS"))]
    async fn connect(&self, alpn: Option<&str>) -> Result<(Box<dyn Io>, &'static str), StdError> {
        let tcp = self
            .dial()
            .await
            .map_err(|error| format!("cannot connect to {}: {error}", self.authority))?;
        let (read, write) = tokio::io::split(tcp);
        let io = tokio::io::join(read.take(READ_BYTES_MAX.into()), write);
        #[cfg(feature = "tls")]
        if let Some(config) = &self.tls {
            let mut config = ClientConfig::clone(config);
            config.alpn_protocols = alpn.into_iter().map(Vec::from).collect();
            let name = match &self.server_name {
                Some(name) => name.clone(),
                None => self.authority.host().trim_matches(['[', ']']).to_owned().try_into()?,
            };
            let handshake = TlsConnector::from(Arc::new(config)).connect(name, io).await;
            let io = handshake.map_err(|error| {
                tls_failure(&error).unwrap_or_else(|| format!("TLS: the handshake failed: {error}"))
            })?;
            return Ok((Box::new(io), "https"));
        }
        Ok((Box::new(io), "http"))
    }
}

/// The reason of an error that TLS has caused. The text of rustls could quote the certificate.
#[cfg(feature = "tls")]
fn tls_failure(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    use CertificateError as Flaw;
    let tls = std::iter::successors(Some(error), |&error| error.source()).find_map(|error| {
        error.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref::<rustls::Error>()
    })?;
    let reason = match tls {
        rustls::Error::InvalidCertificate(flaw) => match flaw {
            Flaw::Expired | Flaw::ExpiredContext { .. } => "the certificate has expired",
            Flaw::NotValidYet | Flaw::NotValidYetContext { .. } => {
                "the certificate is not valid yet"
            }
            Flaw::UnknownIssuer | Flaw::BadSignature => {
                "the certificate is not signed by a trusted CA"
            }
            Flaw::NotValidForName | Flaw::NotValidForNameContext { .. } => {
                "the certificate is for another name"
            }
            _ => "the certificate is not valid for a server; it may be that of a CA",
        },
        rustls::Error::InvalidMessage(_) => "the server does not use TLS",
        rustls::Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the server requires a client certificate"
        }
        other => return Some(format!("TLS: {other}")),
    };
    Some(format!("TLS: {reason}"))
}

/// Drives a connection until an exchange on it ends. The exchange reports the connection's errors.
async fn drive<T>(connection: impl Future, exchange: impl Future<Output = T>) -> T {
    let mut exchange = std::pin::pin!(exchange);
    tokio::select! {
        biased;
        result = &mut exchange => result,
        () = async { drop(connection.await) } => exchange.await,
    }
}

/// Passes if the server accepts a connection, and completes the handshake if TLS is set.
#[derive(Clone, Debug)]
pub struct Tcp(Target);

impl Tcp {
    /// Connects to this server.
    #[must_use]
    pub const fn new(target: Target) -> Self {
        Self(target)
    }
}

impl Check for Tcp {
    async fn run(&self) -> Outcome {
        self.0.connect(None).await.map(drop).into()
    }
}

/// Sends `GET` with HTTP/1.1. As in Consul, 2xx passes, 429 is degraded, and other statuses fail.
#[derive(Clone, Debug)]
pub struct Http {
    target: Target,
    path: PathAndQuery,
}

impl Http {
    /// Requests `path`, which may have a query.
    ///
    /// # Errors
    /// If the path does not start with `/`, or has characters that need escaping.
    pub fn new(target: Target, path: &str) -> Result<Self, Error> {
        match path.parse() {
            Ok(parsed) if path.starts_with('/') => Ok(Self { target, path: parsed }),
            _ => Err(Error::new("path", format!("{path:?} is not a URL path such as /readyz"))),
        }
    }

    async fn status(&self) -> Result<StatusCode, StdError> {
        let (io, _) = self.target.connect(Some("http/1.1")).await?;
        // Only the status counts, so headers are read as leniently as browsers do.
        let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
            .max_headers(HEADERS_MAX)
            .allow_obsolete_multiline_headers_in_responses(true)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .handshake(TokioIo::new(io))
            .await?;
        let mut request = Request::get(self.path.clone())
            .header(header::HOST, self.target.authority.as_str())
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::CONNECTION, "close")
            .body(String::new())?;
        request.headers_mut().extend(self.target.headers.clone());
        let response = drive(connection, sender.send_request(request)).await;
        // With TLS 1.3, a server refuses a client only after the handshake.
        #[cfg(feature = "tls")]
        if let Some(reason) = response.as_ref().err().and_then(|error| tls_failure(error)) {
            return Err(reason.into());
        }
        Ok(response?.status())
    }
}

impl Check for Http {
    async fn run(&self) -> Outcome {
        match self.status().await {
            Ok(code) if code.is_success() => Outcome::passing(),
            Ok(code @ StatusCode::TOO_MANY_REQUESTS) => Outcome::degraded(format!("HTTP {code}")),
            Ok(code) => Outcome::failing(format!("HTTP {code}")),
            Err(error) => Outcome::failing(error),
        }
    }
}

/// Calls `grpc.health.v1.Health/Check`, and passes if the answer is `SERVING`.
#[derive(Clone, Debug)]
pub struct Grpc {
    target: Target,
    request: HealthCheckRequest,
}

impl Grpc {
    /// Asks for `service`; the empty name is the whole server.
    pub fn new(target: Target, service: impl Into<String>) -> Self {
        Self { target, request: HealthCheckRequest { service: service.into() } }
    }

    /// Uses h2 directly, because the tasks of a tonic channel could outlive the run.
    async fn status(&self) -> Result<ServingStatus, StdError> {
        let (io, scheme) = self.target.connect(Some("h2")).await?;
        let (mut sender, connection) = h2::client::Builder::new()
            .enable_push(false)
            .max_header_list_size(READ_BYTES_MAX)
            .handshake(io)
            .await?;
        let mut headers = self.target.headers.clone();
        let host = headers.remove(header::HOST);
        let authority =
            host.as_ref().map_or(Ok(self.target.authority.as_str()), HeaderValue::to_str)?;
        let uri = format!("{scheme}://{authority}/grpc.health.v1.Health/Check");
        let mut request = Request::post(uri)
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .header(header::USER_AGENT, USER_AGENT)
            .body(())?;
        request.headers_mut().extend(headers);
        // A gRPC message follows a compression flag and its length.
        let mut message = BytesMut::zeroed(1);
        message.put_u32(self.request.encoded_len().try_into()?);
        self.request.encode(&mut message)?;
        let exchange = async {
            let (response, mut body) = sender.send_request(request, false)?;
            body.send_data(message.freeze(), true)?;
            let (head, mut body) = response.await?.into_parts();
            let mut data = Vec::new();
            while let Some(chunk) = body.data().await {
                data.put(chunk?);
            }
            Ok::<_, h2::Error>((data, body.trailers().await?.unwrap_or(head.headers)))
        };
        // The error itself would print the server's debug data.
        let (data, trailers) =
            drive(connection, exchange).await.map_err(|error| match error.reason() {
                Some(reason) => format!("HTTP/2 error {reason:?}"),
                None => "the connection closed before the response".to_owned(),
            })?;
        let code = trailers.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()));
        match (code, data.as_slice()) {
            (Some(Code::Ok), [0, _, _, _, _, message @ ..]) => {
                Ok(HealthCheckResponse::decode(message)?.status())
            }
            (Some(Code::Ok) | None, _) => Err("the response is not gRPC".into()),
            (Some(code), _) => Err(format!("gRPC status {code:?}").into()),
        }
    }
}

impl Check for Grpc {
    async fn run(&self) -> Outcome {
        match self.status().await {
            Ok(ServingStatus::Serving) => Outcome::passing(),
            Ok(status) => Outcome::failing(status.as_str_name()),
            Err(error) => Outcome::failing(error),
        }
    }
}
