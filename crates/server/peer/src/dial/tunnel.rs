//! Connections to a peer that this node cannot dial: the peer dials, and the roles are reversed.
//!
//! Each node keeps a stream of `AwaitCallbacks` on its control connections. The other side sends a
//! random token on it, and the node opens a connection with a `Tunnel` that presents the token. The
//! bytes of the tunnel are an ordinary HTTP/2 connection in the other direction. So every RPC works
//! over it, with the same checks and the same faults of the lab (decision 61).

use std::{convert::Infallible, sync::Arc};

use bytes::{Bytes, BytesMut};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split},
    select,
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{Status, Streaming, transport::Channel};
use tracing::debug;

use quorate_net::Caller;
use quorate_proto::raft::v1::{
    AwaitCallbacksRequest, AwaitCallbacksResponse, Identity, TunnelRequest, TunnelResponse,
};
use quorate_runtime::boxed;
use quorate_types::{Duration, lock};

use crate::{
    channel::{client, connect_over, connect_to, text},
    link::{Link, TUNNELS_MAX},
    shared::TransportShared,
};

/// The time limit for the peer to dial and to open a tunnel.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before a stream of callbacks is opened again.
const REOPEN_DELAY: Duration = Duration::from_millis(200);

/// The most bytes in a message of a tunnel, and in the buffer of each direction.
const FRAME_BYTES: usize = 64 << 10;

/// The most queued messages of a tunnel.
const FRAMES_MAX: usize = 4;

/// The stream of responses of an RPC.
pub(crate) type Responses<T> = ReceiverStream<Result<T, Status>>;

/// Asks the peer to dial this node, and returns the connection to the peer.
pub(crate) async fn request(link: &Link) -> Result<Channel, String> {
    let token = quorate_runtime::seed();
    let (sender, opened) = oneshot::channel();
    let callbacks = link.callbacks.borrow().clone();
    let callbacks = callbacks.ok_or_else(|| format!("no connection to node {}", link.peer))?;
    {
        let mut requested = lock(&link.requested_tunnels);
        requested.retain(|_, waiting| !waiting.is_closed());
        requested.insert(token, sender);
    }
    // If this fails, the time limit ends the request.
    let _ = callbacks.try_send(Ok(AwaitCallbacksResponse { token }));
    drop(callbacks);
    match timeout(CALLBACK_TIMEOUT, opened).await {
        Ok(Ok(tunnel)) => connect_over(tunnel).await,
        _ => Err("it does not dial back".to_owned()),
    }
}

/// The link to the caller, which must be a member whose disk this node knows.
fn verified(shared: &TransportShared, identity: Option<&Identity>) -> Result<Arc<Link>, Status> {
    let from = shared.directory.check(identity).map_err(Status::failed_precondition)?;
    let is_met = shared.directory.peers().get(&from).is_some_and(|peer| peer.incarnation.is_some());
    let link = if is_met { shared.link(from) } else { None };
    link.ok_or_else(|| Status::failed_precondition(format!("node {from} has sent no handshake")))
}

/// Handles `AwaitCallbacks`. The newest stream of a peer gets the requests.
pub(crate) fn register(
    shared: &TransportShared,
    identity: Option<&Identity>,
) -> Result<Responses<AwaitCallbacksResponse>, Status> {
    let link = verified(shared, identity)?;
    let (sender, callbacks) = mpsc::channel(TUNNELS_MAX);
    link.callbacks.send_replace(Some(sender.clone()));
    link.reconnect.notify_waiters();
    shared.tasks.spawn(boxed(async move {
        link.stop.run_until_cancelled(sender.closed()).await;
        link.callbacks.send_if_modified(|current| {
            current.take_if(|current| current.same_channel(&sender)).is_some()
        });
    }));
    Ok(ReceiverStream::new(callbacks))
}

