//! The listener that the front ends share: connections, and the pipeline of a call over HTTP or
//! gRPC.
//!
//! A front end describes itself as a [`Protocol`], and passes each call of its [`Listener`] to
//! [`Requests`], which has it admitted and authenticated, bounds its memory and measures it.
//! This crate has no service and names no front end, and never reaches the replica.

mod accept;
mod buffers;
mod exceeded;
mod http2;
mod leader;
mod listener;
mod pieces;
mod protocol;
mod request_body;
mod requests;
mod responses;
mod router;
pub mod rows;
mod shape;
mod slow;
mod spans;
#[cfg(test)]
mod tests;

pub use accept::{Gate, Listener, ListenerOptions};
pub use buffers::counted;
pub use exceeded::{LIMIT_KEY, MESSAGE_KEY, OPERATIONS_LIMIT, limit_name};
pub use leader::LeaderHint;
pub use pieces::{Encoding, Pieces, Sizes};
pub use protocol::{Protocol, broken, too_large, wrong_port};
pub use requests::{
    Reporters, Requests,
    head::{CallHead, CallOptions},
    message::{Annotations, Encoded, MessageMethod, Reply, ServeMessage},
    plain::{Serve, http_code},
};
pub use responses::{Pacing, Responses, StreamPart, streamed, streamed_parts};
pub use router::{Handler, ResponseFuture, Services, parts};
pub use shape::{NATIVE_PROTOS, PREFIX_BYTES, Protos, scanned};
pub use spans::{Spans, SpansError};
