//! Clusters on one machine for local use: `quorate up`.

pub(crate) mod admin_token;
pub(crate) mod certificates;
pub(crate) mod probe;
pub(crate) mod process;
pub mod up;
