//! The settings of a node: their declaration, their sources, their validation, and their reload.

mod declare;
mod flag;
mod layer;
pub(crate) mod reload;
pub(crate) mod secure;
pub(crate) mod sources;
mod table;
pub(crate) mod validate;

pub use layer::{parse_bytes, parse_duration};
pub use table::{Config, LogFormat, Settings};