/// Handles `Tunnel`, after its first message.
pub(crate) fn accept(
    shared: &TransportShared,
    connection: &Caller,
    first: &TunnelRequest,
    requests: Streaming<TunnelRequest>,
) -> Result<Responses<TunnelResponse>, Status> {
    let link = verified(shared, first.identity.as_ref())?;
    let (near, far) = duplex(FRAME_BYTES);
    let waiting = lock(&link.requested_tunnels).remove(&first.token);
    if waiting.is_none_or(|waiting| waiting.send(far).is_err()) {
        return Err(Status::not_found("this node does not wait for that tunnel"));
    }
    connection.authenticate();
    let (sender, responses) = mpsc::channel(FRAMES_MAX);
    let received = requests.map_while(|request| Some(request.ok()?.data));
    let relayed = relay(near, received, sender, |data| Ok(TunnelResponse { data }));
    shared.tasks.spawn(boxed(link.stop.clone().run_until_cancelled_owned(relayed)));
    Ok(ReceiverStream::new(responses))
}

/// Opens a tunnel whenever the peer at the other end of a control connection asks for one.
pub(crate) async fn serve_callbacks(
    shared: &Arc<TransportShared>,
    link: &Arc<Link>,
    control: Channel,
) -> Infallible {
    loop {
        let identity = Some(shared.directory.identity(link.peer));
        let request = AwaitCallbacksRequest { identity };
        if let Ok(callbacks) = client(control.clone()).await_callbacks(request).await {
            let mut callbacks = callbacks.into_inner();
            while let Ok(Some(callback)) = callbacks.message().await {
                spawn_tunnel(shared, link, callback.token);
            }
        }
        sleep(REOPEN_DELAY).await;
    }
}

fn spawn_tunnel(shared: &Arc<TransportShared>, link: &Arc<Link>, token: u64) {
    let Ok(permit) = Arc::clone(&link.tunnels).try_acquire_owned() else { return };
    let context = Arc::clone(shared);
    let stop = link.stop.clone();
    let link = Arc::clone(link);
    shared.tasks.spawn(boxed(stop.run_until_cancelled_owned(async move {
        if let Err(reason) = run_tunnel(&context, &link, token).await {
            debug!(node = %context.directory.node_id, peer = %link.peer, reason, "tunnel failed");
        }
        drop(permit);
    })));
}

/// Dials the peer, and serves its calls over that connection until it ends.
async fn run_tunnel(shared: &TransportShared, link: &Link, token: u64) -> Result<(), String> {
    let address = link.address().ok_or("this node cannot dial it either")?;
    let name = shared.address_of(link.peer)?;
    let mut client = client(connect_to(address, &name, shared.options.tls.as_ref()).await?);
    let (sender, requests) = mpsc::channel(FRAMES_MAX);
    let identity = Some(shared.directory.identity(link.peer));
    // The queue is empty.
    let _ = sender.try_send(TunnelRequest { identity, token, data: Bytes::new() });
    let responses = timeout(CALLBACK_TIMEOUT, client.tunnel(ReceiverStream::new(requests))).await;
    let responses = responses.map_err(|_| "no response")?.map_err(|status| text(&status))?;
    let (near, far) = duplex(FRAME_BYTES);
    let server = shared.tunnel_server.get().ok_or("the node is not running")?;
    server.send(far).await.map_err(|_| "the node is not running")?;
    let received = responses.into_inner().map_while(|response| Some(response.ok()?.data));
    relay(near, received, sender, |data| TunnelRequest { data, ..Default::default() }).await;
    Ok(())
}

/// Copies between a connection and the messages of a tunnel, until either ends.
async fn relay<T>(
    connection: DuplexStream,
    mut received: impl Stream<Item = Bytes> + Unpin,
    sender: mpsc::Sender<T>,
    message: fn(Bytes) -> T,
) {
    let (mut reader, mut writer) = split(connection);
    let send = async {
        let mut buffer = BytesMut::new();
        loop {
            if buffer.capacity() < FRAME_BYTES / 4 {
                buffer = BytesMut::with_capacity(FRAME_BYTES);
            }
            let is_open = reader.read_buf(&mut buffer).await.is_ok_and(|count| count > 0);
            if !is_open || sender.send(message(buffer.split().freeze())).await.is_err() {
                return;
            }
        }
    };
    let receive = async {
        while let Some(data) = received.next().await {
            if writer.write_all(&data).await.is_err() {
                return;
            }
        }
    };
    select! {
        biased;
        () = receive => {}
        () = send => {}
    }
}
