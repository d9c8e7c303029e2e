//! Service discovery: its calls, a registration that renews itself, and a resolver for the balancer.

pub(crate) mod registration;
pub(crate) mod registry;
mod service;

pub use service::{Discovery, InstanceWatch};
