//! gRPC without generated code: servers and clients of encoded messages, and a gate that cuts them off.

use std::{convert::Infallible, io, net::SocketAddr, sync::LazyLock, time::Duration};

use bytes::{Buf as _, BufMut as _, Bytes};
use futures_util::{Stream, future::BoxFuture};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    client,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    server,
    transport::{Channel, Endpoint, Server, server::TcpIncoming},
};
use tower::service_fn;

/// Behind a relay, a client cannot ping its server. So the relay does, with this interval and timeout.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The largest message, in bytes.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

static PROTOS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build wrote the descriptors")
});

/// The outcome of a unary call.
pub(crate) type Answer = Result<Response<Bytes>, Status>;

/// The method of Quorate with a path such as `/quorate.kv.v1.KvService/Put`.
pub(crate) fn method(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    PROTOS.get_service_by_name(service)?.methods().find(|method| method.name() == name)
}

/// Leaves messages encoded.
#[derive(Clone, Copy)]
struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        // Copied, so that a recorded message does not keep the whole buffer.
        Ok(Some(Bytes::copy_from_slice(&buffer.copy_to_bytes(buffer.remaining()))))
    }
}

/// A free port on loopback.
pub(crate) fn bind() -> io::Result<(TcpIncoming, SocketAddr)> {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
    let address = incoming.local_addr()?;
    Ok((incoming, address))
}

/// A call that a server has not yet read.
pub(crate) struct Incoming(http::Request<Body>);

/// The response to an [`Incoming`].
pub(crate) type Outgoing = http::Response<Body>;

/// The messages of one direction of a call.
pub(crate) type Messages = futures_util::stream::BoxStream<'static, Result<Bytes, Status>>;

/// Serves calls in the background until `stop`.
pub(crate) fn serve(
    incoming: TcpIncoming,
    stop: CancellationToken,
    handle: impl Fn(Incoming) -> BoxFuture<'static, Outgoing> + Clone + Send + Sync + 'static,
) {
    let service = service_fn(move |request| {
        let response = handle(Incoming(request));
        async move { Ok::<_, Infallible>(response.await) }
    });
    let stopped = stop.cancelled_owned();
    tokio::spawn(Server::builder().serve_with_incoming_shutdown(service, incoming, stopped));
}

impl Incoming {
    pub(crate) fn path(&self) -> String {
        self.0.uri().path().to_owned()
    }

    pub(crate) async fn unary(
        self,
        handle: impl FnMut(Request<Bytes>) -> BoxFuture<'static, Answer>,
    ) -> Outgoing {
        Self::server().unary(service_fn(handle), self.0).await
    }

    /// On the wire, each kind of call is a stream in both directions.
    pub(crate) async fn streaming(
        self,
        handle: impl FnMut(
            Request<Streaming<Bytes>>,
        ) -> BoxFuture<'static, Result<Response<Messages>, Status>>
        + Send,
    ) -> Outgoing {
        Self::server().streaming(service_fn(handle), self.0).await
    }

    fn server() -> server::Grpc<Encoded> {
        server::Grpc::new(Encoded).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

/// A connection to one server. It connects at a call, also after a failure.
#[derive(Clone)]
pub(crate) struct Connection(Channel);

impl Connection {
    pub(crate) fn to(address: &str) -> Self {
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).expect("it is an address");
        let endpoint = endpoint.http2_keep_alive_interval(PING_INTERVAL);
        Self(endpoint.keep_alive_timeout(2 * PING_INTERVAL).connect_lazy())
    }

    pub(crate) async fn unary(&self, path: &str, request: Request<Bytes>) -> Answer {
        let path = path.parse().map_err(|_| Status::unimplemented("no such method"))?;
        self.ready().await?.unary(request, path, Encoded).await.map_err(for_proxy)
    }

    pub(crate) async fn streaming(
        &self,
        path: &str,
        request: Request<impl Stream<Item = Bytes> + Send + 'static>,
    ) -> Result<Response<Streaming<Bytes>>, Status> {
        let path = path.parse().map_err(|_| Status::unimplemented("no such method"))?;
        self.ready().await?.streaming(request, path, Encoded).await.map_err(for_proxy)
    }

    async fn ready(&self) -> Result<client::Grpc<Channel>, Status> {
        let mut grpc = client::Grpc::new(self.0.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }
}

/// A proxy reports each failure of its own connection as UNAVAILABLE. Only those have a source.
pub(crate) fn for_proxy(status: Status) -> Status {
    match std::error::Error::source(&status) {
        Some(_) => Status::unavailable(status.message()),
        None => status,
    }
}

/// Cuts a link. As in a partition, calls get no answer, and fail only when the link returns.
#[derive(Default)]
pub(crate) struct Gate {
    is_cut: watch::Sender<bool>,
}

impl Gate {
    pub(crate) fn set_cut(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }

    pub(crate) fn is_cut(&self) -> bool {
        *self.is_cut.borrow()
    }

    /// Runs `work`, unless the link is cut before it ends. Then it calls `on_cut`.
    pub(crate) async fn pass<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
        on_cut: impl FnOnce(),
    ) -> Result<T, Status> {
        let mut is_cut = self.is_cut.subscribe();
        tokio::select! {
            biased;
            _ = is_cut.wait_for(|is_cut| *is_cut) => on_cut(),
            result = work => return result,
        }
        drop(is_cut.wait_for(|is_cut| !is_cut).await);
        Err(Status::unavailable("the connection was lost"))
    }
}
