//! A server whose methods behave as their names say, and calls to it. All messages are strings.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use tokio::{
    net::TcpListener,
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming, body::Body, client, server};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::{Channel, Routes, Server, ServerLayerBuilder, health::Health};

type Messages = BoxStream<'static, Result<String, Status>>;

pub(super) struct Backend {
    pub(super) server: Server,
    pub(super) health: Health,
    /// The number of calls that have reached a handler.
    pub(super) calls: Arc<AtomicUsize>,
    /// Whether all methods hang.
    pub(super) hangs: Arc<AtomicBool>,
    /// Each running handler and stream has a strong reference.
    running: Arc<()>,
}

impl Backend {
    pub(super) async fn start(layer: ServerLayerBuilder) -> Self {
        let (calls, hangs) = (Arc::<AtomicUsize>::default(), Arc::<AtomicBool>::default());
        let (health, running) = (Health::new(), Arc::new(()));
        let shared = (Arc::clone(&calls), Arc::clone(&hangs), Arc::downgrade(&running));
        let service = service_fn(move |request: http::Request<_>| {
            let (calls, hangs, running) = &shared;
            calls.fetch_add(1, Relaxed);
            let path = if hangs.load(Relaxed) { "/test/Hang" } else { request.uri().path() };
            let (method, running) = (path["/test/".len()..].to_owned(), running.upgrade());
            let handler = service_fn(move |request: Request<Streaming<String>>| {
                let (method, running) = (method.clone(), running.clone());
                async move {
                    let messages = handle(&method, request.into_inner()).await?;
                    Ok(Response::new(messages.inspect(move |_| _ = &running)))
                }
            });
            let request = request.map(Body::new);
            async { Ok(server::Grpc::new(ProstCodec::default()).streaming(handler, request).await) }
        });
        let routes = Routes::from(Routes::default().into_axum_router().fallback_service(service));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server =
            Server::start(listener, layer.build("backend", &health).unwrap(), routes).unwrap();
        Self { server, health, calls, hangs, running }
    }

    pub(super) fn running(&self) -> usize {
        Arc::strong_count(&self.running) - 1
    }
}

async fn handle(method: &str, messages: Streaming<String>) -> Result<Messages, Status> {
    match method {
        "FailLater" => return Ok(stream::iter([Err(Status::unavailable("on purpose"))]).boxed()),
        "Quiet" => return Ok(stream::pending().boxed()),
        "Echo" => return Ok(messages.boxed()),
        "Flood" => return Ok(stream::repeat(Ok("x".repeat(100_000))).boxed()),
        "PanicLater" => return Ok(stream::poll_fn(|_| -> Poll<_> { panic!("on purpose") }).boxed()),
        _ => {}
    }
    let joined = messages.try_collect().await?;
    match method {
        "Hang" => pending().await,
        "Slow" => sleep_until(Instant::now() + Duration::from_millis(100)).await,
        "Fail" => return Err(Status::unavailable("on purpose")),
        "Bug" => return Err(Status::internal("on purpose")),
        "Panic" => panic!("on purpose"),
        _ => {}
    }
    Ok(stream::iter([Ok(joined)]).boxed())
}

/// A unary call, as a generated client makes it.
pub(super) async fn call(channel: &Channel, method: &str) -> Result<String, Status> {
    send(channel, method, Request::new("x".to_owned())).await
}

/// A unary call with its own timeout.
pub(super) async fn call_within(
    channel: &Channel,
    method: &str,
    limit: Duration,
) -> Result<String, Status> {
    let mut request = Request::new("x".to_owned());
    request.set_timeout(limit);
    send(channel, method, request).await
}

pub(super) async fn send(
    channel: &Channel,
    method: &str,
    request: Request<String>,
) -> Result<String, Status> {
    let mut client = client::Grpc::new(channel.clone());
    client.ready().await?;
    let path = format!("/test/{method}").parse().unwrap();
    client.unary(request, path, ProstCodec::default()).await.map(Response::into_inner)
}

type Opening = JoinHandle<Result<Streaming<String>, Status>>;

/// Opens a call with streams in both directions.
pub(super) fn open(channel: &Channel, method: &str) -> (mpsc::UnboundedSender<String>, Opening) {
    let mut client = client::Grpc::new(channel.clone());
    let (sender, messages) = mpsc::unbounded_channel();
    let request = Request::new(UnboundedReceiverStream::new(messages));
    let path = format!("/test/{method}").parse().unwrap();
    let opening = tokio::spawn(async move {
        client.ready().await?;
        client.streaming(request, path, ProstCodec::default()).await.map(Response::into_inner)
    });
    (sender, opening)
}
