//! The standards that a node serves beside its own API.

mod cloudevents;
mod flags;
pub(crate) mod xds;
