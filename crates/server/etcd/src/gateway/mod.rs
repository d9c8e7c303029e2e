//! etcd's API over HTTP with JSON, in the forms of grpc-gateway, and etcd's pages for version and health.
//!
//! A request becomes a gRPC call inside the node, so it is admitted, authenticated, bounded and measured
//! like any other. Its body is read only after that. The JSON in both directions counts against the
//! memory quota of the connection. There are no WebSockets, and no CORS.

mod call;
mod pages;
mod requests;
mod responses;
mod routes;
#[cfg(test)]
mod tests;
mod work;

pub(crate) use call::call;
pub(crate) use pages::page;
pub use routes::ROUTES;
