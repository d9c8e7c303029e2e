//! Typed configuration that reloads while the program runs; `docs/guides/config.md` is the guide.
//!
//! A [`Config`] merges layers (defaults, files, the environment, documents of a Quorate cluster),
//! validates the result and replaces its value atomically. An invalid version never replaces a valid
//! one. Without the default feature `client`, the crate has no gRPC dependencies.

mod builder;
#[cfg(feature = "client")]
mod copy;
#[cfg(feature = "client")]
mod document;
mod error;
mod file;
mod floats;
mod format;
mod layer;
mod live;
mod number;
mod reader;
#[cfg(feature = "client")]
mod replace;
mod resolve;
#[cfg(feature = "schema")]
mod schema;
#[cfg(test)]
mod tests;
mod variable;

pub use builder::Builder;
pub use error::{Error, Fault, Source};
pub use format::Format;
pub use layer::{Field, Snapshot};
pub use live::{Config, Event, Observer};
#[cfg(feature = "client")]
pub use quorate_client as client;
#[cfg(feature = "client")]
#[doc(hidden)]
pub use replace::{Permissions, replace_file};
#[cfg(feature = "schema")]
pub use schema::Schema;
pub use serde_json::{Value, json};
