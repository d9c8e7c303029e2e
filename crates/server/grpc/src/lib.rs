//! The gRPC front end. It translates calls for the request layer, and its refusals into statuses.
//!
//! `requests.rs` admits and measures each call, and `services/` has one file for each service.
//! Nothing here decides whether a call is served, or reaches the replica. Another protocol over gRPC
//! describes itself as a [`Protocol`], and gets the same way for its calls from
//! [`Requests::new`].

mod buffers;
mod frontend;
mod leader;
mod listener;
mod methods;
mod protocol;
mod requests;
mod responses;
mod router;
pub mod rows;
mod services;
mod shape;
mod slow;
mod spans;
#[cfg(test)]
mod tests;

pub use buffers::counted;
pub use frontend::Frontend;
pub use leader::LeaderHint;
pub use listener::{Gate, Handler, Listener};
pub use methods::services as service_names;
pub use protocol::{Protocol, broken, too_large};
pub use requests::{
    Reporters, Requests,
    plain::{Serve, http_code},
};
pub use responses::{Responses, streamed};
pub use router::{Answer, Services, parts};
pub use services::reflection::add as add_reflection;
pub use shape::{NATIVE_PROTOS, PREFIX_BYTES, Protos, scanned};
pub use spans::Spans;
