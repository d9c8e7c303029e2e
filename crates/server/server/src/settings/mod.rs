//! The settings of a node: their declaration, their sources, their validation, and their reload.

mod layer;
pub(crate) mod reload;
pub(crate) mod secure;
pub(crate) mod sources;
pub(crate) mod validate;

pub use layer::{Settings, parse_duration};
