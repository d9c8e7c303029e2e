//! Keys: single calls, and streams of puts.

pub(crate) mod put_stream;
mod service;
mod ttl;

pub use service::{Kv, KvWatch, Watching};
