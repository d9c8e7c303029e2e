//! Serves reads that other nodes forward to this one. They go through the same gate and services
//! as the reads of this node's own clients, and are never forwarded again.

use bytes::{Buf as _, BufMut as _, Bytes};
use http::uri::PathAndQuery;
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Request, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::{
    services::{ClientRoutes, gate::PassedOn, methods},
    shape,
};
use quorate_proto::raft::v1::{
    ServeReadRequest,
    serve_read_response::{Answer, Refused},
};
use quorate_types::Duration;

use super::{channel::MESSAGE_BYTES_MAX, transport::Shared};

/// The response for the client.
pub(super) async fn answer(shared: &Shared, request: ServeReadRequest) -> Result<Answer, Status> {
    let reads = shared.reads.get().and_then(|(routes, clients)| Some((routes.upgrade()?, clients)));
    let Some((routes, clients)) = reads else {
        return Err(Status::unavailable("the node does not serve clients"));
    };
    let method = methods::find(&request.method).filter(|method| method.any_node);
    let Some(method) = method else {
        let message = format!("{:?} is not a read that can be forwarded", request.method);
        return Err(Status::invalid_argument(message));
    };
    let limit = Duration::from_millis(request.timeout_ms.max(1).into());
    // This is a client's work, which must not delay heartbeats.
    let read =
        clients.spawn(run(ClientRoutes::clone(&routes), method.path, request.message, limit));
    let read = AbortOnDropHandle::new(read).await;
    Ok(match read.map_err(|_| Status::unavailable("the read was aborted"))? {
        Ok(message) if message.len() > MESSAGE_BYTES_MAX / 2 => {
            let bytes = message.len();
            let message = format!("a response of {bytes} bytes is too large to forward");
            return Err(Status::resource_exhausted(message));
        }
        Ok(message) => {
            shared.options.metrics.record_read_for_another();
            Answer::Message(message)
        }
        Err(status) => Answer::Refused(Refused {
            code: status.code().into(),
            message: status.message().to_owned(),
            details: Bytes::copy_from_slice(status.details()),
        }),
    })
}

async fn run(
    routes: ClientRoutes,
    method: &'static str,
    message: Bytes,
    limit: Duration,
) -> Result<Bytes, Status> {
    shape::check(method, &message)?;
    let mut request = Request::new(message);
    request.set_timeout(limit);
    request.extensions_mut().insert(PassedOn);
    let mut client = Grpc::new(routes).max_decoding_message_size(usize::MAX);
    let Ok(()) = client.ready().await;
    let answer = client.unary(request, PathAndQuery::from_static(method), Encoded).await?;
    Ok(answer.into_inner())
}

/// Leaves messages encoded.
#[derive(Clone, Copy, Debug, Default)]
struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
