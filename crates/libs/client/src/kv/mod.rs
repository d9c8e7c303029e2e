//! Keys: single calls, and streams of puts.

pub(crate) mod put_stream;
mod service;

pub use service::{Kv, KvWatch, Watching};
