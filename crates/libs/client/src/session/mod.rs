//! Sessions: their calls, and a guard that renews one.

pub(crate) mod guard;
mod service;

pub use service::Sessions;
