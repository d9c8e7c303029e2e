//! The gRPC front end. It translates calls for the request layer, and its refusals into statuses.
//!
//! `requests.rs` admits and measures each call, and `services/` has one file for each service.
//! Nothing here decides whether a call is served, or reaches the replica. Another protocol over gRPC
//! describes itself as a [`Protocol`], and gets the same way for its calls from
//! [`Frontend::requests_of`].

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

pub use buffers::counted;
pub use frontend::{Frontend, Options};
pub use listener::{Gate, Handler, Listener};
pub use methods::services as service_names;
pub use protocol::{Protocol, broken};
pub use requests::{
    Requests,
    plain::{Serve, http_code},
};
pub use responses::{Responses, streamed};
pub use router::{Answer, Services};
pub use services::{parts, reflection::add as add_reflection, too_large};
pub use shape::{PREFIX_BYTES, Protos, scanned};
pub use spans::Spans;
