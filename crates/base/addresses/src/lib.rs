//! What a node shares with the programs that start it: the addresses of its listeners, and its
//! readiness. Such a program can so do without building the server.

mod adapter;
mod addresses;
mod readiness;

pub use adapter::{Adapter, AdapterInfo};
pub use addresses::Addresses;
pub use readiness::Readiness;
