//! etcd's API over HTTP with JSON, in the forms of grpc-gateway, and etcd's pages for version, health and metrics.
//!
//! A request becomes a gRPC call inside the node, so it is admitted, authenticated, bounded and measured
//! like any other. Its body is read only after that. The JSON in both directions counts against the
//! memory quota of the connection. There are no WebSockets, and no CORS.

mod call;
mod metrics;
mod pages;
mod requests;
mod responses;
mod routes;
#[cfg(test)]
mod tests;
mod transactions;
mod transcoder;
mod work;

pub(crate) use call::call;
pub(crate) use metrics::Scrapes;
pub(crate) use pages::{Fact, page};
pub use routes::ROUTES;
