//! The xDS front end. It serves the registry and the traffic policies to gRPC's own xDS clients.
//!
//! `hub.rs` follows each service once for all streams, `resources.rs` and `endpoints.rs` translate it,
//! and `stream.rs` sends each client what it does not have. Every name of a resource has a response at
//! all times, whatever the policy is, so a route never refers to something that is missing.

mod endpoints;
mod hosts;
mod hub;
mod listener;
mod reports;
mod resources;
mod stream;

pub use listener::{Frontend, TOKEN_FIELD};
use quorate_proto::Codec;
pub use resources::Kind;

/// The messages and stubs that are generated from `proto/xds`.
#[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
pub mod pb {
    include!("../generated/envoy.service.discovery.v3.rs");
}
