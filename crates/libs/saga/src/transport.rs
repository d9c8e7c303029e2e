//! Calls participants over HTTP/1.1 and gRPC, on connections that stay open.
//!
//! It follows no redirect, uses no proxy, and reads a bounded part of each response. Only a status
//! that the participant has sent is a success or a refusal; every other failure is unknown.

use std::{
    error::Error as _,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{BufMut as _, Bytes};
use futures_util::future::BoxFuture;
use http::{HeaderMap, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{Connected, Connection, HttpConnector},
    },
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use prost::Message as _;
use quorate_proto::saga::v1::StepRequest;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{
    TlsConnector,
    rustls::{ClientConfig, pki_types::ServerName},
};
use tonic::Code;
use tower::{BoxError, Service};

use crate::protocol::{Call, Outcome, Request, Scheme};

/// After so many bytes of a response's body, the rest is not read.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// The time limit of connecting, and that of the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an unused connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an HTTP/2 connection with calls may be silent before it is pinged.
const PING_INTERVAL: Duration = Duration::from_secs(60);

/// Carries out steps in the runner's own process; see [`Runner::local`](crate::Runner::local).
/// Functions from a [`Request`] to a future implement it.
pub trait Participant: Send + Sync + 'static {
    /// Does what the request asks. As over the network, calls are repeated and may be reordered. The
    /// future is dropped at the request's timeout; the outcome is unknown then, and after a panic.
    fn call(&self, request: Request) -> BoxFuture<'_, Outcome>;
}

impl<F, R> Participant for F
where
    F: Fn(Request) -> R + Send + Sync + 'static,
    R: Future<Output = Outcome> + Send + 'static,
{
    fn call(&self, request: Request) -> BoxFuture<'_, Outcome> {
        Box::pin(self(request))
    }
}

/// A participant in the network.
#[derive(Clone)]
pub(crate) struct Remote(Client<Connector, Full<Bytes>>);

impl Remote {
    /// `tls` is set exactly if the scheme has TLS.
    pub(crate) fn new(scheme: Scheme, tls: Option<&ClientConfig>) -> Self {
        let tls = tls.cloned().map(|mut config| {
            let protocol = if scheme.is_grpc() { "h2" } else { "http/1.1" };
            config.alpn_protocols = vec![protocol.into()];
            TlsConnector::from(Arc::new(config))
        });
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let client = Client::builder(TokioExecutor::new())
            .timer(TokioTimer::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .http2_only(scheme.is_grpc())
            .http2_keep_alive_interval(PING_INTERVAL)
            .build(Connector { tcp, tls });
        Self(client)
    }

    /// Makes a call with these further headers. An error means that the outcome is unknown.
    pub(crate) async fn exchange(
        &self,
        request: Request,
        headers: HeaderMap,
    ) -> Result<Outcome, String> {
        let is_grpc = request.target.scheme().is_grpc();
        let mut request = encode(request).map_err(|error| error.to_string())?;
        request.headers_mut().extend(headers);
        let response = self.0.request(request).await;
        let response = response.map_err(|error| causes(error.source().unwrap_or(&error)))?;
        let (mut head, mut body) = response.into_parts();
        let mut data = Vec::new();
        // The connection is used again only if the body was read to its end.
        while data.len() <= BODY_BYTES_MAX {
            let Some(Ok(frame)) = body.frame().await else { break };
            match frame.into_data() {
                Ok(bytes) => data.extend_from_slice(&bytes),
                Err(frame) => head.headers.extend(frame.into_trailers().unwrap_or_default()),
            }
        }
        Ok(if is_grpc { of_grpc(head.status, &head.headers) } else { of_http(head.status, &data) })
    }
}

fn encode(request: Request) -> Result<http::Request<Full<Bytes>>, http::Error> {
    let Request { call: Call { queue, saga_id, step, operation }, target, payload, timeout } =
        request;
    let scheme = if target.scheme().has_tls() { "https" } else { "http" };
    let uri = format!("{scheme}://{}{}", target.authority(), target.path());
    let mut post = http::Request::post(uri).header(header::USER_AGENT, "quorate-saga");
    if !target.scheme().is_grpc() {
        let values = [queue.as_str(), saga_id.as_str(), step.as_str(), operation.as_str()];
        for (name, value) in Call::HEADERS.into_iter().zip(values) {
            post = post.header(name, value);
        }
        return post.header(header::CONTENT_TYPE, "application/json").body(Full::new(payload));
    }
    let message = StepRequest { queue, saga_id, step, operation: operation.to_string(), payload };
    // A gRPC message follows a compression flag and its length.
    let mut body = vec![0_u8];
    body.put_u32(message.encoded_len().try_into().expect("a definition has at most 60 KiB"));
    message.encode(&mut body).expect("a vector grows");
    post.header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header("grpc-timeout", format!("{}m", timeout.as_millis()))
        .body(Full::new(Bytes::from(body)))
}

fn of_http(status: StatusCode, body: &[u8]) -> Outcome {
    if status.is_success() {
        return Outcome::Succeeded;
    }
    let why = explained(format!("HTTP {}", status.as_u16()), &String::from_utf8_lossy(body));
    match status {
        StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY => Outcome::Refused(why),
        _ => Outcome::Unknown(why),
    }
}

/// tonic's own parser panics on malformed details.
fn of_grpc(status: StatusCode, trailers: &HeaderMap) -> Outcome {
    let Some(code) = trailers.get("grpc-status").map(|header| Code::from_bytes(header.as_bytes()))
    else {
        return Outcome::Unknown(format!("HTTP {} without a gRPC status", status.as_u16()));
    };
    let why = || {
        let message =
            trailers.get("grpc-message").map(|header| header.as_bytes()).unwrap_or_default();
        let message = percent_encoding::percent_decode(message).decode_utf8_lossy();
        explained(format!("gRPC {code:?}"), &message)
    };
    match code {
        Code::Ok => Outcome::Succeeded,
        Code::Aborted | Code::FailedPrecondition => Outcome::Refused(why()),
        _ => Outcome::Unknown(why()),
    }
}

fn explained(status: String, text: &str) -> String {
    if text.trim().is_empty() { status } else { format!("{status}: {}", text.trim()) }
}

/// An error with its sources, which hyper's messages omit.
fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let all = std::iter::successors(Some(error), |&error| error.source());
    all.map(|error| error.to_string()).collect::<Vec<_>>().join(": ")
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

impl Connection for Box<dyn Io> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[derive(Clone)]
struct Connector {
    tcp: HttpConnector,
    tls: Option<TlsConnector>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let connecting = Service::call(&mut self.tcp, uri);
        let tls = self.tls.clone();
        Box::pin(async move {
            let tcp = connecting.await?.into_inner();
            let io: Box<dyn Io> = match tls {
                Some(tls) => {
                    let name = ServerName::try_from(host)?;
                    let handshake = tokio::time::timeout(CONNECT_TIMEOUT, tls.connect(name, tcp));
                    Box::new(handshake.await??)
                }
                None => Box::new(tcp),
            };
            Ok(TokioIo::new(io))
        })
    }
}
