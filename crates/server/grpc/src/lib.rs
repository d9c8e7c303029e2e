//! The gRPC front end. It translates calls for the request layer, and its refusals into statuses.
//!
//! `quorate-listener` admits and measures each call, and `services/` has one file for each service.
//! Nothing here decides whether a call is served, or reaches the replica.

mod batch;
mod early_headers;
mod frontend;
mod methods;
mod services;

pub use frontend::Frontend;
pub use methods::services as service_names;
pub use services::reflection::add as add_reflection;
