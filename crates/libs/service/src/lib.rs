//! What a gRPC service on tonic needs, ready-made. `docs/guides/resilience.md` is the guide.
//!
//! * [`Channel`] is for generated clients: balancing, a time limit, retries and a circuit breaker.
//! * [`ServerLayer`] is for servers: deadlines, overload control, registration and draining.
//! * [`Server`] runs tonic's server with that layer and the health service.
//!
//! Their defaults are safe for streams and health checks, and repeat no call that may have had an
//! effect. Only discovery needs a Quorate cluster.

mod calls;
mod channel;
mod drain;
mod faults;
mod layer;
mod server;
#[cfg(test)]
mod tests;

pub use calls::ServerService;
pub use channel::{Channel, ChannelBuilder};
pub use drain::{Drained, Error};
pub use layer::{ServerLayer, ServerLayerBuilder};
pub use server::Server;

pub use quorate_balance as balance;
pub use quorate_client as client;
pub use quorate_health as health;
pub use quorate_resilience::{self as resilience, layers::Repeatable};
pub use tonic::service::Routes;
