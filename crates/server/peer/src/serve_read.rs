//! Serves reads that other nodes forward to this one. The request layer admits them like the reads
//! of this node's own clients, and never forwards them again.

use bytes::Bytes;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::{channel::MESSAGE_BYTES_MAX, shared::TransportShared};
use quorate_api::{Principal, Verified};
use quorate_proto::raft::v1::{
    ServeReadRequest,
    serve_read_response::{Answer, Refused},
};
use quorate_types::{Duration, NodeId};

/// The largest response that is returned to the forwarding node, in bytes.
const RESPONSE_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 4;

/// The response for the client.
pub(crate) async fn answer(
    shared: &TransportShared,
    from: NodeId,
    request: ServeReadRequest,
) -> Result<Answer, Status> {
    let reads = shared.reads.get().and_then(|(api, clients)| Some((api.upgrade()?, clients)));
    let Some((api, clients)) = reads else {
        return Err(Status::unavailable("the node does not serve clients"));
    };
    let limit = Duration::from_millis(request.timeout_ms.max(1).into());
    // The sender sets the fields of at most one kind of credential, and leaves the others empty.
    let client = match <[u8; 32]>::try_from(&*request.token_sha256) {
        Ok(sha256) => Principal::Token(sha256),
        Err(_) if !request.jwt.is_empty() => {
            let malformed = |_| Status::internal("the identity of the JWT is malformed");
            let identity = prost::Message::decode(request.jwt).map_err(malformed)?;
            Principal::Subject(Verified::new(identity))
        }
        Err(_) if request.password_id != 0 => {
            Principal::Password { user_id: request.user_id, password_id: request.password_id }
        }
        Err(_) if request.identities.is_empty() => Principal::Anonymous,
        Err(_) => Principal::Certificate(request.identities.into()),
    };
    // This is a client's work, which must not delay heartbeats.
    let read = clients.spawn(async move {
        api.read_for(from, client, &request.method, request.message, limit)
            .await
            .map_err(Status::from)
    });
    let read = AbortOnDropHandle::new(read).await;
    Ok(match read.map_err(|_| Status::unavailable("the read was aborted"))? {
        Ok(message) if message.len() > RESPONSE_BYTES_MAX => {
            let bytes = message.len();
            let message = format!("a response of {bytes} bytes is too large to forward");
            return Err(Status::resource_exhausted(message));
        }
        Ok(message) => {
            shared.options.metrics.record_read_for_peer();
            Answer::Message(message)
        }
        Err(status) => Answer::Refused(Refused {
            code: status.code().into(),
            message: status.message().to_owned(),
            details: Bytes::copy_from_slice(status.details()),
        }),
    })
}
