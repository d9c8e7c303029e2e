//! The gRPC front end. It translates calls for the request layer, and its refusals into statuses.
//!
//! `requests.rs` admits and measures each call, and `services/` has one file for each service.
//! Nothing here decides whether a call is served, or reaches the replica.

mod buffers;
mod frontend;
mod leader;
mod methods;
mod requests;
mod router;
mod services;
mod shape;
mod slow;
mod spans;

pub use frontend::{Frontend, Options};
pub use methods::services as service_names;
pub use services::reflection::add as add_reflection;
pub use shape::scanned;
pub use spans::Spans;
