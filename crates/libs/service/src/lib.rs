//! What a service on tonic or axum needs, ready-made.
//!
//! * [`Channel`] is for generated gRPC clients: balancing, time limits, retries and a circuit breaker.
//! * [`ServerLayer`] is for gRPC and HTTP servers: a limit, deadlines, registration and draining.
//! * [`Server`] runs tonic's server with that layer and the health service.
//! * [`Metrics`] exports all of them to Prometheus.
//! * [`resilience`] has the parts for any other call, such as a query or an HTTP request.
//!
//! The defaults repeat no call that may have had an effect. Only discovery needs a Quorate cluster.

mod calls;
mod channel;
mod drain;
mod faults;
mod layer;
mod metrics;
mod server;
#[cfg(test)]
mod tests;

pub use calls::ServerService;
pub use channel::{Channel, ChannelBuilder};
pub use drain::{Drained, Error};
pub use layer::{ServerLayer, ServerLayerBuilder};
pub use metrics::Metrics;
pub use server::Server;

pub use prometheus_client;
pub use quorate_balance as balance;
pub use quorate_client as client;
pub use quorate_health as health;
pub use quorate_resilience::{self as resilience, grpc::Repeatable};
pub use tonic::service::Routes;

/// Selects calls by their path.
type ByPath = std::sync::Arc<dyn Fn(&str) -> bool + Send + Sync>;
